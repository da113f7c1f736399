//! Gathers the inputs of a division by capacity: the replicas that stay, and the predictions. [`crate::dynamic`]
//! divides.

use std::collections::{BTreeMap, BTreeSet};

use crate::bind::Binding;
use crate::decision::{Decision, Failure, Obstacle, Snapshot};
use crate::dynamic::{self, Assigner, Candidate};
use crate::fleet::Slot;
use crate::model::{ClusterKey, Inventory};
use crate::outage::Outages;
use crate::plan::Division;
use crate::reservations::{self, Footprint};
use crate::shares::Shares;
use crate::taints::{self, Taint};
use crate::{constraints, predict};

/// The maximum number of clusters that a failure lists.
const MAX_EXAMPLES: usize = 3;

/// The clusters' current replicas under dynamic dividing.
#[derive(Default)]
pub(crate) struct CurrentShares<'a> {
    /// The replicas that stay in place.
    kept: Shares<'a>,
    /// The replicas on lost clusters. They move if they fit elsewhere, and otherwise stay.
    lost: Shares<'a>,
}

impl<'a> CurrentShares<'a> {
    /// Excludes clusters that are deleted, terminating or evicted by a `NoExecute` taint.
    pub(crate) fn new(snapshot: &Snapshot<'a>, division: Division<'_>, outages: &Outages<'_>) -> Self {
        let subscription = snapshot.subscription;
        let bound = &subscription.bound;
        if !matches!(division, Division::ByCapacity(_))
            || division.is_undivided()
            || bound.replicas.is_empty()
        {
            return Self::default();
        }
        let stays_bound = |key: &ClusterKey| {
            let cluster = snapshot
                .clusters
                .get(key)
                .filter(|it| !it.deleting && !subscription.excludes(it));
            let evicts = |taint: &Taint| taints::evicts(taint, &subscription.tolerations, snapshot.now);
            cluster.is_some_and(|it| !it.taints.iter().any(evicts))
        };
        let stays_bound: Vec<bool> = bound.clusters.iter().map(|key| stays_bound(key)).collect();
        let is_lost_share = |index: usize, feed: &str| {
            let key = &*bound.clusters[index];
            let entry = division.feeds().iter().find(|entry| entry.feed.key() == feed);
            outages.is_lost(key) && !entry.is_some_and(|entry| outages.takes_part(key, entry))
        };
        let part = |select_lost: bool| {
            let is_included = |index: &usize| {
                let key = &*bound.clusters[*index];
                let lost = outages.is_lost(key);
                let is_kept = !lost || outages.stays_bound(key, division.feeds());
                stays_bound[*index] && if select_lost { lost } else { is_kept }
            };
            let positions: Vec<usize> = (0..stays_bound.len()).filter(is_included).collect();
            let pick = |feed: &str, list: &Vec<i64>| {
                let is_aligned = list.len() == stays_bound.len();
                let share = |position: &usize| {
                    if is_lost_share(*position, feed) == select_lost {
                        list[*position]
                    } else {
                        0
                    }
                };
                positions.iter().filter(|_| is_aligned).map(share).collect()
            };
            let replicas = bound
                .replicas
                .iter()
                .map(|(feed, list)| (feed.clone(), pick(feed, list)));
            let clusters = positions.iter().map(|position| &*bound.clusters[*position]);
            Shares::new(clusters.collect(), replicas.collect())
        };
        Self {
            kept: part(false),
            lost: part(true),
        }
    }

    /// Returns whether no cluster stays bound.
    pub(crate) fn is_empty(&self) -> bool {
        self.kept.clusters().is_empty()
    }
}

/// While replicas are missing, moves the clusters that run the workloads already to the front of a subgroup's ranking,
/// followed by those that hold them all. Returns the clusters whose predictions that needs first.
pub(crate) fn rank<'a>(
    snapshot: &Snapshot<'a>,
    inventory: &Inventory,
    outages: &Outages<'_>,
    current: &CurrentShares<'a>,
    ranked: &mut [Slot],
) -> Result<(), Vec<&'a ClusterKey>> {
    if !dynamic::needs_capacity(&current.kept, inventory) {
        return Ok(());
    }
    let key = |slot: &Slot| &snapshot.clusters.cluster(*slot).key;
    let mut asked = suspects(snapshot, inventory, outages, &current.kept);
    asked.extend(ranked.iter().map(key).filter(|it| outages.can_take(it)));
    asked.retain(|it| !snapshot.predictions.contains_key(*it));
    if !asked.is_empty() {
        return Err(Vec::from_iter(asked));
    }
    let fit = |slot: &Slot| {
        let capacity = snapshot.predictions.get(key(slot))?.as_ref().ok()?;
        let claims = snapshot.reserved.get(key(slot)).map_or(&[][..], Vec::as_slice);
        let feeds = || {
            inventory
                .feeds
                .iter()
                .zip(capacity)
                .filter_map(|(entry, it)| Some((entry, it.as_ref()?)))
        };
        let loads = feeds().map(|(entry, estimate)| {
            let room = estimate
                .room()
                .saturating_sub(reservations::displaced(&Footprint::of(entry), claims));
            constraints::load(entry.desired.unwrap_or(0), room)
        });
        let is_running = feeds().any(|it| it.1.pods.is_some_and(|it| it.scheduled > 0));
        Some((
            !is_running,
            loads.fold(0, u64::saturating_add).max(constraints::FULL),
        ))
    };
    ranked.sort_by_cached_key(|slot| fit(slot).unwrap_or((true, u64::MAX)));
    Ok(())
}

