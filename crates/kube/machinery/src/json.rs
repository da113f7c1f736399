//! List accessors that treat a missing or mistyped value as empty.

use serde_json::Value;

/// A list, empty where there is none.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The items of a list, none where there is none.
pub fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    list(value).iter()
}
