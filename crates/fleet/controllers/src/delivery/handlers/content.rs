//! Handles changes of templates and overrides.

use distribution::Feed;
use fleet_api::apps::{Globalization, OverridePolicy};
use fleet_api::overrides::Override;
use fleet_api::resolver::Resolver;
use fleet_api::{annotations, apps, labels};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::{DELETION, FINALIZERS, annotated, changed, differs, is_deleting};
use crate::delivery::indexes::feed_key;
use crate::delivery::template_status;
use crate::delivery::{Delivery, Job};
use crate::index::IndexKey;

impl Delivery {
    pub(super) fn on_template(&self, change: &Change, job: fn(ObjectKey) -> Job) {
        // Both jobs visit every cluster, and each of their own writes queues them again.
        let feed = Feed::from_template(change.object()).map(|it| feed_key(&it));
        let all = feed.map_or_else(Vec::new, |it| self.indexes().subscriptions.find(&it));
        let (users, strangers): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|it| Resolver::new(it).reads(change.object()));
        let delay = users
            .iter()
            .map(|it| self.summary_delay(it))
            .max()
            .unwrap_or_default();
        if changed(change, &[DELETION, FINALIZERS, "/metadata/uid"]) {
            self.queue.add(job(change.key.clone()));
        } else {
            self.queue.add_after(job(change.key.clone()), delay);
        }
        if annotated(change, &[annotations::STATUS]) {
            let delay = users
                .iter()
                .map(|it| template_status::delay(it))
                .fold(delay, Ord::max);
            self.enqueue_template_status(change.object(), delay);
        }
        self.handle_change_sets(change);
        // The labels that list a template's users do not affect those users.
        let view = |it: &Value| {
            let status = (it["status"].clone(), is_deleting(it));
            (
                it["template"].clone(),
                it["spec"].clone(),
                status,
                Feed::from_template(it),
                delivered_metadata(it),
            )
        };
        if differs(change, view) {
            let states = [&change.old, &change.new].into_iter().flatten();
            let feeds: Vec<IndexKey> = states
                .filter_map(|it| Feed::from_template(it))
                .map(|feed| feed_key(&feed))
                .collect();
            let mut bases = self.affected_bases(&feeds);
            let indexes = self.indexes();
            let mut subscriptions = indexes.subscriptions.keys(&feeds);
            // Another application's edit must neither delay these nor touch their status.
            for stranger in &strangers {
                subscriptions.remove(&ObjectKey::from_object(stranger));
                let uid = IndexKey::Uid(meta::uid(stranger).to_owned());
                for key in indexes.bases.keys(&[uid]) {
                    bases.remove(&key);
                }
            }
            let cache = self.shared.cache(&apps::SUBSCRIPTIONS);
            subscriptions
                .iter()
                .filter_map(|it| cache.get_key(it))
                .for_each(|it| self.settle.edited(&it));
            // Resolving a chart's version range unblocks a Base just before its Description has the new version.
            let is_edit = changed(change, &["/template", "/spec", "/status/overrideVersions"])
                || differs(change, fleet_api::chart_version::is_pending);
            for key in bases {
                if is_edit {
                    self.rendering.edited(&key);
                }
                self.queue.add(Job::Base(key));
            }
            // A Subscription reports its missing templates.
            let existence_changed = differs(change, |it| (is_deleting(it), it["status"]["phase"].clone()));
            for key in subscriptions {
                if existence_changed {
                    self.queue.add(Job::Subscription(key.clone()));
                }
                if existence_changed || is_edit {
                    self.queue.add(Job::Status(key.clone()));
                }
                self.queue.add(Job::Revisions(key.clone()));
                self.queue.add(Job::Inventory(key));
            }
            if differs(change, |it| meta::uid(it).to_owned()) {
                for key in indexes.localizations.keys(&feeds) {
                    self.queue.add(Job::Policy(key));
                }
                for key in indexes.globalizations.keys(&feeds) {
                    self.queue.add(Job::Policy(key));
                }
            }
        }
    }

    /// Handles an override. `ApplyNow` counts as an edit for the feed's users. With `ApplyLater`, the default, their
    /// Bases only record it as waiting.
    pub(super) fn on_policy(&self, change: &Change) {
        if change.new.is_some() {
            self.queue.add(Job::Policy(change.key.clone()));
        }
        self.handle_change_sets(change);
        let is_generated = distribution::dividing::division::is_generated(change.object());
        if is_generated && let Some(owner) = meta::controller(change.object()) {
            self.queue
                .add(Job::Base(ObjectKey::new(&*change.key.namespace, owner.name)));
        }
        if is_generated || !differs(change, |it| (it["spec"].clone(), is_deleting(it))) {
            return;
        }
        for state in change.states() {
            let feed = feed_key(&Globalization::view(state).target());
            // Regardless of its policy, it may be part of a revision, and a Rollout delivers a Globalization in waves.
            let users = self.indexes().subscriptions.keys(std::slice::from_ref(&feed));
            self.enqueue_rollouts(users);
            if Globalization::view(state).spec().override_policy() == OverridePolicy::ApplyNow {
                continue;
            }
            // Skip Bases without a Subscription: they cannot defer an override, so a reconcile would apply it.
            if change.key.namespace.is_empty() {
                for base in self
                    .indexes()
                    .bases_with(&feed)
                    .iter()
                    .filter(|it| it.subscription_uid.is_some())
                {
                    self.queue
                        .add(Job::Base(ObjectKey::new(&*base.namespace, &*base.name)));
                }
            } else {
                let bases = self
                    .shared
                    .cache(&apps::BASES)
                    .list_namespace(&change.key.namespace);
                for base in bases
                    .iter()
                    .filter(|it| meta::label(it, labels::SUBSCRIPTION_UID).is_some())
                {
                    self.queue.add(Job::Base(ObjectKey::from_object(base)));
                }
            }
        }
        let states = [&change.old, &change.new].into_iter().flatten();
        let immediate =
            states.filter(|it| Globalization::view(it).spec().override_policy() == OverridePolicy::ApplyNow);
        let feeds: Vec<IndexKey> = immediate
            .map(|it| feed_key(&Globalization::view(it).target()))
            .collect();
        self.edited(&feeds);
        let keys = self.indexes().base_keys(&feeds);
        let mut bases = self.indexes().bases.keys(&keys);
        bases.retain(|key| change.key.namespace.is_empty() || change.key.namespace == key.namespace);
        self.mark_outdated(bases);
        for feed in &feeds {
            for subscription in self.indexes().subscriptions.find(feed) {
                self.enqueue_batched(&subscription, Job::Status);
            }
        }
    }

    pub(super) fn on_override(&self, change: &Change) {
        self.handle_change_sets(change);
        if !changed(change, &["/spec", DELETION]) {
            return;
        }
        for state in change.states() {
            let key = ObjectKey::new(
                &*change.key.namespace,
                Override::view(state).spec().subscription(),
            );
            let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key) else {
                continue;
            };
            if Override::view(state).spec().values_from().is_present() {
                self.queue.add(Job::Values(key.clone()));
            }
            self.settle.edited(&subscription);
            let bases = self
                .indexes()
                .bases
                .keys(&[IndexKey::Uid(meta::uid(&subscription).to_owned())]);
            self.mark_outdated(bases);
            self.enqueue_batched(&subscription, Job::Status);
            self.enqueue_rollouts([key]);
        }
    }
}

/// The labels and annotations that a HelmChart is delivered with. Those of a Manifest are in its template.
fn delivered_metadata(template: &Value) -> Option<[Value; 2]> {
    (meta::kind(template) == distribution::feed::HELM_CHART).then(|| {
        let mut labels = meta::labels(template).cloned().unwrap_or_default();
        labels.retain(|key, value| !distribution::labels::is_reference_label(key, value));
        [labels.into(), template["metadata"]["annotations"].clone()]
    })
}
