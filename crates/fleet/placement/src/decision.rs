//! The inputs and results of a scheduling decision.

use std::collections::BTreeMap;
use std::fmt;

pub use fleet_api::cause::UNDIVIDED_MESSAGE;
use jiff::Timestamp;

use crate::bind::Binding;
use crate::config::{Plugin, Profile};
use crate::fleet::Fleet;
use crate::model::{ClusterKey, Inventory, Subscription};
use crate::outage::{FailOver, Report};
use crate::predict::Prediction;
use crate::reservations::Reserved;
use crate::rules::{self, RuleCache};
use crate::taints::Taint;

/// The inputs of one scheduling decision.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub subscription: &'a Subscription,
    pub clusters: &'a Fleet,
    /// The inventory of the same name, read only for the dividing strategies.
    pub inventory: Option<&'a Inventory>,
    /// The plugins of the Subscription's scheduler name.
    pub profile: &'a Profile,
    /// `percentageOfClustersToScore`, or 0 for adaptive.
    pub percentage_to_score: u8,
    /// The offset at which sampling starts among the candidates. Advance it with each decision, for fairness.
    pub start: usize,
    /// The capacity predictions that a previous decision requested.
    pub predictions: &'a BTreeMap<ClusterKey, Prediction>,
    /// What earlier decisions have placed, and the predictions may not count.
    pub reserved: &'a Reserved,
    /// The earlier answers of the profile's rules.
    pub rule_cache: Option<&'a RuleCache>,
    /// How many predictions may fail.
    pub tolerance: Tolerance,
    /// The current time. If it is `None`, a cluster that is not ready counts as lost immediately.
    pub now: Option<Timestamp>,
    /// Whether replicas leave clusters that are not ready.
    pub fail_over: FailOver,
}

static NO_PREDICTIONS: BTreeMap<ClusterKey, Prediction> = BTreeMap::new();
static NO_RESERVATIONS: Reserved = Reserved::new();

impl<'a> Snapshot<'a> {
    /// Creates a snapshot with default settings and no inventory, predictions or time.
    pub fn new(subscription: &'a Subscription, clusters: &'a Fleet, profile: &'a Profile) -> Self {
        Self {
            subscription,
            clusters,
            inventory: None,
            profile,
            percentage_to_score: 0,
            start: 0,
            predictions: &NO_PREDICTIONS,
            reserved: &NO_RESERVATIONS,
            rule_cache: None,
            tolerance: Tolerance::None,
            now: None,
            fail_over: FailOver::On,
        }
    }
}

/// How many clusters may fail to predict their capacity (the feature gate `FeasibleClustersToleration`). A cluster
/// whose failure is tolerated counts as full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tolerance {
    /// Any failure fails the decision.
    None,
    /// This percentage of the queried clusters, rounded down.
    Percent(u8),
}

impl Tolerance {
    pub(crate) fn max_failures(self, clusters: usize) -> usize {
        match self {
            Self::None => 0,
            Self::Percent(percent) => clusters * usize::from(percent) / 100,
        }
    }
}

/// A decision with its reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement<'a> {
    pub decision: Decision<'a>,
    /// Each cluster's verdict.
    pub verdicts: BTreeMap<ClusterKey, Verdict>,
    pub obstacles: Vec<Obstacle>,
    /// The failover state, or `None` if nothing is divided.
    pub fail_over: Option<Report>,
    /// When to reschedule even if nothing changes.
    pub requeue_at: Option<Timestamp>,
}

/// Something that keeps a binding from being as requested.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    /// Replicas wait for a reservation to end.
    #[error("capacity is reserved for replicas that their clusters have not reported yet")]
    Reserved,
    #[error("maxClusters or topologySpreadConstraints keep replicas from a cluster that has capacity")]
    Constrained,
    #[error("{feed} is in {used} cluster(s), and no further one has capacity for minClusters, {min}")]
    TooFewClusters { feed: String, used: usize, min: usize },
    #[error("replicas are in {used} clusters, and cannot be moved into maxClusters, {max}")]
    TooManyClusters { used: usize, max: usize },
    #[error(
        "{replicas} replica(s) of {feed} are unschedulable in {cluster}, and no other cluster can take them"
    )]
    Unschedulable {
        feed: String,
        cluster: String,
        replicas: u32,
    },
    #[error("the rule {rule} fails for {clusters} cluster(s), such as {example}")]
    RuleFailed {
        rule: String,
        clusters: usize,
        example: String,
    },
}

