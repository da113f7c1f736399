//! What `main` does in both programs: the log, the limit of open files, signals and the last error.

use std::io::Write as _;
use std::process::ExitCode;

use runtime::{CancellationToken, LogFormat};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::compat::Passed;

/// Why a role ended.
#[derive(Debug)]
pub enum Failure {
    /// Its flags make no sense; exit code 2.
    Usage(anyhow::Error),
    /// Anything else; exit code 1.
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

/// Starts the log, says which flags do nothing, and raises the limit of open files.
///
/// # Errors
/// For a log filter that cannot be read.
pub fn prepare((filter, format): (&str, LogFormat), passed_over: &[Passed]) -> anyhow::Result<()> {
    runtime::init_tracing(filter, format).map_err(|error| anyhow::anyhow!("--log {filter:?}: {error}"))?;
    for Passed { flag, why } in passed_over {
        tracing::warn!(flag, why, "ignoring a flag that has no effect");
    }
    allow_all_descriptors();
    Ok(())
}

/// Raises the soft limit of open files to the hard one: it is often 1,024, and each connection is a file.
fn allow_all_descriptors() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(%error, "cannot raise the open file limit");
    }
}

/// Says what failed and why, once.
pub fn complain(error: &anyhow::Error, code: u8) -> ExitCode {
    // Where standard error is gone there is nobody to tell.
    let _unheard = writeln!(std::io::stderr(), "error: {error:#}");
    ExitCode::from(code)
}

/// Cancelled by Ctrl-C and SIGTERM.
pub fn on_signal() -> anyhow::Result<CancellationToken> {
    use tokio::signal::unix::{SignalKind, signal};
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
