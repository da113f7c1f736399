//! Event handlers that map cache changes to jobs.

mod content;
mod delivery;
mod history;
mod members;
mod subscriptions;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps::Subscription;
use fleet_api::{apps, clusters, kubernetes, labels, payloads, revisions, rollouts};
use k8s_client::controller::Controller;
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::{Delivery, Job};
use crate::index::IndexKey;

/// The delay per bound cluster for batching cluster reports, since each reconcile of a Subscription visits all its
/// clusters. It adds up to 1 ms for 5 clusters and 1 s for 5,000.
const BATCH_DELAY_PER_CLUSTER: Duration = Duration::from_micros(200);

const DELETION: &str = "/metadata/deletionTimestamp";

const FINALIZERS: &str = "/metadata/finalizers";

impl Delivery {
    /// Returns the controller with its handlers, in order of priority.
    pub(super) fn controller(&self, workers: usize) -> Controller<'_, Job, ()> {
        let cache = |resource| self.shared.cache(&resource);
        Controller::for_queue(&self.queue, workers)
            .on_change(cache(fleet_api::teams::TEAMS), |it| {
                if changed(
                    it,
                    &[
                        "/spec",
                        "/metadata/annotations",
                        DELETION,
                        "/status/adminNamespaces",
                    ],
                ) {
                    self.refresh_tenancy();
                }
            })
            .on_change(&self.shared.team_namespaces, |_| self.refresh_tenancy())
            .on_change(cache(apps::SUBSCRIPTIONS), |it| self.on_subscription(it))
            .on_later_change(cache(apps::BASES), |it| self.on_base(it))
            .on_later_change(cache(apps::DESCRIPTIONS), |it| self.on_description(it))
            .on_change(cache(apps::MANIFESTS), |it| self.on_template(it, Job::Manifest))
            .on_change(cache(apps::HELM_CHARTS), |it| self.on_template(it, Job::Chart))
            .on_change(cache(apps::HELM_RELEASES), |it| self.on_release(it))
            .on_change(cache(apps::GLOBALIZATIONS), |it| self.on_policy(it))
            .on_change(cache(apps::LOCALIZATIONS), |it| self.on_policy(it))
            .on_change(cache(fleet_api::overrides::OVERRIDES), |it| self.on_override(it))
            .on_change(cache(apps::FEED_INVENTORIES), |it| self.on_inventory(it))
            .on_change(cache(clusters::MANAGED_CLUSTERS), |it| self.on_cluster(it))
            .on_change(cache(kubernetes::NAMESPACES), |it| self.on_namespace(it))
            .on_change(cache(payloads::PAYLOADS), |it| self.on_payload(it))
            .on_change(cache(rollouts::ROLLOUTS), |it| self.on_rollout(it))
            .on_change(cache(kubernetes::SECRETS), |it| self.on_piece(it))
            .on_later_change(cache(revisions::REVISIONS), |it| self.on_record(it))
            .with_background_task(async { self.defer_replay() })
    }

    /// Every object is reconciled at the start, and nearly all of those jobs change nothing. They yield to new edits, and
    /// run by Subscription, the most recently written first.
    fn defer_replay(&self) {
        self.is_replaying.store(false, Ordering::Relaxed);
        let mut indexes = self.indexes();
        // These two kinds are too many for their handlers. All other jobs that those would add come from Subscriptions.
        let bases = self.shared.cache(&apps::BASES).keys().into_iter().map(Job::Base);
        let descriptions = indexes.descriptions.keys(&[IndexKey::NeedsReconcile]);
        for job in bases.chain(descriptions.into_iter().map(Job::Description)) {
            self.queue.add(job);
        }
        let mut groups = Vec::new();
        for subscription in self.shared.cache(&apps::SUBSCRIPTIONS).list() {
            let templates = Vec::from_iter(
                indexes
                    .templates_of(&subscription)
                    .into_iter()
                    .filter_map(|it| it.1),
            );
            let written = templates
                .iter()
                .chain([&subscription])
                .filter_map(|it| meta::resource_version(it).parse::<u64>().ok())
                .max();
            let key = ObjectKey::from_object(&subscription);
            let uid = [IndexKey::Uid(meta::uid(&subscription).to_owned())];
            let mut jobs = vec![Job::Subscription(key.clone())];
            jobs.extend(indexes.bases.keys(&uid).into_iter().map(Job::Base));
            jobs.extend(indexes.descriptions.keys(&uid).into_iter().map(Job::Description));
            jobs.extend([Job::Status(key.clone()), Job::Revisions(key)]);
            jobs.extend(
                templates
                    .iter()
                    .flat_map(|it| [template_job(it), Job::TemplateStatus(ObjectKey::from_object(it))]),
            );
            groups.push((written, jobs));
        }
        groups.sort_by_key(|it| it.0);
        self.queue.defer(groups.into_iter().rev().flat_map(|it| it.1));
    }

    /// Queues Bases whose Descriptions do not show an edit yet.
    fn mark_outdated(&self, bases: BTreeSet<ObjectKey>) {
        for key in bases {
            self.rendering.edited(&key);
            self.queue.add(Job::Base(key));
        }
    }

    /// Returns the Bases with any of these index keys, or none during the replay.
    fn affected_bases(&self, keys: &[IndexKey]) -> BTreeSet<ObjectKey> {
        if self.is_replaying.load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        let indexes = self.indexes();
        indexes.bases.keys(&indexes.base_keys(keys))
    }

    /// Queues every Base of a Subscription.
    pub(super) fn enqueue_bases(&self, subscription: &Value) {
        let uid = IndexKey::Uid(meta::uid(subscription).to_owned());
        for key in self.affected_bases(&[uid]) {
            self.queue.add(Job::Base(key));
        }
    }

    /// Queues the revisions and Rollouts of Subscriptions whose content may have changed.
    pub(super) fn enqueue_rollouts(&self, subscriptions: impl IntoIterator<Item = ObjectKey>) {
        for key in subscriptions {
            self.queue.add(Job::Revisions(key));
        }
    }

    /// Queues the Rollouts that follow the progress of a Base or Description.
    fn enqueue_rollouts_of(&self, object: &Value) {
        let owner = uid_key(object, labels::SUBSCRIPTION_UID);
        let indexes = self.indexes();
        for subscription in indexes.subscriptions.find(&owner) {
            if indexes.has_rollout_state(&ObjectKey::from_object(&subscription)) {
                self.enqueue_batched(&subscription, Job::Revisions);
            }
        }
    }

    pub(super) fn enqueue_subscription(&self, object: &Value, job: fn(ObjectKey) -> Job) {
        let owner = uid_key(object, labels::SUBSCRIPTION_UID);
        for subscription in self.indexes().subscriptions.find(&owner) {
            self.queue.add_after(
                job(ObjectKey::from_object(&subscription)),
                self.summary_delay(&subscription),
            );
        }
    }

    /// Requeues the jobs that wait for a change in the clusters of these Subscriptions.
    fn enqueue_waiting<'a>(&self, subscriptions: impl IntoIterator<Item = &'a str>) {
        for uid in subscriptions {
            let jobs = self.waits.take(uid);
            let owner = IndexKey::Uid(uid.to_owned());
            for subscription in self.indexes().subscriptions.find(&owner) {
                for job in &jobs {
                    self.queue.add_after(job.clone(), batch_delay(&subscription));
                }
            }
        }
    }

    /// Like [`batch_delay`], for jobs that only summarize the clusters.
    pub(super) fn summary_delay(&self, subscription: &Value) -> Duration {
        self.summaries.locked().delay(subscription, Instant::now())
    }

    /// Queues a job for a Subscription, with a delay that batches its clusters' reports.
    pub(super) fn enqueue_batched(&self, subscription: &Value, job: fn(ObjectKey) -> Job) {
        self.queue.add_after(
            job(ObjectKey::from_object(subscription)),
            batch_delay(subscription),
        );
    }
}

