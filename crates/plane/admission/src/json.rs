//! Accessors for unvalidated objects, in which a field may be missing or of any type.

use builtin_kinds::list_mut;
pub(crate) use machinery::json::{items, text};
use serde_json::Value;

/// Appends to the list in a field, which is created if it is missing.
pub(crate) fn push_to_list(parent: &mut Value, field: &str, item: Value) {
    if let Some(list) = list_mut(parent, field) {
        list.push(item);
    }
}
