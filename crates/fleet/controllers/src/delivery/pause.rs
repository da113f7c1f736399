//! Follows the pauses of ManagedClusters and Subscriptions; [`distribution::pause`] decides.

use distribution::rollout::sync_windows;
use fleet_api::base_state::BaseState;
use std::collections::BTreeMap;

use distribution::pause::{Pauses, plan_expiry};
use fleet_api::pause::Pause;
use fleet_api::{apps, reasons};
use k8s_client::{Change, ObjectKey, Outcome};
use machinery::{ApiResource, meta};
use serde_json::Value;

use super::indexes::subscription_key;
use super::{Delivery, Job};
use crate::index::IndexKey;

impl Delivery {
    /// Returns the pauses that concern a Base or Description.
    pub(super) fn pauses_of(&self, object: &Value) -> Pauses {
        let (subscription, cluster) = (
            self.subscription_of(object),
            self.clusters_of(meta::namespace(object)).pop(),
        );
        let owner = subscription
            .as_ref()
            .map(|it| self.tenancy().owner(meta::namespace(it)));
        Pauses::new(
            &subscription.unwrap_or_default(),
            &owner.unwrap_or_default(),
            &cluster.unwrap_or_default(),
        )
    }

    pub(super) fn sync_windows_patch(&self, description: &Value) -> Option<distribution::Action> {
        sync_windows::applies_to(description).then_some(())?;
        let (subscription, cluster) = (
            self.subscription_of(description)?,
            self.clusters_of(meta::namespace(description)).pop()?,
        );
        let rollouts = self.indexes().rollouts.find(&subscription_key(
            meta::namespace(&subscription),
            meta::name(&subscription),
        ));
        let base = self.shared.cache(&apps::BASES).get(
            Some(meta::namespace(description)),
            &meta::controller(description)?.name,
        );
        let wave = base.and_then(|it| BaseState::of(&it).progress().wave);
        sync_windows::patch(description, &rollouts, &cluster, wave)
    }

    pub(super) fn on_cluster_pause(&self, change: &Change) {
        let [old, new] = [&change.old, &change.new].map(|it| Pause::of_cluster(it.as_deref()?));
        if old != new {
            self.queue.add(Job::ClusterPause(change.key.clone()));
            for key in self
                .shared
                .cache(&apps::DESCRIPTIONS)
                .namespace_keys(&change.key.namespace)
            {
                self.queue.add(Job::Description(key));
            }
        }
    }

    pub(super) fn on_subscription_pauses(&self, change: &Change) {
        let [old, new] = [&change.old, &change.new]
            .map(|it| BTreeMap::from_iter(Pause::of_subscription(it.as_deref().unwrap_or_default())));
        if old == new {
            return;
        }
        self.queue.add(Job::SubscriptionPauses(change.key.clone()));
        self.enqueue_rollouts([change.key.clone()]);
        let uid = IndexKey::Uid(meta::uid(change.object()).to_owned());
        for key in self.indexes().descriptions.keys(&[uid]) {
            if old.get(&*key.namespace) != new.get(&*key.namespace) {
                self.queue.add(Job::Description(key));
            }
        }
    }

    pub(super) async fn expire_pauses(&self, resource: &ApiResource, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(resource).get_key(key) else {
            return Outcome::Done;
        };
        let plan = plan_expiry(resource, &object, self.shared.env.now());
        self.execute(&object, reasons::FAILED_SYNCED, plan).await
    }
}
