//! Node autonomy: the Pods of an edge node outlive its link to the cloud. [`Autonomy::of`] is the one rule, which
//! [`binding`], [`lifecycle`] and the [`endpoints`] webhooks apply.

pub mod binding;
pub mod endpoints;
pub mod lifecycle;
pub mod monitor;
pub mod offline_ready;

pub use edge_api::autonomy::Autonomy;
use machinery::json::items;
use serde_json::Value;

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";

/// A condition of a Node or a Pod; null if it has none of this type.
fn condition<'a>(object: &'a Value, r#type: &str) -> &'a Value {
    let found = items(&object["status"]["conditions"]).find(|condition| condition["type"] == r#type);
    found.unwrap_or(&Value::Null)
}
