//! The errors of converting and reverting a node.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why a conversion or its reversal failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag or the state of the node prevents the operation. Nothing was changed.
    #[error("{0}")]
    PreconditionFailed(String),
    /// The process received Ctrl-C, SIGTERM or SIGHUP.
    #[error("interrupted")]
    Interrupted,
    /// A file could not be read or written.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The failed operation, as a verb.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("`{command}` failed: {output}")]
    Command {
        command: String,
        /// The exit status and standard error.
        output: String,
    },
    /// A request to the API server failed.
    #[error("cannot {action} with the kubelet's credential")]
    Api {
        /// The attempted operation.
        action: String,
        source: Box<k8s_client::Error>,
    },
    /// The new proxy did not work, for the given reason, and the previous program is back.
    #[error("the new proxy was rolled back: {0}; see `journalctl -u tombolo-edge` on the node")]
    RolledBack(String),
    /// A service did not become healthy.
    #[error("{service} is not healthy after {timeout:?}: {last_error}; see `journalctl -u {service}`")]
    Unhealthy {
        /// The systemd unit.
        service: &'static str,
        /// How long the health check was retried.
        timeout: Duration,
        last_error: String,
    },
}

impl Error {
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { action, path, source }
    }

    pub(crate) fn api(action: impl Into<String>) -> impl FnOnce(k8s_client::Error) -> Self {
        move |source| Self::Api {
            action: action.into(),
            source: Box::new(source),
        }
    }
}
