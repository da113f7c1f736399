//! Runs the program's commands against a `tombolo up`, and checks their exit codes and output.

use std::time::Duration;

use crate::{Up, contains, tombolo, wait_for};

/// Runs a command line without quotes in the hub's folder. Returns its exit code and all that it printed.
///
/// # Panics
/// When it cannot be started, or is killed.
pub fn run(up: &Up, line: &str) -> (i32, String) {
    let words: Vec<&str> = line.split(' ').collect();
    let mut command = tombolo(&up.bench, &words);
    command
        .env("TOMBOLO_DATA_DIR", up.data())
        .current_dir(up.folder.path());
    let output = command.output().expect("the program starts");
    let text = [output.stdout, output.stderr].concat();
    let code = output.status.code().expect("the program exits");
    (code, String::from_utf8(text).expect("its output is UTF-8"))
}

/// Runs a command line once, and returns its output.
///
/// # Panics
/// When it has another exit code, or its output lacks one of `wanted`.
pub fn expect(up: &Up, line: &str, code: i32, wanted: &[&str]) -> String {
    let (found, text) = run(up, line);
    assert_eq!(found, code, "{line}: {text}");
    contains(&text, wanted);
    text
}

/// Repeats a command line until [`expect`] would pass.
///
/// # Panics
/// After two minutes.
pub fn eventually(up: &Up, line: &str, code: i32, wanted: &[&str]) -> String {
    wait_for(line, Duration::from_mins(2), || match run(up, line) {
        (found, text) if found == code && wanted.iter().all(|it| text.contains(it)) => Ok(text),
        (found, text) => Err(format!("exit code {found}: {text}")),
    })
}
