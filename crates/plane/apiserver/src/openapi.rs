//! Serves `/openapi/v3` (an index and a document per group version) and `/openapi/v2` (one document).
//!
//! Documents are built on demand and cached until the served resources change.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use clock::MutexExt as _;
use codec::openapi::{CONTENT_TYPE, RESPONSE_CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use kube_http::body::Body;
use kube_http::bulk::run_blocking;
use kube_http::document::{GIT_VERSION, conditional, etag};
use kube_http::negotiate::media_type;
use kube_http::openapi::{custom_kind, document_index, group_document, index_entry};
use kube_http::query::Query;
use kube_http::respond;
use machinery::ApiError;
use machinery::openapi::{CustomKind, path_of, v2, v3};
use serde_json::Value;

use crate::error;
use crate::registry::{RegistrySnapshot, ServedResource};
use crate::server::ApiServer;

const JSON: &str = "application/json";

/// Handles a request below `/openapi`; `segments` are the rest of the path.
pub(crate) async fn handle(
    server: &Arc<ApiServer>,
    segments: &[&str],
    request: &Parts,
) -> Result<Response<Body>, ApiError> {
    let snapshot = server.registry.snapshot();
    let headers = &request.headers;
    match segments {
        ["v2"] => serve_v2(server, &snapshot, headers),
        ["v3"] => {
            let index = index(server, &snapshot);
            Ok(respond::json(StatusCode::OK, &index))
        }
        ["v3", rest @ ..] => {
            let (group, version) = match rest {
                ["api", version] => ("", *version),
                ["apis", group, version] => (*group, *version),
                _ => return Err(error::no_such_path()),
            };
            let mut response = match server.virtual_group(group, version) {
                Some(handler) => group_document(handler.as_ref(), headers).await,
                None => serve_v3(server, &snapshot, group, version, headers)?,
            };
            let query = Query::parse(request.uri.query().unwrap_or_default());
            // Mark the response as immutable only if the `hash` query parameter equals the document's ETag. A client
            // with an outdated hash must not cache the current document under it: if the CRD is later reverted, that
            // hash becomes current again and the client would use the wrong document.
            let tags = query.get("hash").zip(response.headers().get(http::header::ETAG));
            if tags.is_some_and(|(hash, tag)| *tag == format!("\"{hash}\"")) {
                response.headers_mut().insert(
                    http::header::CACHE_CONTROL,
                    http::HeaderValue::from_static("public, immutable"),
                );
            }
            Ok(response)
        }
        _ => Err(error::no_such_path()),
    }
}

/// Cached documents by name.
#[derive(Debug, Default)]
pub(crate) struct DocumentCache {
    entries: Mutex<BTreeMap<String, CacheEntry>>,
}

/// A cached document. `version` identifies the inputs that it was built from, apart from the served resources.
#[derive(Debug, Default)]
struct CacheEntry {
    version: String,
    document: Arc<OnceLock<Bytes>>,
}

impl DocumentCache {
    fn get(&self, name: &str, build: impl FnOnce() -> Bytes) -> Bytes {
        self.get_versioned(name, "", build)
    }

    /// Returns the cached document, or builds it. Only one version of each document is cached, so a different
    /// `version` replaces the entry.
    fn get_versioned(&self, name: &str, version: &str, build: impl FnOnce() -> Bytes) -> Bytes {
        let mut documents = self.entries.locked();
        let cached = documents.entry(name.to_owned()).or_default();
        if cached.version != version {
            *cached = CacheEntry {
                version: version.to_owned(),
                document: Arc::default(),
            };
        }
        let document = cached.document.clone();
        // Release the lock, so that a slow build does not block other documents.
        drop(documents);
        document
            .get()
            .unwrap_or_else(|| run_blocking(|| document.get_or_init(build)))
            .clone()
    }
}

/// A document's ETag. It changes with the resources' schemas and with the program version.
fn document_etag<'a>(content_type: &str, resources: impl Iterator<Item = &'a Arc<ServedResource>>) -> String {
    let mut text = format!("{content_type} {GIT_VERSION} {}", env!("CARGO_PKG_VERSION"));
    for served in resources {
        let fingerprint = served
            .openapi_fingerprint
            .get_or_init(|| match custom_kind(served) {
                Some(kind) => etag(&format!("{kind:?}")),
                None => served.plural.to_string(),
            });
        text.push(' ');
        text.push_str(fingerprint);
    }
    etag(&text)
}

