//! Changing all places of an object that a dotted path matches, in which `*` stands for every item or entry.

use serde_json::Value;

use crate::{default_object, set_field};

/// Shows every place that is there.
pub(crate) fn visit(value: &mut Value, pattern: &str, change: &mut dyn FnMut(&mut Value)) {
    let (step, rest) = pattern.split_once('.').unwrap_or((pattern, ""));
    match (step, value) {
        ("", value) => change(value),
        ("*", Value::Array(items)) => items.iter_mut().for_each(|item| visit(item, rest, change)),
        ("*", Value::Object(map)) => map.values_mut().for_each(|entry| visit(entry, rest, change)),
        (name, value) => {
            if let Some(field) = value.get_mut(name) {
                visit(field, rest, change);
            }
        }
    }
}

/// Fills in what those places leave out.
pub(crate) fn default_at(value: &mut Value, pattern: &str, defaults: &Value) {
    visit(value, pattern, &mut |place| {
        default_object(place, defaults.clone())
    });
}

/// Removes fields of those places.
pub(crate) fn drop_at(value: &mut Value, pattern: &str, fields: &[&str]) {
    visit(value, pattern, &mut |place| {
        for field in fields {
            set_field(place, field, Value::Null);
        }
    });
}
