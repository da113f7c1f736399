//! Creates, updates and deletes PediaClusters: from ClusterImportPolicies, and for the fleet's own members. It does not
//! synchronize them. [`run`] starts the controllers; [`explain()`] shows offline what a policy would do.
//!
//! Three modules plan without I/O: `policy` derives PediaClusterLifecycles from a policy's source objects, `lifecycle`
//! derives a PediaCluster from each of those, and `members` derives one from each ManagedCluster. `shell` watches the
//! resources, calls the planners and applies their actions. Messages never include template output, because it may
//! contain credentials.

mod account;
mod decode;
mod explain;
mod lifecycle;
mod members;
mod policy;
mod problem;
mod render;
mod shell;
mod template_updates;

use futures::future::BoxFuture;
use k8s_client::controller::Context;

pub use explain::{ExplainOptions, Explanation, explain};

/// Settings of the import controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// Use an `adminKubeConfig` that has `exec`, `auth-provider` or a file path. Default false.
    pub allow_unsafe_kubeconfigs: bool,
    /// Keep a PediaCluster for each ManagedCluster. Default true.
    pub import_members: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            allow_unsafe_kubeconfigs: false,
            import_members: true,
        }
    }
}

/// Runs the controllers until the context is stopped. They need [`search_api::rbac::import_rules`].
pub fn run(config: Config, context: Context) -> BoxFuture<'static, ()> {
    Box::pin(shell::run(config, context))
}
