//! Projections for the shared informer caches. Plans see only the fields kept here.

use edge_api::keys::{AUTONOMY_CONDITION, NODE_CONVERSION_FAILED_CONDITION, OFFLINE_READY_CONDITION};
use machinery::meta;
use serde_json::{Value, json};

/// Strips `managedFields` from an object.
pub fn strip_managed_fields(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    object
}

/// Keeps a Node's metadata, taints and cordon, its IP addresses, and the conditions that controllers watch.
pub fn node(mut node: Value) -> Value {
    retain_fields(&mut node["spec"], &["taints", "unschedulable"]);
    let status = &mut node["status"];
    retain_fields(status, &["addresses", "conditions"]);
    for (list, types) in [
        ("addresses", &["InternalIP", "ExternalIP"][..]),
        (
            "conditions",
            &[
                "Ready",
                AUTONOMY_CONDITION,
                OFFLINE_READY_CONDITION,
                NODE_CONVERSION_FAILED_CONDITION,
            ],
        ),
    ] {
        if let Some(Value::Array(entries)) = status.get_mut(list) {
            entries.retain(|entry| types.iter().any(|kept_type| entry["type"] == *kept_type));
            entries.shrink_to_fit();
        }
    }
    strip_managed_fields(node)
}

/// Removes every field of an object except `fields`.
fn retain_fields(value: &mut Value, fields: &[&str]) {
    match value {
        Value::Object(map) => map.retain(|field, _| fields.contains(&field.as_str())),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            *value = json!({})
        }
    }
}
