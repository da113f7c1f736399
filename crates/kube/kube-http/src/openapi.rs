//! `/openapi/v3` for [`GroupHandler`]s.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Response};
use machinery::openapi::{CustomKind, path_of, v3_index};
use serde_json::Value;

use crate::body::Body;
use crate::document::{GIT_VERSION, conditional, etag, is_cached};
use crate::group::GroupHandler;
use crate::resource::Descriptor;

fn group_etag(handler: &dyn GroupHandler) -> String {
    let crate_version = env!("CARGO_PKG_VERSION");
    etag(&format!(
        "{GIT_VERSION} {crate_version} {}",
        handler.openapi_state()
    ))
}

pub async fn group_document(handler: &dyn GroupHandler, headers: &HeaderMap) -> Response<Body> {
    let tag = group_etag(handler);
    let document = if is_cached(headers, &tag) {
        String::new()
    } else {
        handler.openapi().await.to_string()
    };
    conditional(headers, "application/json", &tag, || Bytes::from(document))
}

pub fn group_index(groups: &[Arc<dyn GroupHandler>]) -> Value {
    let documents: Vec<(String, String)> = groups
        .iter()
        .map(|handler| index_entry(handler.as_ref()))
        .collect();
    document_index(&documents)
}

/// Returns the path and hash of a group's document.
pub fn index_entry(handler: &dyn GroupHandler) -> (String, String) {
    let hash = group_etag(handler).trim_matches('"').to_owned();
    (path_of(handler.group(), handler.version()), hash)
}

/// Returns the index of `(path, hash)` pairs.
pub fn document_index(documents: &[(String, String)]) -> Value {
    v3_index(
        documents
            .iter()
            .map(|(path, hash)| (path.as_str(), hash.as_str())),
    )
}

/// Returns the OpenAPI description of a custom resource, or `None` for a built-in one.
pub fn custom_kind(descriptor: &Descriptor) -> Option<CustomKind<'_>> {
    let custom = descriptor.custom.as_ref()?;
    Some(CustomKind {
        group: &descriptor.group,
        version: &descriptor.version,
        plural: &descriptor.plural,
        kind: &descriptor.kind,
        list_kind: &descriptor.list_kind,
        namespaced: descriptor.namespaced,
        schema: custom.openapi.as_deref(),
        status: descriptor.has_status,
        scale: descriptor.scale.is_some(),
    })
}
