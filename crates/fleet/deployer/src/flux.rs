//! Watches a member for the controllers of Flux, which must not run beside the applications that replace it.

use std::sync::OnceLock;
use std::time::Duration;

use fleet_api::{flux, kubernetes};
use k8s_client::{Cache, CacheOptions, Client};
use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::Notify;

/// How long to wait for the list of Deployments.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts with its first use, so that a member without a root pays nothing.
#[derive(Default)]
pub(crate) struct FluxWatch {
    deployments: OnceLock<Cache>,
    started: Notify,
}

fn project(mut deployment: Value) -> Value {
    if flux::is_controller(&deployment) {
        return deployment;
    }
    meta::ensure_metadata(&mut deployment)
        .retain(|key, _| ["namespace", "name", "uid", "resourceVersion"].contains(&&**key));
    json!({"metadata": deployment["metadata"]})
}

impl FluxWatch {
    /// Returns what writes have to wait for, if anything.
    pub(crate) async fn blocker(&self, member: &Client) -> Option<String> {
        let cache = self.deployments.get_or_init(|| {
            Cache::start(
                member.clone(),
                kubernetes::DEPLOYMENTS,
                CacheOptions {
                    project,
                    ..CacheOptions::default()
                },
            )
        });
        self.started.notify_one();
        if tokio::time::timeout(SYNC_TIMEOUT, cache.ready()).await.is_err() {
            return Some("a list of the cluster's Deployments, which shows whether Flux runs; check the deployer's permissions".to_owned());
        }
        let command = flux::stop_command(cache.list().iter().map(|it| &**it))?;
        Some(format!("Flux to stop: run `{command}` in the member cluster"))
    }

    /// Calls `wake` whenever one of the controllers changes. Never returns.
    pub(crate) async fn on_change(&self, wake: impl Fn()) {
        self.started.notified().await;
        let mut changes = self
            .deployments
            .get()
            .expect("it is set before the notification")
            .subscribe();
        loop {
            if changes.next().await.states().any(flux::is_controller) {
                wake();
            }
        }
    }
}
