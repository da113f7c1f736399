//! `/openapi/v3` of computed groups.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Response};
use machinery::openapi::{CustomKind, path_of, v3_index};
use serde_json::Value;

use crate::body::Body;
use crate::document::{GIT_VERSION, etag, is_known, unless_known};
use crate::group::GroupHandler;
use crate::resource::Descriptor;

/// The tag of the document of a group that is computed.
fn shown_tag(handler: &dyn GroupHandler) -> String {
    let program = env!("CARGO_PKG_VERSION");
    etag(&format!("{GIT_VERSION} {program} {}", handler.openapi_state()))
}

/// The document of a group that is computed.
pub async fn shown(handler: &dyn GroupHandler, headers: &HeaderMap) -> Response<Body> {
    let tag = shown_tag(handler);
    let document = if is_known(headers, &tag) {
        String::new()
    } else {
        handler.openapi().await.to_string()
    };
    unless_known(headers, "application/json", &tag, || Bytes::from(document))
}

/// The index of groups that are computed.
pub fn shown_index(groups: &[Arc<dyn GroupHandler>]) -> Value {
    let documents: Vec<(String, String)> = groups.iter().map(|handler| place(handler.as_ref())).collect();
    listed(&documents)
}

/// The path and the hash of a computed group's document.
pub fn place(handler: &dyn GroupHandler) -> (String, String) {
    let hash = shown_tag(handler).trim_matches('"').to_owned();
    (path_of(handler.group(), handler.version()), hash)
}

/// The index of documents, each given as path and hash.
pub fn listed(documents: &[(String, String)]) -> Value {
    v3_index(
        documents
            .iter()
            .map(|(path, hash)| (path.as_str(), hash.as_str())),
    )
}

/// What OpenAPI documents say about a custom resource; `None` for a built-in one.
pub fn custom_kind(served: &Descriptor) -> Option<CustomKind<'_>> {
    let custom = served.custom.as_ref()?;
    Some(CustomKind {
        group: &served.group,
        version: &served.version,
        plural: &served.plural,
        kind: &served.kind,
        list_kind: &served.list_kind,
        namespaced: served.namespaced,
        schema: custom.openapi.as_deref(),
        status: served.has_status,
        scale: served.scale.is_some(),
    })
}
