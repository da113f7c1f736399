//! Pauses and resumes member clusters, and waits for their deployers to confirm; see [`fleet_api::pause`].

use std::time::Duration;

use fleet_api::apps::{DESCRIPTIONS, SUBSCRIPTIONS};
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, is_ready};
use fleet_api::pause::{self, Confirmation, Pause};
use fleet_api::{labels, teams};
use fleet_client::Hub;
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_client::{ListOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::Error;

/// The number of clusters that are read or written at a time.
const CONCURRENCY: usize = 16;
const POLL_PERIOD: Duration = Duration::from_millis(300);

/// What is paused or resumed.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The ManagedClusters.
    pub clusters: Vec<Value>,
    /// Without one, all Subscriptions.
    pub subscription: Option<Value>,
}

/// What one cluster has answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Whether its deployer has seen this request, and stopped.
    pub is_confirmed: bool,
    /// What the end of this pause would change, as last reported.
    pub changes: Vec<String>,
}

impl Scope {
    /// Returns a cluster's pause in this scope, as it was when the scope was read.
    pub fn pause_of(&self, cluster: &Value) -> Option<Pause> {
        let Some(subscription) = &self.subscription else {
            return Pause::of_cluster(cluster);
        };
        meta::annotation(subscription, &pause::subscription_key(meta::namespace(cluster))).map(Pause::parse)
    }

    /// Pauses the clusters until `until`, and returns a report for each. One that is paused already keeps its start, and its
    /// reason unless there is a new one.
    ///
    /// # Errors
    /// [`Error::CannotPause`] before any write, or the hub's refusal.
    pub async fn pause(
        &self,
        hub: &Hub,
        (now, until): (Timestamp, Option<Timestamp>),
        reason: Option<&str>,
        timeout: Duration,
    ) -> Result<Vec<Report>, Error> {
        if let Some(old) = self
            .clusters
            .iter()
            .find(|it| !ManagedCluster::view(it).has_extensions())
        {
            return Err(Error::CannotPause(meta::name(old).to_owned()));
        }
        let by = crate::history::current_user(hub).await.unwrap_or_default();
        let edit = |current: Pause| Pause {
            by: by.clone(),
            since: current.since.or(Some(now)),
            until,
            reason: reason.map_or(current.reason, str::to_owned),
            requested: Some(now),
        };
        self.write(hub, &|it| Some(edit(it))).await?;
        self.await_reports(hub, &edit(Pause::default()), timeout).await
    }

    /// Asks the clusters, which must be paused, what a resume would change now.
    ///
    /// # Errors
    /// The hub's refusal.
    pub async fn preview(&self, hub: &Hub, now: Timestamp, timeout: Duration) -> Result<Vec<Report>, Error> {
        let edit = |current: Pause| Pause {
            requested: Some(now),
            ..current
        };
        self.write(hub, &|it| Some(edit(it))).await?;
        self.await_reports(hub, &edit(Pause::default()), timeout).await
    }

    /// Removes the pauses.
    ///
    /// # Errors
    /// The hub's refusal.
    pub async fn resume(&self, hub: &Hub) -> Result<(), Error> {
        self.write(hub, &|_| None).await
    }

    async fn write(&self, hub: &Hub, edit: &(dyn Fn(Pause) -> Option<Pause> + Sync)) -> Result<(), Error> {
        let text =
            |cluster: &Value| edit(self.pause_of(cluster).unwrap_or_default()).map(|it| it.to_annotation());
        if let Some(subscription) = &self.subscription {
            let all = Value::from_iter(
                self.clusters
                    .iter()
                    .map(|it| (pause::subscription_key(meta::namespace(it)), text(it))),
            );
            return annotate(hub, SUBSCRIPTIONS, subscription, all).await;
        }
        for batch in self.clusters.chunks(CONCURRENCY) {
            let writes = Vec::from_iter(
                batch
                    .iter()
                    .map(|it| annotate(hub, MANAGED_CLUSTERS, it, json!({pause::CLUSTER: text(it)}))),
            );
            try_join_all(writes).await?;
        }
        Ok(())
    }

    /// Waits only for the clusters that are ready.
    async fn await_reports(
        &self,
        hub: &Hub,
        request: &Pause,
        timeout: Duration,
    ) -> Result<Vec<Report>, Error> {
        let (started, mut reports) = (Instant::now(), vec![Report::default(); self.clusters.len()]);
        let mut pending = Vec::from_iter(0..self.clusters.len());
        loop {
            for batch in pending.chunks(CONCURRENCY) {
                let reads = Vec::from_iter(
                    batch
                        .iter()
                        .map(|it| self.report(hub, &self.clusters[*it], request)),
                );
                for (report, index) in try_join_all(reads).await?.into_iter().zip(batch) {
                    reports[*index] = report;
                }
            }
            pending.retain(|it| !reports[*it].is_confirmed && is_ready(&self.clusters[*it]));
            if pending.is_empty() || started.elapsed() >= timeout {
                return Ok(reports);
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    async fn report(&self, hub: &Hub, cluster: &Value, request: &Pause) -> Result<Report, Error> {
        let options = ListOptions::labels(match &self.subscription {
            Some(it) => format!("{}={}", labels::SUBSCRIPTION_UID, meta::uid(it)),
            None => format!("!{}", teams::SETUP_LABEL),
        });
        let listed = hub
            .client
            .list_all(&DESCRIPTIONS, Some(meta::namespace(cluster)), &options)
            .await;
        let context = format!(
            "cannot read the confirmation of cluster {:?}",
            meta::name(cluster)
        );
        let all = Vec::from_iter(
            listed
                .map_err(Error::hub(context))?
                .items
                .iter()
                .map(Confirmation::of),
        );
        // A Description with a second pause stays as it is.
        let released = all.iter().flatten().filter(|it| !it.pauses.contains(','));
        Ok(Report {
            is_confirmed: all
                .iter()
                .all(|it| it.as_ref().is_some_and(|it| it.includes(request))),
            changes: released.flat_map(|it| it.changes.clone()).collect(),
        })
    }
}

async fn annotate(hub: &Hub, resource: ApiResource, object: &Value, annotations: Value) -> Result<(), Error> {
    let (namespace, name) = (Some(meta::namespace(object)), meta::name(object));
    let patch = json!({"metadata": {"annotations": annotations}});
    let patched = hub
        .client
        .patch(&resource, namespace, name, None, Patch::Merge, &patch)
        .await;
    patched.map(drop).map_err(Error::hub(format!(
        "cannot change the pause of {} {name:?}",
        resource.kind
    )))
}
