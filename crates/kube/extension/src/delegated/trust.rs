//! The client and front proxy CAs from `extension-apiserver-authentication`.

use http::HeaderMap;
use jiff::Timestamp;
use kube_http::authn::{AuthnError, CertificateVerifier, FrontProxy, FrontProxyHeaders};
use kube_http::pki::PkiError;
use kube_http::user::{Peer, UserInfo};
use serde_json::Value;

/// The trusted CAs. By default there are none.
#[derive(Debug, Default)]
pub(super) struct TrustedCas {
    client_verifier: Option<CertificateVerifier>,
    pub(super) front_proxy: Option<FrontProxy>,
}

impl TrustedCas {
    pub(super) fn from_config_map(config_map: &Value) -> Result<Self, PkiError> {
        let data = &config_map["data"];
        let pem = |key: &str| data[key].as_str().filter(|text| !text.trim().is_empty());
        let client_verifier = pem("client-ca-file").map(CertificateVerifier::new).transpose()?;
        let front_proxy = match pem("requestheader-client-ca-file") {
            None => None,
            Some(ca_pem) => {
                let headers = FrontProxyHeaders {
                    user: parse_string_list(data, "requestheader-username-headers")?,
                    uid: parse_string_list(data, "requestheader-uid-headers")?,
                    group: parse_string_list(data, "requestheader-group-headers")?,
                    extra_prefix: parse_string_list(data, "requestheader-extra-headers-prefix")?,
                };
                if headers.user.is_empty() {
                    return Err(PkiError::Pem {
                        what: "a front proxy's configuration",
                        why: "requestheader-username-headers is missing or empty".to_owned(),
                    });
                }
                let allowed_names = parse_string_list(data, "requestheader-allowed-names")?;
                Some(FrontProxy::new(ca_pem, allowed_names, headers)?)
            }
        };
        Ok(Self {
            client_verifier,
            front_proxy,
        })
    }

    /// Returns the user from front proxy headers or the client certificate, or `None` if there is neither. Always
    /// removes the front proxy headers.
    pub(super) fn user(
        &self,
        peer: &Peer,
        headers: &mut HeaderMap,
        now: Timestamp,
    ) -> Result<Option<UserInfo>, AuthnError> {
        if let Some(front_proxy) = &self.front_proxy {
            let claimed_user = front_proxy.headers().take(headers);
            if front_proxy.is_trusted(peer, now) {
                return claimed_user;
            }
        }
        match &self.client_verifier {
            Some(verifier) if !peer.certificates.is_empty() => {
                verifier.user(&peer.certificates, now).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// Parses a ConfigMap value as a JSON list of strings. A missing key yields an empty list.
fn parse_string_list(data: &Value, key: &str) -> Result<Vec<String>, PkiError> {
    match data[key].as_str() {
        None | Some("") => Ok(Vec::new()),
        Some(text) => serde_json::from_str(text).map_err(|error| PkiError::Pem {
            what: "a front proxy's configuration",
            why: format!("{key} is not a JSON list of strings: {error}"),
        }),
    }
}
