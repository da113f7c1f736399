//! Failover: what happens to divided replicas while clusters are not ready.
//!
//! A cluster that is not ready keeps its replicas for as long as the Subscription tolerates it. They then move to other
//! clusters, if any fit, and move back some time after it is ready again. For example, with the defaults, 5 + 5 becomes
//! 10 + 0 when the second cluster has been unready for 5 minutes, and 5 + 5 again when it has been ready for 1 minute.
//! A flapping cluster causes no moves until it is stable. Stateful replicas stay with a cluster that may still be
//! running them.
//!
//! Undivided objects never leave a cluster that is not ready, because the other clusters already have them. If a
//! Subscription has any, a lost cluster stays bound with zero replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::annotations::FENCED;
use fleet_api::feed::Feed;
use fleet_api::{clusters, reasons, transitions};
use jiff::Timestamp;
use serde_json::Value;

use crate::bind::Binding;
use crate::decision::Snapshot;
use crate::model::{Bound, Cluster, ClusterKey, InventoryFeed};
use crate::taints::{self, Toleration};

/// How long a cluster may be unready before its replicas move, unless the Subscription's tolerations say otherwise.
pub const DEFAULT_TOLERATION: Duration = Duration::from_mins(5);
/// How long a cluster must be ready again before its replicas move back.
pub const FAILBACK_DELAY: Duration = Duration::from_mins(1);
/// A cluster is flapping if it has more readiness transitions than this within [`FLAPPING_WINDOW`].
pub const FLAPPING_TRANSITIONS: usize = 3;
pub const FLAPPING_WINDOW: Duration = Duration::from_mins(30);
/// How long a flapping cluster must be stable before any replicas move.
pub const FLAPPING_COOLDOWN: Duration = Duration::from_mins(10);
/// The maximum number of clusters that a message lists.
const MAX_LISTED: usize = 8;

/// Whether replicas move away from clusters that are not ready (the feature gate `FailOver`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailOver {
    On,
    Off,
}

/// A cluster's readiness and its recent history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// Whether the `Ready` condition is `True`, or `None` if it is absent.
    pub ready: Option<bool>,
    /// The condition's last transition time.
    pub since: Option<Timestamp>,
    /// The readiness transitions that the hub observed, oldest first.
    pub transitions: Vec<(Timestamp, bool)>,
    /// Whether an operator has declared that the cluster no longer runs any workloads.
    pub fenced: bool,
    /// Whether the whole cluster is paused.
    pub paused: bool,
}

impl Health {
    /// Reads the health of a ManagedCluster.
    pub fn from_value(object: &Value) -> Self {
        let ready = machinery::conditions::condition(object, reasons::READY);
        let time = |text: Option<&str>| text.and_then(|text| text.parse().ok());
        Self {
            ready: ready.map(|it| it["status"] == "True"),
            since: ready.and_then(|it| time(it["lastTransitionTime"].as_str())),
            transitions: transitions::from_cluster(object)
                .filter_map(|transition| Some((time(Some(transition.at))?, transition.ready)))
                .collect(),
            fenced: clusters::is_fenced(object),
            paused: fleet_api::pause::Pause::of_cluster(object).is_some(),
        }
    }

    /// Returns when the current readiness began, by the hub's clock if the hub observed the transition.
    fn since(&self) -> Option<Timestamp> {
        match self.transitions.last() {
            Some((at, ready)) if Some(*ready) == self.ready => Some(*at),
            Some(_) | None => self.since,
        }
    }

    /// Returns the end of the cooldown if the cluster is flapping.
    fn cooldown_end(&self) -> Option<Timestamp> {
        let (last, _) = *self.transitions.last()?;
        let begin = last.checked_sub(FLAPPING_WINDOW).unwrap_or(Timestamp::MIN);
        // The first entry is the initial state rather than a transition, unless older entries were dropped.
        let initial = usize::from(self.transitions.len() < transitions::MAX_RECORDED);
        let count = self
            .transitions
            .iter()
            .skip(initial)
            .filter(|(at, _)| *at > begin)
            .count();
        (count > FLAPPING_TRANSITIONS).then(|| saturating_add(last, FLAPPING_COOLDOWN))
    }

