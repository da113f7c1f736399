//! Fail-over: what becomes of divided replicas while clusters are not ready.
//!
//! A cluster that is not ready keeps its replicas for as long as the Subscription tolerates it; then they go to others, if
//! others fit, and come back some time after it is ready again. One that comes and goes moves nothing until it is
//! steady. Replicas that may not run twice stay with a cluster that may still run them.
//!
//! Whole objects never leave a cluster that is not ready: they are everywhere else already. So where a Subscription has any,
//! a lost cluster stays bound, with none of the replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use api::annotations::FENCED;
use api::feed::Feed;
use api::{clusters, reasons, transitions};
use jiff::Timestamp;
use serde_json::Value;

use crate::bind::Binding;
use crate::decision::Snapshot;
use crate::model::{Bound, Cluster, ClusterKey, Wanted};
use crate::taints::{self, Toleration};

/// For how long a cluster may be not ready before its replicas go elsewhere, where a Subscription says nothing else.
pub const TOLERATED: Duration = Duration::from_mins(5);
/// How long a cluster has to be ready again before replicas come back.
pub const SETTLED: Duration = Duration::from_mins(1);
/// How many turns within [`FLAPPING_SPAN`] a cluster may make that does not come and go.
pub const FLAPPING_TURNS: usize = 3;
/// See [`FLAPPING_TURNS`].
pub const FLAPPING_SPAN: Duration = Duration::from_mins(30);
/// How long a cluster that came and went has to stay as it is before anything moves.
pub const STEADY: Duration = Duration::from_mins(10);
/// How many clusters a message names.
const NAMED: usize = 8;

/// Whether clusters that are not ready lose their replicas to others (the gate `FailOver`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailOver {
    /// They do.
    On,
    /// They keep all.
    Off,
}

/// What is known of a cluster's readiness.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// Whether its condition `Ready` is true; none without the condition.
    pub ready: Option<bool>,
    /// When that began, as the condition says.
    pub since: Option<Timestamp>,
    /// The turns that the parent saw, oldest first.
    pub turns: Vec<(Timestamp, bool)>,
    /// Whether a person says that it runs nothing any more.
    pub fenced: bool,
}

impl Health {
    /// Of a ManagedCluster.
    pub fn from_value(object: &Value) -> Self {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let ready = conditions.find(|it| it["type"] == reasons::READY);
        let time = |text: Option<&str>| text.and_then(|text| text.parse().ok());
        Self {
            ready: ready.map(|it| it["status"] == "True"),
            since: ready.and_then(|it| time(it["lastTransitionTime"].as_str())),
            turns: transitions::from_cluster(object)
                .filter_map(|turn| Some((time(Some(turn.at))?, turn.ready)))
                .collect(),
            fenced: clusters::is_fenced(object),
        }
    }

    /// Since when it is as it is, by the parent's clock if that saw it turn.
    fn since(&self) -> Option<Timestamp> {
        match self.turns.last() {
            Some((at, ready)) if Some(*ready) == self.ready => Some(*at),
            Some(_) | None => self.since,
        }
    }

    /// Until when it has to stay as it is, if it came and went too often.
    fn flaps_until(&self) -> Option<Timestamp> {
        let (last, _) = *self.turns.last()?;
        let begin = last.checked_sub(FLAPPING_SPAN).unwrap_or(Timestamp::MIN);
        // The first thing that is known of a cluster is no turn, unless earlier ones are forgotten.
        let known = usize::from(self.turns.len() < transitions::MAX_RECORDED);
        let many = self
            .turns
            .iter()
            .skip(known)
            .filter(|(at, _)| *at > begin)
            .count();
        (many > FLAPPING_TURNS).then(|| later(last, STEADY))
    }

    /// Until when replicas do not come back, if it was not ready before.
    fn back_until(&self) -> Option<Timestamp> {
        let was_away = self.turns.iter().any(|(_, ready)| !ready);
        was_away.then(|| Some(later(self.since()?, SETTLED))).flatten()
    }
}

