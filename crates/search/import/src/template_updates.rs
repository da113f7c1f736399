//! Propagates `template` changes to a PediaCluster. A field is applied only when its rendered value changes, so manual
//! edits of other fields survive. The lifecycle's status records a hash of each rendered value. Pure.

use std::collections::{BTreeMap, BTreeSet};

use machinery::meta;
use search_api::{PediaClusterLifecycle, RenderedField};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use crate::decode::with_merge_patch;
use crate::lifecycle::connection_fields;
use crate::members::digest;

const LABELS_PREFIX: &str = "metadata.labels.";
const ANNOTATIONS_PREFIX: &str = "metadata.annotations.";
const SPEC_PREFIX: &str = "spec.";

/// The labels, annotations and fields of the spec that a rendered template sets, by path. The endpoint and the
/// credentials are left out, because they are always applied.
fn fields(template: &Value) -> BTreeMap<String, Value> {
    let mut rendered_object = with_merge_patch(&json!({}), template);
    meta::ensure_map(&mut rendered_object, "spec")
        .retain(|name, _| !connection_fields().any(|field| name == field));
    let maps = [
        (LABELS_PREFIX, &rendered_object["metadata"]["labels"]),
        (ANNOTATIONS_PREFIX, &rendered_object["metadata"]["annotations"]),
        (SPEC_PREFIX, &rendered_object["spec"]),
    ];
    let entries = maps.into_iter().flat_map(|(prefix, map)| {
        let entries = map.as_object().into_iter().flatten();
        entries.map(move |(key, value)| (format!("{prefix}{key}"), value.clone()))
    });
    entries.collect()
}

/// Returns the per-field hashes of a rendered template, for the lifecycle's status.
pub(crate) fn field_hashes(template: &Value) -> Vec<RenderedField> {
    let hash = |(path, mut value): (String, Value)| {
        value.sort_all_objects();
        let hash = digest(&value.to_string());
        RenderedField { path, hash }
    };
    fields(template).into_iter().map(hash).collect()
}

/// Returns the PediaCluster with the template's changes applied. Each field whose rendered value has changed is set,
/// or removed if the template no longer renders it. Nothing changes if the lifecycle has no recorded hashes, as after
/// an upgrade.
pub(crate) fn apply_changes(lifecycle: &Value, cluster: &Value, template: &Value) -> Value {
    let mut cluster = cluster.clone();
    let rendered = PediaClusterLifecycle::view(lifecycle).status().rendered_fields();
    let Ok(recorded) = BTreeSet::<RenderedField>::deserialize(rendered.json()) else {
        return cluster;
    };
    let (current, fields) = (BTreeSet::from_iter(field_hashes(template)), fields(template));
    for RenderedField { path, .. } in recorded.symmetric_difference(&current) {
        let Some((map, key)) = parent_and_key(&mut cluster, path) else {
            continue;
        };
        match fields.get(path) {
            Some(value) => map.insert(key.to_owned(), value.clone()),
            // The CRD requires this field.
            None if path == "spec.syncResources" => map.insert(key.to_owned(), json!([])),
            None => map.remove(key),
        };
    }
    cluster
}

/// Returns the parent map and the key of the field at a path.
fn parent_and_key<'a>(
    cluster: &'a mut Value,
    path: &'a str,
) -> Option<(&'a mut Map<String, Value>, &'a str)> {
    if let Some(key) = path.strip_prefix(SPEC_PREFIX) {
        return Some((meta::ensure_map(cluster, "spec"), key));
    }
    let (map, key) = path.strip_prefix("metadata.")?.split_once('.')?;
    Some((meta::ensure_map(&mut cluster["metadata"], map), key))
}
