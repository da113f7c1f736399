//! The hub's controllers: cluster registration, cluster lifecycle and application delivery.
//!
//! | name | responsibility |
//! |---|---|
//! | `crrapprover` | ClusterRegistrationRequest → namespace, ManagedCluster, credential, RBAC ([`registration`]) |
//! | `clusterlifecycle` | heartbeats → condition and taints; deregisters deleted ManagedClusters ([`lifecycle`]) |
//! | `deployer` | Subscription → Base → Description, status aggregation, template protection ([`delivery`]) |
//! | | Description → member, for clusters that the hub pushes to ([`push`]) |
//! | | HelmChart → its status; pull secrets → cluster namespaces |
//! | | Team → namespaces, RBAC and admission policies; its setup in each cluster ([`teams`]) |
//! | `clusterdiscovery` | installs the agent in Cluster API clusters ([`discovery`]) |
//! | `clusterprofile` | ManagedCluster → ClusterProfile, if that CRD is installed |
//! | `serviceimport` | ServiceImport → Service with the endpoints of all exporting clusters ([`services`]) |
//!
//! Decisions are pure functions in `distribution` or in this crate's `plan` modules. The controllers watch, call those
//! functions and execute the plans. [`Controller::registration`] has their watches and RBAC. The entry point is [`run`].

mod config;
mod conversion;
pub mod delivery;
pub mod discovery;
mod extension;
pub mod fuzz;
mod helm_charts;
mod index;
pub mod lifecycle;
mod object_watches;
mod profiles;
pub mod push;
pub mod registration;
mod seal;
pub mod services;
mod shared;
mod teams;

use std::pin::pin;
use std::sync::Arc;

use clock::Env;
use fleet_api::names;
use futures::future::{BoxFuture, maybe_done};
use k8s_client::Client;
use k8s_client::controller::{Context, Manager};
use runtime::CancellationToken;

pub use config::{Config, ConfigError};
pub use distribution::dividing::replicas::CustomKind;
pub use extension::Extension;
pub use fleet_api::install::Controller;

use crate::seal::Sealer;
use crate::shared::Shared;

/// The clients that the controllers use.
#[derive(Debug, Clone)]
pub struct Clients {
    pub hub: Client,
    /// The Cluster API management cluster. `None` disables cluster discovery.
    pub cluster_api: Option<Client>,
}

impl From<Client> for Clients {
    fn from(hub: Client) -> Self {
        Self {
            hub,
            cluster_api: None,
        }
    }
}

/// Runs the configured controllers until `shutdown`.
///
/// # Errors
/// Currently none, because failures are retried.
pub fn run(
    config: Config,
    clients: impl Into<Clients>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), k8s_client::Error>> {
    run_with_election(config, clients.into(), env, shutdown)
}

fn run_with_election(
    config: Config,
    clients: Clients,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), k8s_client::Error>> {
    Box::pin(async move {
        for extension in &config.extensions {
            tokio::spawn(
                shutdown
                    .clone()
                    .run_until_cancelled_owned(extension.serve(clients.hub.clone(), env.clone())),
            );
        }
        let manager = Manager {
            election: config.election.clone(),
            metrics: config.queue_metrics.clone(),
            ..Manager::new(clients.hub.clone(), env, names::CONTROLLERS)
        };
        manager
            .run(&shutdown, |context| run_term(&config, &clients, context))
            .await;
        Ok(())
    })
}

async fn run_term(config: &Config, clients: &Clients, context: Context) {
    let mut conversion = pin!(maybe_done(conversion::run(config, &context)));
    if tokio::time::timeout(conversion::TIMEOUT, &mut conversion)
        .await
        .is_err()
    {
        tracing::warn!("the stored objects are not converted yet, starting the controllers meanwhile");
    }
    let shared = Arc::new(Shared::start(&context, config));
    tokio::select! {
        biased;
        () = context.stop().cancelled() => return,
        () = shared.ready() => {}
    }
    // Unlike `join_all`, this rotates which is polled first, so a busy controller does not starve the others.
    let [a, b, c, d, e, f] = Controller::ALL.map(|it| run_controller(it, config, clients, &shared));
    tokio::join!(conversion, a, b, c, d, e, f);
}

async fn run_controller(controller: Controller, config: &Config, clients: &Clients, shared: &Arc<Shared>) {
    if !config.controllers.contains(&controller) {
        return;
    }
    let stop = shared.context.stop();
    match controller {
        Controller::Approver => registration::run(shared, config.workers, stop).await,
        Controller::Lifecycle => lifecycle::run(shared, config.workers).await,
        Controller::Deployer => {
            let sealer = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                sealer = Sealer::load(&shared.client, &shared.env) => Arc::new(sealer),
            };
            // Like the other controllers, these end when this future is dropped.
            let mut extensions = tokio::task::JoinSet::new();
            for extension in &config.extensions {
                let running = extension.lead(&shared.context, &|it| shared.cache(it).clone());
                extensions.spawn(stop.clone().run_until_cancelled_owned(running));
            }
            tokio::join!(
                delivery::run(shared, config, &sealer, stop),
                push::run(shared, config, &sealer.ring, stop),
                helm_charts::run(shared, stop),
                teams::run(shared, config)
            );
        }
        Controller::ServiceImport if config.imports_services() => services::run(shared, config.workers).await,
        Controller::ServiceImport => services::clean_up(shared, stop).await,
        Controller::ClusterProfile => profiles::run(shared, config).await,
        Controller::ClusterDiscovery => {
            if let Some(client) = &clients.cluster_api {
                discovery::run(&shared.context.for_cluster(client.clone())).await;
            }
        }
    }
}
