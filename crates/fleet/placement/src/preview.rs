//! Predicts which clusters a Subscription is bound to after an edit of it or of the clusters, for confirmations.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::stateful;
use fleet_api::teams::Tenancy;
use serde_json::Value;

use crate::{
    Config, Decision, Fleet, Inventory, InventoryFeed, KeyInterner, Profile, Snapshot, Subscription, decide,
    prune_binding,
};

/// A capacity that exceeds any demand.
pub const UNLIMITED: u32 = 1 << 30;

/// The scheduler, with the clusters as they will be.
#[derive(Debug)]
pub struct Preview<'a> {
    config: Config,
    fleet: Fleet,
    subscriptions: Vec<&'a Value>,
    tenancy: &'a Tenancy,
}

impl<'a> Preview<'a> {
    /// Takes the scheduler's rules and the predecessors from `subscriptions`. Of two ManagedClusters with the same name, the later one counts.
    pub fn new<'v>(
        subscriptions: impl IntoIterator<Item = &'a Value>,
        clusters: impl IntoIterator<Item = &'v Value>,
        tenancy: &'a Tenancy,
    ) -> Self {
        let subscriptions = Vec::from_iter(subscriptions);
        let config = Config::default().with_recorded_rules(subscriptions.iter().copied());
        let fleet = clusters.into_iter().filter_map(|it| config.cluster(it)).collect();
        Self {
            config,
            fleet,
            subscriptions,
            tenancy,
        }
    }

    /// Returns the clusters, as `NAMESPACE/NAME`, that a Subscription with its current status will be bound to.
    pub fn bound(&self, object: &Value) -> BTreeSet<String> {
        let scheduled = self.scheduled(object);
        let bound = fleet_api::apps::Subscription::view(&scheduled)
            .status()
            .binding_clusters();
        bound.iter().map(str::to_owned).collect()
    }

    /// Returns a Subscription with the binding that it will have, at its current totals and with unlimited capacity.
    pub fn scheduled(&self, object: &Value) -> Value {
        let mut scheduled = object.clone();
        let parsed = self.config.subscription(object, &mut KeyInterner::default());
        let Ok(subscription) = parsed.and_then(|it| it.confine(self.tenancy)) else {
            return scheduled;
        };
        let others = self.config.subscriptions(self.subscriptions.iter().copied());
        let subscription = subscription
            .inheriting(others, &self.fleet)
            .unwrap_or(subscription);
        // Another scheduler is assumed to decide as the default one.
        let (default, inventory) = (Profile::new(""), inventory(&subscription));
        let profile = self
            .config
            .profile(&subscription.scheduler_name)
            .unwrap_or(&default);
        let snapshot = Snapshot {
            inventory: Some(&inventory),
            ..Snapshot::new(&subscription, &self.fleet, profile)
        };
        let mut decision = decide(&snapshot).decision;
        let mut predictions = BTreeMap::new();
        if let Decision::Predict(clusters) = &decision {
            let unlimited = vec![Some(UNLIMITED.into()); inventory.feeds.len()];
            predictions.extend(clusters.iter().map(|it| ((*it).clone(), Ok(unlimited.clone()))));
            decision = decide(&Snapshot {
                predictions: &predictions,
                ..snapshot
            })
            .decision;
        }
        let binding = if let Decision::Bind { binding, .. } = decision {
            Some(binding)
        } else {
            prune_binding(&snapshot)
        };
        if let Some(patch) = binding.and_then(|it| it.patch(&subscription.bound)) {
            machinery::patch::merge_patch(&mut scheduled, &patch);
        }
        scheduled
    }
}

/// Returns an inventory with the totals of the current binding.
fn inventory(subscription: &Subscription) -> Inventory {
    let feeds = subscription.feeds.iter().map(|feed| {
        let shares = subscription
            .bound
            .replicas
            .get(&feed.key())
            .filter(|it| !it.is_empty());
        InventoryFeed {
            feed: feed.clone(),
            desired: shares.and_then(|it| u32::try_from(it.iter().sum::<i64>()).ok()),
            requirements: Value::Null,
            pods: Value::Null,
            stateful: stateful::is_stateful_feed(&Value::Null, feed),
        }
    });
    Inventory {
        feeds: feeds.collect(),
    }
}
