//! The conversion webhook: the table of kinds with several versions, and the annotation that preserves the fields that
//! a version lacks.

use edge_api::APPS_GROUP;
use edge_api::keys::CONVERSION_ANNOTATION;
use machinery::json::items;
use machinery::meta;
use machinery::resource::split_api_version;
use serde_json::{Value, json};

/// Converts an object to another version of its kind, such as `v1beta1`, without setting its `apiVersion`.
type Convert = fn(Value, &str) -> Result<Value, String>;

const CONVERSIONS: &[(&str, Convert)] = &[
    // Sorted by kind.
    ("Gateway", crate::gateway::convert),
    ("NodePool", crate::node_pool::convert),
    ("YurtAppSet", crate::app_set::conversion::convert),
];

/// Converts an object to `api_version`.
///
/// # Errors
/// If the kind or one of the two versions is unknown, or the object cannot be expressed in that version.
pub fn convert(object: Value, api_version: &str) -> Result<Value, String> {
    if meta::api_version(&object) == api_version {
        return Ok(object);
    }
    let (group, version) = split_api_version(api_version);
    let kind = meta::kind(&object);
    let context = format!(
        "{kind} {:?} cannot be converted to {api_version}",
        meta::name(&object)
    );
    let entry = CONVERSIONS
        .iter()
        .find(|(entry_kind, _)| *entry_kind == kind && [APPS_GROUP, edge_api::raven::GROUP].contains(&group));
    let (_, convert) = entry.ok_or_else(|| format!("{context}: unknown kind"))?;
    let mut converted = convert(object, version).map_err(|why| format!("{context}: {why}"))?;
    converted["apiVersion"] = json!(api_version);
    Ok(converted)
}

/// The `response` of a ConversionReview for its `request`.
pub fn respond(mut request: Value) -> Value {
    let objects = request.get_mut("objects").map(Value::take).unwrap_or_default();
    let api_version = request["desiredAPIVersion"].as_str().unwrap_or_default();
    let converted = items(&objects).map(|object| convert(object.clone(), api_version));
    match converted.collect::<Result<Vec<_>, _>>() {
        Ok(objects) => {
            json!({"uid": request["uid"], "convertedObjects": objects, "result": {"status": "Success"}})
        }
        Err(message) => json!({"uid": request["uid"], "result": {"status": "Failure", "message": message}}),
    }
}

/// Keeps data in an object's annotation, for the conversion back.
pub fn stash(object: &mut Value, data: Value) {
    meta::set_annotation(object, CONVERSION_ANNOTATION, &data.to_string());
}

/// Removes the annotation of [`stash`], and returns its data if that is JSON. Clients can edit the annotation, so the
/// caller must validate the data.
pub fn take_stash(object: &mut Value) -> Option<Value> {
    let text = remove_annotation(object, CONVERSION_ANNOTATION)?;
    serde_json::from_str(text.as_str()?).ok()
}

/// Removes an annotation, and the map of annotations if that was its last entry.
pub(crate) fn remove_annotation(object: &mut Value, key: &str) -> Option<Value> {
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    let annotations = metadata.get_mut("annotations")?.as_object_mut()?;
    let removed = annotations.remove(key)?;
    if annotations.is_empty() {
        metadata.remove("annotations");
    }
    Some(removed)
}
