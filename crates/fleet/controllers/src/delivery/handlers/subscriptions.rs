//! Handles changes of Subscriptions and their FeedInventories.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::Feed;
use distribution::feed::obsolete;
use fleet_api::apps::Subscription;
use fleet_api::resolver::Resolver;
use fleet_api::{annotations, apps, retention, revisions};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::{DELETION, FINALIZERS, annotated, changed, differs, template_job};
use crate::delivery::template_status;
use crate::delivery::{Delivery, Job};
use crate::index::IndexKey;

/// The Subscription fields that aggregate what its clusters report.
const AGGREGATED_STATUS: [&str; 6] = [
    "/status/availableRevisions",
    "/status/observedRevision",
    "/status/observedGeneration",
    "/status/aggregatedStatuses",
    "/status/completedReleases",
    "/status/conditions",
];

/// How long the labels of a new Subscription's templates wait for its first Base, which changes them again.
const FIRST_BASE_DELAY: Duration = Duration::from_secs(5);

impl Delivery {
    pub(super) fn on_subscription(&self, change: &Change) {
        // A new spec or overrides revision releases the `ApplyLater` overrides that are waiting.
        let is_edit = changed(change, &["/spec"])
            || differs(change, |it| {
                meta::annotation(it, annotations::OVERRIDES_REVISION).map(str::to_owned)
            });
        match (&change.old, &change.new) {
            // A Subscription that is already scheduled when first seen may be in the middle of an edit.
            (None, Some(new)) if Subscription::view(new).status().is_scheduled() => self.settle.edited(new),
            (Some(_), Some(new)) if is_edit => self.settle.edited(new),
            (Some(old), None) => {
                self.settle.forget(old);
                self.summaries.locked().forget(old);
                self.waits.take(meta::uid(old));
                self.values_sources.retain(&Job::Values(change.key.clone()), &[]);
            }
            (Some(_) | None, Some(_)) | (None, None) => {}
        }
        self.handle_change_sets(change);
        let is_release =
            is_edit && meta::annotation(change.object(), annotations::WAITING_OVERRIDES).is_some();
        if change.old.is_some() && (is_release || changed(change, &["/spec/feeds"])) {
            let uid = IndexKey::Uid(meta::uid(change.object()).to_owned());
            let bases = self.indexes().bases.keys(&[uid]);
            self.mark_outdated(bases);
        }
        let fields = ["/spec", DELETION, FINALIZERS];
        let settle_annotation = |it: &Value| meta::annotation(it, annotations::SETTLE).map(str::to_owned);
        let is_urgent = changed(change, &fields) || differs(change, settle_annotation);
        let is_rebound = changed(change, &BINDING);
        let old = change.old.as_deref().filter(|_| is_rebound && !is_urgent);
        let added = old.and_then(|old| added_namespaces(old, change.object()));
        if let Some(added) = &added {
            self.on_added_clusters(change.object(), added);
        } else if is_urgent || is_rebound {
            self.queue.add(Job::Subscription(change.key.clone()));
            self.queue.add(Job::Status(change.key.clone()));
            self.queue.add(Job::Inventory(change.key.clone()));
            self.enqueue_rollouts([change.key.clone()]);
        } else if changed(change, &AGGREGATED_STATUS) || differs(change, fleet_api::change_set::is_frozen) {
            // A write that got no response may land late and overwrite a newer status.
            self.queue.add_after(
                Job::Status(change.key.clone()),
                self.summary_delay(change.object()),
            );
        }
        if is_edit || is_rebound && added.is_none() {
            self.enqueue_bases(change.object());
        }
        if annotated(change, &[annotations::DEPENDS_ON, annotations::KEEP])
            || changed(change, &[DELETION, "/metadata/uid"])
        {
            self.on_order_change(change);
        } else if is_rebound {
            for dependent in self.all_dependents(change.object()) {
                self.enqueue_batched(&dependent, Job::Status);
            }
        }
        if annotated(
            change,
            &[
                annotations::MIN_AVAILABLE,
                annotations::RESCHEDULE,
                annotations::SYNC,
                annotations::HEALTH_CHECKS,
                retention::PERIOD,
                retention::SOURCE_PERIOD,
                retention::DEFAULT_PERIOD,
            ],
        ) {
            self.queue.add(Job::Subscription(change.key.clone()));
            self.enqueue_bases(change.object());
        }
        if differs(change, fleet_api::drops::of) {
            self.enqueue_bases(change.object());
        }
        if is_urgent
            || annotated(change, &[revisions::CURRENT])
            || differs(change, fleet_api::change_set::is_frozen)
        {
            self.wake_drops(&change.key.to_string());
        }
        self.on_subscription_pauses(change);
        self.on_history(change);
        self.on_feeds(change);
    }

    /// Handles the annotations that concern a Subscription's revisions.
    fn on_history(&self, change: &Change) {
        let (subscription, key) = (change.object(), &change.key);
        if annotated(
            change,
            &[
                revisions::REQUEST,
                revisions::CURRENT,
                annotations::APPLIED_OBJECTS,
            ],
        ) {
            self.enqueue_rollouts([key.clone()]);
        }
        // A Base has a revision once it is rendered under that number.
        if change.old.is_some() && annotated(change, &[revisions::CURRENT]) {
            self.enqueue_bases(subscription);
            self.queue
                .add_after(Job::Status(key.clone()), self.summary_delay(subscription));
        }
    }

