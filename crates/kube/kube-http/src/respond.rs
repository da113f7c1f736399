//! Builds responses, and compresses large ones.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER, VARY, WARNING,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use machinery::ApiError;
use serde_json::Value;

use crate::body::{Body, BoxError};
use crate::negotiate::{Encoding, accepts_gzip};

const GZIP_MIN_BYTES: usize = 128 * 1_024;
/// The chunk size of a streamed response.
const CHUNK: usize = 256 * 1_024;

pub fn bytes(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Marks a response from [`watch`].
#[derive(Clone, Copy)]
pub(crate) struct WatchMarker(pub(crate) Encoding);

/// Returns a watch response. Each body chunk must hold complete events, which become messages over WebSocket.
pub fn watch(encoding: Encoding, body: Body) -> Response<Body> {
    let mut response = bytes(StatusCode::OK, encoding.stream_content_type(), Bytes::new());
    *response.body_mut() = body;
    response.extensions_mut().insert(WatchMarker(encoding));
    response
}

/// Returns a 200, compressed if it is large and the client accepts gzip.
pub fn large_bytes(content_type: &'static str, body: Bytes, request: &HeaderMap) -> Response<Body> {
    if body.len() < GZIP_MIN_BYTES || !request_accepts_gzip(request) {
        return bytes(StatusCode::OK, content_type, body);
    }
    let starts = (0..body.len()).step_by(CHUNK);
    streaming_response(
        content_type,
        starts.map(move |start| body.slice(start..body.len().min(start + CHUNK))),
        request,
    )
}

/// Returns a 200 from parts. A large one is produced and compressed only as fast as the client reads.
pub fn parts(
    content_type: &'static str,
    parts: impl Iterator<Item = Bytes> + Send + 'static,
    request: &HeaderMap,
) -> Response<Body> {
    let mut chunks = coalesce(parts, CHUNK);
    let first = chunks.next().unwrap_or_default();
    if first.len() < CHUNK {
        return large_bytes(content_type, first, request);
    }
    streaming_response(content_type, std::iter::once(first).chain(chunks), request)
}

/// Joins parts into chunks of at least `size` bytes, except the last.
pub fn coalesce(parts: impl Iterator<Item = Bytes>, size: usize) -> impl Iterator<Item = Bytes> {
    let (mut parts, mut buffered) = (parts.fuse(), Vec::new());
    std::iter::from_fn(move || {
        let mut length = 0;
        while length < size
            && let Some(part) = parts.next()
        {
            length += part.len();
            buffered.push(part);
        }
        let chunk = (length > 0).then(|| Bytes::from(buffered.concat()));
        buffered.clear();
        chunk
    })
}

fn request_accepts_gzip(request: &HeaderMap) -> bool {
    request
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .is_some_and(accepts_gzip)
}

fn streaming_response(
    content_type: &'static str,
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    request: &HeaderMap,
) -> Response<Body> {
    let mut response = bytes(StatusCode::OK, content_type, Bytes::new());
    *response.body_mut() = if request_accepts_gzip(request) {
        let headers = response.headers_mut();
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        Body::from_stream(stream::iter(gzip(chunks)))
    } else {
        Body::from_stream(stream::iter(chunks.map(Ok)))
    };
    response
}

fn gzip(mut chunks: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Result<Bytes, BoxError>> {
    let mut encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    std::iter::from_fn(move || {
        let writer = encoder.as_mut()?;
        let compressed = match chunks.next() {
            Some(chunk) => writer
                .write_all(&chunk)
                .and_then(|()| writer.flush())
                .map(|()| std::mem::take(writer.get_mut())),
            None => encoder.take()?.finish(),
        };
        Some(compressed.map(Bytes::from).map_err(BoxError::from))
    })
}

/// Serializes a value.
///
/// # Errors
/// 500 if it has no protobuf form.
pub fn encode(encoding: Encoding, value: &Value) -> Result<Bytes, ApiError> {
    match encoding {
        Encoding::Json => Ok(Bytes::from(value.to_string())),
        Encoding::Yaml => Ok(Bytes::from(codec::yaml::to_string(value))),
        Encoding::Protobuf => codec::protobuf::encode(value).map_err(unencodable),
    }
}

/// Returns the 500 for a value without a protobuf form.
pub fn unencodable(error: codec::protobuf::Error) -> ApiError {
    ApiError::internal(format!("the object cannot be encoded: {error}"))
}

pub fn json(status: StatusCode, value: &Value) -> Response<Body> {
    bytes(status, "application/json", Bytes::from(value.to_string()))
}

pub fn error(error: &ApiError, encoding: Encoding) -> Response<Body> {
    status_object(error, error.to_value(), encoding)
}

/// Like [`error`], with a custom `Status` body.
pub fn status_object(error: &ApiError, status: Value, encoding: Encoding) -> Response<Body> {
    let code = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = match encode(encoding, &status) {
        Ok(body) => bytes(code, encoding.content_type(), body),
        Err(_) => json(code, &status),
    };
    if error.retry_after_seconds > 0 {
        response
            .headers_mut()
            .insert(RETRY_AFTER, error.retry_after_seconds.into());
    }
    response
}

/// The maximum total bytes of a response's warnings, because clients limit header sizes.
const WARNINGS_LIMIT: usize = 4_096;

/// Adds `Warning` headers (RFC 7234, 5.5) up to the size limit.
pub fn add_warnings(response: &mut Response<Body>, warnings: &[String]) {
    let mut remaining = WARNINGS_LIMIT;
    for warning in warnings {
        let Some(rest) = remaining.checked_sub(warning.len()) else {
            return;
        };
        remaining = rest;
        let text: String = warning
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect::<String>()
            .replace('\\', "\\\\")
            .replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
}
