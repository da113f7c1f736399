//! Handles changes of ManagedClusters and their namespaces.

use fleet_api::clusters::ManagedCluster;
use fleet_api::{annotations, apps, clusters, labels, pause};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::{annotated, changed, differs, is_deleting};
use crate::delivery::{Delivery, Job};
use crate::index::IndexKey;

impl Delivery {
    pub(super) fn on_cluster(&self, change: &Change) {
        self.on_cluster_pause(change);
        if change.old.is_some() && differs(change, crate::delivery::inputs::of_cluster) {
            for key in self
                .shared
                .cache(&apps::BASES)
                .namespace_keys(&change.key.namespace)
            {
                self.queue.add(Job::Base(key));
            }
        }
        // The cluster may have entered or left a Team.
        if change.old.is_some() && changed(change, &["/metadata/labels"]) {
            let bound = self
                .indexes()
                .subscriptions
                .keys(&[IndexKey::Namespace(change.key.namespace.clone())]);
            let tenancy = self.tenancy();
            for key in bound
                .into_iter()
                .filter(|it| tenancy.owner(&it.namespace).bounds().is_some())
            {
                self.queue.add(Job::Subscription(key));
            }
        }
        // A wave may be waiting for this heartbeat.
        if let Some(old) = &change.old
            && changed(change, &["/status/lastObservedTime"])
        {
            let namespace = &change.key.namespace;
            let bases = match ManagedCluster::view(old).status().last_observed_time() {
                Some(last) => {
                    let keys = self
                        .indexes()
                        .bases
                        .keys(&[IndexKey::Heartbeat(namespace.clone(), last.to_owned())]);
                    keys.iter()
                        .filter_map(|it| self.shared.cache(&apps::BASES).get_key(it))
                        .collect()
                }
                None => self.shared.cache(&apps::BASES).list_namespace(namespace),
            };
            bases.iter().for_each(|it| self.enqueue_rollouts_of(it));
        }
        // A cluster that is not ready does not count towards the minimum availability, and a fenced one runs nothing.
        let is_any_waiting = !(self.waits.is_empty() && self.dependency_waits.is_empty());
        if is_any_waiting && differs(change, |it| (readiness(it), clusters::is_fenced(it))) {
            let bases = self.shared.cache(&apps::BASES);
            let owners = bases.list_namespace(&change.key.namespace);
            owners.iter().for_each(|it| self.wake_waiting(it));
            self.enqueue_waiting(
                owners
                    .iter()
                    .filter_map(|it| meta::label(it, labels::SUBSCRIPTION_UID)),
            );
        }
        if differs(change, |it| {
            (readiness(it), is_deleting(it), it["metadata"]["labels"].clone())
        }) || annotated(change, &[annotations::TIME_ZONE, pause::CLUSTER])
        {
            let index_key = IndexKey::Namespace(change.key.namespace.clone());
            let indexes = self.indexes();
            let bound = indexes.subscriptions.keys(&[index_key]);
            self.enqueue_rollouts(bound.into_iter().filter(|it| indexes.has_rollout_state(it)));
        }
        if !differs(change, |it| {
            (readiness(it), is_deleting(it), clusters::is_fenced(it))
        }) {
            return;
        }
        // A cluster that is being deleted does not hold replicas for others.
        if change.new.as_deref().is_some_and(meta::is_deleting) {
            let bases = self.shared.cache(&apps::BASES);
            for base in bases.list_namespace(&change.key.namespace) {
                self.enqueue_subscription(&base, Job::Subscription);
            }
        }
        self.enqueue_deleted_descriptions(&change.key.namespace);
        let index_key = IndexKey::Namespace(change.key.namespace.clone());
        for subscription in self.indexes().subscriptions.find(&index_key) {
            let job = Job::Status(ObjectKey::from_object(&subscription));
            self.queue.add_after(job, self.summary_delay(&subscription));
        }
    }

    fn enqueue_deleted_descriptions(&self, namespace: &str) {
        let terminating = IndexKey::Terminating(namespace.to_owned());
        for key in self.indexes().descriptions.keys(&[terminating]) {
            self.queue.add(Job::Description(key));
        }
    }

    pub(super) fn on_namespace(&self, change: &Change) {
        if differs(change, is_deleting) {
            self.enqueue_deleted_descriptions(&change.key.name);
        }
        if differs(change, |it| (is_deleting(it), it["metadata"]["labels"].clone())) {
            for key in self
                .indexes()
                .subscriptions
                .keys(&[IndexKey::Namespace(change.key.name.clone())])
            {
                self.queue.add(Job::Subscription(key));
            }
        }
    }
}

fn readiness(cluster: &Value) -> Value {
    let ready = machinery::conditions::condition(cluster, fleet_api::reasons::READY);
    ready.map(|it| it["status"].clone()).unwrap_or_default()
}
