//! Groups a Subscription's clusters by their state, so that the status of a feed is computed once for each group.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::cause::{Message, Reason};
use fleet_api::{change_set, reasons};
use serde_json::Value;

use super::report::{ClusterReport, FeedReport};
use super::{View, deletion, health, object_count};
use crate::dividing::moves;
use crate::feed::Feed;
use crate::rows::{BaseRow, DescriptionRow, DescriptionState, Shared};

/// All that a cluster's part of the status depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct State<'a> {
    descriptions: Vec<&'a Shared<DescriptionState>>,
    /// The status of the cluster's `Ready` condition, unless it is `True`. A cluster without a heartbeat yet becomes
    /// `Unknown` after its grace period.
    unready: Option<String>,
    /// Whether a Base has edits that are not in its Descriptions.
    is_outdated: bool,
    blocked: Option<Message>,
}

impl<'a> State<'a> {
    pub(super) fn new(cluster: &Value, descriptions: &[&'a DescriptionRow]) -> Self {
        let ready =
            health::condition(&cluster["status"], reasons::READY).and_then(|it| it["status"].as_str());
        Self {
            descriptions: descriptions.iter().map(|it| &it.state).collect(),
            unready: ready.filter(|it| *it != "True").map(str::to_owned),
            is_outdated: false,
            blocked: None,
        }
    }

    fn with_bases(mut self, bases: &[&'a BaseRow], view: &View<'_>) -> Self {
        self.is_outdated = bases.iter().any(|it| (view.is_outdated)(it));
        self.blocked = bases.iter().find_map(|base| {
            let gate = base
                .waiting_for
                .as_deref()
                .filter(|_| self.descriptions.is_empty());
            let gate = gate.map(|it| Message::Text(it.to_owned()));
            base.blocked.as_deref().cloned().or(gate)
        });
        self
    }
}

fn has_reason(description: &DescriptionState) -> bool {
    description.reason.as_ref().is_some_and(|it| !it.is_empty())
}

/// Whether a pause, and not a failure from before it, is why a Description is not applied.
fn waits_for_resume(it: &DescriptionState) -> bool {
    it.is_paused && (!it.is_observed || !it.is_success && (it.is_helm || !has_reason(it)))
}

/// The clusters that are in one state.
pub(super) struct Group<'a> {
    /// Their Descriptions, including terminating ones.
    pub(super) descriptions: Vec<&'a DescriptionState>,
    pub(super) report: ClusterReport<'a>,
    pub(super) is_offline: bool,
    /// Why the report does not count: the cluster is not ready or lacks the latest edit.
    pub(super) stale: Option<Message>,
    /// Why not everything is applied.
    pub(super) unapplied: Option<Message>,
    /// Why what they were given before a hold or an outage fails, which that cause must not hide.
    pub(super) held_failure: Option<Message>,
    /// The number of clusters.
    pub(super) size: usize,
}

impl<'a> Group<'a> {
    pub(super) fn new(subscription: &Value, state: &State<'a>) -> Self {
        let descriptions = Vec::from_iter(state.descriptions.iter().map(|it| &***it));
        let report = ClusterReport::new(descriptions.iter().copied());
        let stale = if let Some(ready) = &state.unready {
            Some(Reason::ClusterNotReady(ready.clone()))
        } else if change_set::is_frozen(subscription) {
            let message = change_set::interrupted(subscription);
            Some(message.map_or(Reason::ChangeSetIncomplete, |it| Reason::Other(it.to_owned())))
        } else if report.descriptions.iter().any(|it| waits_for_resume(it)) {
            Some(Reason::Paused)
        } else {
            (report.is_outdated || state.is_outdated).then_some(Reason::Outdated)
        };
        let stale = stale.map(Message::from);
        let blocked = state.blocked.clone();
        let is_held =
            state.unready.is_some() || state.blocked.is_some() || change_set::is_frozen(subscription);
        let is_failing = !report.is_outdated
            && (state.unready.is_none() || report.descriptions.iter().any(|it| has_reason(it)));
        Self {
            unapplied: blocked
                .or_else(|| stale.clone())
                .or_else(|| report.unapplied.clone())
                .or_else(|| deletion::pending_uninstall(&descriptions)),
            held_failure: report.refusal.clone().filter(|_| is_held && is_failing),
            is_offline: state.unready.is_some(),
            descriptions,
            report,
            stale,
            size: 0,
        }
    }

