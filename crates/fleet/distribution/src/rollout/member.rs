//! A bound cluster and its progress with a version.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::base_state::{BaseState, Progress};
use fleet_api::clusters::ManagedCluster;
use fleet_api::pause::Pause;
use fleet_api::resolver;
use fleet_api::{annotations, apps, clusters, proxies};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::gates::Gate;
use crate::action::Action;
use crate::revision::version::Index;
use crate::rows::DescriptionRow;
use crate::status;

/// A bound cluster.
pub(super) struct Member {
    pub(super) cluster: Arc<Value>,
    pub(super) base: Option<Arc<Value>>,
    pub(super) descriptions: Vec<Arc<DescriptionRow>>,
    /// The version in the Base's annotation.
    pub(super) version: Option<String>,
    /// The number of the wave in which it got that version, starting at 1.
    pub(super) wave: Option<usize>,
    /// When the Rollout started waiting for the cluster to become available.
    pub(super) waiting_since: Option<Timestamp>,
    /// The cluster's last heartbeat at the end of its wave's success time.
    pub(super) last_heartbeat: Option<String>,
    /// What keeps it from starting the update. Each reconcile evaluates it anew.
    pub(super) gate: Option<Gate>,
    pub(super) is_reachable: bool,
    /// See [`super::View::disconnected_since`].
    pub(super) disconnected_since: Option<Timestamp>,
    /// Whether to request a heartbeat ahead of the agent's interval.
    pub(super) needs_heartbeat: bool,
    /// A paused cluster is neither updated by a wave, nor waited for, nor checked.
    pub(super) is_paused: bool,
    /// Whether only a recovery pauses it. It still follows its wave, so that it is compared with the newest version.
    pub(super) is_held: bool,
    /// Since when checks apply to the cluster. It outlasts a pause, so that a resume judges what happened meanwhile.
    pub(super) updated_at: Option<Timestamp>,
    /// The check that it has failed since then.
    pub(super) failed_check: Option<String>,
    /// The attempt whose images it pulls.
    pub(super) pre_pull: Option<String>,
    /// Since when that pull has not been able to proceed.
    pub(super) pull_stalled_since: Option<Timestamp>,
    /// The number of divided feeds of which the cluster has no replicas.
    pub(super) idle_feeds: usize,
}

/// A cluster's progress with a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stage {
    /// The version is not applied yet, with the reason if there is one.
    Pending(String),
    /// The version is applied, but this feed is not available.
    Unavailable(String),
    /// The version has no directory or values file for the cluster, or Flux still runs there. It keeps what it has and is not waited for.
    Held,
    Available,
}

impl Member {
    /// Returns the clusters that a Subscription is bound to, sorted by name.
    pub(super) fn all(
        subscription: &Value,
        all_bases: &[Arc<Value>],
        all_descriptions: &[Arc<DescriptionRow>],
        cluster: &dyn Fn(&str, &str) -> Option<Arc<Value>>,
    ) -> Vec<Self> {
        let mut descriptions: BTreeMap<&str, Vec<Arc<DescriptionRow>>> = BTreeMap::new();
        for description in all_descriptions.iter().filter(|it| !it.state.is_deleting) {
            let in_namespace = descriptions.entry(&description.namespace).or_default();
            in_namespace.push(Arc::clone(description));
        }
        let mut bases: BTreeMap<&str, &Arc<Value>> = BTreeMap::new();
        for base in all_bases.iter().filter(|it| !meta::is_deleting(it)) {
            // If there are several Bases, which should not happen, the newest wins, as in the Subscription's plan.
            let created = |it: &Value| (meta::creation_timestamp(it).to_owned(), meta::name(it).to_owned());
            let newest = bases.entry(meta::namespace(base)).or_insert(base);
            if created(newest) < created(base) {
                *newest = base;
            }
        }
        let status = Subscription::view(subscription).status();
        let mut members: Vec<Self> = status
            .binding_clusters()
            .iter()
            .enumerate()
            .filter_map(|(index, key)| {
                let (namespace, name) = key.split_once('/')?;
                let cluster = cluster(namespace, name)?;
                let base = bases.get(namespace).copied().cloned();
                let progress = base
                    .as_deref()
                    .map(|it| BaseState::of(it).progress())
                    .unwrap_or_default();
                let is_held = meta::annotation(&cluster, fleet_api::recovery::RECOVERED).is_some()
                    && descriptions
                        .get(namespace)
                        .into_iter()
                        .flatten()
                        .any(|it| it.state.is_paused);
                let has_pause = !Pause::all(subscription, &cluster).is_empty();
                let is_paused = is_held || has_pause;
                Some(Self {
                    is_paused,
                    is_held: is_held && !has_pause,
                    updated_at: progress.updated_at,
                    failed_check: progress.failed_check.filter(|_| !is_paused).map(str::to_owned),
                    descriptions: descriptions.get(namespace).cloned().unwrap_or_default(),
                    version: progress.version.map(str::to_owned),
                    wave: progress.wave,
                    waiting_since: progress.waiting_since.filter(|_| !is_paused),
                    last_heartbeat: progress.last_heartbeat.map(str::to_owned),
                    pre_pull: progress.pre_pull.map(str::to_owned),
                    pull_stalled_since: progress.pull_stalled_since,
                    gate: None,
                    is_reachable: clusters::is_ready(&cluster),
                    disconnected_since: None,
                    needs_heartbeat: false,
                    idle_feeds: status
                        .replicas()
                        .iter()
                        .filter(|(_, shares)| shares.at(index) == Some(0))
                        .count(),
                    base,
                    cluster,
                })
            })
            .collect();
        members.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        members
    }

