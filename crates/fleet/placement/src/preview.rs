//! Predicts which clusters a Subscription is bound to after an edit of it or of the clusters, for confirmations.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::stateful;
use fleet_api::teams::Tenancy;
use serde_json::Value;

use crate::{
    Config, Decision, Fleet, Inventory, InventoryFeed, KeyInterner, Profile, Snapshot, Subscription, decide,
    prune_binding,
};

/// The scheduler, with the clusters as they will be.
#[derive(Debug)]
pub struct Preview<'a> {
    config: Config,
    fleet: Fleet,
    tenancy: &'a Tenancy,
}

impl<'a> Preview<'a> {
    /// Takes the scheduler's rules from `subscriptions`. Of two ManagedClusters with the same name, the later one counts.
    pub fn new<'v>(
        subscriptions: impl IntoIterator<Item = &'v Value>,
        clusters: impl IntoIterator<Item = &'v Value>,
        tenancy: &'a Tenancy,
    ) -> Self {
        let config = Config::default().with_recorded_rules(subscriptions);
        let fleet = clusters.into_iter().filter_map(|it| config.cluster(it)).collect();
        Self {
            config,
            fleet,
            tenancy,
        }
    }

    /// Returns the clusters, as `NAMESPACE/NAME`, that a Subscription with its current status will be bound to.
    pub fn bound(&self, object: &Value) -> BTreeSet<String> {
        let current = || {
            fleet_api::apps::Subscription::view(object)
                .status()
                .binding_clusters()
                .iter()
                .map(str::to_owned)
                .collect()
        };
        let parsed = self.config.subscription(object, &mut KeyInterner::default());
        let Ok(subscription) = parsed.and_then(|it| it.confine(self.tenancy)) else {
            return current();
        };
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
            // Capacity decides only the shares.
            predictions.extend(clusters.iter().map(|it| ((*it).clone(), Ok(Vec::new()))));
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
        binding.map_or_else(current, |it| {
            it.clusters().iter().map(ToString::to_string).collect()
        })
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
