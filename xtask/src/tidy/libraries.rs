//! A library sets `test = false` or `doctest = false` exactly when it has no such tests. Otherwise cargo compiles it once
//! more for nothing, or its tests never run.

/// Returns whether a source file has a doc comment with a Rust example.
fn has_example(source: &str) -> bool {
    let comments = source.lines().map(str::trim_start);
    let fences = comments.filter_map(|line| {
        let text = line.strip_prefix("///").or(line.strip_prefix("//!"))?;
        text.trim_start().strip_prefix("```")
    });
    // Every second fence closes a block.
    let mut languages = fences.step_by(2);
    languages.any(|it| ["", "rust", "no_run", "should_panic", "compile_fail"].contains(&it))
}

/// Checks the `[lib]` settings in a crate's manifest against the files in its `src`.
pub(super) fn problems(name: &str, manifest: &str, sources: &[String]) -> Vec<String> {
    let mut tables = manifest.split("\n[");
    let table = tables.find(|it| it.starts_with("lib]")).unwrap_or_default();
    let has_tests = |source: &String| {
        ["#[test]", "::test", "cfg(test)"]
            .iter()
            .any(|it| source.contains(it))
    };
    let mut problems = Vec::new();
    for (setting, what, is_present) in [
        ("test = false", "unit tests", sources.iter().any(has_tests)),
        (
            "doctest = false",
            "doc examples",
            sources.iter().any(|it| has_example(it)),
        ),
    ] {
        match (is_present, table.lines().any(|line| line == setting)) {
            (true, true) => problems.push(format!("{name} has {what}, which never run: remove `{setting}`")),
            (false, false) => problems.push(format!("{name} has no {what}: set `{setting}` in [lib]")),
            (true, false) | (false, true) => {}
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_must_match_the_tests() {
        let (none, both) = ("[package]\n", "[package]\n[lib]\ntest = false\ndoctest = false\n");
        let (unit, example, text) = (
            "#[test]\n",
            "/// ```\n/// f()\n/// ```\n",
            "//! ```text\n//! a\n//! ```\n",
        );
        for (manifest, sources, expected) in [
            (none, [unit, example], None),
            (both, ["", text], None),
            (none, [unit, text], Some("a has no doc examples")),
            (none, ["", example], Some("a has no unit tests")),
            (both, [unit, ""], Some("a has unit tests")),
            (both, ["", example], Some("a has doc examples")),
        ] {
            let found = problems("a", manifest, &sources.map(str::to_owned));
            let found = Vec::from_iter(found.iter().map(|it| it.split([',', ':']).next().unwrap()));
            assert_eq!(found, Vec::from_iter(expected), "{manifest} {sources:?}");
        }
    }
}
