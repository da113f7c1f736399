//! Reading and changing objects that are not validated yet: a field may be missing, or of any type.

use serde_json::Value;
use strategy::list_mut;

/// A field's text, empty where there is none.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A list's items, none where there is no list.
pub(crate) fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

/// Appends to the list in a field, which is made if it is missing.
pub(crate) fn push(parent: &mut Value, field: &str, item: Value) {
    if let Some(list) = list_mut(parent, field) {
        list.push(item);
    }
}
