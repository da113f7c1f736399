//! Extracts credentials from a request: client certificates, front proxy headers and bearer tokens. The server
//! validates the tokens.

mod certificate;
mod front_proxy;

use http::HeaderMap;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use machinery::{ApiError, Reason};

pub use certificate::CertificateVerifier;
pub use front_proxy::{FrontProxy, FrontProxyHeaders};

/// The maximum size of a service account token (typically about 1 KiB), and of any token whose review is cached.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// The maximum size of any bearer token, equal to the header limit. Longer tokens are rejected without being parsed.
/// The limit is high because an ID token grows with the number of the user's groups.
pub const MAX_BEARER_BYTES: usize = 64 * 1024;

/// The reason why a connection's credential was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthnError {
    #[error("the client certificate {0}")]
    Certificate(String),
    #[error("a front proxy identity header is not UTF-8")]
    FrontProxy,
}

/// Returns kube-apiserver's 401.
pub fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}

/// The subprotocol prefix that carries a token for browsers, which cannot set WebSocket headers.
pub const WEBSOCKET_TOKEN_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Removes and returns a request's bearer token. A request with another authorization scheme counts as anonymous, as
/// in kube-apiserver. This matters for kubeconfigs with `username: system:anonymous`, which send `Basic`.
pub fn take_token(headers: &mut HeaderMap) -> Option<String> {
    let authorization = headers.remove(AUTHORIZATION);
    let from_protocols = take_websocket_token(headers);
    if let Some(value) = authorization {
        // A token that is not UTF-8 is kept so that authentication rejects it.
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
    let mut bearer = None;
    let mut other_protocols: Vec<String> = Vec::new();
    for value in headers.get_all(SEC_WEBSOCKET_PROTOCOL) {
        for protocol in String::from_utf8_lossy(value.as_bytes())
            .split(',')
            .map(str::trim)
        {
            match protocol.strip_prefix(WEBSOCKET_TOKEN_PREFIX) {
                Some(encoded) => {
                    // A badly encoded token is still a secret: strip it, and let authentication reject it.
                    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(encoded);
                    let token = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
                    let token = token.filter(|token| !token.is_empty());
                    bearer = Some(token.unwrap_or_else(|| protocol.to_owned()));
                }
                None => other_protocols.push(protocol.to_owned()),
            }
        }
    }
    let bearer = bearer?;
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let (false, Ok(rest)) = (other_protocols.is_empty(), other_protocols.join(", ").parse()) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, rest);
    }
    Some(bearer)
}