/// Returns how long to batch the reports of a Subscription's clusters.
fn batch_delay(subscription: &Value) -> Duration {
    let bound = Subscription::view(subscription).status().binding_clusters().len();
    BATCH_DELAY_PER_CLUSTER.saturating_mul(u32::try_from(bound).unwrap_or(u32::MAX))
}

fn uid_key(object: &Value, key: &str) -> IndexKey {
    IndexKey::Uid(meta::label(object, key).unwrap_or_default().to_owned())
}

fn template_job(template: &Value) -> Job {
    let key = ObjectKey::from_object(template);
    if meta::kind(template) == distribution::feed::HELM_CHART {
        Job::Chart(key)
    } else {
        Job::Manifest(key)
    }
}

/// Returns whether any of these fields, given as JSON pointers, changed.
fn changed(change: &Change, fields: &[&str]) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => fields.iter().any(|field| {
            let [old, new] =
                [old, new].map(|it| field.split('/').skip(1).try_fold(&**it, |it, key| it.get(key)));
            old != new
        }),
        (None, _) | (_, None) => true,
    }
}

/// Returns whether any of these annotations changed.
fn annotated(change: &Change, keys: &[&str]) -> bool {
    keys.iter()
        .any(|key| differs(change, |it| meta::annotation(it, key).map(str::to_owned)))
}

/// Returns whether `view` differs between the old and the new object.
fn differs<'a, T: PartialEq>(change: &'a Change, view: impl Fn(&'a Value) -> T) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => view(old) != view(new),
        (None, _) | (_, None) => true,
    }
}

fn is_deleting(object: &Value) -> bool {
    meta::is_deleting(object)
}
