//! The three controllers of pool leaders: their election, their ConfigMaps and their ClusterRole.

use edge_api::Rule;
use edge_api::builtin::{CLUSTER_ROLES, CONFIG_MAPS};
use edge_api::keys::CONFIG_MAP_NAME_LABEL;
use k8s_client::controller::Index;
use k8s_client::{CacheOptions, ObjectKey};
use machinery::meta;
use pools_plan::node_pool::leader_config::{self, CONFIG_MAP_PREFIX, MULTIPLEXER_ROLE};
use pools_plan::node_pool::leaders;
use pools_plan::project;

use super::node_pool::{PATCH_POOL_STATUS, WATCH_NODES, WATCH_POOLS, affected_pools, is_relevant, pool_of};
use super::{ControllerHost, ControllerRegistration};

pub(super) const ELECTION: ControllerRegistration = ControllerRegistration {
    alias: "hubleader",
    name: "hubleader-controller",
    rules: &[WATCH_POOLS, WATCH_NODES, PATCH_POOL_STATUS],
    run: |host| Box::pin(run_election(host)),
};

pub(super) const CONFIG: ControllerRegistration = ControllerRegistration {
    alias: "hubleaderconfig",
    name: "hubleaderconfig-controller",
    rules: &[
        WATCH_POOLS,
        WATCH_NODES,
        Rule::new("", &["configmaps"], &["list", "watch", "create", "patch"]).in_working_namespace(),
    ],
    run: |host| Box::pin(run_config_maps(host)),
};

pub(super) const RBAC: ControllerRegistration = ControllerRegistration {
    alias: "hubleaderrbac",
    name: "hubleaderrbac-controller",
    rules: &[
        WATCH_POOLS,
        Rule::new(
            "rbac.authorization.k8s.io",
            &["clusterroles"],
            &["list", "watch", "create", "patch", "escalate"],
        )
        .named(&[MULTIPLEXER_ROLE]),
    ],
    run: |host| Box::pin(run_cluster_role(host)),
};

async fn run_election(host: ControllerHost) {
    let (pools, nodes) = (host.pools(), host.nodes());
    let members = Index::new(&nodes, pool_of);
    host.controller()
        .reconciles(&pools)
        .watches_changes(&nodes, |change| {
            affected_pools(&members, change, leaders::is_relevant_node_update)
        })
        .run(|key| {
            let now = host.context.env().now();
            let plan = pools
                .get_key(&key)
                .map(|pool| leaders::plan(&pool, &members.find(&key), now));
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}

async fn run_config_maps(host: ControllerHost) {
    let (pools, namespace) = (host.pools(), host.config.working_namespace.as_str());
    let options = CacheOptions {
        label_selector: CONFIG_MAP_NAME_LABEL.to_owned(),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(namespace)
    };
    let config_maps = host.context.informer(CONFIG_MAPS, options);
    let nodes = host.nodes();
    let members = Index::new(&nodes, pool_of);
    host.controller()
        .reconciles(&pools)
        .watches_changes(&nodes, |change| {
            affected_pools(&members, change, leader_config::is_relevant_node_update)
        })
        .watches(&config_maps, |map| {
            Vec::from_iter(
                meta::name(map)
                    .strip_prefix(CONFIG_MAP_PREFIX)
                    .map(|pool| ObjectKey::new("", pool)),
            )
        })
        .run(|key| {
            let stored = config_maps.get(Some(namespace), &format!("{CONFIG_MAP_PREFIX}{}", key.name));
            let plan = pools.get_key(&key).map(|pool| {
                leader_config::plan_config_map(&pool, &members.find(&key), stored.as_deref(), namespace)
            });
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}

async fn run_cluster_role(host: ControllerHost) {
    let options = CacheOptions {
        field_selector: format!("metadata.name={MULTIPLEXER_ROLE}"),
        ..CacheOptions::default()
    };
    let (pools, roles) = (host.pools(), host.context.informer(CLUSTER_ROLES, options));
    host.controller()
        .watches_changes(&pools, |change| {
            Vec::from_iter(
                is_relevant(change, |old, new| old["spec"] != new["spec"]).then_some(MULTIPLEXER_ROLE),
            )
        })
        .watches(&roles, |_| vec![MULTIPLEXER_ROLE])
        .run(|name| {
            let plan = leader_config::plan_cluster_role(&pools.list(), roles.get(None, name).as_deref());
            async { Ok(plan) }
        })
        .await;
}