    pub(super) fn required_replicas(&self, feed: &Feed) -> Option<i64> {
        self.descriptions.iter().find_map(|it| it.required_replicas(feed))
    }

    /// Returns why a feed was unavailable when clusters that are now offline or paused last reported on it.
    pub(super) fn last_failure(&self, feed: &Feed) -> Option<String> {
        let mut descriptions = self
            .report
            .descriptions
            .iter()
            .filter(|it| self.is_offline || self.stale.is_some() && it.is_paused);
        let mut report = descriptions.find_map(|it| it.object(feed))?.report.clone();
        if !self.report.is_outdated {
            report.require_replicas(|| self.required_replicas(feed));
        }
        report.cause.filter(|_| !report.is_unreported)
    }

    pub(super) fn feed_report(&self, feed: &Feed, object_count: usize) -> FeedReport {
        let mut report = self.report.feed_report(feed, object_count);
        if self.stale.is_some() && !report.is_absent {
            report.cause = self.stale.as_ref().map(Message::to_string);
            report.is_unreported = false;
        }
        report.require_replicas(|| self.required_replicas(feed));
        report
    }

    /// Returns the status of each feed, with refused updates.
    pub(super) fn feed_reports(&self, feeds: &[Feed]) -> Vec<FeedReport> {
        let object_count = object_count(feeds);
        let mut reports = Vec::from_iter(feeds.iter().map(|it| self.feed_report(it, object_count)));
        self.report.mark_refused(feeds, &mut reports);
        reports
    }
}

/// A bound cluster that exists.
pub(super) struct Member<'a> {
    pub(super) cluster: Arc<Value>,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) descriptions: Vec<&'a DescriptionRow>,
    /// The index of its group.
    pub(super) group: usize,
}

/// The clusters that a Subscription is bound to.
pub struct Clusters<'a> {
    /// In binding order.
    pub(super) members: Vec<Member<'a>>,
    pub(super) groups: Vec<Group<'a>>,
    /// The names of those that have no ManagedCluster.
    pub(super) unknown: Vec<&'a str>,
    pub(super) subscription: &'a Value,
    /// The number of its feeds that are not charts.
    pub(super) object_count: usize,
}

impl<'a> Clusters<'a> {
    pub fn new(view: &View<'a>) -> Self {
        let descriptions = moves::by_namespace(view.descriptions);
        let mut bases: BTreeMap<&str, Vec<&BaseRow>> = BTreeMap::new();
        for base in view.bases {
            bases.entry(&base.namespace).or_default().push(base);
        }
        let (mut members, mut groups, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
        let mut indexes = HashMap::new();
        for (namespace, name) in Subscription::view(view.subscription).status().bound_clusters() {
            let Some(cluster) = (view.cluster)(namespace, name) else {
                unknown.push(name);
                continue;
            };
            let descriptions = descriptions.get(namespace).cloned().unwrap_or_default();
            let state = State::new(&cluster, &descriptions)
                .with_bases(bases.get(namespace).map_or(&[], |it| it), view);
            let group = *indexes.entry(state).or_insert_with_key(|state| {
                groups.push(Group::new(view.subscription, state));
                groups.len() - 1
            });
            groups[group].size += 1;
            members.push(Member {
                cluster,
                namespace,
                name,
                descriptions,
                group,
            });
        }
        Self {
            members,
            groups,
            unknown,
            subscription: view.subscription,
            object_count: object_count(&Feed::all_from_spec(view.subscription)),
        }
    }

    /// Returns the number of bound clusters.
    pub(super) fn bound(&self) -> usize {
        self.members.len() + self.unknown.len()
    }
}
