//! The `nodepool` controller: one queue for the status of pools, and one for the attributes of nodes.

use edge_api::{APPS_GROUP, Rule};
use k8s_client::controller::{Controller, Index};
use k8s_client::{Change, ObjectKey};
use pools_plan::node;
use pools_plan::node_pool::{self, attributes};
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration};
use crate::Config;

pub(super) const WATCH_POOLS: Rule = Rule::new(APPS_GROUP, &["nodepools"], &["list", "watch"]);
pub(super) const WATCH_NODES: Rule = Rule::new("", &["nodes"], &["list", "watch"]);
pub(super) const PATCH_POOL_STATUS: Rule = Rule::new(APPS_GROUP, &["nodepools/status"], &["patch"]);

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "nodepool",
    name: "nodepool-controller",
    rules: &[
        WATCH_POOLS,
        WATCH_NODES,
        PATCH_POOL_STATUS,
        Rule::new("", &["nodes"], &["patch"]),
    ],
    run: |host| {
        Box::pin(async move {
            tokio::join!(run_pool_status(&host), run_node_attributes(&host));
        })
    },
};

/// The key of a node's pool.
pub(super) fn pool_of(node: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(node::pool(node).map(|name| ObjectKey::new("", name)))
}

/// Returns whether an object was created or deleted, or was updated in a way that `differs` detects.
pub(super) fn is_relevant(change: &Change, differs: impl Fn(&Value, &Value) -> bool) -> bool {
    change
        .old
        .as_ref()
        .zip(change.new.as_ref())
        .is_none_or(|(old, new)| differs(old, new))
}

/// Returns a node's old and new pool, unless the change is irrelevant, such as a heartbeat.
pub(super) fn affected_pools(
    members: &Index<ObjectKey>,
    change: &Change,
    differs: fn(&Value, &Value) -> bool,
) -> Vec<ObjectKey> {
    members.catch_up();
    if !is_relevant(change, |old, new| {
        node::pool(old) != node::pool(new) || differs(old, new)
    }) {
        return Vec::new();
    }
    change.states().flat_map(pool_of).collect()
}

/// Returns the nodes of a pool, unless its spec is unchanged.
pub(super) fn affected_nodes(by_pool: &Index<ObjectKey, ()>, change: &Change) -> Vec<ObjectKey> {
    if !is_relevant(change, |old, new| old["spec"] != new["spec"]) {
        return Vec::new();
    }
    Vec::from_iter(by_pool.keys(std::slice::from_ref(&change.key)))
}

/// Returns whether nodes inherit the attributes of their pools.
pub(super) fn syncs_attributes(config: &Config) -> bool {
    config.sync_node_attributes
        && config
            .enabled_controllers()
            .any(|it| it.alias == REGISTRATION.alias)
}

async fn run_pool_status(host: &ControllerHost) {
    let (pools, nodes) = (host.pools(), host.nodes());
    let members = Index::new(&nodes, pool_of);
    host.controller()
        .reconciles(&pools)
        .watches_changes(&nodes, |change| {
            affected_pools(&members, change, |old, new| {
                node::is_ready(old) != node::is_ready(new)
            })
        })
        .run(|key| {
            let plan = pools
                .get_key(&key)
                .map(|pool| node_pool::plan_status(&pool, &members.find(&key)));
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}

async fn run_node_attributes(host: &ControllerHost) {
    if !host.config.sync_node_attributes {
        return;
    }
    let (pools, nodes) = (host.pools(), host.nodes());
    let by_pool = Index::with_values(&nodes, pool_of, |_| ());
    Controller::new("nodepool-attributes-controller", &host.context)
        .workers(host.workers)
        .watches_changes(&nodes, |change| {
            by_pool.catch_up();
            Vec::from_iter(
                is_relevant(change, attributes::is_relevant_node_update).then(|| change.key.clone()),
            )
        })
        .watches_changes(&pools, |change| affected_nodes(&by_pool, change))
        .run(|key| {
            let plan = nodes.get_key(&key).map(|node| {
                let pool = attributes::target_pool(&node).and_then(|name| pools.get(None, name));
                attributes::plan(&node, pool.as_deref())
            });
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}
