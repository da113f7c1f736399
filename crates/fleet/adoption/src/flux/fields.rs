//! What becomes of each field of Flux's kinds.

use serde_json::Value;

/// Returns why an object holds its application. Each message starts with the field.
pub(crate) fn check(_object: &Value) -> Vec<String> {
    Vec::new()
}
