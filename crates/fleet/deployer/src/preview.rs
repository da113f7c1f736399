//! What the deployer would send for an object, for previews. Pure.

use k8s_client::ObjectKey;
use serde_json::Value;

use crate::desired::Desired;
use crate::fields;

/// Returns the configuration that takes over a live object, without the marker annotations.
pub fn configuration(object: Value, live: &Value) -> Value {
    let mut object = Desired::new(object, &ObjectKey::new("", "")).object;
    fields::carry_over(&mut object, live);
    object
}