/// Every group and version, with its document's URL. The hash changes with the group's CRDs.
fn index(server: &ApiServer, snapshot: &RegistrySnapshot) -> Value {
    let mut documents = Vec::new();
    for (group, versions) in snapshot.groups() {
        for version in versions {
            let hash = document_etag(JSON, snapshot.in_version(&group, &version));
            documents.push((path_of(&group, &version), hash.trim_matches('"').to_owned()));
        }
    }
    documents.extend(
        server
            .virtual_groups()
            .iter()
            .map(|handler| index_entry(handler.as_ref())),
    );
    documents.extend(
        server
            .aggregator
            .registrations()
            .iter()
            .filter_map(|registration| {
                Some((
                    path_of(&registration.group, &registration.version),
                    registration.discovered_api()?.openapi_hash.clone()?,
                ))
            }),
    );
    document_index(&documents)
}

fn serve_v3(
    server: &ApiServer,
    snapshot: &RegistrySnapshot,
    group: &str,
    version: &str,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let resources = || snapshot.in_version(group, version);
    resources().next().ok_or_else(error::no_such_path)?;
    Ok(conditional(
        headers,
        JSON,
        &document_etag(JSON, resources()),
        || {
            snapshot.documents.get(&path_of(group, version), || {
                let custom: Vec<CustomKind<'_>> =
                    resources().filter_map(|served| custom_kind(served)).collect();
                let mut document = v3(group, version, &custom);
                add_descriptions(server, document.pointer_mut("/components/schemas"));
                Bytes::from(document.to_string())
            })
        },
    ))
}

fn add_descriptions(server: &ApiServer, schemas: Option<&mut Value>) {
    if let (Some(describe), Some(Value::Object(schemas))) = (server.config.describe, schemas) {
        describe(schemas);
    }
}

fn serve_v2(
    server: &ApiServer,
    snapshot: &RegistrySnapshot,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let accept = headers
        .get(http::header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let chosen = media_type(accept, &[JSON, CONTENT_TYPE, RESPONSE_CONTENT_TYPE])?;
    let content_type = if chosen == JSON {
        JSON
    } else {
        RESPONSE_CONTENT_TYPE
    };
    let registrations = server.aggregator.registrations();
    let fragments = || {
        registrations
            .iter()
            .filter_map(|registration| registration.discovered_api()?.swagger.as_ref())
    };
    let cache_version: String = fragments()
        .map(|fragment| fragment.content_hash.as_str())
        .collect();
    let tag = document_etag(
        &format!("{content_type}{cache_version}"),
        snapshot.resources().iter(),
    );
    Ok(conditional(headers, content_type, &tag, || {
        snapshot
            .documents
            .get_versioned(content_type, &cache_version, || {
                let custom: Vec<CustomKind<'_>> = snapshot
                    .resources()
                    .iter()
                    .filter_map(|served| custom_kind(served))
                    .collect();
                let mut document = v2(&custom);
                add_descriptions(server, document.get_mut("definitions"));
                fragments().for_each(|fragment| fragment.add_to(&mut document));
                Bytes::from(if content_type == JSON {
                    document.to_string().into_bytes()
                } else {
                    codec::openapi::encode(&document)
                })
            })
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::registry::Registry;

    #[test]
    fn schema_change_updates_the_etag_and_the_cache() {
        let registry = Registry::new();
        let install_crd = |schema_type: &str| {
            let crd = json!({
                "spec": {"group": "example.com", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [
                    {"name": "v1", "served": true, "storage": true,
                     "schema": {"openAPIV3Schema": {"type": schema_type}}}]},
                "status": {"conditions": [{"type": "Established", "status": "True"}]},
            });
            let served = ServedResource::versions(&crd);
            registry.set_custom("widgets.example.com", served);
            registry.snapshot()
        };
        let (first, second) = (install_crd("object"), install_crd("string"));
        let tags = |snapshot: &RegistrySnapshot| {
            ["example.com", "apps"].map(|group| document_etag(JSON, snapshot.in_version(group, "v1")))
        };
        let ([first_tag, first_apps_tag], [second_tag, second_apps_tag]) = (tags(&first), tags(&second));
        assert_ne!(first_tag, second_tag);
        assert_eq!(first_apps_tag, second_apps_tag);
        for (snapshot, text) in [(&first, "a"), (&first, "a"), (&second, "b")] {
            let mut content = text;
            for _ in 0..2 {
                let document = snapshot.documents.get("x", || Bytes::from(content));
                assert_eq!(document, text);
                content = "rebuilt instead of cached";
            }
        }
    }
}