    /// Returns when replicas may move back, if the cluster was unready before.
    fn failback_at(&self) -> Option<Timestamp> {
        let was_unready = self.transitions.iter().any(|(_, ready)| !ready);
        was_unready
            .then(|| Some(saturating_add(self.since()?, FAILBACK_DELAY)))
            .flatten()
    }
}

/// Adds a duration to a time, saturating at the maximum timestamp.
pub(crate) fn saturating_add(time: Timestamp, duration: Duration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

/// Why an unready or tainted cluster keeps its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HoldReason {
    /// The feature gate is disabled.
    Off,
    /// A change set is incomplete.
    Frozen,
    /// The toleration has not expired yet.
    Waiting,
    Flapping,
    /// No other cluster fits.
    NoTarget,
    /// Its taint is tolerated for a limited time.
    Tainted,
    Cordoned,
    Paused,
}

/// The effect of a cluster's readiness, or of a temporarily tolerated taint, on divided replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterState {
    /// The cluster keeps its replicas and gets no more.
    Held(HoldReason),
    /// The cluster is not ready, and its replicas move elsewhere.
    Lost { fenced: bool },
    /// The cluster is ready again, but its replicas do not move back yet.
    Recovering { flapping: bool },
}

/// Returns a cluster's state and when it expires, or `None` if the cluster is unaffected.
fn cluster_state(
    cluster: &Cluster,
    tolerations: &[Toleration],
    time: (FailOver, Option<Timestamp>),
) -> Option<(ClusterState, Option<Timestamp>)> {
    let tainted = cluster.taints.iter();
    let tainted = tainted.filter_map(|taint| taints::tolerated_until(taint, tolerations, time.1));
    let tainted = tainted.min();
    let expiry = tainted.filter(taints::is_finite_deadline);
    let mut cordons = cluster.taints.iter().filter(|taint| taint.is_cordon());
    let is_cordoned = cordons.any(|taint| taints::repels(taint, tolerations));
    match readiness(cluster, tolerations, time) {
        None | Some((ClusterState::Recovering { .. }, _)) if is_cordoned => {
            Some((ClusterState::Held(HoldReason::Cordoned), expiry))
        }
        Some((cluster_state, until)) => Some((cluster_state, [until, expiry].into_iter().flatten().min())),
        None => tainted.map(|_| (ClusterState::Held(HoldReason::Tainted), expiry)),
    }
}

/// Returns the state that follows from a cluster's readiness and when it expires, or `None` if there is none.
fn readiness(
    cluster: &Cluster,
    tolerations: &[Toleration],
    (fail_over, now): (FailOver, Option<Timestamp>),
) -> Option<(ClusterState, Option<Timestamp>)> {
    let health = &cluster.health;
    let is_tainted_unready = cluster
        .taints
        .iter()
        .any(|taint| taint.is_not_ready() && taints::repels(taint, tolerations));
    let is_future = |until: &Timestamp| now.is_some_and(|now| now < *until);
    let cooldown = health.cooldown_end().filter(is_future);
    // The taint of a cluster that is ready again is about to be removed.
    if !is_tainted_unready || health.ready == Some(true) {
        if fail_over == FailOver::Off {
            return is_tainted_unready.then_some((ClusterState::Held(HoldReason::Off), None));
        }
        let until = cooldown.or_else(|| health.failback_at().filter(is_future));
        let flapping = cooldown.is_some();
        return (is_tainted_unready || until.is_some())
            .then_some((ClusterState::Recovering { flapping }, until));
    }
    let lost = ClusterState::Lost {
        fenced: health.fenced,
    };
    if fail_over == FailOver::Off {
        return Some((ClusterState::Held(HoldReason::Off), None));
    }
    if health.fenced {
        return Some((lost, None));
    }
    if let Some(until) = cooldown {
        return Some((ClusterState::Held(HoldReason::Flapping), Some(until)));
    }
    let toleration = taints::not_ready_toleration(tolerations);
    let tolerated = health.since().map(|since| saturating_add(since, toleration));
    match tolerated.filter(is_future) {
        Some(until) => Some((ClusterState::Held(HoldReason::Waiting), Some(until))),
        None => Some((lost, None)),
    }
}

