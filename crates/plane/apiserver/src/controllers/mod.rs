//! The built-in controllers: garbage collection, namespaces, CRDs, APIServices, aggregated roles, service accounts and
//! their tokens, and expiry of bootstrap tokens and Events. All are level-triggered and write only on a difference, so
//! they can run beside a kube-controller-manager.

mod accounts;
mod api_services;
mod bootstrap_tokens;
mod ca_conflict;
mod crds;
mod events;
mod flow;
mod garbage;
mod ip_addresses;
mod kubernetes_service;
mod local_services;
mod loopback;
mod namespaces;
mod probes;
mod reflector;
mod roles;
mod token_secrets;
mod token_use;
mod workqueue;

use std::sync::Arc;
use std::time::Duration;

use machinery::ApiError;
use storage_api::Resource;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use loopback::Loopback;

use crate::aggregation::API_SERVICES;
use crate::allocator::{IP_ADDRESSES, SERVICES};
use crate::bootstrap_policy::{self, Bootstrap, Components};
use crate::server::ApiServer;
use reflector::{Observer, reflect};
use workqueue::{Controller, run};

/// The capacity of a controller's key channel. When full, it applies backpressure to the reflectors.
const QUEUE_CAPACITY: usize = 1_024;

/// The retry interval for default objects that a full disk prevented at startup.
pub const DISK_FULL_RETRY: Duration = Duration::from_secs(10);

/// Creates the default objects and starts all controllers. They stop on `shutdown`, and the returned tracker awaits
/// them. Tokens of Secrets are signed with the keys of the server's authenticator.
///
/// # Errors
/// If a default object cannot be created. A full disk is retried in the background instead.
pub async fn start_all(
    server: &Arc<ApiServer>,
    bootstrap: Bootstrap,
    shutdown: &CancellationToken,
) -> Result<TaskTracker, ApiError> {
    let is_disk_full = match create_defaults(server, &bootstrap).await {
        Ok(()) => false,
        Err(error) if error.code == 507 => true,
        Err(error) => return Err(error),
    };
    let tasks = start_config_controllers(server, &bootstrap, shutdown).await?;
    if is_disk_full {
        let (server, bootstrap) = (server.clone(), bootstrap.clone());
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(async move {
            while let Err(error) = crate::during_startup(create_defaults(&server, &bootstrap)).await {
                tracing::warn!(%error, "cannot create all default objects yet; retrying");
                tokio::time::sleep(DISK_FULL_RETRY).await;
            }
        }));
    }
    probes::register_health_checks(server);
    start_object_controllers(server, bootstrap.clone(), &tasks, shutdown);
    // Track token use only if kube-controller-manager may connect, because its legacy token cleaner is what needs that
    // information.
    if let (Components::Expected, Some(authenticator)) = (bootstrap.components, server.auth().authenticator())
    {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        authenticator.report_token_uses(sender);
        let labelling = token_use::label_secrets(Loopback::new(server), server.env().clone(), receiver);
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(labelling));
    }
    Ok(tasks)
}

async fn create_defaults(server: &Arc<ApiServer>, bootstrap: &Bootstrap) -> Result<(), ApiError> {
    bootstrap_policy::ensure(&Loopback::new(server), bootstrap).await?;
    if bootstrap.components == Components::Expected {
        bootstrap_policy::ensure_object(
            &Loopback::new(server),
            token_use::tracking_config_map(server.env()),
        )
        .await?;
    }
    Ok(())
}

