//! The DynamicAssigner plugin: new replicas go where there is capacity, and existing ones stay in place.
//!
//! Only the difference from the desired count is divided: a scale-up by free capacity, a scale-down by current
//! replicas. So a cluster never loses replicas because another one joined. A lost cluster's replicas count as missing,
//! but are removed from it only to the extent that they fit elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::divide;
use crate::model::{ClusterKey, Inventory};
use crate::shares::Shares;

/// The result of a dynamic division.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assigned<'a> {
    pub shares: Shares<'a>,
    /// The number of replicas that did not fit, by feed key. Fully scheduled feeds have no entry.
    pub unscheduled: BTreeMap<String, u32>,
}

/// Returns whether any feed has fewer replicas than desired, which is the only case that needs predictions.
pub fn needs_capacity(current: &Shares<'_>, inventory: &Inventory) -> bool {
    let is_short = |feed: &crate::model::InventoryFeed| missing(current, &feed.feed.key(), feed.desired) > 0;
    inventory.feeds.iter().any(is_short)
}

fn missing(current: &Shares<'_>, feed: &str, desired: Option<u32>) -> i64 {
    desired.map_or(0, |desired| i64::from(desired) - current.total(feed))
}

/// Returns each cluster's replicas of a feed.
fn replicas_of(shares: &Shares<'_>, feed: &str) -> Vec<u32> {
    let number = |n: &i64| u32::try_from(*n).unwrap_or(0);
    shares.get(feed).into_iter().flatten().map(number).collect()
}

/// A cluster that can take missing replicas, and its capacity for each feed. Unknown capacity counts as zero.
pub type Candidate<'a> = (&'a ClusterKey, &'a [Option<u32>]);