/// A time after another; the last there is for those that are beyond it.
pub(crate) fn later(time: Timestamp, by: Duration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// Why a cluster that is not ready, or has a taint, keeps its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeps {
    /// The gate is closed.
    Off,
    /// A change set is incomplete.
    Frozen,
    /// Not for as long as is tolerated yet.
    Waiting,
    /// It comes and goes.
    Flapping,
    /// Nobody else fits.
    NoTarget,
    /// Its taint is tolerated for a while.
    Tainted,
    /// It is cordoned.
    Cordoned,
}

/// What a cluster's readiness, or a taint that is tolerated for a while, means for divided replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// It keeps what it has, and gets nothing more.
    Keeps(Keeps),
    /// It is not ready, and what it has goes elsewhere.
    Lost { fenced: bool },
    /// It is ready, and gets nothing back yet.
    Returning { flapping: bool },
}

/// What a cluster's state means, and until when if time alone ends that; `None` if it means nothing.
fn presence(
    cluster: &Cluster,
    tolerations: &[Toleration],
    time: (FailOver, Option<Timestamp>),
) -> Option<(Presence, Option<Timestamp>)> {
    let tainted = cluster.taints.iter();
    let tainted = tainted.filter_map(|taint| taints::tolerated_until(taint, tolerations, time.1));
    let tainted = tainted.min();
    let known = tainted.filter(taints::is_known);
    let mut cordons = cluster.taints.iter().filter(|taint| taint.is_cordon());
    let is_cordoned = cordons.any(|taint| taints::keeps_off(taint, tolerations));
    match readiness(cluster, tolerations, time) {
        None | Some((Presence::Returning { .. }, _)) if is_cordoned => {
            Some((Presence::Keeps(Keeps::Cordoned), known))
        }
        Some((presence, until)) => Some((presence, [until, known].into_iter().flatten().min())),
        None => tainted.map(|_| (Presence::Keeps(Keeps::Tainted), known)),
    }
}

/// What a cluster's readiness means, and until when if time alone ends that; `None` if it means nothing.
fn readiness(
    cluster: &Cluster,
    tolerations: &[Toleration],
    (fail_over, now): (FailOver, Option<Timestamp>),
) -> Option<(Presence, Option<Timestamp>)> {
    let health = &cluster.health;
    let away = cluster
        .taints
        .iter()
        .any(|taint| taint.means_not_ready() && taints::keeps_off(taint, tolerations));
    let is_later = |until: &Timestamp| now.is_some_and(|now| now < *until);
    let flaps = health.flaps_until().filter(is_later);
    // The taint of one that is ready again is about to go.
    if !away || health.ready == Some(true) {
        if fail_over == FailOver::Off {
            return away.then_some((Presence::Keeps(Keeps::Off), None));
        }
        let until = flaps.or_else(|| health.back_until().filter(is_later));
        let flapping = flaps.is_some();
        return (away || until.is_some()).then_some((Presence::Returning { flapping }, until));
    }
    let lost = Presence::Lost {
        fenced: health.fenced,
    };
    if fail_over == FailOver::Off {
        return Some((Presence::Keeps(Keeps::Off), None));
    }
    if health.fenced {
        return Some((lost, None));
    }
    if let Some(until) = flaps {
        return Some((Presence::Keeps(Keeps::Flapping), Some(until)));
    }
    let patience = taints::patience(tolerations);
    let tolerated = health.since().map(|since| later(since, patience));
    match tolerated.filter(is_later) {
        Some(until) => Some((Presence::Keeps(Keeps::Waiting), Some(until))),
        None => Some((lost, None)),
    }
}

/// Whether clusters that are only just ready again get nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strict {
    Yes,
    No,
}

/// The clusters whose readiness matters to a Subscription that is divided.
#[derive(Debug, Default)]
pub(crate) struct Outages<'a> {
    of: BTreeMap<&'a ClusterKey, (Presence, Option<Timestamp>)>,
    bound: Option<&'a Bound>,
    /// Where those of them that are bound stand in the binding.
    places: BTreeMap<&'a ClusterKey, usize>,
    /// Whether clusters that are ready but not steady get what has no other place.
    is_last_resort: bool,
}

