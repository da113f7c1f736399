//! Controllers that belong to the control plane itself: garbage collection, namespaces, custom resource definitions,
//! APIServices, aggregated roles, service accounts and their tokens, expired bootstrap tokens and events. All are
//! level-triggered and change only what is not as it should be, so they do no harm beside a kube-controller-manager.

mod accounts;
mod api_services;
mod bootstrap_tokens;
mod definitions;
mod events;
mod feed;
mod flow;
mod garbage;
mod ip_addresses;
mod local;
mod local_services;
mod namespaces;
mod own_service;
mod probes;
mod rival;
mod roles;
mod token_secrets;
mod token_use;
mod work;

use std::sync::Arc;
use std::time::Duration;

use machinery::ApiError;
use source::Resource;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use local::Local;

use crate::addresses::{IP_ADDRESSES, SERVICES};
use crate::aggregation::API_SERVICES;
use crate::bootstrap_policy::{self, Components, Facts};
use crate::server::ApiServer;
use feed::{Observer, feed};
use work::{Controller, run};

/// How many keys may wait for a controller: a full channel slows its feeds down, nothing is lost.
const WAITING: usize = 1_024;

/// Between two tries to make what a start found no room for.
pub const ROOM_PERIOD: Duration = Duration::from_secs(10);

/// Takes charge of a control plane: makes what every one starts with, then runs every controller. They end with
/// `shutdown`; the tracker tells when. Tokens of Secrets are signed with the keys of the server's authenticator.
///
/// # Errors
/// The refusal of a default object, but for a full disk: then it is made once there is room.
pub async fn govern(
    server: &Arc<ApiServer>,
    facts: Facts,
    shutdown: &CancellationToken,
) -> Result<TaskTracker, ApiError> {
    let is_full = match make_defaults(server, &facts).await {
        Ok(()) => false,
        Err(error) if error.code == 507 => true,
        Err(error) => return Err(error),
    };
    let tasks = follow_configuration(server, &facts, shutdown).await?;
    if is_full {
        let (server, facts) = (server.clone(), facts.clone());
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(async move {
            while let Err(error) = crate::starting(make_defaults(&server, &facts)).await {
                tracing::warn!(%error, "the default objects are not all there yet");
                tokio::time::sleep(ROOM_PERIOD).await;
            }
        }));
    }
    probes::add(server);
    start(server, facts.clone(), &tasks, shutdown);
    if let (Components::Expected, Some(authenticator)) = (facts.components, server.gate().authenticator()) {
        let (uses, used) = mpsc::channel(WAITING);
        authenticator.report_uses(uses);
        let labelling = token_use::label(Local::new(server), server.env().clone(), used);
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(labelling));
    }
    Ok(tasks)
}

async fn make_defaults(server: &Arc<ApiServer>, facts: &Facts) -> Result<(), ApiError> {
    bootstrap_policy::ensure(&Local::new(server), facts).await?;
    if facts.components == Components::Expected {
        bootstrap_policy::ensure_one(&Local::new(server), token_use::beginning(server.env())).await?;
    }
    Ok(())
}

/// The part of [`govern`] that makes FlowSchemas and APIServices take effect, and keeps their conditions.
///
/// # Errors
/// If the APIServices cannot be read.
pub async fn follow_configuration(
    server: &Arc<ApiServer>,
    facts: &Facts,
    shutdown: &CancellationToken,
) -> Result<TaskTracker, ApiError> {
    let tasks = TaskTracker::new();
    let start = Start {
        server,
        tasks: &tasks,
        shutdown,
    };
    let flows = flow::Flows::new(server);
    // What is stored is in force even if a write fails, so that is no reason not to start. The controller tries again.
    if let Err(error) = flows.tend().await {
        tracing::warn!(%error, "the objects of flow control could not be brought in order");
    }
    if let Some(certificate) = facts.front_proxy.clone() {
        let followed = [API_SERVICES, SERVICES, "discovery.k8s.io/endpointslices"].map(Resource::from);
        start.one(
            api_services::ApiServices::load(server, certificate).await?,
            &followed,
        );
        let (source, api) = (server.source().clone(), Local::new(server));
        start.one(
            local_services::LocalServices { source, api },
            &[API_SERVICES, crate::definitions::DEFINITIONS].map(Resource::from),
        );
    }
    start.one(flows, &flow::Flows::resources());
    Ok(tasks)
}

fn start(server: &Arc<ApiServer>, facts: Facts, tasks: &TaskTracker, shutdown: &CancellationToken) {
    let api = Local::new(server);
    let start = Start {
        server,
        tasks,
        shutdown,
    };
    let core = |plural: &str| Resource::new("", plural);
    start.one(
        namespaces::Namespaces::new(server, api.clone()),
        &[core("namespaces")],
    );
    let crds = Resource::new("apiextensions.k8s.io", "customresourcedefinitions");
    start.one(definitions::Definitions::new(server), &[crds]);
    let roles = Resource::new("rbac.authorization.k8s.io", "clusterroles");
    start.one(roles::Roles::new(server, api.clone()), &[roles]);
    start.one(
        accounts::Accounts::new(server, api.clone(), facts.authority_pem.clone()),
        &[core("namespaces"), core("serviceaccounts"), core("configmaps")],
    );
    if let Some(authenticator) = server.gate().authenticator() {
        let tokens = authenticator.tokens().clone();
        start.one(
            token_secrets::TokenSecrets::new(server, api.clone(), tokens, facts.authority_pem),
            &[core("secrets"), core("serviceaccounts")],
        );
    }
    start.one(
        bootstrap_tokens::BootstrapTokens::new(server, api.clone()),
        &[core("secrets")],
    );

    if let Some(address) = facts.address {
        start.one(
            own_service::OwnService::new(server, address),
            &own_service::RESOURCES.map(Resource::from),
        );
        start.one(
            ip_addresses::IpAddresses::new(server, api.clone()),
            &[SERVICES.into(), IP_ADDRESSES.into()],
        );
    }
    let observer = start.run(garbage::Garbage::new(server, api));
    tasks.spawn(feed::feed_all(
        Arc::downgrade(server),
        observer,
        tasks.clone(),
        shutdown.clone(),
    ));
    tasks.spawn(events::sweep(
        server.source().clone(),
        server.env().clone(),
        shutdown.clone(),
    ));
    tasks.close();
}

struct Start<'a> {
    server: &'a Arc<ApiServer>,
    tasks: &'a TaskTracker,
    shutdown: &'a CancellationToken,
}

impl Start<'_> {
    /// Runs a controller on the changes of some resources.
    fn one<C: Controller>(&self, controller: C, resources: &[Resource]) {
        let observer = self.run(controller);
        for resource in resources {
            let source = self.server.source().clone();
            let (never, shutdown) = (CancellationToken::new(), self.shutdown.clone());
            let task = feed(source, resource.clone(), observer.clone(), never, shutdown);
            self.tasks.spawn(task);
        }
    }

    /// Runs a controller on what is shown to the observer.
    fn run<C: Controller>(&self, controller: C) -> Observer<C> {
        let controller = Arc::new(controller);
        let (sender, receiver) = mpsc::channel(WAITING);
        let env = self.server.env().clone();
        self.tasks
            .spawn(run(controller.clone(), receiver, env, self.shutdown.clone()));
        Observer::new(controller, sender)
    }
}

#[cfg(test)]
mod tests;
