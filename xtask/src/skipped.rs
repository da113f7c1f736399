//! Collects the tests and steps that a run skips, for the list at its end. Tests report through [`testkit::skip`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::shell;

/// The log of this run. Tests run in other directories, so the path is absolute.
pub(crate) fn log() -> PathBuf {
    shell::root().join(shell::target()).join("skipped.log")
}

/// Starts an empty log.
pub(crate) fn clear() -> std::io::Result<()> {
    std::fs::create_dir_all(shell::root().join(shell::target()))?;
    std::fs::write(log(), "")
}

/// Reports a skipped step, or fails where [`testkit::FORBID_SKIPS`] is set.
pub(crate) fn step(what: &str, reason: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        std::env::var_os(testkit::FORBID_SKIPS).is_none(),
        "{} is set, and {what} would be skipped: {reason}",
        testkit::FORBID_SKIPS
    );
    testkit::report_skip(Some(log().as_path()).filter(|log| log.exists()), what, reason);
    Ok(())
}

/// Lists the entries of a log by reason, each once.
pub(crate) fn summary(log: &str) -> String {
    let mut by_reason: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (reason, what) in log.lines().filter_map(|line| line.split_once('\t')) {
        by_reason.entry(reason).or_default().insert(what);
    }
    if by_reason.is_empty() {
        return "Nothing was skipped.".to_owned();
    }
    let mut lines = vec!["Skipped:".to_owned()];
    for (reason, skipped) in by_reason {
        lines.push(format!("  {reason}"));
        lines.extend(skipped.iter().map(|what| format!("    - {what}")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_groups_skips_by_reason_and_lists_each_once() {
        assert_eq!(summary(""), "Nothing was skipped.");
        assert_eq!(
            summary("needs npm\tb\nneeds Go\tc\nneeds npm\ta\nneeds npm\tb\n"),
            "Skipped:\n  needs Go\n    - c\n  needs npm\n    - a\n    - b"
        );
    }

    #[test]
    fn a_test_that_skips_appears_in_the_summary_or_fails_where_skips_are_forbidden() {
        let (test, log) = (
            "codegen::tests::the_protobuf_table_is_current",
            tempfile::NamedTempFile::new().unwrap(),
        );
        let mut without_go = std::process::Command::new(std::env::current_exe().unwrap());
        without_go
            .arg(test)
            .envs([("PATH", ""), ("CARGO_PKG_NAME", "xtask")]);
        without_go.env(testkit::SKIP_LOG, log.path());
        shell::output(without_go.env(testkit::FORBID_SKIPS, "1")).unwrap_err();
        shell::output(without_go.env_remove(testkit::FORBID_SKIPS)).unwrap();
        assert_eq!(
            summary(&std::fs::read_to_string(log.path()).unwrap()),
            format!("Skipped:\n  needs Go\n    - xtask {test}")
        );
    }
}
