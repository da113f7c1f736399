//! Holds a cluster's content while another Subscription must go first, and requeues it when that one changes.
//!
//! Whether a dependency is at its newest version is decided by rendering it. So the answer depends neither on the order
//! of reconciles nor on anything that a restart loses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use distribution::labels::{base_name, suffix};
use distribution::ordering::dependencies::{self, Graph, InCluster};
use distribution::render::terms;
use distribution::revision::version::Version;
use distribution::rollout;
use distribution::rows::BaseRow;
use fleet_api::apps::{Description, Subscription};
use fleet_api::feed::Feed;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::roots::{RequiredState, Requirement};
use fleet_api::{apps, labels, retention};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::indexes::{lookup, subscription_key};
use super::rollout::BaseSource;
use super::{Delivery, Job};
use crate::index::IndexKey;

/// Batches the wake-ups of a job that waits in many clusters.
pub(super) const WAKE_DELAY: Duration = Duration::from_millis(200);

pub(super) fn wait_key(subscription_uid: &str, cluster_namespace: &str) -> String {
    format!("{subscription_uid}/{cluster_namespace}")
}

impl Delivery {
    pub(super) fn with_graph<T>(&self, read: impl FnOnce(Graph<'_>) -> T) -> T {
        let all = self.shared.cache(&apps::SUBSCRIPTIONS);
        read(Graph {
            get: &|namespace, name| all.get(Some(namespace), name),
            tenancy: &self.tenancy(),
        })
    }

    /// Returns why a Base must keep its Descriptions for now. `has_changes` tells whether its content is new.
    pub(super) fn order_hold(
        &self,
        base: &Value,
        subscription: &Value,
        has_changes: impl FnOnce() -> bool,
    ) -> Option<String> {
        let (namespace, job) = (meta::namespace(base), Job::Base(ObjectKey::from_object(base)));
        if meta::is_deleting(base) {
            return self.remaining_dependent(subscription, namespace, &job);
        }
        let is_independent =
            !dependencies::has_any(subscription) && self.requirements(subscription, namespace).is_empty();
        if is_independent || self.is_rolling_back(base, subscription) || !has_changes() {
            return None;
        }
        self.unmet_dependency(subscription, namespace, &job)
    }

    pub(super) fn is_rolling_back(&self, base: &Value, subscription: &Value) -> bool {
        let all = self.indexes().rollouts.find(&subscription_key(
            meta::namespace(subscription),
            meta::name(subscription),
        ));
        rollout::active(&all)
            .is_some_and(|it| Rollout::view(it).status().phase() == RolloutPhase::RollingBack)
            && !self.descriptions_of(base).is_empty()
    }

    /// Returns which dependency a Subscription's new content is waiting for in a cluster.
    pub(super) fn unmet_dependency(
        &self,
        subscription: &Value,
        namespace: &str,
        job: &Job,
    ) -> Option<String> {
        let all = match self.with_graph(|it| it.dependencies(subscription)) {
            Ok(all) => all,
            Err(problem) => return Some(problem.to_string()),
        };
        self.first_unmet(&all, &[], namespace, job)
            .or_else(|| self.unmet_requirement(subscription, namespace, job))
    }

    /// Returns what a cluster's variant requires now. Like the annotation, that is read from the newest revision, because an
    /// earlier one may name applications that are gone.
    fn requirements(&self, subscription: &Value, namespace: &str) -> Vec<Requirement> {
        let feeds = Vec::from_iter(
            Feed::all_from_spec(subscription)
                .into_iter()
                .filter(|it| fleet_api::resolver::varies_by_cluster(std::slice::from_ref(it))),
        );
        let Some(cluster) = feeds.first().and_then(|_| self.clusters_of(namespace).pop()) else {
            return Vec::new();
        };
        let templates = self.indexes().templates_for(subscription, feeds);
        let mut all = terms::requirements(
            &BaseSource::Current.templates(&templates),
            &cluster,
            &self.render_cache.current(),
        )
        .unwrap_or_default();
        let has_content = |base: Arc<Value>| {
            self.descriptions_of(&base)
                .iter()
                .any(|it| !Description::view(it).spec().raw().is_empty())
        };
        if all.iter().any(|it| it.initially) && self.base_in(subscription, namespace).is_some_and(has_content)
        {
            all.retain(|it| !it.initially);
        }
        all
    }

    fn unmet_requirement(&self, subscription: &Value, namespace: &str, job: &Job) -> Option<String> {
        let (all, mut by_name) = (
            self.requirements(subscription, namespace),
            BTreeMap::<_, Vec<_>>::new(),
        );
        for it in &all {
            by_name.entry(&*it.subscription).or_default().push(&it.state);
        }
        by_name.into_iter().find_map(|(name, states)| {
            let key = ObjectKey::new(meta::namespace(subscription), name);
            self.dependency_waits.begin(&key.to_string(), job);
            let Some(dependency) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key) else {
                // An undo may restore a revision from before a rename.
                return retention::undone(subscription)
                    .is_none()
                    .then(|| dependencies::Problem::Missing(key.to_string()).to_string());
            };
            let unmet = self.first_unmet(&[dependency], &states, namespace, job);
            if unmet.is_none() {
                self.dependency_waits.end(&key.to_string(), job);
            }
            unmet
        })
    }

