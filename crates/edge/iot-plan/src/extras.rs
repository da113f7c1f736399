//! EdgeX data that a spec cannot hold, such as tags and JSON types. An annotation stores it, so that an object can be
//! fully restored if EdgeX loses it.

use machinery::json::list;
use machinery::meta;
use serde_json::{Value, json};

use crate::convert::{is_empty, to_edgex};
use crate::{Kind, entries, names};

/// Holds `{"version": 1, "fields": …}`, where `fields` is a part of the EdgeX object.
pub const ANNOTATION: &str = "edge.tombolo.io/edgex-fields";
/// The maximum annotation size in bytes: half of what Kubernetes allows for all annotations of an object.
pub const MAX_ANNOTATION_BYTES: usize = 128 << 10;
/// The placeholder that replaces an annotation larger than [`MAX_ANNOTATION_BYTES`].
pub const TOO_LARGE: &str = r#"{"version":1,"tooLarge":true}"#;

/// Fields that EdgeX or a device service sets.
const GENERATED_FIELDS: [&str; 6] = [
    "id",
    "apiVersion",
    "created",
    "modified",
    "linkedDeviceCount",
    "operatingState",
];

/// Returns the EdgeX fields stored in the annotation, or null if the annotation is missing or invalid.
pub(crate) fn stored_fields(object: &Value) -> Value {
    match meta::annotation(object, ANNOTATION).map(serde_json::from_str::<Value>) {
        Some(Ok(stored)) if stored["version"] == 1 => stored["fields"].clone(),
        Some(_) | None => Value::Null,
    }
}

/// Builds the annotation for an object whose spec matches `edgex_object`; `None` if the spec represents every field.
pub fn annotation(kind: Kind, object: &Value, edgex_object: &Value) -> Option<String> {
    let from_spec = to_edgex(kind, names::edgex_name(object), &object["spec"], &Value::Null).ok()?;
    let fields: Value = entries(edgex_object)
        .filter(|(field, _)| !GENERATED_FIELDS.contains(&field.as_str()))
        .filter_map(|(field, in_edgex)| {
            let unrepresented = unrepresented_fields(&from_spec[field], in_edgex)?;
            // For these two lists, store only the part that the spec cannot represent, because they are merged with
            // the spec item by item. Store any other field in full, because a later spec may omit it.
            let is_merged = ["deviceResources", "deviceCommands"].contains(&field.as_str());
            Some((
                field.clone(),
                if is_merged {
                    unrepresented
                } else {
                    in_edgex.clone()
                },
            ))
        })
        .collect();
    if is_empty(&fields) {
        return None;
    }
    let text = json!({"version": 1, "fields": fields}).to_string();
    Some(if text.len() > MAX_ANNOTATION_BYTES {
        TOO_LARGE.to_owned()
    } else {
        text
    })
}

/// Returns the part of `in_edgex` that is missing from `from_spec` or has a different JSON type there. A list item in
/// the result also keeps its `name`, which identifies it.
fn unrepresented_fields(from_spec: &Value, in_edgex: &Value) -> Option<Value> {
    let part: Value = match (from_spec, in_edgex) {
        (Value::Object(_), Value::Object(_)) => entries(in_edgex)
            .filter_map(|(key, value)| Some((key.clone(), unrepresented_fields(&from_spec[key], value)?)))
            .collect(),
        (Value::Array(in_spec), Value::Array(_)) if in_spec.len() == list(in_edgex).len() => {
            let diff_item = |(from_spec, in_edgex): (&Value, &Value)| {
                let mut part = unrepresented_fields(from_spec, in_edgex)?;
                if let (Some(part), Some(name)) = (part.as_object_mut(), in_edgex.get("name")) {
                    part.insert("name".to_owned(), name.clone());
                }
                Some(part)
            };
            in_spec.iter().zip(list(in_edgex)).filter_map(diff_item).collect()
        }
        (Value::Number(one), Value::Number(other)) if one.as_f64() == other.as_f64() => return None,
        (Value::Null, _) | (_, Value::Null) => in_edgex.clone(),
        _ => return (from_spec != in_edgex).then(|| in_edgex.clone()),
    };
    (!is_empty(&part)).then_some(part)
}
