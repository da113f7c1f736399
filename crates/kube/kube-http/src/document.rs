//! Documents that clients cache by `ETag`, and `/version`.

use bytes::Bytes;
use data_encoding::HEXUPPER;
use http::header::{ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::body::Body;
use crate::respond;

/// The Kubernetes version that this server reports.
pub const GIT_VERSION: &str = "v1.34.1+tombolo";

pub fn etag(document: &str) -> String {
    format!("\"{}\"", HEXUPPER.encode(&Sha256::digest(document)))
}

/// Responds with a document and its `ETag`, or with 304 if the client has it cached.
pub fn with_etag(headers: &HeaderMap, content_type: &'static str, document: &Value) -> Response<Body> {
    let text = document.to_string();
    let etag = etag(&text);
    conditional(headers, content_type, &etag, || Bytes::from(text))
}

/// Returns whether `If-None-Match` equals `etag`.
pub fn is_cached(headers: &HeaderMap, etag: &str) -> bool {
    let cached = headers.get(IF_NONE_MATCH);
    cached.is_some_and(|cached| cached.as_bytes() == etag.as_bytes())
}

/// Like [`with_etag`], but calls `make` only if the client does not have the document cached.
pub fn conditional(
    headers: &HeaderMap,
    content_type: &'static str,
    etag: &str,
    make: impl FnOnce() -> Bytes,
) -> Response<Body> {
    let mut response = if is_cached(headers, etag) {
        respond::bytes(StatusCode::NOT_MODIFIED, content_type, Bytes::new())
    } else {
        respond::large_bytes(content_type, make(), headers)
    };
    if let Ok(etag) = HeaderValue::try_from(etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response
        .headers_mut()
        .insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// `/version`.
pub fn version() -> Value {
    json!({
        "major": "1", "minor": "34", "emulationMajor": "1", "emulationMinor": "34",
        "minCompatibilityMajor": "1", "minCompatibilityMinor": "33",
        "gitVersion": GIT_VERSION, "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none", "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    })
}