    fn first_unmet(
        &self,
        all: &[Arc<Value>],
        required: &[&RequiredState],
        namespace: &str,
        job: &Job,
    ) -> Option<String> {
        self.wait_for_first(all, namespace, job, |dependency, base| {
            let Some(cluster) = self.clusters_of(namespace).pop() else {
                return Some("the cluster is not known".to_owned());
            };
            let state = InCluster {
                subscription: dependency,
                cluster: &cluster,
                required,
                base,
                descriptions: &base.map(|it| self.descriptions_of(it)).unwrap_or_default(),
                is_newest: &|base| self.is_newest(base, dependency),
            };
            state.unmet()
        })
    }

    /// Returns which dependent must leave a cluster before a Subscription may.
    pub(super) fn remaining_dependent(
        &self,
        subscription: &Value,
        namespace: &str,
        job: &Job,
    ) -> Option<String> {
        let mut all = self.dependents(subscription);
        all.retain(|dependent| self.with_graph(|it| it.delays_removal(dependent, subscription)));
        self.wait_for_first(&all, namespace, job, |dependent, base| {
            self.descriptions_of(base?).first()?;
            Some(format!(
                "waiting for the removal of Subscription {}, which depends on it",
                meta::namespaced_name(dependent)
            ))
        })
    }

    /// Describes the clusters that a Subscription no longer selects, but stays in for its dependents.
    pub(super) fn held_for_dependents(&self, subscription: &Value, bases: &[Arc<BaseRow>]) -> Option<String> {
        self.dependents(subscription).first()?;
        let (bound, job) = (
            BTreeSet::from_iter(Subscription::view(subscription).status().bound_namespaces()),
            Job::Status(ObjectKey::from_object(subscription)),
        );
        let mut causes = distribution::status::Causes::default();
        for base in bases.iter().filter(|it| !bound.contains(&*it.namespace)) {
            if let Some(reason) = self.remaining_dependent(subscription, &base.namespace, &job) {
                causes.add(
                    &format!("no longer selected, but still running and not monitored: {reason}"),
                    &base.cluster,
                );
            }
        }
        Some(causes.to_text(bases.len())).filter(|it| !it.is_empty())
    }

    /// Returns the first objection that `check` has to a Subscription and its Base, and requeues `job` when those change.
    fn wait_for_first(
        &self,
        subscriptions: &[Arc<Value>],
        namespace: &str,
        job: &Job,
        check: impl Fn(&Value, Option<&Value>) -> Option<String>,
    ) -> Option<String> {
        subscriptions.iter().find_map(|subscription| {
            let key = wait_key(meta::uid(subscription), namespace);
            self.dependency_waits.begin(&key, job);
            let base = self.base_in(subscription, namespace);
            let objection = check(subscription, base.as_deref());
            if objection.is_none() {
                self.dependency_waits.end(&key, job);
            }
            objection
        })
    }

