//! Runs the built program and real control planes as processes on loopback, for the tests that judge it from outside.

mod fleet;
mod http;
mod processes;
pub mod volumes;

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

pub use crate::fleet::hub_arguments;
pub use crate::http::Api;
pub use crate::processes::{CONTROL_PLANE, Options, Rig, kit_scripts};

const START_LIMIT: Duration = Duration::from_secs(180);

pub fn say(text: &str) {
    let _closed_pipe = writeln!(std::io::stdout(), "{text}");
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits between two checks of a condition.
pub fn pause(duration: Duration) {
    drop(Condvar::new().wait_timeout(lock(&Mutex::new(())), duration));
}

/// Runs a command with an input, and returns its output.
pub fn output(command: &mut Command, input: &str) -> anyhow::Result<String> {
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
    child
        .stdin
        .take()
        .context("no input")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let arguments: Vec<_> = command.get_args().collect();
    ensure!(
        output.status.success(),
        "{arguments:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Repeats an attempt for as long as a server may take to start.
pub fn retry<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < START_LIMIT => pause(Duration::from_millis(300)),
            outcome => return outcome.with_context(|| format!("{what} did not start")),
        }
    }
}
