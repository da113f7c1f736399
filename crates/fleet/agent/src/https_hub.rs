//! Connects the agent to its hub over HTTPS.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_client::{BoxError, Client, Connection, Dialer, Trust};
use tunnel::{BoxIo, Connector};

use crate::{Credential, HubConnector};

/// A hub at a URL.
#[derive(Debug, Clone)]
pub struct HttpsHub {
    /// The URL of the hub's API server.
    pub url: String,
    /// The CA (PEM) that the operator configured. Without it the operating system's CAs are trusted. The CA that
    /// registration returns is trusted in addition.
    pub ca_pem: Option<String>,
}

impl HttpsHub {
    /// Returns the CAs to trust. Those used for registration stay trusted, because the hub may be behind a publicly
    /// trusted certificate. The CA that it returned is added, so that the agent follows a rotation.
    fn trust(&self, credential: &Credential) -> Trust {
        let configured = self.ca_pem.as_deref().unwrap_or_default().trim().as_bytes();
        let returned = credential.ca.as_deref().unwrap_or_default().trim_ascii();
        match (configured, returned) {
            ([], []) => Trust::System,
            ([], _) => Trust::SystemAndCa(returned.to_vec()),
            _ if returned.is_empty() || configured == returned => Trust::Ca(configured.to_vec()),
            _ => Trust::Ca([configured, returned].join(&b'\n')),
        }
    }

    fn connection(&self, credential: &Credential) -> Connection {
        Connection {
            server: self.url.clone(),
            trust: self.trust(credential),
            token: credential.token.clone(),
        }
    }
}

impl HubConnector for HttpsHub {
    fn connect(&self, credential: &Credential) -> Result<Client, k8s_client::Error> {
        Client::from_token(&self.connection(credential)).map(Client::with_long_watches)
    }

    fn connect_pinned(&self, credential: &Credential) -> Option<Client> {
        let connection = Connection {
            trust: Trust::Ca(credential.ca.clone().filter(|pem| !pem.is_empty())?),
            ..self.connection(credential)
        };
        Client::from_token(&connection).ok()
    }

    fn can_recover(&self) -> bool {
        true
    }

    fn connect_unverified(&self, token: &str) -> Option<Client> {
        let connection = Connection {
            server: self.url.clone(),
            trust: Trust::Insecure,
            token: token.to_owned(),
        };
        Client::from_token(&connection).ok()
    }

    fn tunnel(&self, credential: &Credential) -> Result<Arc<dyn Connector>, BoxError> {
        Ok(Arc::new(TunnelDialer(Dialer::new(&self.connection(credential))?)))
    }
}

/// Dials the tunnel with the API client's CAs and proxy.
struct TunnelDialer(Dialer);

impl Connector for TunnelDialer {
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, io::Result<BoxIo>> {
        let scheme = if tls { "https" } else { "http" };
        let (dialer, url) = (self.0.clone(), format!("{scheme}://{host}:{port}").parse());
        Box::pin(async move {
            let stream = dialer.connect(url.map_err(io::Error::other)?).await?;
            Ok(Box::new(stream) as BoxIo)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_the_returned_ca_to_the_trusted_ones() {
        for (configured, returned, expected) in [
            (None, None, Trust::System),
            (None, Some(""), Trust::System),
            (None, Some("b\n"), Trust::SystemAndCa("b".into())),
            (Some("a\n"), None, Trust::Ca("a".into())),
            (Some("a\n"), Some("a\n"), Trust::Ca("a".into())),
            (Some("a\n"), Some("a\nb\n"), Trust::Ca("a\na\nb".into())),
        ] {
            let hub = HttpsHub {
                url: "https://parent".to_owned(),
                ca_pem: configured.map(str::to_owned),
            };
            let credential = Credential {
                token: "t".to_owned(),
                ca: returned.map(|pem| pem.as_bytes().to_vec()),
            };
            assert_eq!(hub.trust(&credential), expected, "{configured:?} {returned:?}");
        }
    }
}
