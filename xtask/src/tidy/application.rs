//! `application` serves the console and a controller too, so it prints nothing and knows no command line.

const FOLDER: &str = "crates/fleet/application/src/";

/// Finds `dyn Write` and the names of flags in a source file of that crate.
pub(super) fn problems(path: &str, source: &str) -> Vec<String> {
    if !path.starts_with(FOLDER) || super::is_test_code(path) {
        return Vec::new();
    }
    let problem = |(index, line): (usize, &str)| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '-');
        let is_flag = |word: &&str| {
            word.strip_prefix("--")
                .is_some_and(|name| name.starts_with(char::is_alphabetic))
        };
        let writer = ["dyn Write", "io::Write"]
            .into_iter()
            .find(|it| line.contains(it));
        let found = writer.or_else(|| words.find(is_flag))?;
        Some(format!(
            "{path}:{} has `{found}`, which belongs in `cli`",
            index + 1
        ))
    };
    super::without_tests(source)
        .lines()
        .enumerate()
        .filter_map(problem)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_writers_and_flags_in_that_crate_only() {
        let path = format!("{FOLDER}apply.rs");
        for (path, source, expected) in [
            (&*path, "out: &mut (dyn Write + Send),", 1),
            (&path, "\"leave out --to-all\"\n/// `--prune`.", 2),
            (&path, "a - -b; \"---\"; \"a--b\"; WriteResult", 0),
            ("crates/app/cli/src/apply.rs", "dyn Write --prune", 0),
        ] {
            assert_eq!(problems(path, source).len(), expected, "{source}");
        }
    }
}
