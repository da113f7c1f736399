//! Discovery and OpenAPI below `/resources`: the resources that are synchronized, all read-only.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use http::{HeaderMap, Response, StatusCode};
use kube_http::discovery::{AGGREGATED, Discovery, wants_aggregated};
use kube_http::error::no_such_path;
use kube_http::resource::Descriptor;
use kube_http::{Body, document, kinds, openapi, respond};
use machinery::ApiError;
use machinery::openapi::path_of;
use serde_json::Value;

use super::Server;
use super::clusters::VisibleClusters;

/// The maximum number of CRDs that one request reads at a time.
const CONCURRENCY: usize = 16;

pub(super) async fn handle(
    api: &Server,
    visible_clusters: &VisibleClusters,
    path: &str,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    if let Some(rest) = path.strip_prefix("/openapi/v3") {
        let schema_document = openapi_document(api, visible_clusters, rest.trim_matches('/')).await;
        return Ok(document::with_etag(
            headers,
            "application/json",
            &schema_document.ok_or_else(no_such_path)?,
        ));
    }
    let descriptors = visible_clusters.resources().into_values().map(|synced| {
        let mut descriptor = Descriptor::clone(synced.default_kind().descriptor());
        descriptor
            .short_names
            .extend(synced.details.short_names.iter().map(Into::into));
        descriptor
            .categories
            .extend(synced.details.categories.iter().map(Into::into));
        Arc::new(Descriptor {
            verbs: &["get", "list", "watch"],
            subresources: Vec::new(),
            ..descriptor
        })
    });
    let discovery = Discovery::new(descriptors.collect(), Vec::new());
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    let body = match segments[..] {
        [root @ ("api" | "apis")] if wants_aggregated(headers) => {
            return Ok(document::with_etag(
                headers,
                AGGREGATED,
                &discovery.aggregated(root == "api"),
            ));
        }
        ["api"] => Some(discovery.core_versions("")),
        ["api", "v1"] => discovery.resources("", "v1").or_else(|| {
            Some(serde_json::json!({"kind": "APIResourceList", "groupVersion": "v1", "resources": []}))
        }),
        ["apis"] => Some(discovery.group_list()),
        ["apis", group] => discovery.group(group),
        ["apis", group, version] => discovery.resources(group, version),
        ["version"] => Some(document::version()),
        _ => None,
    };
    Ok(respond::json(StatusCode::OK, &body.ok_or_else(no_such_path)?))
}

/// The OpenAPI v3 document of a group version, such as `apis/apps/v1`, or the index if `path` is empty.
async fn openapi_document(api: &Server, visible_clusters: &VisibleClusters, path: &str) -> Option<Value> {
    let mut resources = visible_clusters.resources();
    if path.is_empty() {
        // The hash in each URL can be a constant. These documents are never marked immutable, so clients always
        // revalidate them by ETag.
        let paths = resources
            .keys()
            .map(|gvr| (path_of(&gvr.group, &gvr.version), "0".to_owned()));
        return Some(openapi::document_index(&Vec::from_iter(
            paths.collect::<BTreeSet<_>>(),
        )));
    }
    resources.retain(|gvr, _| path_of(&gvr.group, &gvr.version) == path);
    let first = resources.keys().next()?;
    let reads: Vec<_> = resources
        .values()
        .map(|synced| api.kind_from_crd(visible_clusters, synced))
        .collect();
    let crd_kinds: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    Some(kinds::openapi(&first.group, &first.version, &crd_kinds))
}
