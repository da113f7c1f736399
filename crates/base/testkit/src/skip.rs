//! Reports skipped tests on standard error and in the final summary of `cargo xtask test`.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "skipping depends on the environment and files of the machine"
)]

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The variable that names the file to which [`skip`] appends. Each line is a reason, a tab and the skipped test.
pub const SKIP_LOG: &str = "TOMBOLO_SKIP_LOG";

/// The variable that turns [`skip`] into a failure. `.ci/run` sets it, after it has installed what the tests need.
pub const FORBID_SKIPS: &str = "TOMBOLO_FORBID_SKIPS";

/// Reports that the current test, or a part of it, is skipped. Call it on the test's own thread, because the test name
/// is read from the thread name.
///
/// # Panics
/// When [`FORBID_SKIPS`] is set.
pub fn skip(reason: &str) {
    assert!(
        std::env::var_os(FORBID_SKIPS).is_none(),
        "{FORBID_SKIPS} is set, and this test would skip: {reason}"
    );
    skip_optional(reason);
}

/// Like [`skip`], for dependencies that no script can install: the programs and files of the projects that Tombolo
/// replaces.
pub fn skip_optional(reason: &str) {
    let package = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
    let test = format!("{package} {}", std::thread::current().name().unwrap_or_default());
    let log = std::env::var_os(SKIP_LOG).map(PathBuf::from);
    report_skip(log.as_deref(), test.trim(), reason);
}

/// Reports a skipped test or step, and appends it to `log`.
///
/// # Panics
/// When the log cannot be written.
pub fn report_skip(log: Option<&Path>, name: &str, reason: &str) {
    // Unlike `eprintln!`, this is not captured by the test harness.
    let _closed_pipe = writeln!(std::io::stderr(), "SKIPPED {name}: {reason}");
    if let Some(log) = log {
        // One write, so that the lines of parallel tests do not interleave.
        let line = format!("{reason}\t{name}\n");
        let file = OpenOptions::new().create(true).append(true).open(log);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .unwrap_or_else(|error| panic!("{}: {error}", log.display()));
    }
}

/// Returns whether a directory of `PATH` has this program.
pub fn is_on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Returns whether all of these programs are on `PATH`, and otherwise [skips](skip) the test.
pub fn requires(programs: &[&str]) -> bool {
    let missing = Vec::from_iter(programs.iter().copied().filter(|program| !is_on_path(program)));
    if !missing.is_empty() {
        skip(&format!("needs {}", missing.join(", ")));
    }
    missing.is_empty()
}

/// Finds other projects' test data in `../shared/compat`, or in `$TOMBOLO_SHARED/compat`. Skips the test if absent.
pub fn compat_data(path: &str) -> Option<PathBuf> {
    let beside_workspace = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../../shared");
    let shared = std::env::var_os("TOMBOLO_SHARED").map_or_else(beside_workspace, PathBuf::from);
    let data_path = shared.join("compat").join(path);
    if !data_path.exists() {
        skip_optional(&format!(
            "needs compat/{path} in ../shared or TOMBOLO_SHARED (see CONTRIBUTING.md)"
        ));
        return None;
    }
    Some(data_path)
}
