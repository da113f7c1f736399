//! Plans a pool's NodeBuckets. Every node is in exactly one bucket, and a change causes as few writes as possible.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use edge_api::NODE_BUCKETS;
use edge_api::keys::OWNING_POOL_LABEL;
use edge_api::node_bucket::NodeBucket;
use edge_api::view::unsigned;
use machinery::meta;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

use super::{is_owned_by, owner_references_to, stable_hash};

/// The pool of a bucket: its owner, or else the pool named in its label.
pub fn pool_of(bucket: &Value) -> Option<String> {
    let owner = meta::controller(bucket).filter(|owner| owner.kind == "NodePool");
    owner
        .map(|owner| owner.name)
        .or_else(|| meta::label(bucket, OWNING_POOL_LABEL).map(str::to_owned))
}

/// Distributes a pool's nodes over buckets of at most `capacity` nodes. The pool may keep one bucket more than it
/// needs, so that a node that repeatedly joins and leaves causes no rebalancing.
pub fn plan(pool: &Value, nodes: &[Arc<Value>], buckets: &[Arc<Value>], capacity: usize) -> Plan {
    if meta::is_deleting(pool) {
        return Plan::default();
    }
    let capacity = capacity.max(1);
    let mut unplaced: BTreeSet<&str> = nodes.iter().map(|node| meta::name(node)).collect();
    let mut contents: Vec<(&Value, Vec<&str>)> = Vec::new();
    for bucket in buckets.iter().filter(|bucket| !meta::is_deleting(bucket)) {
        let bucket_nodes = node_names(bucket)
            .filter(|name| unplaced.remove(name))
            .take(capacity);
        contents.push((bucket, bucket_nodes.collect()));
    }
    contents.sort_by_key(|(_, bucket_nodes)| Reverse(bucket_nodes.len()));
    for (_, bucket_nodes) in contents.iter_mut().skip(nodes.len().div_ceil(capacity) + 1) {
        unplaced.extend(bucket_nodes.drain(..));
    }
    let mut unplaced = unplaced.into_iter();
    for (_, bucket_nodes) in &mut contents {
        bucket_nodes.extend(unplaced.by_ref().take(capacity - bucket_nodes.len()));
    }

    // Create buckets first and delete them last, so that a node which moves is always listed.
    let unplaced: Vec<&str> = unplaced.collect();
    let mut plan = Plan::default();
    for (members, name) in unplaced.chunks(capacity).zip(unused_bucket_names(pool, buckets)) {
        let mut object = bucket_fields(pool, members);
        object["apiVersion"] = json!(NODE_BUCKETS.api_version());
        object["kind"] = json!(NODE_BUCKETS.kind);
        object["metadata"]["name"] = json!(name);
        plan.push(Action::Create {
            resource: NODE_BUCKETS,
            object,
        });
    }
    for (bucket, members) in contents {
        let is_current = node_names(bucket).eq(members.iter().copied())
            && unsigned(NodeBucket::view(bucket).num_nodes()) == Some(members.len())
            && meta::label(bucket, OWNING_POOL_LABEL) == Some(meta::name(pool))
            && is_owned_by(bucket, pool);
        if members.is_empty() {
            plan.push(Action::delete(&NODE_BUCKETS, bucket));
        } else if !is_current {
            let mut patch = bucket_fields(pool, &members);
            patch["metadata"]["resourceVersion"] = json!(meta::resource_version(bucket));
            plan.push(Action::patch(&NODE_BUCKETS, bucket, patch));
        }
    }
    plan
}

fn node_names(bucket: &Value) -> impl Iterator<Item = &str> {
    NodeBucket::view(bucket)
        .nodes()
        .iter()
        .map(|node| node.name().unwrap_or_default())
}

/// Returns bucket names that are not in use. The names are deterministic, so a create that was planned from a stale
/// cache fails with a name conflict instead of adding a duplicate bucket.
fn unused_bucket_names<'a>(pool: &'a Value, buckets: &'a [Arc<Value>]) -> impl Iterator<Item = String> + 'a {
    let pool = meta::name(pool);
    (0_u32..)
        .map(move |index| format!("{pool}-{:08x}", stable_hash(pool, &index.to_string())))
        .filter(|name| buckets.iter().all(|bucket| meta::name(bucket) != name))
}

fn bucket_fields(pool: &Value, members: &[&str]) -> Value {
    let nodes: Vec<Value> = members.iter().map(|name| json!({"name": name})).collect();
    json!({
        "metadata": {"labels": {OWNING_POOL_LABEL: meta::name(pool)}, "ownerReferences": owner_references_to(pool)},
        "numNodes": members.len(), "nodes": nodes,
    })
}
