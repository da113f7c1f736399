//! How an agent reaches its parent over HTTPS.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use kubeio::{BoxError, Client, Connection, Dialer, Trust};
use tunnel::{BoxIo, Connector};

use crate::{Credential, ParentConnector};

/// A parent at a URL.
#[derive(Debug, Clone)]
pub struct HttpsParent {
    /// The parent's API server.
    pub url: String,
    /// Its CA (PEM), as the operator named it; without it the operating system's CAs are trusted. The CA that
    /// registration returns is trusted in addition.
    pub authority_pem: Option<String>,
}

impl HttpsParent {
    /// What was trusted for registration stays trusted, because the parent may be behind a publicly trusted
    /// certificate. The CA that it returned is added, so that the agent follows a rotation.
    fn trust(&self, credential: &Credential) -> Trust {
        let named = self
            .authority_pem
            .as_deref()
            .unwrap_or_default()
            .trim()
            .as_bytes();
        let returned = credential.ca.as_deref().unwrap_or_default().trim_ascii();
        match (named, returned) {
            ([], []) => Trust::System,
            ([], _) => Trust::SystemAnd(returned.to_vec()),
            _ if returned.is_empty() || named == returned => Trust::Ca(named.to_vec()),
            _ => Trust::Ca([named, returned].join(&b'\n')),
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

impl ParentConnector for HttpsParent {
    fn connect(&self, credential: &Credential) -> Result<Client, kubeio::Error> {
        Client::from_token(&self.connection(credential))
    }

    fn connect_pinned(&self, credential: &Credential) -> Option<Client> {
        let connection = Connection {
            trust: Trust::Ca(credential.ca.clone().filter(|pem| !pem.is_empty())?),
            ..self.connection(credential)
        };
        Client::from_token(&connection).ok()
    }

    fn tunnel(&self, credential: &Credential) -> Result<Arc<dyn Connector>, BoxError> {
        Ok(Arc::new(TunnelDialer(Dialer::new(&self.connection(credential))?)))
    }
}

/// The tunnel takes the API client's way: the same CAs and the same proxy.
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
    fn the_returned_ca_is_added_to_what_was_trusted_before() {
        for (named, returned, expected) in [
            (None, None, Trust::System),
            (None, Some(""), Trust::System),
            (None, Some("b\n"), Trust::SystemAnd("b".into())),
            (Some("a\n"), None, Trust::Ca("a".into())),
            (Some("a\n"), Some("a\n"), Trust::Ca("a".into())),
            (Some("a\n"), Some("a\nb\n"), Trust::Ca("a\na\nb".into())),
        ] {
            let parent = HttpsParent {
                url: "https://parent".to_owned(),
                authority_pem: named.map(str::to_owned),
            };
            let credential = Credential {
                token: "t".to_owned(),
                ca: returned.map(|pem| pem.as_bytes().to_vec()),
            };
            assert_eq!(parent.trust(&credential), expected, "{named:?} {returned:?}");
        }
    }
}
