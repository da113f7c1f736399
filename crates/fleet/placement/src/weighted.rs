//! The StaticAssigner plugin: divides replicas by the subscribers' weights.
//!
//! Shares that follow from the current weights are only scaled, so they stay as they are until the total changes. Other
//! shares are divided anew. Scaling shares that Clusternet has rounded can give some that no rounding would, and then
//! `status.weightsHash` records which weights they belong to.

use std::collections::BTreeMap;

use clock::{SplitMix, fnv1a};

use crate::bind::Binding;
use crate::divide::{self, Weighted};
use crate::fleet::text;
use crate::model::{Cluster, ClusterKey, Inventory, InventoryFeed, Subscription, selects};
use crate::outage::{Outages, Strict};

/// Returns the binding to the `chosen` clusters, which are in key order. If none has a weight, nothing is divided.
/// Returns `None` if the replicas could only go to clusters that are not ready.
pub(crate) fn bind<'a>(
    subscription: &Subscription,
    inventory: &Inventory,
    chosen: &[&'a Cluster],
    outages: &Outages<'_>,
) -> Option<Binding<'a>> {
    let (bound, keys) = (
        &subscription.bound,
        Vec::from_iter(chosen.iter().map(|it| &it.key)),
    );
    let weights = Vec::from_iter(chosen.iter().map(|it| weight(subscription, it)));
    if weights.iter().all(|weight| *weight == 0) {
        return Some(Binding::new(keys, BTreeMap::new(), subscription.spec_hash));
    }
    let hash_with = |is_capped: &dyn Fn(&ClusterKey) -> bool| {
        let parts = keys.iter().zip(&weights);
        let parts = parts.map(|(key, weight)| {
            text(key)
                .chain(weight.to_le_bytes())
                .chain([is_capped(key).into()])
        });
        // 53 bits are exact in any JSON parser.
        fnv1a(parts.flatten()) >> 11
    };
    // Shares that were divided during an outage belong to the weights only while it lasts.
    let hash_now = || hash_with(&|key| outages.is_affected(key));
    let recorded = bound
        .weights_hash
        .filter(|it| *it == hash_now() || *it == hash_with(&|_| false));
    let positions: BTreeMap<&ClusterKey, usize> = bound.clusters.iter().map(|it| &**it).zip(0..).collect();
    let divided = inventory.feeds.iter().filter(|it| it.desired.is_some());
    let application = divided
        .map(|it| it.feed.identity_text())
        .min()
        .unwrap_or_default();
    let clusters = |entry: &InventoryFeed, strict: Strict| {
        let shares = bound.replicas.get(&entry.feed.key());
        let cluster = |(key, weight): (&&ClusterKey, &u64)| {
            let current = || u32::try_from(*shares?.get(*positions.get(key)?)?).ok();
            Weighted {
                weight: *weight,
                cap: outages.cap(key, entry, strict),
                current: current().unwrap_or(0),
                hash: tie_breaker(&application, key),
            }
        };
        Vec::from_iter(keys.iter().zip(&weights).map(cluster))
    };
    let (mut replicas, mut needs_hash, mut is_changed) = (BTreeMap::new(), false, false);
    for entry in &inventory.feeds {
        let Some(desired) = entry.desired else {
            replicas.insert(entry.feed.key(), Vec::new());
            continue;
        };
        let (mut clusters, shares) = [Strict::Yes, Strict::No].into_iter().find_map(|strict| {
            let clusters = clusters(entry, strict);
            let is_steady = recorded.is_some() || divide::follows_weights(&clusters);
            let scaled = is_steady.then(|| divide::scale(desired, &clusters)).flatten();
            let shares = scaled.or_else(|| divide::by_weight(desired, &clusters))?;
            Some((clusters, shares))
        })?;
        for (cluster, share) in clusters.iter_mut().zip(&shares) {
            is_changed |= cluster.current != *share;
            cluster.current = *share;
        }
        needs_hash |= !divide::follows_weights(&clusters);
        replicas.insert(entry.feed.key(), shares);
    }
    let hash = needs_hash.then(|| recorded.filter(|_| !is_changed).unwrap_or_else(hash_now));
    Some(Binding::new(keys, replicas, subscription.spec_hash).with_weights_hash(hash))
}

/// Returns a cluster's weight: the sum of the weights of the subscribers that match it.
pub(crate) fn weight(subscription: &Subscription, cluster: &Cluster) -> u64 {
    let subscribers = subscription.subscribers.iter();
    let matching = subscribers.filter(|it| selects(&it.affinity, &cluster.labels));
    matching.map(|it| u64::from(it.weight)).sum()
}

/// Orders the clusters differently for each application, so that remainders do not pile up in one cluster. An application
/// goes by the name of a workload, which outlives its Subscription.
fn tie_breaker(application: &str, cluster: &ClusterKey) -> u64 {
    SplitMix::new(fnv1a(application.bytes().chain(*b"/").chain(text(cluster)))).next()
}
