//! The report. Its serialized form is the output of `tombolo status -o json`, so field names are stable.

use std::collections::BTreeMap;

use fleet_api::cause::Cause;
use jiff::Timestamp;
use serde::{Serialize, Serializer};

fn time<S: Serializer>(time: &Option<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(machinery::conditions::time).serialize(serializer)
}

/// The health of a fleet, or of one Subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Whether no problem is an error.
    pub healthy: bool,
    /// Errors, then warnings, then deliveries in progress.
    pub problems: Vec<Problem>,
    /// `None` if the clusters could not be listed.
    pub clusters: Option<ClusterCounts>,
    /// Unhealthy ones first, then by namespace and name.
    pub subscriptions: Vec<SubscriptionStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceStatus>,
    /// `None` if search has no clusters.
    pub search: Option<SearchStatus>,
    /// What could not be read, and why.
    pub skipped: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Something that should be running is not.
    Error,
    /// Everything runs, but perhaps not as intended.
    Warning,
}

/// A problem, with all objects that share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub severity: Severity,
    /// Whether it is a delivery under way, with no sign of a failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_progress: bool,
    /// A machine-readable CamelCase reason.
    pub reason: &'static str,
    /// The kind of the objects.
    pub kind: String,
    /// The objects, as `NAMESPACE/NAME` or `NAME`.
    pub objects: Vec<String>,
    /// A one-line summary.
    pub summary: String,
    /// When it began, if that is known.
    #[serde(serialize_with = "time")]
    pub since: Option<Timestamp>,
    /// The causes that the hub reports.
    pub causes: Vec<String>,
    /// The values of those `causes` that come from a condition, by line.
    #[serde(skip)]
    pub cause_values: BTreeMap<String, Vec<Cause>>,
    /// Whether its only cause is an agent that is too old.
    #[serde(skip)]
    pub awaits_only_agents: bool,
    /// The causes found in a sample of the member clusters.
    pub pods: Vec<PodCause>,
    /// Commands to run next.
    pub hints: Vec<Hint>,
}

impl Problem {
    pub(super) fn new(
        severity: Severity,
        reason: &'static str,
        kind: &str,
        objects: Vec<String>,
        summary: String,
    ) -> Self {
        Self {
            severity,
            reason,
            kind: kind.to_owned(),
            objects,
            summary,
            in_progress: false,
            since: None,
            causes: Vec::new(),
            cause_values: BTreeMap::new(),
            awaits_only_agents: false,
            pods: Vec::new(),
            hints: Vec::new(),
        }
    }

    pub(super) fn hint(&mut self, purpose: &'static str, command: String) {
        self.hints.push(Hint { purpose, command });
    }
}

/// Why a pod of a workload is not ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PodCause {
    /// The feed, such as `Deployment shop/web`.
    pub feed: String,
    /// The inspected clusters that have this cause.
    pub clusters: Vec<String>,
    pub namespace: String,
    /// The pod in the first of the clusters.
    pub pod: String,
    /// The failing container; `None` if the cause applies to the whole pod.
    pub container: Option<String>,
    /// Kubernetes' reason, such as `ImagePullBackOff`.
    pub reason: String,
    /// Kubernetes' message; may be empty.
    pub message: String,
}

/// A command that helps with a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hint {
    /// What the command does, such as `Roll back`.
    pub purpose: &'static str,
    pub command: String,
}

/// The purpose of the hint that undoes a change.
pub(super) const ROLL_BACK: &str = "Roll back";

impl Hint {
    /// Returns whether the command undoes the latest change.
    pub(super) fn is_rollback(&self) -> bool {
        self.purpose == ROLL_BACK
    }
}

/// The member clusters that the report covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ClusterCounts {
    pub total: usize,
    /// The clusters that are Ready and, if they use a tunnel, connected.
    pub ready: usize,
}

/// The health of one Subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionStatus {
    pub namespace: String,
    pub name: String,
    /// Whether it is scheduled, applied and available.
    pub healthy: bool,
    /// `Available`, or the reason of its problem.
    pub state: &'static str,
    /// See [`Problem::in_progress`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_progress: bool,
    /// The number of clusters that it is bound to.
    pub clusters: usize,
    /// The number of clusters in which all its feeds are available.
    pub available_clusters: usize,
    /// The feeds that its status lists.
    pub feeds: Vec<FeedStatus>,
    /// The Rollout that controls it.
    pub rollout: Option<RolloutStatus>,
    /// The number of its newest revision, or of the one that its Rollout has rolled back to.
    pub revision: Option<u64>,
    /// The commit of that revision.
    pub commit: Option<String>,
}

/// The status of one feed across all clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FeedStatus {
    /// The feed, such as `Deployment shop/web`.
    pub feed: String,
    /// Whether it is available everywhere.
    pub available: bool,
    /// The number of replicas, if the feed is a workload.
    pub replicas: Option<u64>,
    pub ready_replicas: u64,
}

/// What a Source has applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SourceStatus {
    pub namespace: String,
    pub name: String,
    /// The root whose application it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// The name by which Flux or Argo CD knows that application.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub definition: String,
    /// Its level in the [tree](super::source_tree).
    #[serde(skip)]
    pub depth: usize,
    /// The reason of its condition `Ready`.
    pub state: String,
    /// The commit with its subject and author; empty before the first one.
    pub revision: String,
    /// The remotes of that commit, each with what it resolved to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<String>,
}

/// The progress of a Rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RolloutStatus {
    pub name: String,
    /// `status.phase`.
    pub phase: String,
    /// Why it stands still in the phase `Progressing`, such as `WaitingForApproval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<&'static str>,
    /// The current wave and the number of waves, such as `2/3`.
    pub wave: String,
    /// The number of updated clusters and of all clusters, such as `40/300`.
    pub updated: String,
}

/// The synchronization state of search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SearchStatus {
    /// The number of PediaClusters.
    pub total: usize,
    /// The number of PediaClusters that are in sync.
    pub synced: usize,
    /// When the cluster that lags most fell out of sync.
    #[serde(serialize_with = "time")]
    pub stale_since: Option<Timestamp>,
}
