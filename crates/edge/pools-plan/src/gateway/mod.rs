//! Gateways: endpoint [`election`], the [`services`] and [`hosts`] file that route to the endpoints, webhooks and
//! conversion.

pub mod election;
pub mod hosts;
pub mod liveness;
pub mod services;
pub mod subnets;
mod versions;
pub(crate) mod webhooks;

use edge_api::gateway::Gateway;
use serde::Deserialize as _;
use serde_json::Value;

pub(crate) use versions::convert;

/// Deserializes a Gateway. Returns `None` if it does not match the schema.
pub fn parse_gateway(gateway: &Value) -> Option<Gateway> {
    Gateway::deserialize(gateway).ok()
}
