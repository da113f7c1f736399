//! Watches a member for the controllers of Flux or Argo CD, which must not run beside the applications that replace them.

use std::sync::OnceLock;
use std::time::Duration;

use fleet_api::sources::SourceFormat;
use fleet_api::{argocd, flux};
use k8s_client::{Cache, CacheOptions, Client};
use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::Notify;

/// How long to wait for a list of workloads.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Has a cache for each of [`SourceFormat::workloads`]. That starts with its first use, so a member without a root pays nothing.
#[derive(Default)]
pub(crate) struct PredecessorWatch([(OnceLock<Cache>, Notify); 2]);

fn is_controller(workload: &Value) -> bool {
    flux::is_controller(workload) || argocd::is_controller(workload)
}

fn project(mut workload: Value) -> Value {
    if is_controller(&workload) {
        return workload;
    }
    meta::ensure_metadata(&mut workload)
        .retain(|key, _| ["namespace", "name", "uid", "resourceVersion"].contains(&&**key));
    json!({"metadata": workload["metadata"]})
}

impl PredecessorWatch {
    /// Returns what writes have to wait for, if anything.
    pub(crate) async fn blocker(&self, member: &Client, tool: SourceFormat) -> Option<String> {
        let (title, mut workloads) = (tool.title(), Vec::new());
        for ((cache, started), resource) in self.0.iter().zip(tool.workloads()) {
            let cache = cache.get_or_init(|| {
                Cache::start(
                    member.clone(),
                    resource.clone(),
                    CacheOptions {
                        project,
                        ..CacheOptions::default()
                    },
                )
            });
            started.notify_one();
            if tokio::time::timeout(SYNC_TIMEOUT, cache.ready()).await.is_err() {
                return Some(format!(
                    "a list of the cluster's {}s, which shows whether {title} runs; check the deployer's permissions",
                    resource.kind
                ));
            }
            workloads.extend(cache.list());
        }
        let command = tool.stop_command(workloads.iter().map(|it| &**it))?;
        Some(format!("{title} to stop: run `{command}` in the member cluster"))
    }

    /// Calls `wake` whenever one of the controllers changes. Never returns.
    pub(crate) async fn on_change(&self, wake: impl Fn()) {
        futures::future::join(self.follow(0, &wake), self.follow(1, &wake)).await;
    }

    async fn follow(&self, index: usize, wake: impl Fn()) {
        let (cache, started) = &self.0[index];
        started.notified().await;
        let mut changes = cache
            .get()
            .expect("it is set before the notification")
            .subscribe();
        loop {
            if changes.next().await.states().any(is_controller) {
                wake();
            }
        }
    }
}
