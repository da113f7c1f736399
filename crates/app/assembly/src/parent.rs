//! The roles of an embedded parent: what it is prepared with, and the hub, scheduler and controllers beside it.

use std::collections::BTreeMap;

use api::install::{HubClusterOptions, roles};
use api::kubernetes as k8s;
use api::names;
use apiserver::controllers::ROOM_PERIOD;
use clock::Env;
use hub::Hub;
use kubeio::Client;
use kubeio::controller::Metrics;
use machinery::ApiResource;
use runtime::{Chain, Supervisor};
use serde_json::Value;

use crate::ensure::{Ensured, ensure};
use crate::{Error, Plane};

/// How the kinds of manifests are addressed.
fn manifest_resources() -> BTreeMap<&'static str, ApiResource> {
    [
        ("Namespace", k8s::NAMESPACES),
        ("ServiceAccount", k8s::SERVICE_ACCOUNTS),
        ("ConfigMap", edge_api::builtin::CONFIG_MAPS),
        ("ClusterRole", k8s::CLUSTER_ROLES),
        ("ClusterRoleBinding", k8s::CLUSTER_ROLE_BINDINGS),
        ("Role", k8s::ROLES),
        ("RoleBinding", k8s::ROLE_BINDINGS),
        ("CustomResourceDefinition", k8s::CUSTOM_RESOURCE_DEFINITIONS),
    ]
    .into()
}

/// The objects of a parent: definitions first, because rights name them.
pub(crate) fn manifests() -> Vec<Value> {
    let mut objects = api::crds();
    objects.extend(roles(&HubClusterOptions::default()));
    objects
}

/// Brings a control plane to what its roles need; on a full disk a task does, once there is room.
///
/// # Errors
/// [`Error::Object`] of the first that cannot be made.
pub(crate) async fn prepare(
    administrator: &Client,
    objects: impl Fn() -> Vec<Value> + Copy + Send + Sync + 'static,
    tasks: &mut Supervisor,
) -> Result<Ensured, Error> {
    match install(administrator, objects).await {
        Err(Error::Object {
            source: kubeio::Error::Api(error),
            ..
        }) if error.code == 507 => {}
        outcome => return outcome,
    }
    let (administrator, shutdown) = (administrator.clone(), tasks.shutdown().clone());
    let trying = async move {
        while let Err(error) = install(&administrator, objects).await {
            tracing::warn!(error = %Chain(&error), "cannot create the hub's system objects yet");
            tokio::time::sleep(ROOM_PERIOD).await;
        }
    };
    tasks.spawn("preparation", async move {
        shutdown.run_until_cancelled(trying).await;
        Ok::<(), Error>(())
    });
    Ok(Ensured::default())
}

async fn install(administrator: &Client, objects: impl Fn() -> Vec<Value>) -> Result<Ensured, Error> {
    apiserver::starting(ensure(administrator, &manifest_resources(), &objects())).await
}

/// A role that can run in a process of its own instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The scheduler.
    Scheduler,
    /// The controllers.
    Controllers,
    /// Search, with import.
    Search,
    /// The node pool controllers and their webhooks.
    Pools,
}

impl Role {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Scheduler, Self::Controllers, Self::Search, Self::Pools];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler",
            Self::Controllers => "controllers",
            Self::Search => "search",
            Self::Pools => "pools",
        }
    }
}

/// Starts hub, scheduler and controllers, each with its own account, but for those that others run.
pub(crate) fn start_roles(
    plane: &Plane,
    env: &Env,
    without: &[Role],
    queues: &Metrics,
    helm: &helm::Helm,
    tasks: &mut Supervisor,
) -> Hub {
    let shutdown = tasks.shutdown().clone();
    let hub = Hub::new(
        plane.account(names::HUB).with_server(&plane.url),
        env.clone(),
        hub::Config::default(),
        shutdown.clone(),
    );
    for group in hub.groups() {
        plane.server.add_group(group);
    }
    let metered = hub.clone();
    plane
        .server
        .metrics()
        .hook(move |text| text.push_str(&metered.metrics()));
    if !without.contains(&Role::Scheduler) {
        let scheduling = scheduler::Config::default();
        let counted = scheduling.metrics.clone();
        plane
            .server
            .metrics()
            .hook(move |text| text.push_str(&counted.render()));
        let client = plane.account(names::SCHEDULER).with_server(&plane.url);
        tasks.spawn(
            Role::Scheduler.name(),
            scheduler::run(scheduling, client, env.clone(), shutdown.clone()),
        );
    }
    if !without.contains(&Role::Controllers) {
        let controlling = controllers::Config {
            queue_metrics: queues.clone(),
            helm: helm.clone(),
            ..controllers::Config::default()
        };
        let counted = controlling.metrics.clone();
        plane
            .server
            .metrics()
            .hook(move |text| text.push_str(&counted.render()));
        let client = plane.account(names::CONTROLLERS).with_server(&plane.url);
        tasks.spawn(
            Role::Controllers.name(),
            controllers::run(controlling, client, env.clone(), shutdown),
        );
    }
    hub
}
