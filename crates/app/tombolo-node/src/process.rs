//! Process setup shared by both binaries: logging, the open file limit, signals and error reporting.

use std::io::Write as _;
use std::process::ExitCode;

use runtime::{CancellationToken, LogFormat};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::compat::IgnoredFlag;

#[derive(Debug)]
pub enum Failure {
    /// Invalid flags; exit code 2.
    Usage(anyhow::Error),
    /// Anything else; exit code 1.
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

/// Initializes logging, warns about ignored flags, and raises the open file limit.
///
/// # Errors
/// Fails for an invalid log filter.
pub fn prepare((filter, format): (&str, LogFormat), ignored: &[IgnoredFlag]) -> anyhow::Result<()> {
    runtime::init_tracing(filter, format).map_err(|error| anyhow::anyhow!("--log {filter:?}: {error}"))?;
    for IgnoredFlag { flag, reason } in ignored {
        tracing::warn!(flag, why = reason, "ignoring a flag that has no effect");
    }
    raise_open_file_limit();
    Ok(())
}

/// Raises the soft open file limit, often 1,024, to the hard limit, because each connection needs a descriptor.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(%error, "cannot raise the open file limit");
    }
}

pub fn report_error(error: &anyhow::Error, code: u8) -> ExitCode {
    // A failure to write to standard error cannot be reported.
    let _ignored = writeln!(std::io::stderr(), "error: {error:#}");
    ExitCode::from(code)
}

/// Returns a token that Ctrl-C and SIGTERM cancel.
pub fn shutdown_on_signal() -> anyhow::Result<CancellationToken> {
    let shutdown = CancellationToken::new();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let token = shutdown.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        token.cancel();
    });
    Ok(shutdown)
}

/// Cancels `token` on SIGHUP, unless the process was started to ignore that, as by `nohup`.
pub(crate) fn cancel_on_hangup(token: CancellationToken) -> anyhow::Result<()> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP is the lowest bit.
    if ignored.unwrap_or(0) & 1 == 0 {
        let mut hangup = signal(SignalKind::hangup())?;
        tokio::spawn(async move {
            hangup.recv().await;
            token.cancel();
        });
    }
    Ok(())
}
