//! The `nodebucket` controller.

use edge_api::{APPS_GROUP, NODE_BUCKETS, Rule};
use k8s_client::ObjectKey;
use k8s_client::controller::Index;
use machinery::meta;
use pools_plan::node_pool::buckets;
use serde_json::Value;

use super::node_pool::{WATCH_NODES, WATCH_POOLS, affected_pools, is_relevant, pool_of};
use super::{ControllerHost, ControllerRegistration};

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "nodebucket",
    name: "node-bucket-controller",
    rules: &[
        WATCH_POOLS,
        WATCH_NODES,
        Rule::new(
            APPS_GROUP,
            &["nodebuckets"],
            &["list", "watch", "create", "patch", "delete"],
        ),
    ],
    run: |host| Box::pin(run(host)),
};

fn owner_of(bucket: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(buckets::pool_of(bucket).map(|name| ObjectKey::new("", name)))
}

async fn run(host: ControllerHost) {
    let (pools, nodes, buckets) = (host.pools(), host.nodes(), host.informer(NODE_BUCKETS));
    let (members, owned) = (Index::new(&nodes, pool_of), Index::new(&buckets, owner_of));
    let capacity = host.config.max_nodes_per_bucket;
    host.controller()
        .watches_changes(&pools, |change| {
            Vec::from_iter(
                is_relevant(change, |old, new| meta::uid(old) != meta::uid(new)).then(|| change.key.clone()),
            )
        })
        .watches_changes(&nodes, |change| affected_pools(&members, change, |_, _| false))
        .watches(&buckets, owner_of)
        .run(|key| {
            let (nodes, buckets) = (members.find(&key), owned.find(&key));
            let plan = pools
                .get_key(&key)
                .map(|pool| buckets::plan(&pool, &nodes, &buckets, capacity));
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}
