//! Resolves a Subscription's Overrides with the Secrets and ConfigMaps that they take values from.

use std::sync::Arc;

use distribution::overrides::scoped;
use distribution::overrides::values_from::{self, Lookup, Source};
use fleet_api::apps;
use k8s_client::{ObjectKey, Outcome};
use serde_json::Value;

use super::{Delivery, Job};
use crate::object_watches::Reference;

fn reference(source: &Source<'_>) -> Reference {
    (
        source.resource.clone(),
        ObjectKey::new(source.namespace, source.name),
    )
}

impl Delivery {
    pub(super) async fn sync_values(&self, key: ObjectKey) -> Outcome {
        let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key) else {
            self.values_sources.retain(&Job::Values(key), &[]);
            return Outcome::Done;
        };
        self.values_sources
            .retain(&Job::Values(key.clone()), &self.values_references(&subscription));
        self.load_values(&subscription).await;
        self.enqueue_bases(&subscription);
        self.enqueue_rollouts([key]);
        Outcome::Done
    }

    fn values_references(&self, subscription: &Value) -> Vec<Reference> {
        let overrides = self.indexes().overrides_of(subscription);
        let sources = overrides
            .iter()
            .flat_map(|it| values_from::sources(it).unwrap_or_default());
        sources.map(|it| reference(&it)).collect()
    }

    /// Waits until the sources are cached. Call this before taking a snapshot.
    pub(super) async fn load_values(&self, subscription: &Value) {
        let references = self.values_references(subscription);
        if !references.is_empty() {
            let job = Job::Values(ObjectKey::from_object(subscription));
            self.values_sources.set(&self.shared, &job, &references).await;
        }
    }

    pub(super) fn resolved_overrides(&self, subscription: &Value) -> Vec<Arc<Value>> {
        let overrides = self.indexes().overrides_of(subscription);
        scoped::resolve(subscription, &overrides, &|source| {
            let reference = reference(source);
            match self.values_sources.cache(&reference) {
                Some(cache) => cache.get_key(&reference.1).map_or(Lookup::Missing, Lookup::Found),
                None => Lookup::Unreadable,
            }
        })
    }
}
