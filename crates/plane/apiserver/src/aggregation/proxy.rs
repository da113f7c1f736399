//! Proxies a request to a backend. The front-proxy certificate vouches for the user in the headers.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use http::request::Builder;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use kube_http::body::Body;
use kube_http::relay;
use kube_http::user::UserInfo;
use machinery::{ApiError, Reason};

use super::Backend;

/// The timeout for a backend's response headers.
const RESPONSE_HEADER_TIMEOUT: Duration = Duration::from_secs(60);

impl Backend {
    /// Forwards an authorized request. Request and response are streamed; upgraded connections are relayed as raw
    /// bytes.
    pub(crate) async fn forward(
        self,
        user: UserInfo,
        client_ip: Option<IpAddr>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (Ok(client), true) = (self.client, self.available) else {
            return Err(ApiError::new(Reason::ServiceUnavailable, "service unavailable"));
        };
        let permit = self.limiter.try_acquire(&user.name).ok_or_else(|| {
            let mut error = ApiError::new(
                Reason::TooManyRequests,
                "too many requests are open to this API service",
            );
            error.retry_after_seconds = 1;
            error
        })?;
        let client_upgrade =
            relay::requested_upgrade(request.headers()).map(|_| hyper::upgrade::on(&mut request));
        let result = tokio::time::timeout(
            RESPONSE_HEADER_TIMEOUT,
            client.send(backend_request(&user, client_ip, request)?),
        )
        .await;
        let mut response = result
            .map_err(|_| ApiError::new(Reason::Timeout, "the API service did not respond in time"))?
            .map_err(|error| {
                let message = format!("error trying to reach service: {}", error.with_causes());
                ApiError::new(Reason::ServiceUnavailable, message)
            })?;
        // Reject redirects. A client that followed one would send its credentials to a URL that the backend chose.
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            return Err(bad_gateway(
                "the backend attempted to redirect this request, which is not permitted",
            ));
        }
        relay::filter_response(&mut response);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let client_upgrade = client_upgrade
                .ok_or_else(|| bad_gateway("the backend switched protocols without an upgrade request"))?;
            let backend = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                relay::splice(client_upgrade, backend).await;
                drop(permit);
            });
            return Ok(response);
        }
        Ok(response.map(|body| {
            Body::new(body.map_err(move |error| {
                let _permit = &permit;
                error
            }))
        }))
    }
}

fn bad_gateway(message: &str) -> ApiError {
    let mut error = ApiError::new(Reason::InternalError, message);
    error.code = StatusCode::BAD_GATEWAY.as_u16();
    error
}

/// Appends an address to `X-Forwarded-For`, merged into one header because backends read only the first.
fn append_forwarded_for(headers: &mut HeaderMap, client_ip: IpAddr) {
    const FORWARDED_FOR: &str = "x-forwarded-for";
    let client_ip = client_ip.to_string();
    let mut hops: Vec<&[u8]> = headers
        .get_all(FORWARDED_FOR)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    hops.push(client_ip.as_bytes());
    let hops = HeaderValue::from_bytes(&hops.join(b", ".as_slice()));
    headers.insert(
        FORWARDED_FOR,
        hops.expect("joined header values form a valid header value"),
    );
}

fn backend_request(
    user: &UserInfo,
    client_ip: Option<IpAddr>,
    request: Request<Body>,
) -> Result<Request<Body>, ApiError> {
    let (mut parts, body) = request.into_parts();
    relay::filter_request(&mut parts.headers, &[]);
    if let Some(client_ip) = client_ip {
        append_forwarded_for(&mut parts.headers, client_ip);
    }
    let mut request = Request::builder().method(parts.method).uri(parts.uri);
    if let Some(headers) = request.headers_mut() {
        *headers = parts.headers;
    }
    // Reject user and group names with leading or trailing whitespace. HTTP strips it from header values, so the
    // backend would see " system:masters" as the group "system:masters".
    let has_no_padding = user
        .groups
        .iter()
        .chain([&user.name])
        .all(|name| name.trim_ascii() == name);
    let request = with_user_headers(request, user)
        .body(body)
        .ok()
        .filter(|_| has_no_padding);
    request.ok_or_else(|| {
        ApiError::bad_request("the user's identity cannot be sent to an API service in request headers")
    })
}

/// Sets the user's identity in the headers that `extension-apiserver-authentication` announces. As text, `http` takes only ASCII.
pub(super) fn with_user_headers(mut request: Builder, user: &UserInfo) -> Builder {
    request = request.header("x-remote-user", user.name.as_bytes());
    if !user.uid.is_empty() {
        request = request.header("x-remote-uid", user.uid.as_bytes());
    }
    for group in &user.groups {
        request = request.header("x-remote-group", group.as_bytes());
    }
    for (key, values) in &user.extra {
        let mut name = "x-remote-extra-".to_owned();
        for byte in key.bytes() {
            match byte {
                b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' => name.push(byte.into()),
                _ => write!(name, "%{byte:02x}").expect("writing to a String cannot fail"),
            }
        }
        for value in values {
            request = request.header(&name, value.as_bytes());
        }
    }
    request
}