    pub(super) fn base_in(&self, subscription: &Value, namespace: &str) -> Option<Arc<Value>> {
        let bases = self.shared.cache(&apps::BASES);
        let (name, uid) = (meta::name(subscription), meta::uid(subscription));
        let is_own = |it: &Arc<Value>| meta::label(it, labels::SUBSCRIPTION_UID) == Some(uid);
        let usual = base_name(name, &suffix(&[uid, namespace], 0));
        bases.get(Some(namespace), &usual).filter(is_own).or_else(|| {
            // Reading a Base decodes it.
            let keys = self.indexes().bases.keys(&[IndexKey::Uid(uid.to_owned())]);
            keys.iter()
                .filter(|it| it.namespace == namespace)
                .filter_map(|it| bases.get_key(it))
                .find(is_own)
        })
    }

    fn is_newest(&self, base: &Value, subscription: &Value) -> bool {
        let templates = self.indexes().templates_of(subscription);
        let source = self.base_source(base, Some(subscription));
        let is_assigned = match &source {
            BaseSource::Current => true,
            BaseSource::Version(version) => {
                let newest = Version::current(
                    subscription,
                    &lookup(&templates),
                    &self.versioned_overrides(subscription),
                );
                newest.is_ok_and(|it| it.name() == version.name())
            }
            BaseSource::Held(_) => false,
        };
        is_assigned && self.is_rendered(base, subscription, &source)
    }

    /// Returns whether the Descriptions of a Base hold the content that it is to be rendered from.
    pub(super) fn is_rendered(&self, base: &Value, subscription: &Value, source: &BaseSource) -> bool {
        let templates = self.indexes().templates_of(subscription);
        !self.change_set_state(subscription).is_frozen() && {
            let rendered = source.templates(&templates);
            let effective = self.effective_overrides(base, subscription, &rendered, source.version());
            self.changed_feeds(base, subscription, &rendered, &effective)
                .is_empty()
        }
    }

    fn dependents(&self, subscription: &Value) -> Vec<Arc<Value>> {
        self.indexes().subscriptions.find(&subscription_key(
            meta::namespace(subscription),
            meta::name(subscription),
        ))
    }

    /// Requeues what waits for the Subscription of a Base or Description in that cluster.
    pub(super) fn wake_waiting(&self, object: &Value) {
        let uid = meta::label(object, labels::SUBSCRIPTION_UID).unwrap_or_default();
        for job in self
            .dependency_waits
            .take(&wait_key(uid, meta::namespace(object)))
        {
            self.queue.add_after(job, WAKE_DELAY);
        }
    }

    /// Returns the Subscriptions that depend on one, directly or indirectly.
    pub(super) fn all_dependents(&self, subscription: &Value) -> Vec<Arc<Value>> {
        let (mut next, mut seen, mut found) = (self.dependents(subscription), BTreeSet::new(), Vec::new());
        while let Some(it) = next.pop() {
            if seen.insert(ObjectKey::from_object(&it)) {
                next.extend(self.dependents(&it));
                found.push(it);
            }
        }
        found
    }

    /// Requeues what a change of a Subscription's existence or dependencies can release or block.
    pub(super) fn on_order_change(&self, change: &Change) {
        for job in self.dependency_waits.take(&change.key.to_string()) {
            self.queue.add_after(job, WAKE_DELAY);
        }
        let mut affected = self.all_dependents(change.object());
        if !affected.is_empty() || change.states().any(dependencies::has_any) {
            affected.extend(change.new.clone());
        }
        let all = self.shared.cache(&apps::SUBSCRIPTIONS);
        let earlier = change.old.iter().flat_map(|it| dependencies::direct(it));
        affected.extend(earlier.filter_map(|(namespace, name)| all.get(Some(namespace), name)));
        for subscription in &affected {
            self.enqueue_bases(subscription);
            self.enqueue_batched(subscription, Job::Subscription);
            self.enqueue_batched(subscription, Job::Status);
            self.enqueue_rollouts([ObjectKey::from_object(subscription)]);
        }
    }
}