/// The action for the scheduler to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision<'a> {
    /// Write this binding.
    Bind {
        binding: Binding<'a>,
        /// The number of replicas that did not fit, by feed key. Report them and retry when capacity may be free.
        unscheduled: BTreeMap<String, u32>,
        /// Whether replicas should be divided by weight but no cluster has one. Report [`UNDIVIDED_MESSAGE`].
        is_undivided: bool,
    },
    /// Fetch predictions for these clusters, then decide again with the results.
    Predict(Vec<&'a ClusterKey>),
    /// No cluster fits. Report it and keep the current binding, so that the last copy is not removed without a
    /// replacement. Retry on the next relevant event.
    Unschedulable {
        error: FitError,
        /// The current binding without deleted and terminating clusters, if it has any.
        kept: Option<Binding<'a>>,
    },
    /// An input is missing. Report nothing, and retry on the event that its arrival causes.
    Waiting(Waiting),
    /// The decision failed. Report it and retry with backoff.
    Failed(Failure),
}

/// What a decision waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiting {
    /// A FeedInventory of the same name whose feeds are those of the Subscription.
    Inventory,
}

/// Why a decision failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// There is no cluster at all.
    #[error("no clusters available to schedule subscriptions")]
    NoClusters,
    /// Subgroups are enabled, but a subscriber has no strategy.
    #[error("spec.subscribers[{0}].subGroupStrategy is required while spec.schedulingBySubGroup is true")]
    SubGroupStrategyMissing(usize),
    /// Every subgroup is empty or selects zero clusters.
    #[error("no subgroup selects any of the {0} feasible cluster(s): raise subGroupStrategy.minClusters")]
    EmptySubGroups(usize),
    /// The profile lacks a plugin that the dividing strategy requires.
    #[error("this dividing strategy requires the plugin {0}, which the scheduler profile does not enable")]
    NoPlugin(Plugin),
    /// Too many capacity predictions failed.
    #[error("cannot get the free capacity of {failed} of {queried} cluster(s) (limit {limit}): {examples}")]
    Prediction {
        failed: usize,
        queried: usize,
        /// The number of failures that are tolerated.
        limit: usize,
        /// The first few failures, with their reasons.
        examples: String,
    },
}

impl Failure {
    /// Returns whether a retry may succeed. Other failures require a change of the Subscription or the configuration.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NoClusters | Self::EmptySubGroups(_) | Self::Prediction { .. } => true,
            Self::SubGroupStrategyMissing(_) | Self::NoPlugin(_) => false,
        }
    }
}

/// The error when no cluster fits. Its text is the event message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FitError {
    /// The number of clusters.
    pub total: usize,
    /// The number of clusters rejected for each reason.
    pub reasons: BTreeMap<String, usize>,
}

impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut reasons: Vec<String> = self
            .reasons
            .iter()
            .map(|(reason, count)| format!("{count} {reason}"))
            .collect();
        reasons.sort();
        write!(f, "0/{} clusters are available", self.total)?;
        match reasons.join(", ") {
            none if none.is_empty() => f.write_str("."),
            reasons => write!(f, ": {reasons}."),
        }
    }
}

impl std::error::Error for FitError {}

/// The scheduler's verdict on one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It is being deleted.
    Deleting,
    /// No subscriber's affinity matches its labels.
    Unmatched,
    /// The cluster was outside the sample of candidates.
    Unsampled,
    /// The cluster has not been ready again for long enough to get replicas back.
    Unstable,
    /// A filter rejected the cluster.
    Rejected {
        plugin: Plugin,
        reason: String,
    },
    RejectedByRule(rules::Rejection),
    /// The cluster passed all filters.
    Feasible {
        scores: Vec<PluginScore>,
        /// The weighted sum of the scores.
        total: i64,
        /// The rules that failed, with their errors.
        rule_errors: Vec<(String, String)>,
        /// Whether the cluster was selected.
        chosen: bool,
        /// The taint that would repel the Subscription if it were not already bound.
        kept_despite: Option<Taint>,
    },
}

impl Verdict {
    /// Returns why the cluster is infeasible, as worded in a [`FitError`], or `None` if it was not rejected.
    pub fn reason(&self) -> Option<String> {
        match self {
            Self::Deleting => Some("cluster(s) were being deleted".to_owned()),
            Self::Unmatched => Some("cluster(s) didn't match any subscriber's clusterAffinity".to_owned()),
            Self::Unstable => Some("cluster(s) were not ready for long enough".to_owned()),
            Self::Rejected { reason, .. } => Some(reason.clone()),
            Self::RejectedByRule(rules::Rejection { rule, error }) => Some(match error {
                None => format!("cluster(s) didn't pass the rule {rule}"),
                Some(_) => format!("cluster(s) made the rule {rule} fail"),
            }),
            Self::Unsampled | Self::Feasible { .. } => None,
        }
    }
}

/// One plugin's or rule's score of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginScore {
    pub name: String,
    /// From 0 to 100.
    pub score: i64,
    pub weight: i64,
}
