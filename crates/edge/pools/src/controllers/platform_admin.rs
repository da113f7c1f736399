//! Runs [`pools_plan::platform`].

use edge_api::builtin::{CONFIG_MAPS, DEPLOYMENTS, SERVICES};
use edge_api::device::{DOCK_ACCOUNT, GROUP};
use edge_api::keys::APP_SET_LABEL;
use edge_api::platform_admin::PLATFORM_ADMINS;
use edge_api::{APPS_GROUP, Rule, YURT_APP_SETS};
use k8s_client::controller::Plan;
use k8s_client::{CacheOptions, ObjectKey};
use pools_plan::platform::{self, ROLE_BINDINGS, SERVICE_ACCOUNTS, Snapshot};

use super::watches::{OwnerWatches, RequeueFilter};
use super::{ControllerHost, ControllerRegistration};

const RBAC: &str = "rbac.authorization.k8s.io";
const WATCH_AND_WRITE: &[&str] = &["list", "watch", "create", "patch", "delete"];

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "platformadmin",
    name: "platform-admin-controller",
    rules: &[
        Rule::new(GROUP, &["platformadmins"], &["list", "watch", "patch"]),
        Rule::new(GROUP, &["platformadmins/status"], &["patch"]),
        // Owner references with `blockOwnerDeletion` need this permission.
        Rule::new(GROUP, &["platformadmins/finalizers"], &["update"]),
        Rule::new(APPS_GROUP, &["yurtappsets"], WATCH_AND_WRITE),
        Rule::new("", &["configmaps", "services"], WATCH_AND_WRITE),
        Rule::new("apps", &["deployments"], &["list", "watch"]),
        // RBAC cannot restrict `create` to a name.
        Rule::new("", &["serviceaccounts"], &["create"]),
        Rule::new("", &["serviceaccounts"], WATCH_AND_WRITE).named(&[DOCK_ACCOUNT]),
        Rule::new(RBAC, &["rolebindings"], &["create"]),
        Rule::new(RBAC, &["rolebindings"], WATCH_AND_WRITE).named(&[DOCK_ACCOUNT]),
        Rule::new(RBAC, &["clusterroles"], &["bind"]).named(&[DOCK_ACCOUNT]),
    ],
    run: |host| Box::pin(run(host)),
};

async fn run(host: ControllerHost) {
    let admins = host.informer(PLATFORM_ADMINS);
    let controller = host.controller().reconciles(&admins);
    let watches = OwnerWatches::new(&host.context, controller.handle());
    let plan = |key: &ObjectKey| {
        let Some(admin) = admins.get_key(key) else {
            watches.stop(key);
            return None;
        };
        let any_change: RequeueFilter = |_, _| true;
        let default_options = || CacheOptions {
            project: platform::project,
            ..CacheOptions::default()
        };
        let dock_options = || CacheOptions {
            field_selector: format!("metadata.name={DOCK_ACCOUNT}"),
            ..default_options()
        };
        let app_set_options = CacheOptions {
            project: platform::project_deployment,
            ..CacheOptions::labels(APP_SET_LABEL)
        };
        let informers = watches.informers_for(
            &admin,
            [
                (CONFIG_MAPS, default_options(), any_change),
                (SERVICES, default_options(), any_change),
                (YURT_APP_SETS, default_options(), any_change),
                (SERVICE_ACCOUNTS, dock_options(), any_change),
                (ROLE_BINDINGS, dock_options(), any_change),
                (DEPLOYMENTS, app_set_options, |admin, deployment| {
                    deployment["set"]
                        .as_str()
                        .is_some_and(|set| set.starts_with(&admin.name))
                }),
            ],
        )?;
        let [config_maps, services, sets, accounts, bindings, deployments] = &informers.map(|it| it.list());
        Some(platform::plan(&Snapshot {
            admin: &admin,
            config_maps,
            services,
            sets,
            accounts,
            bindings,
            deployments,
            image: host.config.image.as_deref(),
            now: host.context.env().now(),
        }))
    };
    controller
        .on_error(|key, error| {
            if let Some(admin) = admins.get_key(key) {
                host.context.record_error(&admin, "ReconcileError", error);
            }
        })
        .run(|key| std::future::ready(Ok::<Plan, _>(plan(&key).unwrap_or_default())))
        .await;
}
