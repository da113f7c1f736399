//! Running programs and talking to the terminal.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use anyhow::{Context as _, bail};

use crate::skipped;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("xtask lies in the workspace")
        .to_owned()
}

/// A line for people, on standard output. A closed pipe is no reason to fail.
pub(crate) fn say(text: &str) {
    let _closed_pipe = writeln!(std::io::stdout(), "{}", text.trim_end());
}

/// A line on standard error.
pub(crate) fn complain(text: &str) {
    let _closed_pipe = writeln!(std::io::stderr(), "{}", text.trim_end());
}

/// Runs a named step and says how long it took.
pub(crate) fn step<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    say(&format!("==> {name}"));
    let start = Instant::now();
    let outcome = work().with_context(|| format!("{name} failed"));
    let seconds = start.elapsed().as_secs_f64();
    say(&format!("<== {name}: {seconds:.1} s"));
    let verdict = if outcome.is_ok() { "" } else { " (FAILED)" };
    STEPS.with_borrow_mut(|steps| steps.push(format!("{seconds:8.1} s  {name}{verdict}")));
    outcome
}

thread_local! {
    /// A line for each step that has run.
    static STEPS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Prints how long each step took, and all of them since `start`.
pub(crate) fn print_times(start: Instant) {
    let steps = STEPS.take().join("\n");
    say(&format!(
        "\n{steps}\n{:8.1} s  in all",
        start.elapsed().as_secs_f64()
    ));
}

/// `cargo` with arguments, in the workspace's root. Its tests report their skips to the log, if there is one.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments).current_dir(root());
    command.envs(
        Some(skipped::log())
            .filter(|log| log.exists())
            .map(|log| (testkit::SKIP_LOG, log)),
    );
    command
}

/// Runs a command to its end; a failure is an error that shows the command.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot start {command:?}"))?;
    succeeded(command, status)
}

/// Like [`run`], and calls `action` once the command writes to its standard output or closes it. Returns both outcomes.
pub(crate) fn run_and_at_first_output<T>(
    command: &mut Command,
    action: impl FnOnce() -> T,
) -> anyhow::Result<(anyhow::Result<()>, T)> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {command:?}"))?;
    let mut output = BufReader::new(child.stdout.take().expect("the output is piped"));
    output.fill_buf()?;
    let outcome = action();
    std::io::copy(&mut output, &mut std::io::stdout())?;
    let status = child.wait()?;
    Ok((succeeded(command, status), outcome))
}

fn succeeded(command: &Command, status: ExitStatus) -> anyhow::Result<()> {
    if !status.success() {
        bail!("{command:?} ended with {status}");
    }
    Ok(())
}

/// Runs a command and gives back what it printed.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot start {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?} ended with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether a program can be started.
pub(crate) fn has(program: &str, argument: &str) -> bool {
    Command::new(program)
        .arg(argument)
        .output()
        .is_ok_and(|output| output.status.success())
}

/// The folder that cargo builds into.
pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}
