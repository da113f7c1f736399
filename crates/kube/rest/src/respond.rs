//! Answers: bytes with their type, compressed where it pays.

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

/// Smaller answers are not compressed.
const GZIP_FROM: usize = 128 * 1_024;
/// So much of a long answer is made at once.
const CHUNK: usize = 256 * 1_024;

/// An answer of some bytes.
pub fn bytes(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Marks an answer as made by [`watch`].
#[derive(Clone, Copy)]
pub(crate) struct Events(pub(crate) Encoding);

/// The answer to a watch. Each chunk of its body must hold whole events: for a client that asks for a WebSocket the
/// listener makes messages of them.
pub fn watch(encoding: Encoding, body: Body) -> Response<Body> {
    let mut response = bytes(StatusCode::OK, encoding.stream_content_type(), Bytes::new());
    *response.body_mut() = body;
    response.extensions_mut().insert(Events(encoding));
    response
}

/// An answer of some bytes, compressed if they are many and the client takes that.
pub fn large_bytes(content_type: &'static str, body: Bytes, request: &HeaderMap) -> Response<Body> {
    if body.len() < GZIP_FROM || !takes_gzip(request) {
        return bytes(StatusCode::OK, content_type, body);
    }
    let starts = (0..body.len()).step_by(CHUNK);
    streamed(
        content_type,
        starts.map(move |start| body.slice(start..body.len().min(start + CHUNK))),
        request,
    )
}

/// An answer of parts. If they are many bytes, they are made, and compressed, only as fast as the client reads.
pub fn parts(
    content_type: &'static str,
    parts: impl Iterator<Item = Bytes> + Send + 'static,
    request: &HeaderMap,
) -> Response<Body> {
    let mut chunks = gather(parts, CHUNK);
    let first = chunks.next().unwrap_or_default();
    if first.len() < CHUNK {
        return large_bytes(content_type, first, request);
    }
    streamed(content_type, std::iter::once(first).chain(chunks), request)
}

/// Joins parts to chunks, all but the last of at least `size` bytes.
pub fn gather(parts: impl Iterator<Item = Bytes>, size: usize) -> impl Iterator<Item = Bytes> {
    let (mut parts, mut taken) = (parts.fuse(), Vec::new());
    std::iter::from_fn(move || {
        let mut length = 0;
        while length < size
            && let Some(part) = parts.next()
        {
            length += part.len();
            taken.push(part);
        }
        let chunk = (length > 0).then(|| Bytes::from(taken.concat()));
        taken.clear();
        chunk
    })
}

fn takes_gzip(request: &HeaderMap) -> bool {
    request
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .is_some_and(accepts_gzip)
}

fn streamed(
    content_type: &'static str,
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    request: &HeaderMap,
) -> Response<Body> {
    let mut response = bytes(StatusCode::OK, content_type, Bytes::new());
    *response.body_mut() = if takes_gzip(request) {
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
        let open = encoder.as_mut()?;
        let compressed = match chunks.next() {
            Some(chunk) => open
                .write_all(&chunk)
                .and_then(|()| open.flush())
                .map(|()| std::mem::take(open.get_mut())),
            None => encoder.take()?.finish(),
        };
        Some(compressed.map(Bytes::from).map_err(BoxError::from))
    })
}

/// A tree in some encoding.
///
/// # Errors
/// 500 for what has no such form.
pub fn encode(encoding: Encoding, value: &Value) -> Result<Bytes, ApiError> {
    match encoding {
        Encoding::Json => Ok(Bytes::from(value.to_string())),
        Encoding::Yaml => Ok(Bytes::from(codec::yaml::to_string(value))),
        Encoding::Protobuf => codec::protobuf::encode(value).map_err(unencodable),
    }
}

/// 500 for what has no protobuf form.
pub fn unencodable(error: codec::protobuf::Error) -> ApiError {
    ApiError::internal(format!("the object cannot be encoded: {error}"))
}

/// A tree as JSON.
pub fn json(status: StatusCode, value: &Value) -> Response<Body> {
    bytes(status, "application/json", Bytes::from(value.to_string()))
}

/// An error as an answer.
pub fn error(error: &ApiError, encoding: Encoding) -> Response<Body> {
    status_object(error, error.to_value(), encoding)
}

/// An error whose `Status` has more in it than the error says.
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

/// All warnings of an answer together have at most so many bytes: clients bound what they read of headers.
const WARNINGS_LIMIT: usize = 4_096;

/// Adds `Warning` headers (RFC 7234, 5.5), as many as there is room for.
pub fn add_warnings(response: &mut Response<Body>, warnings: &[String]) {
    let mut room = WARNINGS_LIMIT;
    for warning in warnings {
        let Some(left) = room.checked_sub(warning.len()) else {
            return;
        };
        room = left;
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
