//! Runs the built program and real control planes as processes on loopback, for all tests, benchmarks and tasks that need them.

mod control_plane;
mod fleet;
mod http;
mod ports;
pub mod process;
mod rig;
pub mod volumes;
mod wait;

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, ensure};
use serde_json::Value;

pub use crate::control_plane::{ControlPlane, add_nodes, kit_scripts};
pub use crate::fleet::hub_arguments;
pub use crate::http::Api;
pub use crate::ports::free_ports;
pub use crate::process::Process;
pub use crate::rig::{CONTROL_PLANE, Options, Rig};
pub use crate::wait::{pause, retry, wait_for};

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
