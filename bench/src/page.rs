//! Writes each benchmark's tables into its section of `docs/reference/performance.md`.

use anyhow::Context as _;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/performance.md");

/// Replaces the tables of `bench {command}`. `runs` says how often it measured, and `tables` starts with an empty line.
pub(crate) fn write(command: &str, runs: &str, tables: &str) -> anyhow::Result<()> {
    let section = format!(
        "{runs} on {}, on {} cores{} that all processes share.\n{tables}",
        clock::Env::system().now().strftime("%F"),
        std::thread::available_parallelism()?,
        processor().map_or_else(String::new, |model| format!(" ({model})")),
    );
    let page = replace(&std::fs::read_to_string(PAGE)?, command, &section)
        .with_context(|| format!("{PAGE} has no section for `bench {command}`"))?;
    Ok(std::fs::write(PAGE, page)?)
}

/// The processor's model, where Linux names one.
fn processor() -> Option<String> {
    let info = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = info.lines().find(|it| it.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn replace(page: &str, command: &str, section: &str) -> Option<String> {
    let (begin, end) = (
        format!("<!-- written by cargo xtask bench {command} -->\n"),
        "<!-- end -->",
    );
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}\n{section}\n{end}{after}"))
}

#[test]
fn each_benchmark_replaces_only_its_own_section() {
    let mut page = std::fs::read_to_string(PAGE).unwrap();
    let headings = page.matches("\n#").count();
    for command in "api fleet tunnels hop helm search edge pools raven iot console"
        .split(' ')
        .chain([
            "fleet teams",
            "fleet overrides",
            "fleet sources",
            "fleet monorepo",
            "fleet repositories",
            "pairs",
            "pairs realistic",
            "pairs cost",
            "pairs growth",
            "pairs joins",
            "pairs apply",
            "pairs agent",
            "pairs kubernetes",
            "pairs etcd",
            "console users",
            "traffic node",
            "traffic member",
            "traffic regions",
            "traffic failover",
            "traffic dock",
        ])
    {
        page = replace(&page, command, "REPLACED\n").expect(command);
    }
    assert_eq!(
        page.matches("REPLACED").count(),
        page.matches("<!-- end -->").count()
    );
    assert_eq!(page.matches("\n#").count(), headings);
}
