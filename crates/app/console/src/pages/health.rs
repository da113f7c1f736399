//! The health of applications, and of clusters by what runs in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::{DESCRIPTIONS, Subscription};
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_client::Lister as _;
use fleet_status::overview::{self, Report, Snapshot, SubscriptionStatus, has_lost_tunnel, pluralize};
use machinery::json::strings;
use machinery::{ApiError, meta};
use serde_json::Value;

use super::fleet::Cluster;
use super::{href, matrix, problems, serving};
use crate::source::{Source, api_error};
use crate::view::{Cell, Health, Status, link};

/// The most applications whose Descriptions are read to find the clusters that they fail in.
const MAX_INSPECTED: usize = 20;

pub(super) struct Application<'a> {
    pub(super) object: &'a Arc<Value>,
    pub(super) summary: &'a SubscriptionStatus,
    pub(super) status: Status,
    /// The clusters in which it is known to be available now.
    available: usize,
}

impl Application<'_> {
    pub(super) fn link(&self) -> Cell {
        link(
            overview::qualified_name(self.object),
            href::application(self.object),
        )
        .into()
    }

    pub(super) fn meter(&self) -> Cell {
        let (available, all) = (self.available, self.summary.clusters);
        Cell::Meter(available as i128, all as i128, format!("{available} of {all}"))
    }
}

/// Returns the applications, worst first. The last report of a cluster without its tunnel is not taken for current.
pub(super) fn applications<'a>(snapshot: &'a Snapshot, report: &'a Report) -> Vec<Application<'a>> {
    let clusters = snapshot.clusters.iter().flatten();
    let silent = clusters
        .filter(|it| has_lost_tunnel(it, snapshot.tunnels.as_ref()) && fleet_api::clusters::is_ready(it));
    let silent = BTreeSet::from_iter(silent.map(|it| meta::namespace(it)));
    let unready = snapshot
        .clusters
        .iter()
        .flatten()
        .filter(|it| !fleet_api::clusters::is_ready(it));
    let unready = BTreeSet::from_iter(unready.map(|it| meta::namespace(it)));
    let objects = BTreeMap::from_iter(
        snapshot
            .subscriptions
            .iter()
            .map(|it| ((meta::namespace(it), meta::name(it)), it)),
    );
    let application = |summary: &'a SubscriptionStatus| {
        let object = *objects.get(&(&*summary.namespace, &*summary.name))?;
        let unknown = match silent.is_empty() {
            true => 0,
            false => Subscription::view(object)
                .status()
                .bound_namespaces()
                .filter(|it| silent.contains(it))
                .count(),
        };
        let is_degraded = || {
            let mut bound = Subscription::view(object).status().bound_namespaces();
            unknown == 0 && !bound.any(|it| unready.contains(it)) && serving::is_degraded(object, summary)
        };
        let status = match problems::app_status(summary, report) {
            status if status.health == Health::Error && summary.state == "NotAvailable" && is_degraded() => {
                Health::Error.status(serving::DEGRADED)
            }
            status if status.health != Health::Ok || unknown == 0 => status,
            _ => Health::Warning.status(format!(
                "Unknown in {}",
                pluralize(unknown, "cluster", "clusters")
            )),
        };
        let available = summary.available_clusters.saturating_sub(unknown);
        Some(Application {
            object,
            summary,
            status,
            available,
        })
    };
    let mut all = Vec::from_iter(report.subscriptions.iter().filter_map(application));
    all.sort_by_key(|it| it.status.health);
    all
}

/// The applications that are not available in one cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Unavailable {
    pub(super) count: usize,
    worst: Option<Health>,
    /// Whether an application that fails somewhere may fail here.
    pub(super) is_incomplete: bool,
}

/// By cluster namespace.
#[derive(Default)]
pub(super) struct ClusterHealth<'a>(BTreeMap<&'a str, Unavailable>);

