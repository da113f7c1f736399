//! The controller that converts nodes into edge nodes, and back, by their labels.

use edge_api::builtin::{JOBS, NODES};
use edge_api::keys::CONVERSION_NODE_LABEL;
use edge_api::{APPS_GROUP, Rule};
use k8s_client::controller::{Index, Plan};
use k8s_client::{CacheOptions, Change, Error, ObjectKey};
use pools_plan::node_conversion::{self, Snapshot};
use pools_plan::{node, project};
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration};

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "yurtnodeconversion",
    name: "yurt-node-conversion-controller",
    rules: &[
        Rule::new("", &["nodes"], &["get", "list", "watch", "patch"]),
        Rule::new("", &["nodes/status"], &["patch"]),
        Rule::new(APPS_GROUP, &["nodepools"], &["list", "watch"]),
        Rule::new(
            "batch",
            &["jobs"],
            &["list", "watch", "create", "patch", "delete"],
        )
        .in_working_namespace(),
    ],
    run: |host| Box::pin(run(host)),
};

fn node_of(job: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(node_conversion::node_of(job).map(|name| ObjectKey::new("", name)))
}

async fn run(host: ControllerHost) {
    let (nodes, pools, config) = (host.nodes(), host.pools(), &host.config);
    let options = CacheOptions {
        label_selector: CONVERSION_NODE_LABEL.to_owned(),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(&config.working_namespace)
    };
    let jobs = host.context.informer(JOBS, options);
    let by_node = Index::new(&jobs, node_of);
    let members_of_new_pool = |change: &Change| {
        if change.old.is_some() {
            return Vec::new();
        }
        let members = nodes
            .list()
            .into_iter()
            .filter(|it| node::pool(it) == Some(&change.key.name));
        members.map(|it| ObjectKey::from_object(&it)).collect()
    };
    let plan = async |key: ObjectKey| -> Result<Plan, Error> {
        let (cached, job) = (nodes.get_key(&key), by_node.find(&key).pop());
        if job.is_none() && !cached.as_deref().is_some_and(node_conversion::needs_reconcile) {
            return Ok(Plan::default());
        }
        let snapshot = Snapshot {
            node: cached.as_deref(),
            job: job.as_deref(),
            pools: &pools.list(),
            namespace: &config.working_namespace,
            image: config.image.as_deref(),
            now: host.context.env().now(),
        };
        let plan = node_conversion::plan(&snapshot);
        if !plan.has_writes() {
            return Ok(plan);
        }
        // Plan again with the full Node. The informer's copy lacks most conditions, and the patch replaces the whole
        // list of conditions.
        let node = host.context.client().get_opt(&NODES, None, &key.name).await?;
        Ok(node_conversion::plan(&Snapshot {
            node: node.as_ref(),
            ..snapshot
        }))
    };
    host.controller()
        .reconciles(&nodes)
        .watches(&jobs, node_of)
        .watches_changes(&pools, members_of_new_pool)
        .run(plan)
        .await;
}
