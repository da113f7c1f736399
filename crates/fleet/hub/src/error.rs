//! What goes wrong in a hub as a whole; single requests answer with a `Status`.

use std::io;
use std::net::SocketAddr;

/// Why a hub cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration cannot be used.
    #[error("invalid hub configuration")]
    Config(#[from] crate::ConfigError),
    /// The parent does not answer.
    #[error("cannot reach the hub cluster's API server")]
    Parent(#[from] kubeio::Error),
    /// The port for other hubs cannot be listened on.
    #[error("cannot listen for other hub replicas on {address}")]
    Peers {
        /// Where it was tried.
        address: SocketAddr,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The serving certificate or its authority cannot be used or made.
    #[error("cannot load or issue the hub's serving certificate")]
    Pki(#[from] rest::pki::PkiError),
}
