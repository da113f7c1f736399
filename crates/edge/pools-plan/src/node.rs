//! What several plans read of a Node.

use edge_api::keys::NODE_POOL_LABEL;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

pub fn pool(node: &Value) -> Option<&str> {
    meta::label(node, NODE_POOL_LABEL).filter(|name| !name.is_empty())
}

/// Its `Ready` condition; null if it has none.
pub fn ready_condition(node: &Value) -> &Value {
    let found = items(&node["status"]["conditions"]).find(|condition| condition["type"] == "Ready");
    found.unwrap_or(&Value::Null)
}

/// Whether its `Ready` condition is `True`.
pub fn is_ready(node: &Value) -> bool {
    ready_condition(node)["status"] == "True"
}

/// Its first InternalIP.
pub fn internal_ip(node: &Value) -> Option<&str> {
    let found = items(&node["status"]["addresses"]).find(|address| address["type"] == "InternalIP");
    found?["address"].as_str().filter(|address| !address.is_empty())
}