    /// Handles a change of which templates a Subscription reads.
    fn on_feeds(&self, change: &Change) {
        let (subscription, key) = (change.object(), &change.key);
        let has_other_slots = differs(change, |it| Resolver::new(it).slots());
        if !has_other_slots && !changed(change, &["/spec/feeds"]) && !meta::is_deleting(subscription) {
            return;
        }
        let feeds =
            |state: &Option<Arc<Value>>| state.as_deref().map(Feed::all_from_spec).unwrap_or_default();
        let (old, new) = (feeds(&change.old), feeds(&change.new));
        let is_deleted = change.new.as_deref().is_none_or(meta::is_deleting);
        let kept = if is_deleted { &[] } else { &*new };
        let mut affected = [obsolete(&old, kept), obsolete(kept, &old)].concat();
        if !self.drop_waits.is_empty() {
            affected
                .iter()
                .for_each(|it| self.wake_drops(&it.identity_text()));
        }
        if let Some(before) = change.old.as_deref().filter(|_| has_other_slots && !is_deleted) {
            affected.extend(
                new.iter()
                    .filter(|it| Resolver::new(before).owns(it) != Resolver::new(subscription).owns(it)),
            );
            self.settle.edited(subscription);
            let bases = self
                .indexes()
                .bases
                .keys(&[IndexKey::Uid(meta::uid(subscription).to_owned())]);
            self.mark_outdated(bases);
            for job in [Job::Subscription, Job::Status, Job::Inventory] {
                self.queue.add(job(key.clone()));
            }
            self.enqueue_rollouts([key.clone()]);
        }
        // A template's deletion, labels and status depend on its users.
        let is_new =
            old.is_empty() && !is_deleted && !Subscription::view(subscription).status().is_scheduled();
        let mut indexes = self.indexes();
        let templates = indexes.templates();
        for template in affected.into_iter().flat_map(|it| templates.all(it)) {
            let template = &template.get();
            self.enqueue_template_status(template, template_status::delay(subscription));
            if is_new && !meta::is_deleting(template) {
                self.queue.add_after(template_job(template), FIRST_BASE_DELAY);
            } else {
                self.queue.add(template_job(template));
            }
        }
    }

    /// Handles a binding that only gained clusters. Visiting all Bases for each cluster that joins would take quadratic
    /// time, so the jobs that do are batched.
    fn on_added_clusters(&self, subscription: &Value, added: &BTreeSet<&str>) {
        for job in [Job::Subscription, Job::Inventory] {
            self.enqueue_batched(subscription, job);
        }
        let key = ObjectKey::from_object(subscription);
        if self.indexes().has_rollout_state(&key) {
            self.enqueue_batched(subscription, Job::Revisions);
        }
        self.queue
            .add_after(Job::Status(key), self.summary_delay(subscription));
        let uid = meta::uid(subscription);
        let bases = self.indexes().bases.keys(&[IndexKey::Uid(uid.to_owned())]);
        for key in bases.into_iter().filter(|it| added.contains(&*it.namespace)) {
            self.queue.add(Job::Base(key));
        }
        self.enqueue_waiting([uid]);
    }

    pub(super) fn on_inventory(&self, change: &Change) {
        self.queue.add(Job::Inventory(change.key.clone()));
        if !differs(change, |it| it["spec"].clone()) {
            return;
        }
        let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&change.key) else {
            return;
        };
        if change.old.is_some() {
            self.settle.edited(&subscription);
        }
        self.enqueue_bases(&subscription);
    }
}

/// Returns the cluster namespaces that a Subscription has gained, unless the other clusters' part of its binding changed.
fn added_namespaces<'a>(old: &'a Value, new: &'a Value) -> Option<BTreeSet<&'a str>> {
    let [old, new] = [old, new].map(|it| Subscription::view(it).status());
    let mut added = BTreeSet::from_iter(new.bound_namespaces());
    let is_kept = old.bound_namespaces().all(|it| added.remove(it));
    let is_same = old.replicas() == new.replicas() && old.spec_hash() == new.spec_hash();
    (is_kept && !added.is_empty() && is_same).then_some(added)
}

/// The Subscription fields that the scheduler writes.
const BINDING: [&str; 3] = ["/status/bindingClusters", "/status/replicas", "/status/specHash"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_binding_that_just_grows_spares_the_other_clusters() {
        let bound = |clusters: &[&str], hash: u8, shares: &[u8]| json!({"status": {"bindingClusters": clusters, "specHash": hash, "replicas": {"web": shares}}});
        let old = bound(&["a/a", "c/c"], 1, &[]);
        for (new, expected) in [
            (bound(&["a/a", "b/b", "c/c"], 1, &[]), Some(["b"].into())),
            (bound(&["a/a", "b/b"], 1, &[]), None),
            (bound(&["c/c", "a/a"], 1, &[]), None),
            (bound(&["a/a", "b/b", "c/c"], 2, &[]), None),
            (bound(&["a/a", "b/b", "c/c"], 1, &[1, 1, 1]), None),
        ] {
            assert_eq!(added_namespaces(&old, &new), expected, "{new}");
        }
    }
}
