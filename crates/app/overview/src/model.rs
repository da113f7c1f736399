//! The report. Its serialized form is the output of `tombolo status -o json`, so field names are stable.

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
    /// Errors first.
    pub problems: Vec<Problem>,
    /// `None` if the clusters could not be listed.
    pub clusters: Option<ClusterCounts>,
    /// Unhealthy ones first, then by namespace and name.
    pub subscriptions: Vec<SubscriptionStatus>,
    /// `None` if search has no clusters.
    pub search: Option<SearchStatus>,
    /// What could not be read, and why.
    pub skipped: Vec<String>,
}

/// How bad a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Something that should run does not.
    Error,
    /// Everything runs, but perhaps not as intended.
    Warning,
}

/// One thing that is wrong, with all objects that share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// How bad it is.
    pub severity: Severity,
    /// A CamelCase word to match on.
    pub reason: &'static str,
    /// The kind of the objects.
    pub kind: String,
    /// The objects, as `NAMESPACE/NAME` or `NAME`.
    pub objects: Vec<String>,
    /// One line.
    pub summary: String,
    /// When it began, if that is known.
    #[serde(serialize_with = "time")]
    pub since: Option<Timestamp>,
    /// What the hub reports.
    pub causes: Vec<String>,
    /// What a sample of the member clusters reports.
    pub pods: Vec<PodCause>,
    /// What to run next.
    pub hints: Vec<Hint>,
}

impl Problem {
    pub(crate) fn new(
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
            since: None,
            causes: Vec::new(),
            pods: Vec::new(),
            hints: Vec::new(),
        }
    }

    pub(crate) fn hint(&mut self, purpose: &'static str, command: String) {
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
    /// The namespace of the pod.
    pub namespace: String,
    /// The pod in the first of the clusters.
    pub pod: String,
    /// The container, unless the cause is the whole pod's.
    pub container: Option<String>,
    /// Kubernetes' reason, such as `ImagePullBackOff`.
    pub reason: String,
    /// Kubernetes' message; may be empty.
    pub message: String,
}

/// A command that helps with a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hint {
    /// What it does, such as `Roll back`.
    pub purpose: &'static str,
    /// The command line.
    pub command: String,
}

/// The member clusters that the report covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ClusterCounts {
    /// All of them.
    pub total: usize,
    /// Those that are Ready and, if they use a tunnel, connected.
    pub ready: usize,
}

/// One Subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionStatus {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Whether it is scheduled, applied and available.
    pub healthy: bool,
    /// `Available`, or the reason of its problem.
    pub state: &'static str,
    /// How many clusters it is bound to.
    pub clusters: usize,
    /// In how many of them everything is available.
    pub available_clusters: usize,
    /// Its feeds, as far as its status lists them.
    pub feeds: Vec<FeedStatus>,
    /// The Rollout in charge of it.
    pub rollout: Option<RolloutStatus>,
}

/// One feed, over all clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FeedStatus {
    /// Such as `Deployment shop/web`.
    pub feed: String,
    /// Whether it is available everywhere.
    pub available: bool,
    /// Its replicas, if it is a workload.
    pub replicas: Option<u64>,
    /// How many of them are ready.
    pub ready_replicas: u64,
}

/// The progress of a Rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RolloutStatus {
    /// Its name.
    pub name: String,
    /// `status.phase`.
    pub phase: String,
    /// The current wave of all waves, such as `2/3`.
    pub wave: String,
    /// The updated clusters of all clusters, such as `40/300`.
    pub updated: String,
}

/// How current search is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SearchStatus {
    /// How many PediaClusters there are.
    pub total: usize,
    /// How many of them are watched.
    pub synced: usize,
    /// When the one that lags most stopped being in sync.
    #[serde(serialize_with = "time")]
    pub stale_since: Option<Timestamp>,
}
