//! The hub's controllers: cluster registration, cluster lifecycle and application delivery.
//!
//! | name | responsibility |
//! |---|---|
//! | `crrapprover` | ClusterRegistrationRequest → namespace, ManagedCluster, credential, RBAC ([`registration`]) |
//! | `clusterlifecycle` | heartbeats → condition and taints; deregisters deleted ManagedClusters ([`lifecycle`]) |
//! | `deployer` | Subscription → Base → Description, status aggregation, template protection ([`deployer`]) |
//! | | Description → member, for clusters that the hub pushes to ([`push`]) |
//! | | HelmChart → its status; pull secrets → cluster namespaces |
//! | `clusterdiscovery` | installs the agent in Cluster API clusters ([`discovery`]) |
//! | `serviceimport` | ServiceImport → Service with the endpoints of all exporting clusters ([`services`]) |
//!
//! Decisions are pure functions in `distribution` or in this crate's `plan` modules. The controllers watch, call those
//! functions and execute the plans. The entry point is [`run`].

mod config;
pub mod deployer;
pub mod discovery;
pub mod fuzz;
mod helm_charts;
mod index;
pub mod lifecycle;
pub mod push;
pub mod registration;
mod seal;
pub mod services;
mod shared;

use std::sync::Arc;

use api::names;
use clock::Env;
use futures::future::BoxFuture;
use kubeio::Client;
use kubeio::controller::{Context, Manager};
use runtime::CancellationToken;

pub use config::{Config, ConfigError, Controller};
pub use distribution::replicas::CustomKind;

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
) -> BoxFuture<'static, Result<(), kubeio::Error>> {
    run_with_election(config, clients.into(), env, shutdown)
}

fn run_with_election(
    config: Config,
    clients: Clients,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), kubeio::Error>> {
    Box::pin(async move {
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
    let (client, env, stop) = (context.client(), context.env(), context.stop());
    let shared = Arc::new(Shared::start(&context, config));
    let is_enabled = |controller| config.controllers.contains(&controller);
    tokio::select! {
        biased;
        () = stop.cancelled() => return,
        () = shared.ready() => {}
    }
    let approver = async {
        if is_enabled(Controller::Approver) {
            registration::run(&shared, config.workers, stop).await;
        }
    };
    let lifecycle = async {
        if is_enabled(Controller::Lifecycle) {
            lifecycle::run(&shared, config.workers).await;
        }
    };
    let deployer = async {
        if is_enabled(Controller::Deployer) {
            let sealer = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                sealer = Sealer::load(client, env) => Arc::new(sealer),
            };
            tokio::join!(
                deployer::run(&shared, config, &sealer, stop),
                push::run(&shared, &config.metrics, &sealer.ring, stop),
                helm_charts::run(&shared, stop)
            );
        }
    };
    let imports = async {
        if config.imports_services() {
            services::run(&shared, config.workers).await;
        } else if is_enabled(Controller::ServiceImport) {
            services::clean_up(&shared, stop).await;
        }
    };
    let discovery = async {
        if let Some(client) = &clients.cluster_api
            && is_enabled(Controller::ClusterDiscovery)
        {
            discovery::run(&context.for_cluster(client.clone())).await;
        }
    };
    tokio::join!(approver, lifecycle, deployer, imports, discovery);
}