    fn sort_key(&self) -> (&str, &str) {
        (meta::name(&self.cluster), meta::namespace(&self.cluster))
    }

    pub(super) fn name(&self) -> &str {
        meta::name(&self.cluster)
    }

    pub(super) fn is_at(&self, expected: &str) -> bool {
        self.version.as_deref() == Some(expected)
    }

    /// Returns the deployer's message while it waits for Flux to stop.
    pub(super) fn flux_hold(&self) -> Option<&str> {
        self.descriptions
            .iter()
            .find(|it| it.state.notices.awaits_flux)?
            .state
            .reason
            .as_deref()
    }

    /// Returns whether a version has reached the cluster's Descriptions.
    pub(super) fn is_rendered(&self, version: &str) -> bool {
        self.descriptions
            .iter()
            .any(|it| it.state.version.as_deref() == Some(version))
    }

    /// Returns whether the cluster has observed its current Descriptions.
    pub(super) fn has_observed(&self) -> bool {
        !self.descriptions.is_empty() && self.descriptions.iter().all(|it| it.state.is_observed)
    }

    /// Returns whether the cluster has sent a heartbeat since the first call. The timestamps come from the cluster's
    /// clock, so they are only compared with each other.
    pub(super) fn has_new_heartbeat(&mut self) -> bool {
        let cluster = ManagedCluster::view(&self.cluster);
        let latest = cluster.status().last_observed_time();
        let is_new = latest
            .is_none_or(|latest| self.last_heartbeat.get_or_insert_with(|| latest.to_owned()) != latest);
        self.needs_heartbeat = !is_new && cluster.has_feature(proxies::METERED_FEATURE);
        is_new
    }

    /// Returns the patch that requests a heartbeat, if one is needed and not yet requested.
    pub(super) fn heartbeat_request(&self) -> Option<Action> {
        if !self.needs_heartbeat || clusters::owes_heartbeat(&self.cluster) {
            return None;
        }
        let latest = ManagedCluster::view(&self.cluster)
            .status()
            .last_observed_time()?;
        let patch = json!({"metadata": {"annotations": {annotations::HEARTBEAT_REQUEST: latest}}});
        Some(Action::patch(&clusters::MANAGED_CLUSTERS, &self.cluster, patch))
    }

    /// Returns the progress of the cluster's Descriptions with a version.
    pub(super) fn stage(&self, expected: &str, index: &Index) -> Stage {
        let state = BaseState::of(self.base.as_deref().unwrap_or(&Value::Null));
        let blocked = state.blocked();
        if state.held_version() == Some(expected) || self.flux_hold().is_some() {
            return Stage::Held;
        }
        // There is one Description for charts and one for all other feeds. A directory always has the second.
        let is_needed = |is_helm: bool| {
            if resolver::varies_by_cluster(&index.feeds) {
                return !is_helm;
            }
            index
                .feeds
                .iter()
                .any(|it| it.is_chart() == is_helm && resolver::is_object(it))
        };
        let is_missing = |is_helm: bool| {
            is_needed(is_helm) && self.descriptions.iter().all(|it| it.state.is_helm != is_helm)
        };
        if is_missing(true) || is_missing(false) {
            return Stage::Pending(blocked.unwrap_or("its Description does not exist yet").to_owned());
        }
        for description in self.descriptions.iter().map(|it| &it.state) {
            if description.version.as_deref() != Some(expected) {
                return Stage::Pending(
                    blocked
                        .unwrap_or("its Description has another version")
                        .to_owned(),
                );
            }
            let is_current = description.is_observed;
            if !description.is_success || !is_current {
                let reason = description
                    .reason
                    .as_deref()
                    .filter(|it| is_current && !it.is_empty());
                return Stage::Pending(reason.unwrap_or("the cluster has not applied it").to_owned());
            }
        }
        status::first_unavailable(&self.descriptions, &index.feeds)
            .map_or(Stage::Available, Stage::Unavailable)
    }

    /// Returns the patch that updates the Base's rollout annotations, if they differ.
    pub(super) fn base_patch(&self) -> Option<Action> {
        let base = self.base.as_deref()?;
        let patch = BaseState::of(base).set_progress(&Progress {
            version: self.version.as_deref(),
            wave: self.wave,
            waiting_since: self.waiting_since,
            updated_at: self.updated_at,
            failed_check: self.failed_check.as_deref(),
            last_heartbeat: self.last_heartbeat.as_deref(),
            waiting_for: self.gate.as_ref().map(|it| it.message.as_str()),
            pre_pull: self.pre_pull.as_deref(),
            pull_stalled_since: self.pull_stalled_since,
        })?;
        Some(Action::patch(&apps::BASES, base, patch))
    }
}
