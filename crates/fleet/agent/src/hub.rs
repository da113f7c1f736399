//! The interface for connecting to the hub.

use std::fmt;
use std::sync::Arc;

use k8s_client::{BoxError, Client};

/// The agent's token for the hub, and the CA that verifies the hub.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// Bearer token.
    pub token: String,
    /// The hub's CA (PEM), or `None` before registration has returned it. The connector then decides how to verify the
    /// hub.
    pub ca: Option<Vec<u8>>,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").finish_non_exhaustive()
    }
}

/// Creates hub clients and tunnel sockets. Simulations implement it without a network.
pub trait HubConnector: Send + Sync {
    /// Returns a client that uses a credential.
    ///
    /// # Errors
    /// If the CA is invalid.
    fn connect(&self, credential: &Credential) -> Result<Client, k8s_client::Error>;

    /// A client that sends the credential only to a server with a certificate of the credential's own CA.
    fn connect_pinned(&self, _credential: &Credential) -> Option<Client> {
        None
    }

    /// Whether the agent keeps a record with which it can return to a recovered hub.
    fn can_recover(&self) -> bool {
        false
    }

    /// A client that accepts any certificate. It is for the recovery token alone, and for answers that are signed.
    fn connect_unverified(&self, _token: &str) -> Option<Client> {
        None
    }

    /// Returns the connector that opens the tunnel's sockets.
    ///
    /// # Errors
    /// If the CA is invalid.
    fn tunnel(&self, credential: &Credential) -> Result<Arc<dyn ::tunnel::Connector>, BoxError>;
}
