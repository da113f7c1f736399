//! The controller registry, and the state that controllers share.

mod app_set;
mod autonomy;
mod csr;
mod daemon_set;
mod gateway;
mod health;
mod hub_leader;
mod node_bucket;
mod node_conversion;
mod node_membership;
mod node_pool;
mod platform_admin;
mod static_set;
mod traffic;
mod watches;

use std::sync::Arc;

use edge_api::builtin::NODES;
use edge_api::{NODE_POOLS, Rule};
use futures::future::{BoxFuture, join_all};
use k8s_client::controller::{Context, Controller};
use k8s_client::{Cache, CacheOptions};
use machinery::ApiResource;
use pools_plan::project;
use serde_json::Value;

use crate::Config;

pub static CONTROLLERS: &[ControllerRegistration] = &[
    autonomy::POD_BINDING,
    autonomy::NODE_LIFECYCLE,
    autonomy::OFFLINE_READY,
    csr::REGISTRATION,
    node_conversion::REGISTRATION,
    traffic::ENDPOINTS_TOPOLOGY,
    traffic::SLICE_TOPOLOGY,
    traffic::LOAD_BALANCER_SET,
    gateway::ELECTION,
    gateway::DNS,
    gateway::INTERNAL,
    gateway::PUBLIC,
    node_pool::REGISTRATION,
    node_membership::REGISTRATION,
    node_bucket::REGISTRATION,
    hub_leader::ELECTION,
    hub_leader::CONFIG,
    hub_leader::RBAC,
    app_set::REGISTRATION,
    platform_admin::REGISTRATION,
    static_set::REGISTRATION,
    daemon_set::UPDATER,
    daemon_set::PREHEAT,
    health::REGISTRATION,
];

const DEFAULT_WORKERS: usize = 3;
/// For the controllers that write an object for each node of a pool.
const NODE_WORKERS: usize = 16;

/// A controller with its Yurt-Manager names and its RBAC rules, excluding the rules for events.
#[derive(Debug)]
pub struct ControllerRegistration {
    /// The short name in `--controllers`.
    pub alias: &'static str,
    /// The name in logs and metrics, which `--controllers` accepts too.
    pub name: &'static str,
    pub(crate) rules: &'static [Rule],
    run: fn(ControllerHost) -> BoxFuture<'static, ()>,
}

/// Runs the enabled controllers until the context is stopped. A controller waits until its CRD is installed.
pub fn run(config: Arc<Config>, context: Context) -> BoxFuture<'static, ()> {
    let start = |registration: &ControllerRegistration| {
        let is_per_node = [node_pool::REGISTRATION.alias, node_membership::REGISTRATION.alias]
            .contains(&registration.alias);
        let default = if is_per_node {
            NODE_WORKERS
        } else {
            DEFAULT_WORKERS
        };
        let workers = config
            .workers
            .get(registration.alias)
            .map_or(default, |it| (*it).max(1));
        (registration.run)(ControllerHost {
            context: context.clone(),
            config: config.clone(),
            name: registration.name,
            workers,
        })
    };
    let all: Vec<_> = config.enabled_controllers().map(start).collect();
    Box::pin(async move {
        join_all(all).await;
    })
}

/// The dependencies that a controller is started with. Equal informers are shared among all controllers.
struct ControllerHost {
    context: Context,
    config: Arc<Config>,
    name: &'static str,
    workers: usize,
}

impl ControllerHost {
    /// A controller with the registered name and the configured workers.
    fn controller<'a, K: Ord + Clone + std::fmt::Debug + Send + Sync + 'static>(&self) -> Controller<'a, K> {
        Controller::new(self.name, &self.context).workers(self.workers)
    }

    fn informer(&self, resource: ApiResource) -> Cache {
        self.projected_informer(resource, project::strip_managed_fields)
    }

    fn pools(&self) -> Cache {
        self.informer(NODE_POOLS)
    }

    fn nodes(&self) -> Cache {
        self.projected_informer(NODES, project::node)
    }

    fn projected_informer(&self, resource: ApiResource, project: fn(Value) -> Value) -> Cache {
        self.context.informer(
            resource,
            CacheOptions {
                project,
                ..CacheOptions::default()
            },
        )
    }
}
