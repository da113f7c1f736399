//! Header filtering and upgrade forwarding, shared by all proxies.

use http::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HOST, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

/// Returns whether a header is hop-by-hop (RFC 9110, 7.6.1) or frames the message.
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    [
        CONNECTION,
        PROXY_AUTHENTICATE,
        PROXY_AUTHORIZATION,
        TE,
        TRAILER,
        TRANSFER_ENCODING,
        UPGRADE,
        HOST,
        EXPECT,
    ]
    .contains(name)
        || *name == CONTENT_LENGTH
        || matches!(
            name.as_str(),
            "keep-alive" | "proxy-connection" | "http2-settings"
        )
}

/// Removes credentials, hop-by-hop headers and headers that start with one of `private_prefixes`. The headers that
/// request a protocol upgrade are kept.
pub fn filter_request(headers: &mut HeaderMap, private_prefixes: &[&str]) {
    let upgrade = requested_upgrade(headers);
    let length = headers.get(CONTENT_LENGTH).cloned();
    let connection_headers = connection_header_names(headers);
    let removed: Vec<HeaderName> = headers
        .keys()
        .filter(|name| {
            is_hop_by_hop(name) || is_credential(name, private_prefixes) || connection_headers.contains(name)
        })
        .cloned()
        .collect();
    for name in removed {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(UPGRADE, protocol);
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length);
    }
}

/// Removes hop-by-hop headers from a response. A `101 Switching Protocols` response keeps its upgrade headers.
pub fn filter_response<B>(response: &mut Response<B>) {
    let switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    let length = headers.get(CONTENT_LENGTH).cloned();
    let upgrade = headers.get(UPGRADE).cloned().filter(|_| switching);
    let connection_headers = connection_header_names(headers);
    let removed: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_hop_by_hop(name) || connection_headers.contains(name))
        .cloned()
        .collect();
    for name in removed {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(UPGRADE, protocol);
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if let (Some(length), false) = (length, switching) {
        headers.insert(CONTENT_LENGTH, length);
    }
}

pub fn requested_upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    connection_header_names(headers)
        .contains(&UPGRADE)
        .then(|| headers.get(UPGRADE).cloned())
        .flatten()
}

/// Copies bytes between two upgraded connections until they close.
pub async fn splice(caller: OnUpgrade, backend: OnUpgrade) {
    let (caller, backend) = match futures::future::try_join(caller, backend).await {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "proxied upgrade failed"),
    };
    let (mut caller, mut backend) = (TokioIo::new(caller), TokioIo::new(backend));
    let size = 64 << 10;
    if let Err(error) = tokio::io::copy_bidirectional_with_sizes(&mut caller, &mut backend, size, size).await
    {
        tracing::debug!(%error, "upgraded proxy connection closed with an error");
    }
}

fn connection_header_names(headers: &HeaderMap) -> Vec<HeaderName> {
    headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| HeaderName::try_from(name.trim()).ok())
        .collect()
}

fn is_credential(name: &HeaderName, private_prefixes: &[&str]) -> bool {
    let name = name.as_str();
    name == "authorization"
        || ["x-remote-", "impersonate-"]
            .iter()
            .chain(private_prefixes)
            .any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(headers: &HeaderMap) -> Vec<String> {
        let mut names: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        names.sort();
        names
    }

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn strips_the_hub_credentials() {
        let mut sent = headers(&[
            ("authorization", "Bearer parent"),
            ("impersonate-user", "clusternet"),
            ("impersonate-extra-clusternet-token", "t"),
            ("x-remote-user", "u"),
            ("x-remote-extra-clusternet-token", "t"),
            ("clusternet-token", "t"),
            ("connection", "keep-alive, x-secret"),
            ("x-secret", "1"),
            ("te", "trailers"),
            ("host", "parent"),
            ("content-length", "5"),
            ("accept", "application/json"),
        ]);
        filter_request(&mut sent, &["clusternet-"]);
        assert_eq!(names(&sent), ["accept=application/json", "content-length=5"]);
    }

    #[test]
    fn keeps_upgrade_headers() {
        let mut sent = headers(&[
            ("connection", "Upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ]);
        filter_request(&mut sent, &["clusternet-"]);
        let expected = [
            "connection=Upgrade",
            "upgrade=SPDY/3.1",
            "x-stream-protocol-version=v4.channel.k8s.io",
        ];
        assert_eq!(names(&sent), expected);
        let mut response = Response::builder().status(101).body(()).unwrap();
        *response.headers_mut() = sent;
        filter_response(&mut response);
        assert_eq!(names(response.headers()), expected);
        *response.status_mut() = StatusCode::OK;
        filter_response(&mut response);
        assert_eq!(
            names(response.headers()),
            ["x-stream-protocol-version=v4.channel.k8s.io"]
        );
    }
}