impl<'a> ClusterHealth<'a> {
    pub(super) async fn read(
        source: &Arc<Source>,
        snapshot: &'a Snapshot,
        applications: &[Application<'a>],
    ) -> Self {
        let clusters = snapshot.clusters.as_deref().unwrap_or_default();
        let unready = clusters.iter().filter(|it| !fleet_api::clusters::is_ready(it));
        let unready = BTreeSet::from_iter(unready.map(|it| meta::namespace(it)));
        let by_id = BTreeMap::from_iter(
            clusters
                .iter()
                .map(|it| (ManagedCluster::view(it).spec().cluster_id(), meta::namespace(it))),
        );
        let (mut health, mut truncated) = (Self::default(), Vec::new());
        for application in applications.iter().filter(|it| !it.summary.healthy) {
            let mut failing = listed_failures(application.object, &by_id);
            failing.extend(
                Subscription::view(application.object)
                    .status()
                    .bound_namespaces()
                    .filter(|it| unready.contains(it)),
            );
            let is_counted =
                failing.len() + application.summary.available_clusters >= application.summary.clusters;
            if is_counted && application.summary.state != "NotApplied" {
                health.add(application, &failing, false);
            } else {
                truncated.push((application, failing));
            }
        }
        let inspected = truncated.iter().take(MAX_INSPECTED).map(|(it, _)| {
            let key = format!("failing {}", meta::uid(it.object));
            source.in_background(
                key,
                Duration::from_secs(2),
                all_failures(source.clone(), it.object.clone()),
            )
        });
        let mut inspected = futures::future::join_all(Vec::from_iter(inspected))
            .await
            .into_iter();
        for (application, failing) in &truncated {
            match inspected.next().flatten() {
                Some(Ok(all)) => health.add(
                    application,
                    &strings(&all).chain(failing.iter().copied()).collect(),
                    false,
                ),
                Some(Err(_)) | None => health.add(application, failing, true),
            }
        }
        health
    }

    fn add(&mut self, application: &Application<'a>, failing: &BTreeSet<&str>, is_incomplete: bool) {
        for namespace in Subscription::view(application.object).status().bound_namespaces() {
            let cluster = self.0.entry(namespace).or_default();
            if failing.contains(namespace) {
                cluster.count += 1;
                cluster.worst = cluster.worst.into_iter().chain([application.status.health]).min();
            } else {
                cluster.is_incomplete |= is_incomplete;
            }
        }
    }

    pub(super) fn unavailable(&self, cluster: Cluster<'_>) -> Unavailable {
        self.0
            .get(meta::namespace(cluster.object))
            .copied()
            .unwrap_or_default()
    }

    /// Returns the worse of a cluster's own status and that of its applications.
    pub(super) fn status(&self, cluster: Cluster<'_>, tunnels: Option<&BTreeSet<String>>) -> Status {
        let (own, unavailable) = (cluster.status(tunnels), self.unavailable(cluster));
        let applications = || pluralize(unavailable.count, "application", "applications");
        let status = match unavailable.worst {
            Some(Health::Busy) => Health::Busy.status(format!("{} updating", applications())),
            Some(Health::Warning) => Health::Warning.status(format!("{} waiting", applications())),
            Some(worst) => worst.status(format!("{} failing", applications())),
            None if unavailable.is_incomplete => Health::Neutral.status("Applications not checked"),
            None => return own,
        };
        if status.health < own.health {
            status.note(own.note)
        } else {
            own
        }
    }
}

/// The cluster namespaces that a Subscription's status lists as unavailable. In a large fleet these are only examples.
fn listed_failures<'a>(subscription: &Value, by_id: &BTreeMap<&str, &'a str>) -> BTreeSet<&'a str> {
    let details = Subscription::view(subscription)
        .status()
        .aggregated_statuses()
        .iter()
        .flat_map(|it| it.feed_status_details());
    let failures = details.filter(|it| it.available() != Some(true));
    failures
        .filter_map(|it| by_id.get(it.cluster_id()?).copied())
        .collect()
}

async fn all_failures(source: Arc<Source>, subscription: Arc<Value>) -> Result<Value, ApiError> {
    let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(&subscription));
    let descriptions = source
        .objects(&DESCRIPTIONS, None, &selector)
        .await
        .map_err(|error| api_error(&error))?;
    let (descriptions, feeds) = (
        matrix::by_namespace(&descriptions),
        Feed::all_from_spec(&subscription),
    );
    let bound = BTreeSet::from_iter(Subscription::view(&subscription).status().bound_namespaces());
    let mut clusters = source.visible(&fleet_api::clusters::MANAGED_CLUSTERS).await;
    clusters.retain(|cluster| {
        let own = descriptions
            .get(meta::namespace(cluster))
            .map_or(&[][..], |it| it);
        bound.contains(meta::namespace(cluster))
            && matrix::states(&subscription, &feeds, cluster, own)
                .iter()
                .any(|it| it.cause.is_some())
    });
    Ok(clusters.iter().map(|it| meta::namespace(it)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fleet;
    use super::*;

    fn snapshot(available: &str, tunnels: &[&str]) -> Snapshot {
        let cluster = |name: &str| {
            let status = json!({"useSocket": true, "conditions": [{"type": "Ready", "status": "True"}]});
            Arc::new(
                json!({"metadata": {"namespace": name, "name": name}, "spec": {"clusterId": name}, "status": status}),
            )
        };
        let condition =
            json!({"type": "Available", "status": available, "lastTransitionTime": "1960-01-01T00:00:00Z"});
        let status =
            json!({"bindingClusters": ["a/a", "b/b"], "completedReleases": 2, "conditions": [condition]});
        Snapshot {
            clusters: Some(["a", "b", "c"].map(cluster).into()),
            tunnels: Some(tunnels.iter().map(|it| (*it).to_owned()).collect()),
            subscriptions: vec![Arc::new(
                json!({"metadata": {"name": "s"}, "spec": {"feeds": [{}]}, "status": status}),
            )],
            ..Snapshot::default()
        }
    }

    #[test]
    fn an_application_is_not_called_available_in_a_cluster_that_cannot_report() {
        for (tunnels, expected) in [
            (["a", "b"], ("Available", 2)),
            (["a", "c"], ("Unknown in 1 cluster", 1)),
        ] {
            let snapshot = snapshot("True", &tunnels);
            let report = overview::report(&snapshot);
            let all = applications(&snapshot, &report);
            assert_eq!((&*all[0].status.text, all[0].available), expected);
        }
    }

    #[test]
    fn a_cluster_is_healthy_only_if_its_applications_are_known_to_be() {
        let snapshot = snapshot("False", &["a", "b", "c"]);
        let report = overview::report(&snapshot);
        for (is_incomplete, second) in [(false, "Ready"), (true, "Applications not checked")] {
            let mut health = ClusterHealth::default();
            health.add(&applications(&snapshot, &report)[0], &["a"].into(), is_incomplete);
            let clusters = fleet::all(snapshot.clusters.as_deref().unwrap(), &[]);
            let texts = Vec::from_iter(clusters.into_iter().map(|it| health.status(it, None).text));
            assert_eq!(texts, ["1 application failing", second, "Ready"]);
        }
    }
}
