//! Writes each benchmark's tables into its section of `docs/reference/performance.md`.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "benchmarks write the real page"
)]

use std::io::{self, Read as _, Seek as _, Write as _};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/performance.md"
);

/// Replaces the section of `bench {command}` with `section`.
///
/// # Errors
/// If the page cannot be written, or has no such section.
pub fn record(command: &str, section: &str) -> io::Result<()> {
    let mut file = std::fs::File::options().read(true).write(true).open(PAGE)?;
    // The parts of a benchmark can run in separate processes.
    file.lock()?;
    let mut page = String::new();
    file.read_to_string(&mut page)?;
    let page = replace(&page, command, section)
        .ok_or_else(|| io::Error::other(format!("{PAGE} has no section for `bench {command}`")))?;
    file.rewind()?;
    file.set_len(0)?;
    file.write_all(page.as_bytes())
}

/// Describes this machine, as in `2 cores (AMD EPYC)`.
///
/// # Errors
/// If the number of cores is unknown.
pub fn machine() -> io::Result<String> {
    let model = processor().map_or_else(String::new, |model| format!(" ({model})"));
    Ok(format!("{} cores{model}", std::thread::available_parallelism()?))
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
    for command in "api fleet tunnels hop helm search edge pools raven iot console soak"
        .split(' ')
        .chain([
            "fleet teams",
            "fleet overrides",
            "fleet sources",
            "fleet monorepo cost",
            "fleet monorepo objects",
            "fleet monorepo peer",
            "fleet monorepo scale",
            "fleet monorepo root",
            "fleet monorepo directories",
            "fleet monorepo plan",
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
            "search applications",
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