/// Whether recovering clusters are limited to their current replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strict {
    Yes,
    No,
}

/// The clusters whose readiness affects a dividing Subscription.
#[derive(Debug, Default)]
pub(crate) struct Outages<'a> {
    states: BTreeMap<&'a ClusterKey, (ClusterState, Option<Timestamp>)>,
    bound: Option<&'a Bound>,
    /// The positions of the bound ones in the binding.
    positions: BTreeMap<&'a ClusterKey, usize>,
    /// Whether ready but unstable clusters may take replicas that fit nowhere else.
    is_last_resort: bool,
}

impl<'a> Outages<'a> {
    /// Collects a Subscription's affected clusters. `has_target` returns whether a selected, ready cluster could take
    /// replicas.
    pub(crate) fn new(snapshot: &Snapshot<'a>, has_target: impl Fn(&Cluster) -> bool) -> Self {
        let (subscription, clusters) = (snapshot.subscription, snapshot.clusters);
        let time = (snapshot.fail_over, snapshot.now);
        let bound = &subscription.bound;
        let is_placed = !bound.clusters.is_empty();
        let state_entry = |cluster: &'a Cluster| {
            let (state, until) = if cluster.health.paused
                || subscription
                    .paused
                    .iter()
                    .any(|it| **it == *cluster.key.namespace)
            {
                (ClusterState::Held(HoldReason::Paused), None)
            } else {
                cluster_state(cluster, &subscription.tolerations, time)?
            };
            // A Subscription's first placement may use any ready cluster.
            let is_relevant = match state {
                ClusterState::Recovering { .. } => is_placed,
                ClusterState::Held(_) | ClusterState::Lost { .. } => true,
            };
            (is_relevant && !cluster.deleting).then_some((&cluster.key, (state, until)))
        };
        let affinities = subscription.subscribers.iter().map(|it| &it.affinity);
        let selected = clusters.selected_by_any(affinities);
        let selected = selected.iter().map(|slot| clusters.cluster(*slot));
        let bound_clusters = bound.clusters.iter().filter_map(|key| clusters.get(key));
        let mut outages = Self {
            states: selected.chain(bound_clusters).filter_map(state_entry).collect(),
            bound: Some(bound),
            positions: BTreeMap::new(),
            is_last_resort: false,
        };
        if outages.states.is_empty() {
            return outages;
        }
        let positions = bound.clusters.iter().map(|key| &**key).zip(0..);
        outages.positions = positions
            .filter(|(key, _)| outages.states.contains_key(key))
            .collect();
        let is_lost =
            |key: &&ClusterKey| matches!(outages.states.get(key), Some((ClusterState::Lost { .. }, _)));
        let any_lost = outages.positions.keys().any(is_lost);
        if any_lost && !outages.has_stable_target(snapshot, has_target) {
            for (state, _) in outages.states.values_mut() {
                if matches!(state, ClusterState::Lost { .. }) {
                    *state = ClusterState::Held(HoldReason::NoTarget);
                }
            }
        }
        outages
    }

    /// Returns whether a selected, stable cluster could take replicas.
    fn has_stable_target(&self, snapshot: &Snapshot<'_>, has_target: impl Fn(&Cluster) -> bool) -> bool {
        let affinities = snapshot.subscription.subscribers.iter().map(|it| &it.affinity);
        let selected = snapshot.clusters.selected_by_any(affinities);
        let mut selected = selected.iter().map(|slot| snapshot.clusters.cluster(*slot));
        selected.any(|cluster| !self.states.contains_key(&cluster.key) && has_target(cluster))
    }

    /// Allows ready but unstable clusters if there is no stable one, and returns whether it did.
    pub(crate) fn allow_unstable(
        &mut self,
        snapshot: &Snapshot<'_>,
        has_target: impl Fn(&Cluster) -> bool,
    ) -> bool {
        self.is_last_resort = self.states.keys().any(|key| self.is_recovering(key))
            && !self.has_stable_target(snapshot, has_target);
        self.is_last_resort
    }

    /// Returns whether all replicas are in other clusters, and remain there under the `next` binding.
    fn has_no_replicas(&self, key: &ClusterKey, next: Option<&Binding<'_>>) -> bool {
        let lists = || self.bound.into_iter().flat_map(|bound| bound.replicas.values());
        let has_replicas = self.positions.get(key).is_some_and(|position| {
            lists().any(|list| list.get(*position) > Some(&0)) || lists().flatten().all(|share| *share == 0)
        });
        let gets_replicas = |next: &Binding<'_>| {
            let position = next.clusters().iter().position(|it| *it == key);
            position
                .is_some_and(|position| next.replicas().values().any(|list| list.get(position) > Some(&0)))
        };
        let is_ready = matches!(self.state(key), Some(ClusterState::Recovering { .. }));
        !(has_replicas || (is_ready && next.is_some_and(gets_replicas)))
    }

    fn state(&self, key: &ClusterKey) -> Option<ClusterState> {
        self.states.get(key).map(|(state, _)| *state)
    }

    /// Returns a cluster's current replicas of a feed.
    fn share(&self, feed: &Feed, key: &ClusterKey) -> i64 {
        let share = || {
            let index = *self.positions.get(key)?;
            self.bound?.replicas.get(&feed.key())?.get(index).copied()
        };
        share().unwrap_or(0)
    }

    /// Returns whether a bound cluster stays bound although it is not ready. A lost cluster stays if it may still be
    /// running stateful replicas or if any feed is undivided: a volume or a Namespace cannot move, and would be deleted
    /// when the cluster returns.
    pub(crate) fn stays_bound(&self, key: &ClusterKey, feeds: &[InventoryFeed]) -> bool {
        match self.state(key) {
            Some(ClusterState::Held(_)) | Some(ClusterState::Recovering { .. }) => true,
            Some(ClusterState::Lost { .. }) => feeds
                .iter()
                .any(|feed| feed.desired.is_none() || self.takes_part(key, feed)),
            None => false,
        }
    }

    /// Returns whether a ready cluster must not be newly bound until it is stable.
    pub(crate) fn is_recovering(&self, key: &ClusterKey) -> bool {
        !self.is_last_resort && matches!(self.state(key), Some(ClusterState::Recovering { .. }))
    }

    /// Returns whether a cluster takes part in dividing a feed. A lost cluster does only if it may still be running the
    /// feed's stateful replicas.
    pub(crate) fn takes_part(&self, key: &ClusterKey, entry: &InventoryFeed) -> bool {
        match self.state(key) {
            None | Some(ClusterState::Held(_) | ClusterState::Recovering { .. }) => true,
            Some(ClusterState::Lost { fenced }) => {
                entry.stateful && !fenced && self.share(&entry.feed, key) > 0
            }
        }
    }

    /// Returns the most replicas of a feed that a cluster may have. An unstable cluster gets no more than it has,
    /// unless there is no alternative.
    pub(crate) fn cap(&self, key: &ClusterKey, entry: &InventoryFeed, strict: Strict) -> Option<u32> {
        match (self.state(key)?, strict) {
            (ClusterState::Recovering { .. }, Strict::No) if self.can_take(key) => None,
            _ if self.takes_part(key, entry) => {
                Some(u32::try_from(self.share(&entry.feed, key).max(0)).unwrap_or(u32::MAX))
            }
            _ => Some(0),
        }
    }

    /// Returns whether a cluster's replicas, except stateful ones, move elsewhere.
    pub(crate) fn is_lost(&self, key: &ClusterKey) -> bool {
        matches!(self.state(key), Some(ClusterState::Lost { .. }))
    }

    pub(crate) fn is_affected(&self, key: &ClusterKey) -> bool {
        self.states.contains_key(key)
    }

    /// Returns whether replicas may be moved out of a cluster for another reason than its readiness.
    pub(crate) fn can_give(&self, key: &ClusterKey) -> bool {
        self.can_take(key) || self.state(key) == Some(ClusterState::Held(HoldReason::Cordoned))
    }

    /// Returns whether a cluster can be given more replicas.
    pub(crate) fn can_take(&self, key: &ClusterKey) -> bool {
        match self.state(key) {
            None | Some(ClusterState::Recovering { flapping: false }) => true,
            Some(ClusterState::Recovering { flapping: true }) => self.is_last_resort,
            Some(ClusterState::Held(_) | ClusterState::Lost { .. }) => false,
        }
    }

    /// Builds the `FailOver` condition. `kept_on_lost` is whether replicas that fit nowhere else stay on lost clusters.
    pub(crate) fn report(
        &self,
        snapshot: &Snapshot<'_>,
        feeds: &[InventoryFeed],
        next: Option<&Binding<'_>>,
        kept_on_lost: bool,
    ) -> Report {
        let mut active = false;
        let mut groups: BTreeMap<Group, Vec<String>> = BTreeMap::new();
        for (key, (state, until)) in &self.states {
            let is_bound = self.positions.contains_key(*key);
            let is_empty = self.has_no_replicas(key, next);
            let group = match state {
                ClusterState::Held(HoldReason::Off) => Group::Off,
                ClusterState::Held(HoldReason::Cordoned) => continue,
                ClusterState::Held(HoldReason::Paused) => Group::Paused,
                ClusterState::Held(HoldReason::Tainted) if !is_bound => continue,
                ClusterState::Held(HoldReason::Tainted) => Group::Tainted,
                ClusterState::Held(HoldReason::Flapping) => Group::Flapping,
                // The cluster has none of the replicas.
                ClusterState::Held(_) if is_empty => Group::Moved,
                ClusterState::Held(HoldReason::NoTarget) => Group::NoTarget,
                ClusterState::Held(HoldReason::Frozen) => Group::Frozen,
                ClusterState::Held(HoldReason::Waiting) => Group::Waiting,
                ClusterState::Lost { .. } if feeds.iter().any(|feed| self.takes_part(key, feed)) => {
                    Group::Stateful
                }
                ClusterState::Lost { .. } if kept_on_lost && is_bound => Group::NoTarget,
                ClusterState::Lost { .. } => Group::Moved,
                // The cluster is ready but may have fewer replicas than its share.
                ClusterState::Recovering { flapping: true } => Group::Flapping,
                // The cluster is ready and has its replicas.
                ClusterState::Recovering { flapping: false } if !is_empty => continue,
                ClusterState::Recovering { flapping: false } => Group::Recovering,
            };
            active |=
                matches!(group, Group::Moved | Group::Recovering) || (group == Group::Flapping && is_empty);
            let until = until.map(|until| format!(" (until {until:.0})"));
            let names = groups.entry(group).or_default();
            names.push(format!("{}{}", key.name, until.unwrap_or_default()));
        }
        if snapshot.fail_over == FailOver::Off {
            groups.entry(Group::Off).or_default();
        }
        let parts: Vec<String> = groups.iter().map(|(group, names)| group.message(names)).collect();
        Report {
            active,
            reason: groups.keys().next().map_or(IDLE, |group| group.reason()),
            message: if parts.is_empty() {
                "all selected clusters are ready".to_owned()
            } else {
                parts.join("; ")
            },
        }
    }

    /// Returns when to reschedule even if nothing changes.
    pub(crate) fn requeue_at(&self) -> Option<Timestamp> {
        self.states.values().filter_map(|(_, until)| *until).min()
    }
}

