//! Why an agent ends.

use std::fmt;

/// Why an agent cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration has faults.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A request failed.
    #[error("cannot {doing}")]
    Request {
        /// What was being done.
        doing: String,
        /// Why not.
        source: kubeio::Error,
    },
    /// The parent does not know the token that the agent registers with; only a person can give it another.
    #[error(
        "the hub rejected --cluster-reg-token: run `tombolo join` for a new token, apply its output in this \
         cluster, and restart the agent"
    )]
    TokenRefused(#[source] kubeio::Error),
    /// The cluster's id is registered under another name.
    #[error(
        "the cluster id is already used by cluster {name:?}; {remedy}; if it is that cluster, set \
         --cluster-reg-name={name}"
    )]
    IdTaken {
        /// The name of the cluster that has the id.
        name: String,
        /// What a cloned cluster does about it.
        remedy: String,
    },
    /// The tunnel cannot be set up.
    #[error("cannot set up the tunnel")]
    Tunnel(#[source] kubeio::BoxError),
}

impl Error {
    /// Says what was being done when a request failed.
    pub(crate) fn doing(doing: impl Into<String>) -> impl FnOnce(kubeio::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Request { doing, source }
    }
}

/// Everything that is wrong with a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// One sentence for each fault, beginning with the flag.
    pub problems: Vec<String>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("; "))
    }
}

impl std::error::Error for ConfigError {}

/// An error with its causes.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    runtime::Chain(error).to_string()
}
