//! Sets up an embedded hub: installs its manifests, and starts the hub's API groups, the scheduler and the controllers.

use std::collections::BTreeMap;

use apiserver::controllers::DISK_FULL_RETRY;
use clock::Env;
use fleet_api::install::{HubClusterOptions, admission, roles};
use fleet_api::kubernetes as k8s;
use fleet_api::names;
use hub::Hub;
use k8s_client::Client;
use machinery::ApiResource;
use runtime::{Chain, Supervisor};
use serde_json::Value;

use crate::ensure::{EnsureCounts, ensure};
use crate::{ControlPlane, Error};

/// Returns the resource of each kind in the manifests.
fn manifest_resources() -> BTreeMap<&'static str, ApiResource> {
    [
        ("Namespace", k8s::NAMESPACES),
        ("ServiceAccount", k8s::SERVICE_ACCOUNTS),
        ("ConfigMap", edge_api::builtin::CONFIG_MAPS),
        ("ClusterRole", k8s::CLUSTER_ROLES),
        ("ClusterRoleBinding", k8s::CLUSTER_ROLE_BINDINGS),
        ("Role", k8s::ROLES),
        ("ValidatingAdmissionPolicy", admission::POLICIES),
        ("ValidatingAdmissionPolicyBinding", admission::BINDINGS),
        ("RoleBinding", k8s::ROLE_BINDINGS),
        ("CustomResourceDefinition", k8s::CUSTOM_RESOURCE_DEFINITIONS),
    ]
    .into()
}

/// Returns the hub's manifests. CRDs come first, because RBAC rules name them.
pub(crate) fn manifests() -> Vec<Value> {
    let mut objects = fleet_api::crds();
    objects.extend(roles(&HubClusterOptions::default()));
    objects.extend(admission::policies());
    objects
}

/// Installs the objects that a control plane's roles need. On a full disk, a background task retries until there is
/// space.
///
/// # Errors
/// Returns [`Error::Object`] for the first object that cannot be created.
pub(crate) async fn install(
    admin: &Client,
    objects: impl Fn() -> Vec<Value> + Copy + Send + Sync + 'static,
    tasks: &mut Supervisor,
) -> Result<EnsureCounts, Error> {
    match try_install(admin, objects).await {
        Err(Error::Object {
            source: k8s_client::Error::Api(error),
            ..
        }) if error.code == 507 => {}
        outcome => return outcome,
    }
    let (admin, shutdown) = (admin.clone(), tasks.shutdown().clone());
    let retry = async move {
        while let Err(error) = try_install(&admin, objects).await {
            tracing::warn!(error = %Chain(&error), "cannot create the hub's system objects yet");
            tokio::time::sleep(DISK_FULL_RETRY).await;
        }
    };
    tasks.spawn("preparation", async move {
        shutdown.run_until_cancelled(retry).await;
        Ok::<(), Error>(())
    });
    Ok(EnsureCounts::default())
}

async fn try_install(admin: &Client, objects: impl Fn() -> Vec<Value>) -> Result<EnsureCounts, Error> {
    apiserver::during_startup(ensure(admin, &manifest_resources(), &objects())).await
}

/// A role that can run in a process of its own instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Scheduler,
    Controllers,
    /// Search, with import.
    Search,
    /// The node pool controllers and their webhooks.
    Pools,
}

impl Role {
    pub const ALL: [Self; 4] = [Self::Scheduler, Self::Controllers, Self::Search, Self::Pools];

    /// Returns the role's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler",
            Self::Controllers => "controllers",
            Self::Search => "search",
            Self::Pools => "pools",
        }
    }
}

/// Starts the hub, the scheduler and the controllers, each with its own ServiceAccount, except the roles in `excluded`.
pub(crate) fn start_roles(
    plane: &ControlPlane,
    env: &Env,
    excluded: &[Role],
    feature_gates: &str,
    placement: scheduler::PlacementConfig,
    controllers_config: controllers::Config,
    tasks: &mut Supervisor,
) -> Result<Hub, Error> {
    let shutdown = tasks.shutdown().clone();
    let hub = Hub::new(
        plane.account(names::HUB).with_server(&plane.url),
        env.clone(),
        hub::Config::default().with_gates(feature_gates)?,
        shutdown.clone(),
    );
    for group in hub.groups() {
        plane.server.add_group(group);
    }
    let metrics_source = hub.clone();
    plane
        .server
        .metrics()
        .add_scrape_hook(move |text| text.push_str(&metrics_source.metrics()));
    if !excluded.contains(&Role::Scheduler) {
        let scheduler_config = scheduler::Config {
            placement,
            ..scheduler::Config::default().with_gates(feature_gates)?
        };
        let metrics = scheduler_config.metrics.clone();
        plane
            .server
            .metrics()
            .add_scrape_hook(move |text| text.push_str(&metrics.render()));
        let client = plane.account(names::SCHEDULER).with_server(&plane.url);
        tasks.spawn(
            Role::Scheduler.name(),
            scheduler::run(scheduler_config, client, env.clone(), shutdown.clone()),
        );
    }
    if excluded.contains(&Role::Controllers) {
        hub.watch_controllers();
    } else {
        let controllers_config = controllers_config.with_gates(feature_gates)?;
        let metrics = controllers_config.metrics_renderer();
        plane
            .server
            .metrics()
            .add_scrape_hook(move |text| text.push_str(&metrics()));
        let client = plane.account(names::CONTROLLERS).with_server(&plane.url);
        tasks.spawn(
            Role::Controllers.name(),
            controllers::run(controllers_config, client, env.clone(), shutdown),
        );
    }
    Ok(hub)
}
