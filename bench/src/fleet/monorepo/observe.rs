//! Waits for the end of a sync, and checks its result.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use fleet_api::kubernetes::{CONFIG_MAPS, DEPLOYMENTS};
use fleet_api::sources::SOURCES;
use k8s_client::{Cache, CacheOptions, Client, ListOptions};
use machinery::json::text;
use machinery::{ApiResource, conditions, meta};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::repository::{NAMESPACE, name};
use crate::agents::VERSION;

/// A wait fails after this long without progress.
const STALL: Duration = Duration::from_mins(3);
const PROGRESS_PERIOD: Duration = Duration::from_secs(30);

/// A watch of Sources or Kustomizations, which keeps the revision and the `Ready` condition of each.
pub(super) struct Syncs(Cache<(String, Value)>);

impl Syncs {
    pub(super) async fn sources(hub: &Client) -> Self {
        Self::watch(hub, SOURCES, "/status/revision/id").await
    }

    /// `revision` points to a field that ends with the commit's ID.
    pub(super) async fn watch(client: &Client, resource: ApiResource, revision: &'static str) -> Self {
        let cache = Cache::start_with_transform(client.clone(), resource, CacheOptions::default(), |it| {
            let ready = conditions::condition(&it, "Ready").cloned().unwrap_or_default();
            (it.pointer(revision).map_or("", text).to_owned(), ready)
        });
        cache.ready().await;
        Self(cache)
    }

    /// Waits until the applications are ready at a commit.
    pub(super) async fn await_ready(
        &self,
        applications: impl IntoIterator<Item = usize>,
        commit: &str,
    ) -> anyhow::Result<()> {
        self.await_commit(applications.into_iter().map(name).collect(), commit, |ready| {
            ready["status"] == "True"
        })
        .await
    }

    /// Waits until these have a commit, and a `Ready` condition that is accepted.
    #[expect(clippy::print_stderr, reason = "progress of a run of minutes")]
    pub(super) async fn await_commit(
        &self,
        mut pending: BTreeSet<String>,
        commit: &str,
        accepts: fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        let (mut changes, mut reported) = (self.0.subscribe(), Instant::now());
        while let Some(first) = pending.first() {
            let describe = || {
                let state = self.0.get(Some(NAMESPACE), first).unwrap_or_default();
                format!(
                    "{} are not ready at {commit:.7}; {first} is at \"{}\": {}",
                    pending.len(),
                    state.0,
                    state.1["message"]
                )
            };
            let Ok(change) = timeout(STALL, changes.next()).await else {
                bail!(describe());
            };
            if reported.elapsed() > PROGRESS_PERIOD {
                eprintln!("  {}", describe());
                reported = Instant::now();
            }
            if change
                .new
                .is_some_and(|it| it.0.ends_with(commit) && accepts(&it.1))
            {
                pending.remove(&change.key.name);
            }
        }
        Ok(())
    }
}

/// Waits for 3 s in which processes use less than a twentieth of a core, and returns their CPU time in seconds.
/// That outlasts the controllers' delays, so work that follows `Ready` is counted.
#[expect(clippy::print_stderr, reason = "progress of a run of minutes")]
pub(super) async fn settle(cpu: impl Fn() -> anyhow::Result<f64>) -> anyhow::Result<f64> {
    let mut samples = VecDeque::new();
    for _ in 0..120 {
        samples.push_front(cpu()?);
        if samples.get(12).is_some_and(|earlier| samples[0] - earlier < 0.15) {
            return Ok(samples[0]);
        }
        sleep(Duration::from_millis(250)).await;
    }
    eprintln!("  still busy after 30 s; the next figures include that time");
    cpu()
}

pub(super) async fn retry<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < STALL => sleep(Duration::from_millis(250)).await,
            result => return result,
        }
    }
}

/// Checks that a cluster has the objects of `count` kustomizations, and the last one's ConfigMap in a version.
pub(super) async fn verify(cluster: &Client, count: usize, version: usize) -> anyhow::Result<()> {
    for resource in [CONFIG_MAPS, DEPLOYMENTS] {
        let list = cluster
            .list_all(&resource, Some(NAMESPACE), &ListOptions::default())
            .await?;
        let found = BTreeSet::from_iter(list.items.iter().map(meta::name));
        for name in (0..count).map(name) {
            ensure!(
                found.contains(&*name),
                "the cluster has no {} {name}",
                resource.kind
            );
        }
    }
    let last = cluster
        .get(&CONFIG_MAPS, Some(NAMESPACE), &name(count - 1))
        .await?;
    ensure!(
        text(&last["data"][VERSION]) == version.to_string(),
        "version {version} has not arrived: {last}"
    );
    Ok(())
}