impl<'a> Outages<'a> {
    /// Of a Subscription. `has_target` says whether a cluster that is meant and ready could take replicas.
    pub(crate) fn of(snapshot: &Snapshot<'a>, has_target: impl Fn(&Cluster) -> bool) -> Self {
        let (subscription, clusters) = (snapshot.subscription, snapshot.clusters);
        let time = (snapshot.fail_over, snapshot.now);
        let bound = &subscription.bound;
        let is_placed = !bound.clusters.is_empty();
        let seen = |cluster: &'a Cluster| {
            let (presence, until) = presence(cluster, &subscription.tolerations, time)?;
            // Whoever has no place yet takes what is ready.
            let matters = match presence {
                Presence::Returning { .. } => is_placed,
                Presence::Keeps(_) | Presence::Lost { .. } => true,
            };
            (matters && !cluster.deleting).then_some((&cluster.key, (presence, until)))
        };
        let affinities = subscription.subscribers.iter().map(|it| &it.affinity);
        let meant = clusters.selected_by_any(affinities);
        let meant = meant.iter().map(|slot| clusters.cluster(*slot));
        let held = bound.clusters.iter().filter_map(|key| clusters.get(key));
        let mut outages = Self {
            of: meant.chain(held).filter_map(seen).collect(),
            bound: Some(bound),
            places: BTreeMap::new(),
            is_last_resort: false,
        };
        if outages.of.is_empty() {
            return outages;
        }
        let places = bound.clusters.iter().map(|key| &**key).zip(0..);
        outages.places = places.filter(|(key, _)| outages.of.contains_key(key)).collect();
        let is_lost = |key: &&ClusterKey| matches!(outages.of.get(key), Some((Presence::Lost { .. }, _)));
        let any_lost = outages.places.keys().any(is_lost);
        if any_lost && !outages.has_steady(snapshot, has_target) {
            for (presence, _) in outages.of.values_mut() {
                if matches!(presence, Presence::Lost { .. }) {
                    *presence = Presence::Keeps(Keeps::NoTarget);
                }
            }
        }
        outages
    }

    /// Whether a cluster that is meant and steady could take replicas.
    fn has_steady(&self, snapshot: &Snapshot<'_>, has_target: impl Fn(&Cluster) -> bool) -> bool {
        let affinities = snapshot.subscription.subscribers.iter().map(|it| &it.affinity);
        let meant = snapshot.clusters.selected_by_any(affinities);
        let mut meant = meant.iter().map(|slot| snapshot.clusters.cluster(*slot));
        meant.any(|cluster| !self.of.contains_key(&cluster.key) && has_target(cluster))
    }

    /// Opens the clusters that are ready but not steady, if there are no others; says whether it did.
    pub(crate) fn resort_to_unsteady(
        &mut self,
        snapshot: &Snapshot<'_>,
        has_target: impl Fn(&Cluster) -> bool,
    ) -> bool {
        self.is_last_resort =
            self.of.keys().any(|key| self.waits(key)) && !self.has_steady(snapshot, has_target);
        self.is_last_resort
    }

    /// Whether all replicas are with other clusters, and stay so under the `next` binding.
    fn is_empty(&self, key: &ClusterKey, next: Option<&Binding<'_>>) -> bool {
        let lists = || self.bound.into_iter().flat_map(|bound| bound.replicas.values());
        let has = self.places.get(key).is_some_and(|place| {
            lists().any(|list| list.get(*place) > Some(&0)) || lists().flatten().all(|share| *share == 0)
        });
        let gets = |next: &Binding<'_>| {
            let place = next.clusters().iter().position(|it| *it == key);
            place.is_some_and(|place| next.replicas().values().any(|list| list.get(place) > Some(&0)))
        };
        let is_ready = matches!(self.presence(key), Some(Presence::Returning { .. }));
        !(has || (is_ready && next.is_some_and(gets)))
    }

    fn presence(&self, key: &ClusterKey) -> Option<Presence> {
        self.of.get(key).map(|(presence, _)| *presence)
    }

    /// How many replicas of a feed a cluster has.
    fn share(&self, feed: &Feed, key: &ClusterKey) -> i64 {
        let share = || {
            let index = *self.places.get(key)?;
            self.bound?.replicas.get(&feed.key())?.get(index).copied()
        };
        share().unwrap_or(0)
    }

    /// Whether a cluster stays in spite of not being ready, if it is bound; of those that are lost, the ones that may still
    /// run what may not run twice, and all where something is not divided: a volume or a Namespace has no elsewhere, and
    /// would be gone when the cluster answers again.
    pub(crate) fn stays(&self, key: &ClusterKey, wanted: &[Wanted]) -> bool {
        match self.presence(key) {
            Some(Presence::Keeps(_)) | Some(Presence::Returning { .. }) => true,
            Some(Presence::Lost { .. }) => wanted
                .iter()
                .any(|wanted| wanted.desired.is_none() || self.counts(key, wanted)),
            None => false,
        }
    }

    /// Whether a cluster that is ready gets nothing before it is steady, unless it is bound.
    pub(crate) fn waits(&self, key: &ClusterKey) -> bool {
        !self.is_last_resort && matches!(self.presence(key), Some(Presence::Returning { .. }))
    }

    /// Whether a cluster takes part in the division of a feed: one that is lost does where it may still run what may not run
    /// twice.
    pub(crate) fn counts(&self, key: &ClusterKey, wanted: &Wanted) -> bool {
        match self.presence(key) {
            None | Some(Presence::Keeps(_) | Presence::Returning { .. }) => true,
            Some(Presence::Lost { fenced }) => {
                wanted.stateful && !fenced && self.share(&wanted.feed, key) > 0
            }
        }
    }

    /// How many replicas of a feed a cluster can have at most: nobody gets more before it is steady, unless there is
    /// nobody else.
    pub(crate) fn cap(&self, key: &ClusterKey, wanted: &Wanted, strict: Strict) -> Option<u32> {
        match (self.presence(key)?, strict) {
            (Presence::Returning { .. }, Strict::No) if self.can_take(key) => None,
            _ if self.counts(key, wanted) => {
                Some(u32::try_from(self.share(&wanted.feed, key).max(0)).unwrap_or(u32::MAX))
            }
            _ => Some(0),
        }
    }

    /// Whether a cluster's replicas go elsewhere, but for those that may not run twice.
    pub(crate) fn is_lost(&self, key: &ClusterKey) -> bool {
        matches!(self.presence(key), Some(Presence::Lost { .. }))
    }

    /// Whether a cluster can be given more than it has.
    pub(crate) fn can_take(&self, key: &ClusterKey) -> bool {
        match self.presence(key) {
            None | Some(Presence::Returning { flapping: false }) => true,
            Some(Presence::Returning { flapping: true }) => self.is_last_resort,
            Some(Presence::Keeps(_) | Presence::Lost { .. }) => false,
        }
    }

    /// What people are told. `left` says whether replicas that found no room stay with clusters that are lost.
    pub(crate) fn report(
        &self,
        snapshot: &Snapshot<'_>,
        wanted: &[Wanted],
        next: Option<&Binding<'_>>,
        left: bool,
    ) -> Report {
        let mut active = false;
        let mut groups: BTreeMap<Group, Vec<String>> = BTreeMap::new();
        for (key, (presence, until)) in &self.of {
            let is_bound = self.places.contains_key(*key);
            let is_empty = self.is_empty(key, next);
            let group = match presence {
                Presence::Keeps(Keeps::Off) => Group::Off,
                Presence::Keeps(Keeps::Cordoned) => continue,
                Presence::Keeps(Keeps::Tainted) if !is_bound => continue,
                Presence::Keeps(Keeps::Tainted) => Group::Tainted,
                Presence::Keeps(Keeps::Flapping) => Group::Flapping,
                // Nothing of it is there.
                Presence::Keeps(_) if is_empty => Group::Moved,
                Presence::Keeps(Keeps::NoTarget) => Group::NoTarget,
                Presence::Keeps(Keeps::Frozen) => Group::Frozen,
                Presence::Keeps(Keeps::Waiting) => Group::Waiting,
                Presence::Lost { .. } if wanted.iter().any(|wanted| self.counts(key, wanted)) => {
                    Group::Stateful
                }
                Presence::Lost { .. } if left && is_bound => Group::NoTarget,
                Presence::Lost { .. } => Group::Moved,
                // It is ready, and may have fewer replicas than it should.
                Presence::Returning { flapping: true } => Group::Flapping,
                // It is ready and has its replicas.
                Presence::Returning { flapping: false } if !is_empty => continue,
                Presence::Returning { flapping: false } => Group::Returning,
            };
            active |=
                matches!(group, Group::Moved | Group::Returning) || (group == Group::Flapping && is_empty);
            let until = until.map(|until| format!(" (until {until:.0})"));
            let names = groups.entry(group).or_default();
            names.push(format!("{}{}", key.name, until.unwrap_or_default()));
        }
        if snapshot.fail_over == FailOver::Off {
            groups.entry(Group::Off).or_default();
        }
        let parts: Vec<String> = groups.iter().map(|(group, names)| group.told(names)).collect();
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

    /// When to decide again, though nothing changes.
    pub(crate) fn again(&self) -> Option<Timestamp> {
        self.of.values().filter_map(|(_, until)| *until).min()
    }
}

