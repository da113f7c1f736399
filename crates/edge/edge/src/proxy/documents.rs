//! Serves the API documents: discovery, OpenAPI and `/version`. They are the same for every authenticated user, so one
//! copy serves all.

use std::io::{Read as _, Write as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, Method, Response, StatusCode};
use kube_http::Body;
use machinery::{ApiError, Reason};
use serde_json::Value;

use super::forward::{BUFFER_LIMIT, JSON, json_request};
use super::identity::Credential;
use super::wire::{self, UpstreamError};
use super::{ApiCall, Proxy, ProxyResult};

/// The markers that distinguish a document's variants in `Accept` and `Content-Type`, the most specific first.
const VARIANTS: [&str; 3] = ["v=v2;as=APIGroupDiscoveryList", "protobuf", "json"];

/// The index in [`VARIANTS`] of the variant that every client accepts.
const PLAIN_JSON: usize = 2;

/// Returns the cache key of a document.
///
/// The value under that key is deflated, and consists of the content type, a newline and the body. An empty value
/// records that the cloud returned 404.
fn cache_key(path: &str, variant: usize) -> String {
    format!("document/{variant}{}", path.trim_end_matches('/'))
}

impl Proxy {
    pub(super) async fn serve_document(&self, call: &ApiCall) -> ProxyResult {
        let path = &call.info.path;
        let failure = match self
            .forward_buffered(call, call.outgoing_request(Bytes::new()), BUFFER_LIMIT)
            .await
        {
            Ok(response) => {
                self.store_document(path, &response);
                return Ok(response.map(Body::from));
            }
            Err(UpstreamError::TooLarge(_)) => {
                return self.forward_streaming(call, Body::empty(), None).await;
            }
            Err(failure) => failure,
        };
        let accepted = (0..VARIANTS.len())
            .filter(|variant| *variant == PLAIN_JSON || call.header(ACCEPT).contains(VARIANTS[*variant]));
        let stored = accepted
            .filter_map(|variant| self.stored_document(path, variant))
            .next();
        match stored {
            Some(response) => Ok(response.map(Body::from)),
            None if self
                .mirror
                .cache_get(&cache_key(path, PLAIN_JSON))
                .is_some_and(|entry| entry.is_empty()) =>
            {
                Err(ApiError::new(
                    Reason::NotFound,
                    "the server could not find the requested resource",
                ))
            }
            None => Err(self.cache_miss_error(call, Some(failure))),
        }
    }

    fn store_document(&self, path: &str, response: &Response<Bytes>) {
        if response.status() == StatusCode::NOT_FOUND {
            for variant in 0..VARIANTS.len() {
                self.mirror.cache_remove(&cache_key(path, variant));
            }
            self.mirror.cache_put(&cache_key(path, PLAIN_JSON), b"");
        }
        let content_type = response
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        let content_type = content_type.unwrap_or(JSON);
        // kube-apiserver labels the index of OpenAPI v3 as plain text.
        let is_json = response.body().starts_with(b"{").then_some(PLAIN_JSON);
        let variant = VARIANTS
            .iter()
            .position(|marker| content_type.contains(marker))
            .or(is_json);
        let is_other_aggregation = variant != Some(0) && content_type.contains("as=");
        if let Some(variant) =
            variant.filter(|_| response.status() == StatusCode::OK && !is_other_aggregation)
        {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            let written =
                writeln!(encoder, "{content_type}").and_then(|()| encoder.write_all(response.body()));
            if let Ok(entry) = written.and_then(|()| encoder.finish()) {
                self.mirror.cache_put(&cache_key(path, variant), &entry);
            }
        }
    }

    fn stored_document(&self, path: &str, variant: usize) -> Option<Response<Bytes>> {
        let mut decompressed = Vec::new();
        DeflateDecoder::new(&self.mirror.cache_get(&cache_key(path, variant))?[..])
            .read_to_end(&mut decompressed)
            .ok()?;
        let end = memchr::memchr(b'\n', &decompressed)?;
        let content_type = HeaderValue::from_bytes(&decompressed[..end]).ok()?;
        let mut response = Response::new(Bytes::from(decompressed).slice(end + 1..));
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        Some(response)
    }

    /// Whether the cloud's objects may have fields that the protobuf schema lacks.
    pub(super) fn cloud_may_be_newer(&self) -> bool {
        !(1..=machinery::builtin::KUBERNETES_MINOR)
            .contains(&self.inputs.cloud_minor_version.load(Ordering::Relaxed))
    }

    /// Reads the cloud's version whenever it comes online, and hourly.
    pub(super) async fn track_cloud_version(&self) {
        let mut connectivity = self.cloud.connectivity();
        loop {
            self.load_cloud_version();
            let request = json_request(Method::GET, "/version", Bytes::new());
            if let Ok(response) = self.send(&Credential::Node, request).await
                && let Ok(response) = wire::buffer(response, 1 << 16).await
            {
                self.store_document("/version", &response);
                self.load_cloud_version();
            }
            drop(tokio::time::timeout(Duration::from_secs(3_600), connectivity.changed()).await);
        }
    }

    fn load_cloud_version(&self) {
        let minor = self.stored_document("/version", PLAIN_JSON).and_then(|stored| {
            let version: Value = serde_json::from_slice(stored.body()).ok()?;
            version["minor"].as_str()?.trim_end_matches('+').parse().ok()
        });
        self.inputs
            .cloud_minor_version
            .store(minor.unwrap_or(0), Ordering::Relaxed);
    }
}
