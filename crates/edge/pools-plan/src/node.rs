//! Node accessors shared by several plans.

use edge_api::keys::NODE_POOL_LABEL;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

pub fn pool(node: &Value) -> Option<&str> {
    meta::label(node, NODE_POOL_LABEL).filter(|name| !name.is_empty())
}

/// Returns the Node's `Ready` condition, or null.
pub fn ready_condition(node: &Value) -> &Value {
    let ready = items(&node["status"]["conditions"]).find(|condition| condition["type"] == "Ready");
    ready.unwrap_or(&Value::Null)
}

/// Returns whether the Node's `Ready` condition is `True`.
pub fn is_ready(node: &Value) -> bool {
    ready_condition(node)["status"] == "True"
}

/// Returns the Node's first InternalIP.
pub fn internal_ip(node: &Value) -> Option<&str> {
    let entry = items(&node["status"]["addresses"]).find(|address| address["type"] == "InternalIP");
    entry?["address"].as_str().filter(|address| !address.is_empty())
}