/// The part of [`start_all`] that makes FlowSchemas and APIServices take effect, and maintains their status
/// conditions.
///
/// # Errors
/// If the APIServices cannot be read.
pub async fn start_config_controllers(
    server: &Arc<ApiServer>,
    bootstrap: &Bootstrap,
    shutdown: &CancellationToken,
) -> Result<TaskTracker, ApiError> {
    let tasks = TaskTracker::new();
    let launcher = ControllerLauncher {
        server,
        tasks: &tasks,
        shutdown,
    };
    let flow_controller = flow::FlowController::new(server);
    // The stored configuration applies even if a write fails, so start anyway. The controller retries.
    if let Err(error) = flow_controller.sync().await {
        tracing::warn!(%error, "cannot reconcile the flow control configuration");
    }
    if let Some(certificate) = bootstrap.front_proxy.clone() {
        let watched = [API_SERVICES, SERVICES, "discovery.k8s.io/endpointslices"].map(Resource::from);
        launcher.watch(
            api_services::ApiServiceController::load(server, certificate).await?,
            &watched,
        );
        let (source, api) = (server.source().clone(), Loopback::new(server));
        launcher.watch(
            local_services::AutoRegisterController { source, api },
            &[API_SERVICES, crate::crds::CRDS].map(Resource::from),
        );
    }
    launcher.watch(flow_controller, &flow::FlowController::resources());
    Ok(tasks)
}

fn start_object_controllers(
    server: &Arc<ApiServer>,
    bootstrap: Bootstrap,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    let api = Loopback::new(server);
    let launcher = ControllerLauncher {
        server,
        tasks,
        shutdown,
    };
    let core = |plural: &str| Resource::new("", plural);
    launcher.watch(
        namespaces::NamespaceController::new(server, api.clone()),
        &[core("namespaces")],
    );
    let crds = Resource::new("apiextensions.k8s.io", "customresourcedefinitions");
    launcher.watch(crds::CrdController::new(server), &[crds]);
    let roles = Resource::new("rbac.authorization.k8s.io", "clusterroles");
    launcher.watch(roles::RoleAggregator::new(server, api.clone()), &[roles]);
    launcher.watch(
        accounts::AccountController::new(server, api.clone(), bootstrap.ca_pem.clone()),
        &[core("namespaces"), core("serviceaccounts"), core("configmaps")],
    );
    if let Some(authenticator) = server.auth().authenticator() {
        let tokens = authenticator.tokens().clone();
        launcher.watch(
            token_secrets::TokenController::new(server, api.clone(), tokens, bootstrap.ca_pem),
            &[core("secrets"), core("serviceaccounts")],
        );
    }
    launcher.watch(
        bootstrap_tokens::TokenCleaner::new(server, api.clone()),
        &[core("secrets")],
    );

    if let Some(address) = bootstrap.address {
        launcher.watch(
            kubernetes_service::KubernetesServiceController::new(server, address),
            &kubernetes_service::RESOURCES.map(Resource::from),
        );
        launcher.watch(
            ip_addresses::IpAddressController::new(server, api.clone()),
            &[SERVICES.into(), IP_ADDRESSES.into()],
        );
    }
    let observer = launcher.run(garbage::GarbageCollector::new(server, api));
    tasks.spawn(reflector::reflect_all(
        Arc::downgrade(server),
        observer,
        tasks.clone(),
        shutdown.clone(),
    ));
    tasks.spawn(events::sweep(
        server.source().clone(),
        bootstrap.event_ttl.unwrap_or(events::DEFAULT_TTL),
        server.env().clone(),
        shutdown.clone(),
    ));
    tasks.close();
}

struct ControllerLauncher<'a> {
    server: &'a Arc<ApiServer>,
    tasks: &'a TaskTracker,
    shutdown: &'a CancellationToken,
}

impl ControllerLauncher<'_> {
    /// Runs a controller on the changes of some resources.
    fn watch<C: Controller>(&self, controller: C, resources: &[Resource]) {
        let observer = self.run(controller);
        for resource in resources {
            let source = self.server.source().clone();
            let (never_removed, shutdown) = (CancellationToken::new(), self.shutdown.clone());
            let task = reflect(
                source,
                resource.clone(),
                observer.clone(),
                never_removed,
                shutdown,
            );
            self.tasks.spawn(task);
        }
    }

    /// Starts a controller, and returns the observer that feeds it events.
    fn run<C: Controller>(&self, controller: C) -> Observer<C> {
        let controller = Arc::new(controller);
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let env = self.server.env().clone();
        self.tasks
            .spawn(run(controller.clone(), receiver, env, self.shutdown.clone()));
        Observer::new(controller, sender)
    }
}

#[cfg(test)]
mod tests;
