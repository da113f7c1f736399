//! Runs [`pools_plan::static_set`].

use edge_api::builtin::{CONFIG_MAPS, PODS};
use edge_api::{APPS_GROUP, Rule, YURT_STATIC_SETS};
use k8s_client::controller::Plan;
use k8s_client::{CacheOptions, ObjectKey};
use machinery::meta;
use pools_plan::platform::ROLE_BINDINGS;
use pools_plan::static_set::{self, ROLES, Snapshot, WorkerImage};
use pools_plan::{node, project};

use super::watches::{OwnerWatches, owners_on_readiness_change};
use super::{ControllerHost, ControllerRegistration};

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "yurtstaticset",
    name: "yurt-static-set-controller",
    rules: &[
        Rule::new(APPS_GROUP, &["yurtstaticsets"], &["list", "watch"]),
        Rule::new(APPS_GROUP, &["yurtstaticsets/status"], &["patch"]),
        Rule::new(APPS_GROUP, &["yurtstaticsets/finalizers"], &["update"]),
        Rule::new("", &["nodes"], &["list", "watch"]),
        // RBAC lets the controller grant `get` only if it has that permission itself.
        Rule::new("", &["configmaps"], &["get", "list", "watch", "create", "patch"]),
        Rule::new(
            "rbac.authorization.k8s.io",
            &["roles", "rolebindings"],
            &["list", "watch", "create", "patch", "delete"],
        ),
        Rule::new("", &["pods"], &["list", "watch", "create", "patch", "delete"]),
        Rule::new("", &["pods/status"], &["patch"]),
    ],
    run: |host| Box::pin(run(host)),
};

async fn run(host: ControllerHost) {
    let (sets, nodes) = (host.informer(YURT_STATIC_SETS), host.nodes());
    let controller = host.controller().reconciles(&sets);
    let watches = OwnerWatches::new(&host.context, controller.handle());
    // Roles and RoleBindings have separate watches. If the controller may not read them, only OTA upgrades fail.
    let rbac_watches = OwnerWatches::new(&host.context, controller.handle());
    let node_servant = host
        .config
        .node_servant_image
        .as_deref()
        .map(WorkerImage::NodeServant);
    let plan = |key: &ObjectKey| {
        let Some(set) = sets.get_key(key).filter(|set| !meta::is_deleting(set)) else {
            watches.stop(key);
            rbac_watches.stop(key);
            return None;
        };
        let name = static_set::config_map_name(&key.name);
        let options_by_name = || CacheOptions {
            field_selector: format!("metadata.name={name}"),
            project: project::strip_managed_fields,
            ..CacheOptions::default()
        };
        let pods = CacheOptions {
            project: static_set::project_pod,
            ..CacheOptions::default()
        };
        let rbac_informers = rbac_watches.informers_for(
            &set,
            [
                (ROLES, options_by_name(), |_, _| true),
                (ROLE_BINDINGS, options_by_name(), |_, _| true),
            ],
        );
        let rbac_objects = rbac_informers.map(|informers| informers.map(|it| it.get(key.namespace(), &name)));
        let [config_maps, pods] = watches.informers_for(
            &set,
            [
                (CONFIG_MAPS, options_by_name(), |_, _| true),
                (PODS, pods, |set, pod| {
                    static_set::set_of(pod).is_some_and(|name| name == set.name)
                }),
            ],
        )?;
        Some(static_set::plan(&Snapshot {
            set: &set,
            config_map: config_maps.get(key.namespace(), &name).as_deref(),
            rbac_objects: rbac_objects.as_ref(),
            pods: &pods.list(),
            is_node_ready: &|name| nodes.get(None, name).is_some_and(|it| node::is_ready(&it)),
            image: node_servant.or(host.config.image.as_deref().map(WorkerImage::Tombolo)),
            now: host.context.env().now(),
        }))
    };
    controller
        .watches_changes(&nodes, |change| {
            owners_on_readiness_change(change, &sets, |_| true)
        })
        .on_error(|key, error| {
            if let Some(set) = sets.get_key(key) {
                host.context.record_error(&set, "ReconcileError", error);
            }
        })
        .run(|key| std::future::ready(Ok::<Plan, _>(plan(&key).unwrap_or_default())))
        .await;
}
