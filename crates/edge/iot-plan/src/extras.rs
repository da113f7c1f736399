//! What EdgeX has and a spec cannot hold: tags, JSON types and the like. An annotation keeps it, so that an object
//! comes back whole when EdgeX has lost it.

use machinery::json::list;
use machinery::meta;
use serde_json::{Value, json};

use crate::convert::{is_empty, to_edgex};
use crate::{Kind, entries, names};

/// Holds `{"version": 1, "fields": …}`, where `fields` is a part of the EdgeX object.
pub const ANNOTATION: &str = "edge.tombolo.io/edgex-fields";
/// Bytes of the annotation: half of what Kubernetes allows for all annotations of an object.
pub const LIMIT: usize = 128 << 10;
/// The annotation in place of one that exceeds [`LIMIT`].
pub const TOO_LARGE: &str = r#"{"version":1,"tooLarge":true}"#;

/// Fields that EdgeX or a device service sets.
const GENERATED: [&str; 6] = [
    "id",
    "apiVersion",
    "created",
    "modified",
    "linkedDeviceCount",
    "operatingState",
];

/// The part of the EdgeX object that the annotation holds; null without a readable one.
pub(crate) fn stored(object: &Value) -> Value {
    match meta::annotation(object, ANNOTATION).map(serde_json::from_str::<Value>) {
        Some(Ok(stored)) if stored["version"] == 1 => stored["fields"].clone(),
        Some(_) | None => Value::Null,
    }
}

/// The annotation for an object whose spec agrees with `remote`; none if the spec holds everything.
pub fn annotation(kind: Kind, object: &Value, remote: &Value) -> Option<String> {
    let plain = to_edgex(kind, names::edgex_name(object), &object["spec"], &Value::Null).ok()?;
    let fields: Value = entries(remote)
        .filter(|(field, _)| !GENERATED.contains(&field.as_str()))
        .filter_map(|(field, theirs)| {
            let lost = lost(&plain[field], theirs)?;
            // A spec may come to leave another field to EdgeX, which then needs all of it.
            let is_merged = ["deviceResources", "deviceCommands"].contains(&field.as_str());
            Some((field.clone(), if is_merged { lost } else { theirs.clone() }))
        })
        .collect();
    if is_empty(&fields) {
        return None;
    }
    let text = json!({"version": 1, "fields": fields}).to_string();
    Some(if text.len() > LIMIT {
        TOO_LARGE.to_owned()
    } else {
        text
    })
}

/// The part of `theirs` that `plain` lacks or has in another type. An item of a list keeps its name.
fn lost(plain: &Value, theirs: &Value) -> Option<Value> {
    let part: Value = match (plain, theirs) {
        (Value::Object(_), Value::Object(_)) => entries(theirs)
            .filter_map(|(key, value)| Some((key.clone(), lost(&plain[key], value)?)))
            .collect(),
        (Value::Array(ours), Value::Array(_)) if ours.len() == list(theirs).len() => {
            let of_item = |(plain, theirs): (&Value, &Value)| {
                let mut part = lost(plain, theirs)?;
                if let (Some(part), Some(name)) = (part.as_object_mut(), theirs.get("name")) {
                    part.insert("name".to_owned(), name.clone());
                }
                Some(part)
            };
            ours.iter().zip(list(theirs)).filter_map(of_item).collect()
        }
        (Value::Number(one), Value::Number(other)) if one.as_f64() == other.as_f64() => return None,
        (Value::Null, _) | (_, Value::Null) => theirs.clone(),
        _ => return (plain != theirs).then(|| theirs.clone()),
    };
    (!is_empty(&part)).then_some(part)
}
