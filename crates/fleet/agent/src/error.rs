//! The agent's errors.

use std::fmt;

/// An error that keeps the agent from proceeding.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A request failed.
    #[error("cannot {doing}")]
    Request {
        /// The operation that failed.
        doing: String,
        source: k8s_client::Error,
    },
    /// The hub rejected the registration token. Only an operator can provide a new one.
    #[error(
        "the hub rejected --cluster-reg-token: run `tombolo join` for a new token, apply its output in this \
         cluster, and restart the agent"
    )]
    TokenRejected(#[source] k8s_client::Error),
    /// The cluster's id is registered under another name.
    #[error(
        "the cluster id is already used by cluster {name:?}; {remedy}; if it is that cluster, set \
         --cluster-reg-name={name}"
    )]
    IdTaken {
        /// The name of the cluster that has the id.
        name: String,
        /// How to give a cloned cluster its own ID.
        remedy: String,
    },
    /// The hub has taken the cluster's record, and gives it no credential for this reason.
    #[error("the hub is being recovered: {0}")]
    Recovering(String),
    /// Why an image cannot replace the running agent.
    #[error("{0}")]
    Upgrade(String),
    /// The tunnel cannot be set up.
    #[error("cannot set up the tunnel")]
    Tunnel(#[source] k8s_client::BoxError),
}

impl Error {
    /// Returns a function that wraps a request error with the operation that failed.
    pub(crate) fn context(context: impl Into<String>) -> impl FnOnce(k8s_client::Error) -> Self {
        let context = context.into();
        move |source| Self::Request {
            doing: context,
            source,
        }
    }
}

/// Everything that is wrong with a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// One message per problem, starting with the flag.
    pub problems: Vec<String>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("; "))
    }
}

impl std::error::Error for ConfigError {}

/// Formats an error with its causes.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    runtime::Chain(error).to_string()
}