/// Divides among the clusters that can take replicas, which must be in key order, or requests their predictions.
pub(crate) fn decide<'a>(
    snapshot: &Snapshot<'a>,
    inventory: &Inventory,
    outages: &Outages<'_>,
    CurrentShares { kept, lost }: CurrentShares<'a>,
    keys: Vec<&'a ClusterKey>,
    scores: &BTreeMap<Slot, i64>,
) -> (Decision<'a>, Vec<Obstacle>) {
    let subscription = snapshot.subscription;
    let is_short = dynamic::needs_capacity(&kept, inventory);
    let suspects = suspects(snapshot, inventory, outages, &kept);
    let is_out_of_bounds =
        (subscription.constraints.iter()).any(|it| !it.violations(&kept, inventory).is_empty());
    let mut candidates = Vec::from_iter(keys.iter().map(|key| Candidate { key, capacity: &[] }));
    if is_short || is_out_of_bounds || !suspects.is_empty() {
        let (mut missing, failures) = fill(snapshot, &mut candidates);
        let is_unasked =
            |key: &&&ClusterKey| !snapshot.predictions.contains_key(**key) && !keys.contains(key);
        missing.extend(suspects.iter().filter(is_unasked));
        if !missing.is_empty() {
            missing.sort();
            return (Decision::Predict(missing), Vec::new());
        }
        let limit = snapshot.tolerance.max_failures(keys.len());
        // A move can wait, so only missing replicas make a failure.
        if is_short && failures.len() > limit {
            let examples = failures
                .iter()
                .take(MAX_EXAMPLES)
                .map(|(key, error)| format!("{key}: {error}"));
            let failure = Failure::Prediction {
                failed: failures.len(),
                queried: keys.len(),
                limit,
                examples: Vec::from_iter(examples).join("; "),
            };
            return (Decision::Failed(failure), Vec::new());
        }
    }
    let mut assigner = Assigner::new(snapshot, inventory, &candidates, scores, kept);
    let unscheduled = assigner.assign();
    assigner.keep_on_lost(&unscheduled, &lost);
    for key in suspects {
        assigner.move_unschedulable(key);
    }
    if unscheduled.is_empty() {
        assigner.move_into_bounds(|key| outages.can_give(key));
    }
    let (shares, obstacles) = assigner.finish();
    let (clusters, replicas) = shares.into_parts();
    let decision = Decision::Bind {
        binding: Binding::new(clusters, replicas, subscription.spec_hash),
        unscheduled,
        is_undivided: false,
    };
    (decision, obstacles)
}

/// Returns the clusters that may have unschedulable replicas to move, because they report fewer ready than they got.
fn suspects<'a>(
    snapshot: &Snapshot<'_>,
    inventory: &Inventory,
    outages: &Outages<'_>,
    kept: &Shares<'a>,
) -> BTreeSet<&'a ClusterKey> {
    let subscription = snapshot.subscription;
    let feeds = inventory
        .feeds
        .iter()
        .filter(|it| subscription.reschedules && predict::has_replica_pods(it));
    let unready = feeds.flat_map(|entry| {
        let feed = entry.feed.key();
        let shares = kept.clusters().iter().copied().zip(kept.replicas(&feed));
        subscription
            .reported
            .lacking(&feed, shares, snapshot.clusters, |it| it.ready)
    });
    unready
        .map(|(key, _)| key)
        .filter(|key| outages.can_give(key))
        .collect()
}

/// Sets the candidates' capacity. Returns those without a prediction, and those whose prediction failed, which count as
/// full.
fn fill<'a>(
    snapshot: &Snapshot<'a>,
    candidates: &mut [Candidate<'a>],
) -> (Vec<&'a ClusterKey>, Vec<(&'a ClusterKey, &'a str)>) {
    let (mut missing, mut failures) = (Vec::new(), Vec::new());
    // Both sequences are in key order.
    let mut predictions = snapshot.predictions.iter().peekable();
    for Candidate { key, capacity } in candidates {
        let mut prediction = None;
        while let Some((predicted, result)) = predictions.next_if(|(predicted, _)| *predicted <= *key) {
            prediction = (predicted == *key).then_some(result);
        }
        match prediction {
            Some(Ok(predicted)) => *capacity = predicted,
            Some(Err(error)) => failures.push((*key, error.as_str())),
            None => missing.push(*key),
        }
    }
    (missing, failures)
}
