//! Discovery below `/resources`: the resources that are synchronized, all read-only.

use std::sync::Arc;

use http::{HeaderMap, Response, StatusCode};
use machinery::ApiError;
use rest::discovery::{AGGREGATED, Discovery, wants_aggregated};
use rest::error::no_such_path;
use rest::resource::Descriptor;
use rest::{Body, document, respond};

use super::directory::Directory;

pub(super) fn answer(
    directory: &Directory,
    path: &str,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let described = directory.resources().into_values().map(|synced| {
        let descriptor = Descriptor::clone(synced.described().descriptor());
        Arc::new(Descriptor {
            verbs: &["get", "list", "watch"],
            subresources: Vec::new(),
            ..descriptor
        })
    });
    let discovery = Discovery::new(described.collect(), Vec::new());
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    let found = match segments[..] {
        [root @ ("api" | "apis")] if wants_aggregated(headers) => {
            return Ok(document::tagged(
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
    Ok(respond::json(StatusCode::OK, &found.ok_or_else(no_such_path)?))
}
