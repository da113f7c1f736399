//! The upgrade from client-side to server-side apply: `kubectl` may take over the fields in its last-applied annotation
//! without force.

use serde_json::Value;

use super::{Conflict, Writer, walk};
use crate::meta;

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The maximum total size of an object's annotations, in bytes.
const ANNOTATIONS_LIMIT: usize = 256 * 1024;

/// Returns the conflicts that the last-applied annotation does not resolve.
pub(super) fn unresolved_conflicts(
    conflicts: Vec<Conflict>,
    live: &Value,
    writer: &Writer<'_>,
) -> Vec<Conflict> {
    let applied = meta::annotation(live, ANNOTATION)
        .and_then(|text| serde_json::from_str::<Value>(text).ok())
        .filter(|applied| meta::api_version(applied) == writer.api_version);
    let Some(applied) = applied else {
        return conflicts;
    };
    let root_type = writer.root_type();
    let diff = walk::compare(&applied, live, root_type);
    let unchanged_fields = walk::field_set(&applied, root_type)
        .difference(&diff.modified)
        .difference(&diff.added)
        .difference(&diff.removed);
    conflicts
        .into_iter()
        .filter(|conflict| !unchanged_fields.contains(&conflict.elements))
        .collect()
}

/// Updates an existing last-applied annotation to the applied configuration.
pub(super) fn update_annotation(object: &mut Value, config: &Value) {
    if meta::annotation(object, ANNOTATION).is_none_or(str::is_empty) {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(ANNOTATION);
    }
    let text = format!("{config}\n");
    let annotations = meta::ensure_annotations(object);
    annotations.insert(ANNOTATION.to_owned(), Value::from(text));
    let size: usize = annotations
        .iter()
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if size > ANNOTATIONS_LIMIT {
        annotations.remove(ANNOTATION);
    }
}