/// Returns the failover state and the requeue time while a change set freezes the binding, or `None` if nothing is
/// divided. That is read from the binding, because the spec may be partly edited.
pub fn frozen_report(snapshot: &Snapshot<'_>) -> Option<(Report, Option<Timestamp>)> {
    if snapshot.subscription.bound.replicas.values().all(Vec::is_empty) {
        return None;
    }
    let mut outages = Outages::new(snapshot, |_| true);
    for (state, _) in outages.states.values_mut() {
        if matches!(
            state,
            ClusterState::Lost { .. } | ClusterState::Held(HoldReason::NoTarget)
        ) {
            *state = ClusterState::Held(HoldReason::Frozen);
        }
    }
    Some((outages.report(snapshot, &[], None, false), outages.requeue_at()))
}

/// The reason while an incomplete change set prevents moves.
pub const FROZEN: &str = "Frozen";
/// The reason while the feature gate is disabled.
pub const OFF: &str = "Off";
/// The reason while all clusters are ready.
pub const IDLE: &str = "AllReady";
/// The reason while flapping clusters prevent moves.
pub const FLAPPING: &str = "Flapping";

/// The categories by which a message groups clusters, most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Off,
    Frozen,
    NoTarget,
    Stateful,
    Flapping,
    Waiting,
    Tainted,
    Moved,
    Recovering,
    Paused,
}

