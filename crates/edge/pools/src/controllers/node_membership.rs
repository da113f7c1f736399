//! The controller that records each edge node's pool, and restores it after the Node was deleted.

use edge_api::Rule;
use edge_api::builtin::CONFIG_MAPS;
use k8s_client::controller::Index;
use k8s_client::{CacheOptions, ObjectKey};
use pools_plan::node_pool::{attributes, membership};
use pools_plan::project;
use serde_json::Value;

use super::node_pool::{affected_nodes, is_relevant, pool_of, syncs_attributes};
use super::{ControllerHost, ControllerRegistration};
use crate::Config;

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "nodemembership",
    name: "node-membership-controller",
    rules: &[
        Rule::new("", &["nodes"], &["list", "watch", "patch"]),
        Rule::new(
            "",
            &["configmaps"],
            &["list", "watch", "create", "patch", "delete"],
        )
        .in_working_namespace(),
    ],
    run: |host| Box::pin(run(host)),
};

/// Returns whether this controller may be about to restore a Node's labels.
pub(super) fn may_restore(config: &Config, node: &Value) -> bool {
    membership::is_pending(node)
        && config
            .enabled_controllers()
            .any(|it| it.alias == REGISTRATION.alias)
}

async fn run(host: ControllerHost) {
    let (nodes, namespace) = (host.nodes(), host.config.working_namespace.as_str());
    let options = CacheOptions {
        label_selector: membership::RECORD_LABEL.to_owned(),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(namespace)
    };
    let records = host.context.informer(CONFIG_MAPS, options);
    // The `nodepool` controller then has the permission to watch pools.
    let pools = syncs_attributes(&host.config).then(|| host.pools());
    let by_pool = Index::with_values(&nodes, pool_of, |_| ());
    let mut controller = host.controller();
    if let Some(pools) = &pools {
        controller = controller.watches_changes(pools, |change| affected_nodes(&by_pool, change));
    }
    controller
        .watches_changes(&nodes, |change| {
            by_pool.catch_up();
            Vec::from_iter(
                is_relevant(change, attributes::is_relevant_node_update).then(|| change.key.clone()),
            )
        })
        .watches(&records, |record| {
            Vec::from_iter(membership::node_of(record).map(|name| ObjectKey::new("", name)))
        })
        .run(|key| {
            let record = records.get(Some(namespace), &membership::record_name(&key.name));
            let plan = nodes.get_key(&key).map(|node| {
                let pool = attributes::target_pool(&node).and_then(|name| pools.as_ref()?.get(None, name));
                membership::plan(&node, pool.as_deref(), record.as_deref(), namespace)
            });
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}