/// How fail-over stands while a change set keeps the binding as it is, and when to look again; `None` if nothing is
/// divided. The binding tells that, for the spec may be half of an edit.
pub fn frozen(snapshot: &Snapshot<'_>) -> Option<(Report, Option<Timestamp>)> {
    if snapshot.subscription.bound.replicas.values().all(Vec::is_empty) {
        return None;
    }
    let mut outages = Outages::of(snapshot, |_| true);
    for (presence, _) in outages.of.values_mut() {
        if matches!(presence, Presence::Lost { .. } | Presence::Keeps(Keeps::NoTarget)) {
            *presence = Presence::Keeps(Keeps::Frozen);
        }
    }
    Some((outages.report(snapshot, &[], None, false), outages.again()))
}

/// The reason while nothing moves because a change set is incomplete.
pub const FROZEN: &str = "Frozen";
/// The reason while the gate is closed.
pub const OFF: &str = "Off";
/// The reason while there is nothing to tell.
pub const IDLE: &str = "AllReady";
/// The reason while nothing moves because clusters come and go.
pub const FLAPPING: &str = "Flapping";

/// What is told of clusters together, the gravest first.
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
    Returning,
}

impl Group {
    fn reason(self) -> &'static str {
        match self {
            Self::Off => OFF,
            Self::Frozen => FROZEN,
            Self::NoTarget => "NoTarget",
            Self::Stateful => "Stateful",
            Self::Flapping => FLAPPING,
            Self::Waiting | Self::Tainted => "Waiting",
            Self::Moved | Self::Returning => "Moved",
        }
    }

    fn told(self, names: &[String]) -> String {
        let mut list: String = names.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
        if names.len() > NAMED {
            list.push_str(&format!(" and {} more", names.len() - NAMED));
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
            Self::Flapping => format!("readiness is flapping, so no replicas move: {list}"),
            Self::Waiting => format!("not ready, but not for long enough to move replicas: {list}"),
            Self::Tainted => format!("tainted, but tolerationSeconds has not elapsed: {list}"),
            Self::Moved => format!("replicas moved away from clusters that are not ready: {list}"),
            Self::Returning => format!("ready again, but not for long enough to get replicas back: {list}"),
        }
    }
}

/// How fail-over stands for a Subscription: its condition `FailOver`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Whether replicas are elsewhere because of clusters that are not ready.
    pub active: bool,
    /// One word: `Off`, `Frozen`, `NoTarget`, `Stateful`, `Flapping`, `Waiting`, `Moved`, or [`IDLE`].
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

#[cfg(test)]
#[path = "outage_tests.rs"]
mod tests;
