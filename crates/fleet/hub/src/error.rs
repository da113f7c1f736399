//! Fatal errors of the hub. Individual requests fail with a `Status` instead.

use std::io;
use std::net::SocketAddr;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid hub configuration")]
    Config(#[from] crate::ConfigError),
    #[error("cannot reach the hub cluster's API server")]
    ApiServer(#[from] k8s_client::Error),
    #[error("cannot listen for other hub replicas on {address}")]
    Peers {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("cannot load or issue the hub's serving certificate")]
    Pki(#[from] kube_http::pki::PkiError),
}
