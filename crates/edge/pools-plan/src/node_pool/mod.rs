//! NodePools: their [status](plan_status), their nodes' [`attributes`], their [`buckets`], their [`leaders`] and the
//! configuration published to edge proxies ([`leader_config`]).

pub mod attributes;
pub mod buckets;
pub mod leader_config;
pub mod leaders;
pub mod membership;
pub(crate) mod node_webhooks;
mod versions;
pub(crate) mod webhooks;

use std::sync::Arc;

use edge_api::NODE_POOLS;
use edge_api::node_pool::NodePool;
use edge_api::view::unsigned;
use machinery::meta::{self, OwnerReference};
use machinery::reconcile::{Action, Plan, Target};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

pub(crate) use versions::convert;

use crate::node;

/// Lists and counts a pool's nodes in its status.
pub fn plan_status(pool: &Value, nodes: &[Arc<Value>]) -> Plan {
    let mut names: Vec<&str> = nodes.iter().map(|node| meta::name(node)).collect();
    names.sort_unstable();
    let ready = nodes.iter().filter(|node| node::is_ready(node)).count();
    let unready = nodes.len() - ready;
    let stored = NodePool::view(pool).status().members();
    if unsigned(stored.ready_node_num()) == Some(ready)
        && unsigned(stored.unready_node_num()) == Some(unready)
        && stored.nodes().as_slice() == names
    {
        return Plan::default();
    }
    // The patch has no resourceVersion, because no other controller writes these fields. It therefore cannot conflict
    // with the leader election's patch of the same status.
    Plan::from_iter([Action::Patch {
        resource: NODE_POOLS,
        target: Target::from_object(pool),
        subresource: Some("status"),
        patch: json!({"status": {"nodes": names, "readyNodeNum": ready, "unreadyNodeNum": unready}}),
    }])
}

/// The `ownerReferences` of an object that is garbage-collected with its pool.
fn owner_references_to(pool: &Value) -> Value {
    let reference = OwnerReference {
        api_version: NODE_POOLS.api_version(),
        kind: NODE_POOLS.kind.into_owned(),
        block_owner_deletion: false,
        ..OwnerReference::controller_of(pool)
    };
    json!([reference.to_value()])
}

fn is_owned_by(object: &Value, pool: &Value) -> bool {
    meta::owner_references(object)
        .iter()
        .any(|owner| owner.uid == meta::uid(pool))
}

/// Returns a stable, uniformly distributed hash of an item within a pool.
fn stable_hash(pool: &str, item: &str) -> u32 {
    let digest = Sha256::digest(format!("{pool}/{item}"));
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}
