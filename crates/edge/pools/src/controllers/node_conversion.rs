//! The controller that converts nodes into edge nodes, and back, by their labels. A second queue upgrades their proxies.

use edge_api::builtin::{CONFIG_MAPS, JOBS, NODES, PODS};
use edge_api::keys::CONVERSION_NODE_LABEL;
use edge_api::proxy_upgrade::CONFIG_MAP;
use edge_api::{APPS_GROUP, Rule};
use k8s_client::controller::{Controller, Index, Plan};
use k8s_client::{CacheOptions, Change, Error, ObjectKey};
use pools_plan::node_conversion::{self, Snapshot, upgrade};
use pools_plan::{node, project};
use serde_json::Value;

use super::node_membership::may_restore;
use super::node_pool::{PATCH_POOL_STATUS, is_relevant};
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
        PATCH_POOL_STATUS,
        Rule::new("", &["configmaps", "pods"], &["list", "watch"]).in_working_namespace(),
    ],
    run: |host| {
        Box::pin(async move {
            tokio::join!(run(&host), run_upgrades(&host));
        })
    },
};

fn node_of(job: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(node_conversion::node_of(job).map(|name| ObjectKey::new("", name)))
}

/// Selects the conversion Jobs, or the pods of those that upgrade.
fn job_options(host: &ControllerHost) -> CacheOptions {
    CacheOptions {
        label_selector: CONVERSION_NODE_LABEL.to_owned(),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(&host.config.working_namespace)
    }
}

async fn run(host: &ControllerHost) {
    let (nodes, pools, config) = (host.nodes(), host.pools(), &host.config);
    let jobs = host.context.informer(JOBS, job_options(host));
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
        let is_due = |node: &Value| node_conversion::needs_reconcile(node) && !may_restore(config, node);
        if job.is_none() && !cached.as_deref().is_some_and(is_due) {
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

/// Plans all pools under one key, because they take turns.
async fn run_upgrades(host: &ControllerHost) {
    let (nodes, pools, namespace) = (host.nodes(), host.pools(), host.config.working_namespace.as_str());
    let [jobs, pods] = [JOBS, PODS].map(|resource| host.context.informer(resource, job_options(host)));
    let options = CacheOptions {
        field_selector: format!("metadata.name={CONFIG_MAP}"),
        ..CacheOptions::namespace(namespace)
    };
    let requests = host.context.informer(CONFIG_MAPS, options);
    let mut controller = Controller::new("proxy-upgrade-controller", &host.context)
        .watches_changes(&nodes, |change| {
            Vec::from_iter(is_relevant(change, upgrade::is_relevant_node_update).then_some(()))
        });
    for informer in [&requests, &pools, &jobs, &pods] {
        controller = controller.watches_keys(informer, |_| vec![()]);
    }
    let plan = |()| {
        std::future::ready(Ok(upgrade::plan(&upgrade::Snapshot {
            requests: &requests.get(Some(namespace), CONFIG_MAP).unwrap_or_default(),
            pools: &pools.list(),
            nodes: &nodes.list(),
            jobs: &jobs.list(),
            pods: &pods.list(),
            namespace,
            image: host.config.image.as_deref(),
            now: host.context.env().now(),
        })))
    };
    controller.run(plan).await;
}