impl Group {
    fn reason(self) -> &'static str {
        match self {
            Self::Off => OFF,
            Self::Frozen => FROZEN,
            Self::NoTarget => "NoTarget",
            Self::Paused => reasons::PAUSED,
            Self::Stateful => "Stateful",
            Self::Flapping => FLAPPING,
            Self::Waiting | Self::Tainted => "Waiting",
            Self::Moved | Self::Recovering => "Moved",
        }
    }

    fn message(self, names: &[String]) -> String {
        let mut list: String = names
            .iter()
            .take(MAX_LISTED)
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        if names.len() > MAX_LISTED {
            list.push_str(&format!(" and {} more", names.len() - MAX_LISTED));
        }
        match self {
            Self::Off if names.is_empty() => "the feature gate FailOver is disabled".to_owned(),
            Self::Off => {
                format!(
                    "the feature gate FailOver is disabled, so clusters that are not ready keep their replicas: {list}"
                )
            }
            Self::Frozen => {
                format!(
                    "a change set is incomplete, so clusters that are not ready keep their replicas: {list}"
                )
            }
            Self::NoTarget => {
                format!("no other cluster fits, so clusters that are not ready keep their replicas: {list}")
            }
            Self::Stateful => format!(
                "stateful replicas stay in clusters that may still be running them: {list}; if they are \
                 stopped, delete the ManagedCluster or label it {FENCED}=true"
            ),
            Self::Paused => format!("paused clusters keep their replicas, and get no more: {list}"),
            Self::Flapping => format!("readiness is flapping, so no replicas move: {list}"),
            Self::Waiting => format!("not ready, but not for long enough to move replicas: {list}"),
            Self::Tainted => format!("tainted, but tolerationSeconds has not elapsed: {list}"),
            Self::Moved => format!("replicas moved away from clusters that are not ready: {list}"),
            Self::Recovering => format!("ready again, but not for long enough to get replicas back: {list}"),
        }
    }
}

/// A Subscription's `FailOver` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Whether replicas were moved because clusters are not ready.
    pub active: bool,
    /// One word: `Off`, `Frozen`, `NoTarget`, `Stateful`, `Flapping`, `Waiting`, `Moved`, `Paused`, or [`IDLE`].
    pub reason: &'static str,
    pub message: String,
}

#[cfg(test)]
#[path = "outage_tests.rs"]
mod tests;