/// Divides missing replicas among the candidates and removes surplus ones.
///
/// `current` holds the replicas that clusters keep. The candidates must be in key order.
pub fn assign<'a>(current: Shares<'a>, inventory: &Inventory, candidates: &[Candidate<'a>]) -> Assigned<'a> {
    let keys: Vec<&ClusterKey> = candidates.iter().map(|(key, _)| *key).collect();
    let is_new = current.clusters().is_empty();
    let mut shares = current;
    let mut unscheduled = BTreeMap::new();
    for (index, entry) in inventory.feeds.iter().enumerate() {
        let key = entry.feed.key();
        if entry.desired.is_none() {
            shares.add_undivided(&key);
            continue;
        }
        let missing = missing(&shares, &key, entry.desired);
        if missing > 0 || shares.get(&key).is_none() {
            let capacity_of =
                |(_, capacity): &Candidate<'_>| capacity.get(index).copied().flatten().unwrap_or(0);
            let capacity: Vec<u32> = candidates.iter().map(capacity_of).collect();
            let changes = divide::by_capacity(missing, &capacity);
            shares.add(&key, &keys, &changes);
            let rest = missing - changes.iter().sum::<i64>();
            if let Some(rest) = u32::try_from(rest).ok().filter(|rest| *rest > 0) {
                unscheduled.insert(key, rest);
            }
        } else if missing < 0 {
            let replicas = replicas_of(&shares, &key);
            let clusters = shares.clusters().to_vec();
            shares.add(&key, &clusters, &divide::by_capacity(missing, &replicas));
        }
    }
    if is_new {
        // Undivided feeds go to all candidates.
        shares.add_clusters(&keys);
    }
    let feeds: BTreeSet<String> = inventory.feeds.iter().map(|entry| entry.feed.key()).collect();
    shares.retain_feeds(|feed| feeds.contains(feed));
    Assigned { shares, unscheduled }
}

/// Leaves the replicas that did not fit elsewhere on the lost clusters, so that none is removed without a replacement.
pub fn keep_on_lost<'a>(assigned: &mut Assigned<'a>, lost: &Shares<'a>) {
    for (feed, unscheduled) in &assigned.unscheduled {
        let kept = divide::by_capacity(i64::from(*unscheduled), &replicas_of(lost, feed));
        let kept = lost.clusters().iter().copied().zip(kept);
        let (clusters, kept): (Vec<_>, Vec<_>) = kept.filter(|(_, kept)| *kept > 0).unzip();
        assigned.shares.add(feed, &clusters, &kept);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn key(name: &str) -> &'static ClusterKey {
        Box::leak(Box::new(ClusterKey::new("ns", name)))
    }

    /// Parses each feed's desired replicas from `f1 8 | f2 | f3 3`.
    fn inventory(text: &str) -> Inventory {
        let feed = |part: &str| {
            let (name, desired) = part.trim().split_once(' ').unwrap_or((part.trim(), ""));
            let desired: Option<u32> = desired.parse().ok();
            json!({"apiVersion": "v1", "kind": "F", "name": name, "desiredReplicas": desired})
        };
        let feeds: Vec<Value> = text.split('|').map(feed).collect();
        Inventory::from_value(&json!({"spec": {"feeds": feeds}}))
    }

    fn feed_key(name: &str) -> String {
        format!("v1/F/{name}")
    }

    /// Parses `c1 c2 c3 | f1 1 3 0 | f2`.
    fn shares(text: &str) -> Shares<'static> {
        let mut parts = text.split('|');
        let clusters = parts.next().unwrap().split_whitespace().map(key).collect();
        let lists = parts.map(|part| {
            let mut words = part.split_whitespace();
            let feed = feed_key(words.next().unwrap());
            (feed, words.map(|word| word.parse().unwrap()).collect())
        });
        let lists = lists.collect();
        Shares::new(clusters, lists)
    }

    /// Returns the named candidates, given each feed's capacity in each of them.
    fn candidates(names: &str, capacities: &[&[u32]]) -> Vec<Candidate<'static>> {
        let capacity = |cluster: usize| {
            let capacity: Vec<Option<u32>> = capacities
                .iter()
                .map(|capacity| capacity.get(cluster).copied())
                .collect();
            &*capacity.leak()
        };
        names
            .split(' ')
            .enumerate()
            .map(|(index, name)| (key(name), capacity(index)))
            .collect()
    }

    #[test]
    fn changes_an_existing_binding() {
        const BOUND: &str = "c1 c2 c3 | f1 1 3 0 | f2 | f3 1 1 1";
        const TENS: &[u32] = &[10, 10, 10];
        let capacities: [&[u32]; 4] = [TENS, &[], &[10, 20, 30], &[]];
        let (all, moved) = ("c1 c2 c3", "c1 c2 c4");
        for (row, feeds, names, expected) in [
            (
                "one feed scales up",
                "f1 8 | f2 | f3 3",
                all,
                "c1 c2 c3 | f1 3 4 1 | f2 | f3 1 1 1",
            ),
            (
                "two feeds scale up",
                "f1 8 | f2 | f3 9",
                all,
                "c1 c2 c3 | f1 3 4 1 | f2 | f3 2 3 4",
            ),
            (
                "one feed scales down",
                "f1 2 | f2 | f3 3",
                all,
                "c1 c2 c3 | f1 0 2 0 | f2 | f3 1 1 1",
            ),
            (
                "two feeds scale down",
                "f1 2 | f2 | f3 1",
                all,
                "c1 c2 c3 | f1 0 2 0 | f2 | f3 0 0 1",
            ),
            (
                "scales up into a new cluster",
                "f1 8 | f2 | f3 9",
                moved,
                "c1 c2 c3 c4 | f1 3 4 0 1 | f2 | f3 2 3 1 3",
            ),
            (
                "scales up and down with a new cluster",
                "f1 8 | f2 | f3 1",
                moved,
                "c1 c2 c3 c4 | f1 3 4 0 1 | f2 | f3 0 0 1 0",
            ),
            ("only the candidates change", "f1 4 | f2 | f3 3", moved, BOUND),
            (
                "new undivided feed",
                "f1 4 | f2 | f3 3 | f4",
                moved,
                "c1 c2 c3 | f1 1 3 0 | f2 | f3 1 1 1 | f4",
            ),
        ] {
            let assigned = assign(shares(BOUND), &inventory(feeds), &candidates(names, &capacities));
            assert_eq!(assigned.shares, shares(expected), "{row}");
            assert_eq!(assigned.unscheduled, BTreeMap::new(), "{row}");
        }
    }

    #[test]
    fn begins_with_all_candidates() {
        let assigned = assign(
            Shares::default(),
            &inventory("f1 6 | f2 | f3 9"),
            &candidates("c1 c2", &[&[1, 2], &[], &[9, 9]]),
        );
        assert_eq!(assigned.shares, shares("c1 c2 | f1 1 2 | f2 | f3 5 4"));
        assert_eq!(assigned.unscheduled, BTreeMap::from([(feed_key("f1"), 3)]));
        let undivided = assign(
            Shares::default(),
            &inventory("f1 | f2"),
            &candidates("c1 c2", &[]),
        );
        assert_eq!(
            undivided.shares,
            shares("c1 c2 | f1 | f2"),
            "undivided feeds need no capacity"
        );
    }

    #[test]
    fn drops_removed_feeds_and_writes_explicit_zeros() {
        let assigned = assign(
            shares("c1 | f1 2 | f9 3"),
            &inventory("f1 2 | f2 0"),
            &candidates("c1", &[&[5], &[5]]),
        );
        assert_eq!(assigned.shares, shares("c1 | f1 2 | f2 0"));
        let without_candidates = assign(shares("c1 | f1 2"), &inventory("f1 2 | f2 4"), &[]);
        assert_eq!(
            without_candidates.shares,
            shares("c1 | f1 2 | f2 0"),
            "an empty list would send the whole count"
        );
    }

    #[test]
    fn needs_capacity_only_when_replicas_are_missing() {
        let current = shares("c1 | f1 2");
        for (feeds, expected) in [
            ("f1 2", false),
            ("f1 1", false),
            ("f1 3", true),
            ("f1 2 | f2", false),
            ("f1 2 | f2 1", true),
        ] {
            assert_eq!(needs_capacity(&current, &inventory(feeds)), expected, "{feeds}");
        }
    }

    proptest! {
        /// A lost cluster keeps the replicas that do not fit elsewhere, and the total never exceeds the desired count.
        #[test]
        fn removes_no_replica_without_a_replacement(on_ready in 0_u32..50, lost in 0_u32..50, capacity in 0_u32..50, desired in 0_u32..200) {
            let inventory = inventory(&format!("f1 {desired}"));
            let candidates = candidates("c1", &[&[capacity]]);
            let mut assigned = assign(shares(&format!("c1 | f1 {on_ready}")), &inventory, &candidates);
            keep_on_lost(&mut assigned, &shares(&format!("c2 | f1 {lost}")));
            let total = assigned.shares.total(&feed_key("f1"));
            prop_assert!(total >= i64::from(desired.min(on_ready + lost)));
            prop_assert!(total <= i64::from(desired));
        }

        /// No capacity is exceeded, all desired replicas that fit are placed, and assigning again changes nothing.
        #[test]
        fn places_what_fits_and_is_idempotent(
            replicas in proptest::collection::vec(0_i64..50, 3), capacity in proptest::collection::vec(0_u32..50, 3), desired in 0_u32..200
        ) {
            let current = Shares::new(["c1", "c2", "c3"].map(key).to_vec(), BTreeMap::from([(feed_key("f1"), replicas.clone())]));
            let before = current.total(&feed_key("f1"));
            let inventory = inventory(&format!("f1 {desired}"));
            let candidates = candidates("c1 c2 c3", &[&capacity]);
            let first = assign(current, &inventory, &candidates);
            let limit = before + i64::from(capacity.iter().sum::<u32>());
            prop_assert_eq!(first.shares.total(&feed_key("f1")), i64::from(desired).min(limit.max(before)));
            let full: Vec<Candidate<'_>> = candidates.iter().map(|(key, _)| (*key, [Some(0)].as_slice())).collect();
            let again = assign(first.shares.clone(), &inventory, &full);
            prop_assert_eq!(again.shares, first.shares);
        }
    }
}
