//! `countBy`: how many of a collection's objects have each combination of values.

use std::cmp::Reverse;

use http::Response;
use kube_http::negotiate::Encoding;
use kube_http::{Body, respond};
use machinery::ApiError;
use query::{Format, PagePosition, Query};
use serde_json::json;

use super::collections::SEARCHED_CLUSTERS_ANNOTATION;
use super::coverage::Coverage;
use super::{API_VERSION, SearchRequest, metrics, storage_error};

/// Rejects `countBy` on endpoints that do not support it and would return a plain list.
pub(super) fn reject_if_requested(query: &Query) -> Result<(), ApiError> {
    if query.count_by.is_empty() {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "countBy is served by collectionresources, such as collectionresources/any",
    ))
}

pub(super) async fn get(
    request: &SearchRequest,
    name: &str,
    parameters: &kube_http::query::Query,
    coverage: &Coverage,
) -> Result<Response<Body>, ApiError> {
    let query = &request.query;
    let incompatible = [
        ("watch", parameters.is_on("watch")),
        ("continue", query.position != PagePosition::default()),
        ("orderby", !query.order.is_empty()),
        ("compare", query.is_comparison),
    ];
    if let Some((name, _)) = incompatible.iter().find(|(_, is_set)| *is_set) {
        return Err(ApiError::bad_request(format!(
            "{name} cannot be combined with countBy"
        )));
    }
    let counts = request.api.catalog.count(query).await.map_err(storage_error)?;
    if query.format == Format::Prometheus {
        let count_by = parameters.get("countBy").unwrap_or_default();
        return metrics::get(request, count_by, counts, coverage).await;
    }
    let mut groups = Vec::from_iter(counts.groups);
    groups.sort_by_key(|(_, count)| Reverse(*count));
    // 50,000 groups use far less memory as serialized text than as `Value`s.
    let groups = groups
        .into_iter()
        .map(|(values, count)| json!({"values": values, "count": count}).to_string());
    let searched = format!("{}/{}", coverage.searched_count, coverage.in_scope_count);
    let body = format!(
        r#"{{"kind":"CollectionResource","apiVersion":"{API_VERSION}","metadata":{},"total":{},"counts":[{}]}}"#,
        json!({"name": name, "annotations": {SEARCHED_CLUSTERS_ANNOTATION: searched}}),
        counts.total,
        groups.collect::<Vec<_>>().join(",")
    );
    Ok(respond::large_bytes(
        Encoding::Json.content_type(),
        body.into(),
        &request.headers,
    ))
}
