//! Runs a controller from a higher layer with the deployer's informers and leadership.

use std::fmt;

use clock::Env;
use futures::future::BoxFuture;
use k8s_client::controller::Context;
use k8s_client::{Cache, Client};
use machinery::ApiResource;

/// A controller that this crate cannot depend on. Its futures are dropped to stop it.
pub trait Extension: fmt::Debug + Send + Sync {
    /// Runs for one term of leadership. `informer` returns the synced informers of the deployer's watches.
    fn lead(&self, context: &Context, informer: &dyn Fn(&ApiResource) -> Cache) -> BoxFuture<'static, ()>;

    /// Runs in every replica.
    fn serve(&self, _client: Client, _env: Env) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Returns its metrics in the Prometheus text format.
    fn metrics(&self) -> String {
        String::new()
    }
}
