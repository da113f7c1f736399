//! Credentials as they arrive in a request: client certificates, a front proxy's headers, bearer tokens. Whose a token
//! is, is the server's to find out.

mod certificate;
mod front_proxy;

use http::HeaderMap;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use machinery::{ApiError, Reason};

pub use certificate::CertificateVerifier;
pub use front_proxy::{FrontProxy, FrontProxyHeaders};

/// A longer token is no service account's, and enters no cache. Real ones have about 1 KiB.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// A longer token fits into no request's headers, and is refused unread. ID tokens grow with their groups.
pub const MAX_BEARER_BYTES: usize = 64 * 1024;

/// Why a connection's credential was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// What is wrong with the certificate.
    #[error("the client certificate {0}")]
    Certificate(String),
    /// A front proxy's header cannot be read.
    #[error("a header with the user of a front proxy is not UTF-8")]
    FrontProxy,
}

/// 401 as Kubernetes words it.
pub fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}

/// The sub-protocol by which browsers, which cannot set headers on WebSockets, send a token.
pub const WEBSOCKET_TOKEN: &str = "base64url.bearer.authorization.k8s.io.";

/// Takes the bearer token out of a request. Any other scheme is no credential: `Basic` is what kubeconfigs with
/// `username: system:anonymous` send, and Kubernetes takes them for anonymous too.
pub fn take_token(headers: &mut HeaderMap) -> Option<String> {
    let authorization = headers.remove(AUTHORIZATION);
    let from_protocols = take_websocket_token(headers);
    if let Some(value) = authorization {
        // A value that is not text cannot be a valid token: it stays as one that will be refused.
        let text = String::from_utf8_lossy(value.as_bytes()).into_owned();
        let (scheme, token) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        let token = token.trim();
        if scheme.eq_ignore_ascii_case("bearer") && !token.is_empty() {
            return Some(token.to_owned());
        }
    }
    from_protocols
}

fn take_websocket_token(headers: &mut HeaderMap) -> Option<String> {
    use base64::Engine as _;
    let mut found = None;
    let mut kept: Vec<String> = Vec::new();
    for value in headers.get_all(SEC_WEBSOCKET_PROTOCOL) {
        for protocol in String::from_utf8_lossy(value.as_bytes())
            .split(',')
            .map(str::trim)
        {
            match protocol.strip_prefix(WEBSOCKET_TOKEN) {
                Some(encoded) => {
                    // One that is badly encoded is a secret all the same: it stays as one that will be refused.
                    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(encoded);
                    let token = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
                    let token = token.filter(|token| !token.is_empty());
                    found = Some(token.unwrap_or_else(|| protocol.to_owned()));
                }
                None => kept.push(protocol.to_owned()),
            }
        }
    }
    let found = found?;
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let (false, Ok(rest)) = (kept.is_empty(), kept.join(", ").parse()) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, rest);
    }
    Some(found)
}
