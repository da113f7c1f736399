//! The DynamicAssigner plugin: new replicas go where there is capacity, and existing ones stay in place.
//!
//! Only the difference from the desired count is divided: a scale-up by free capacity, a scale-down by current
//! replicas. So a cluster never loses replicas because another one joined. Placed replicas move only from a lost
//! cluster, because they are unschedulable, or to meet the bounds on the number of clusters, and then only to the extent
//! that they fit elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::constraints::{self, Constraints, Row};
use crate::decision::{Obstacle, Snapshot};
use crate::divide;
use crate::fleet::Slot;
use crate::model::{ClusterKey, Inventory};
use crate::predict::Estimate;
use crate::reservations::{self, Footprint};
use crate::shares::Shares;

/// Returns whether any feed has fewer replicas than desired.
pub fn needs_capacity(current: &Shares<'_>, inventory: &Inventory) -> bool {
    inventory
        .feeds
        .iter()
        .any(|it| missing(current, &it.feed.key(), it.desired) > 0)
}

fn missing(current: &Shares<'_>, feed: &str, desired: Option<u32>) -> i64 {
    desired.map_or(0, |desired| i64::from(desired) - current.total(feed))
}

/// A cluster that can take replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) key: &'a ClusterKey,
    /// By feed. Unknown capacity counts as zero.
    pub(crate) capacity: &'a [Option<Estimate>],
}

/// A division in progress. A feed is its index in the inventory.
#[derive(Clone)]
pub(crate) struct Assigner<'a, 'b> {
    snapshot: &'b Snapshot<'a>,
    inventory: &'b Inventory,
    /// In key order.
    candidates: &'b [Candidate<'a>],
    /// Empty if all are equal.
    scores: &'b BTreeMap<Slot, i64>,
    shares: Shares<'a>,
    /// The replicas that this decision has added, by feed, in the order of the candidates.
    added: BTreeMap<usize, Vec<u32>>,
    obstacles: BTreeSet<Obstacle>,
}

impl<'a, 'b> Assigner<'a, 'b> {
    /// Starts from the replicas that clusters keep.
    pub(crate) fn new(
        snapshot: &'b Snapshot<'a>,
        inventory: &'b Inventory,
        candidates: &'b [Candidate<'a>],
        scores: &'b BTreeMap<Slot, i64>,
        shares: Shares<'a>,
    ) -> Self {
        Self {
            snapshot,
            inventory,
            candidates,
            scores,
            shares,
            added: BTreeMap::new(),
            obstacles: BTreeSet::new(),
        }
    }

    /// Places missing replicas and removes surplus ones. Returns the number that did not fit, by feed key.
    pub(crate) fn assign(&mut self) -> BTreeMap<String, u32> {
        let is_new = self.shares.clusters().is_empty();
        let mut unscheduled = BTreeMap::new();
        let keys = Vec::from_iter(self.inventory.feeds.iter().map(|entry| entry.feed.key()));
        self.shares.retain_feeds(|feed| keys.iter().any(|it| it == feed));
        for (feed, (entry, key)) in self.inventory.feeds.iter().zip(keys).enumerate() {
            let missing = missing(&self.shares, &key, entry.desired);
            let count = u32::try_from(missing.abs()).unwrap_or(u32::MAX);
            if entry.desired.is_none() {
                self.shares.add_undivided(&key);
            } else if missing > 0 || self.shares.get(&key).is_none() {
                let count = count - self.adopt(feed, count);
                let rest = count - self.grow(feed, count, None);
                unscheduled.extend((rest > 0).then_some((key, rest)));
            } else if missing < 0 {
                self.shrink(feed, count);
            }
        }
        if is_new {
            // Undivided feeds go to all candidates.
            self.shares.add_clusters(&self.keys());
        }
        unscheduled
    }

    /// Leaves the replicas that did not fit elsewhere on the lost clusters, so that none is removed without a replacement.
    pub(crate) fn keep_on_lost(&mut self, unscheduled: &BTreeMap<String, u32>, lost: &Shares<'a>) {
        for (feed, unscheduled) in unscheduled {
            let kept = divide::by_capacity(i64::from(*unscheduled), &lost.replicas(feed));
            let kept = lost.clusters().iter().copied().zip(kept);
            let (clusters, kept): (Vec<_>, Vec<_>) = kept.filter(|(_, kept)| *kept > 0).unzip();
            self.shares.add(feed, &clusters, &kept);
        }
    }

    /// Moves the replicas that a cluster's predictor reports as unschedulable.
    pub(crate) fn move_unschedulable(&mut self, cluster: &'a ClusterKey) {
        let Some(Ok(capacity)) = self.snapshot.predictions.get(cluster) else {
            return;
        };
        for (feed, (entry, estimate)) in self.inventory.feeds.iter().zip(capacity).enumerate() {
            let Some(pods) = estimate.as_ref().and_then(|it| it.pods) else {
                continue;
            };
            // The cluster keeps pods beyond its share until their replacements are ready. Those have moved already.
            let share = self.shares.share(&entry.feed.key(), cluster);
            let count = pods.unschedulable.min(share.saturating_sub(pods.scheduled));
            let max = self.constraints().max_clusters.max(self.shares.used().len());
            let mut moved = 0;
            if count > 0 {
                self.attempt(|it| {
                    moved = it.relocate(feed, cluster, count);
                    moved *= u32::from(it.shares.used().len() <= max);
                    moved > 0
                });
            }
            self.obstacles
                .extend((moved < count).then(|| Obstacle::Unschedulable {
                    feed: entry.feed.key(),
                    cluster: cluster.name.clone(),
                    replicas: count - moved,
                }));
        }
    }

    /// Moves replicas out of the clusters that `can_give` allows, until `maxClusters` and `minClusters` are met.
    pub(crate) fn move_into_bounds(&mut self, can_give: impl Fn(&ClusterKey) -> bool) {
        let Some(constraints) = self.snapshot.subscription.constraints.as_deref() else {
            return;
        };
        let keys = Vec::from_iter(self.inventory.feeds.iter().map(|entry| entry.feed.key()));
        let mut givers = Vec::from_iter(self.shares.used().into_iter().filter(|it| can_give(it.0)));
        givers.sort_by_cached_key(|(key, replicas)| {
            let cluster = self.snapshot.clusters.get(key);
            (
                cluster.map(|it| constraints.preference(&it.labels)),
                self.score(key),
                *replicas,
            )
        });
        for (cluster, _) in &givers {
            if self.shares.used().len() <= constraints.max_clusters {
                break;
            }
            self.attempt(|it| {
                keys.iter().enumerate().all(|(feed, key)| {
                    let share = it.shares.share(key, cluster);
                    share == 0 || it.relocate(feed, cluster, share) == share
                })
            });
        }
        for (feed, key) in keys.iter().enumerate() {
            let count = |it: &Self| it.shares.replicas(key).into_iter().filter(|it| *it > 0).count();
            for (cluster, _) in &givers {
                while count(self) < constraints.min_clusters && self.shares.share(key, cluster) > 1 {
                    let before = count(self);
                    if !self.attempt(|it| it.relocate(feed, cluster, 1) == 1 && count(it) > before) {
                        break;
                    }
                }
            }
        }
    }

    /// Returns the shares, and what keeps them from being as requested.
    pub(crate) fn finish(mut self) -> (Shares<'a>, Vec<Obstacle>) {
        if let Some(constraints) = &self.snapshot.subscription.constraints {
            self.obstacles
                .extend(constraints.violations(&self.shares, self.inventory));
        }
        (self.shares, Vec::from_iter(self.obstacles))
    }

    /// Keeps a change only if it returns `true`.
    fn attempt(&mut self, change: impl FnOnce(&mut Self) -> bool) -> bool {
        let mut changed = self.clone();
        let is_kept = change(&mut changed);
        if is_kept {
            *self = changed;
        } else {
            self.obstacles.extend(changed.obstacles.take(&Obstacle::Reserved));
        }
        is_kept
    }

    /// Moves up to `count` replicas out of a cluster, and returns how many fit elsewhere.
    fn relocate(&mut self, feed: usize, from: &'a ClusterKey, count: u32) -> u32 {
        let key = self.inventory.feeds[feed].feed.key();
        self.shares.add(&key, &[from], &[-i64::from(count)]);
        let moved = self.grow(feed, count, Some(from));
        self.shares.add(&key, &[from], &[i64::from(count - moved)]);
        moved
    }

    /// Adds up to `count` replicas where their pods run already, and returns how many. The status lacks those after a
    /// revert that a Rollout has held, in a paused cluster, and for a Subscription that replaces another.
    fn adopt(&mut self, feed: usize, count: u32) -> u32 {
        let entry = &self.inventory.feeds[feed];
        let (key, mut rest) = (entry.feed.key(), count);
        for Candidate {
            key: cluster,
            capacity,
        } in self.candidates
        {
            let pods = capacity.get(feed).and_then(|it| it.as_ref()?.pods);
            let Some(running) = pods.map(|it| it.scheduled).filter(|it| *it > 0) else {
                continue;
            };
            // A rolling update has more pods than replicas.
            let share = Some(self.shares.share(&key, cluster)).filter(|it| *it == 0 || entry.stateful);
            let adopted = share.map_or(0, |it| running.saturating_sub(it).min(rest));
            self.shares.add(&key, &[cluster], &[adopted.into()]);
            rest -= adopted;
        }
        count - rest
    }

    /// Adds up to `count` replicas, and returns how many fit.
    fn grow(&mut self, feed: usize, count: u32, except: Option<&ClusterKey>) -> u32 {
        let (mut free, mut unreserved) = self.room(feed);
        if let Some(index) = self.candidates.iter().position(|it| Some(it.key) == except) {
            (free[index], unreserved[index]) = (0, 0);
        }
        let total = |room: &[u32]| room.iter().copied().fold(0, u32::saturating_add).min(count);
        let (added, without_reservations) = if self.is_proportional() {
            let added = divide::by_capacity(count.into(), &unreserved).into_iter();
            (
                added.map(|it| u32::try_from(it).unwrap_or(0)).collect(),
                total(&free),
            )
        } else {
            let mut added = self.constraints().grow(&self.rows(feed, &free), count);
            added.truncate(self.candidates.len());
            let wanted = total(&added);
            if wanted < total(&free).min(constraints::MAX_STEPS) {
                self.obstacles.insert(Obstacle::Constrained);
            }
            // Reservations overestimate, and replicas stay where they are placed. So they wait for the exact figure
            // rather than go to a cluster that is less preferred.
            if added.iter().zip(&unreserved).any(|(added, room)| added > room) {
                added.fill(0);
            }
            (added, wanted)
        };
        let placed = total(&added);
        if placed < without_reservations {
            self.obstacles.insert(Obstacle::Reserved);
        }
        let changes = Vec::from_iter(added.iter().map(|it| i64::from(*it)));
        self.shares
            .add(&self.inventory.feeds[feed].feed.key(), &self.keys(), &changes);
        let sums = self.added.entry(feed).or_insert_with(|| vec![0; added.len()]);
        sums.iter_mut().zip(added).for_each(|(sum, added)| *sum += added);
        placed
    }

    fn shrink(&mut self, feed: usize, count: u32) {
        let key = self.inventory.feeds[feed].feed.key();
        let mut used = self
            .shares
            .used()
            .into_keys()
            .filter_map(|it| self.snapshot.clusters.get(it));
        let are_selected = used.all(|it| self.snapshot.subscription.matches(&it.labels));
        if self.is_proportional() && are_selected || count > constraints::MAX_STEPS {
            let changes = divide::by_capacity(-i64::from(count), &self.shares.replicas(&key));
            let clusters = self.shares.clusters().to_vec();
            return self.shares.add(&key, &clusters, &changes);
        }
        let rows = self.rows(feed, &[]);
        let removed = rows.iter().zip(self.constraints().shrink(&rows, count));
        let removed = removed
            .filter(|it| it.1 > 0)
            .map(|(row, it)| (&row.cluster.key, -i64::from(it)));
        let (clusters, changes): (Vec<_>, Vec<_>) = removed.unzip();
        self.shares.add(&key, &clusters, &changes);
    }

    /// Returns how many more replicas fit in each candidate: as predicted, and beside all that is reserved.
    fn room(&self, feed: usize) -> (Vec<u32>, Vec<u32>) {
        let footprint = |feed: usize| Footprint::of(&self.inventory.feeds[feed]);
        let own = footprint(feed);
        let others = self.added.iter().filter(|it| *it.0 != feed);
        let others =
            Vec::from_iter(others.map(|(other, added)| (own.displaced_by(&footprint(*other)), added)));
        let added = self.added.get(&feed);
        let room = |(index, candidate): (usize, &Candidate<'_>)| {
            let Some(Some(estimate)) = candidate.capacity.get(feed) else {
                return (0, 0);
            };
            let free = estimate.room().saturating_sub(added.map_or(0, |it| it[index]));
            let claims = self
                .snapshot
                .reserved
                .get(candidate.key)
                .map_or(0, |it| reservations::displaced(&own, it));
            let others = others
                .iter()
                .map(|(each, added)| each.saturating_mul(added[index]));
            (
                free,
                others
                    .chain([claims, estimate.pending])
                    .fold(free, u32::saturating_sub),
            )
        };
        self.candidates.iter().enumerate().map(room).unzip()
    }

    /// Returns a row for each candidate, followed by the other bound clusters.
    fn rows(&self, feed: usize, free: &[u32]) -> Vec<Row<'a>> {
        let key = self.inventory.feeds[feed].feed.key();
        let shares = self
            .shares
            .clusters()
            .iter()
            .copied()
            .zip(self.shares.replicas(&key));
        let (shares, used) = (BTreeMap::from_iter(shares), self.shares.used());
        let later = self.inventory.feeds.iter().enumerate().skip(feed + 1);
        let later = later.map(|(index, it)| (index, missing(&self.shares, &it.feed.key(), it.desired)));
        let later = Vec::from_iter(later.filter_map(|(index, it)| Some((index, u32::try_from(it).ok()?))));
        let row = |key: &'a ClusterKey, candidate: Option<(usize, &Candidate<'_>)>| {
            let load = |(other, count): &(usize, u32)| {
                let estimate = candidate.and_then(|it| it.1.capacity.get(*other)?.as_ref());
                constraints::load(*count, estimate.map_or(0, Estimate::room))
            };
            let cluster = self.snapshot.clusters.get(key)?;
            Some(Row {
                cluster,
                is_selected: self.snapshot.subscription.matches(&cluster.labels),
                replicas: shares.get(key).copied().unwrap_or(0),
                is_used: used.contains_key(key),
                room: candidate.map(|(index, _)| free.get(index).copied().unwrap_or(0)),
                other_load: later.iter().map(load).fold(0, u64::saturating_add),
                score: self.score(key),
            })
        };
        let is_other = |key: &&&ClusterKey| self.candidates.binary_search_by(|it| it.key.cmp(key)).is_err();
        let others = self
            .shares
            .clusters()
            .iter()
            .filter(is_other)
            .map(|key| row(key, None));
        let candidates = self
            .candidates
            .iter()
            .enumerate()
            .map(|it| row(it.1.key, Some(it)));
        candidates.chain(others).flatten().collect()
    }

    /// Returns whether no cluster is preferred to another, so that capacity alone decides.
    fn is_proportional(&self) -> bool {
        self.snapshot.subscription.constraints.is_none() && self.scores.is_empty()
    }

    fn constraints(&self) -> &'a Constraints {
        self.snapshot
            .subscription
            .constraints
            .as_deref()
            .unwrap_or(&constraints::NONE)
    }

    fn score(&self, key: &ClusterKey) -> i64 {
        let slot = self.snapshot.clusters.slot(key);
        slot.and_then(|it| self.scores.get(&it)).copied().unwrap_or(0)
    }

    fn keys(&self) -> Vec<&'a ClusterKey> {
        self.candidates.iter().map(|it| it.key).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::{Fleet, Profile, Subscription};

    struct Assigned {
        shares: Shares<'static>,
        unscheduled: BTreeMap<String, u32>,
    }

    fn assign(
        current: Shares<'static>,
        inventory: &Inventory,
        candidates: &[Candidate<'static>],
    ) -> Assigned {
        assign_with_lost(current, &Shares::default(), inventory, candidates)
    }

    fn assign_with_lost(
        current: Shares<'static>,
        lost: &Shares<'static>,
        inventory: &Inventory,
        candidates: &[Candidate<'static>],
    ) -> Assigned {
        let inputs = (
            Subscription::from_value(&Value::Null).unwrap(),
            Fleet::default(),
            Profile::new(""),
        );
        let (subscription, fleet, profile) = &*Box::leak(Box::new(inputs));
        let (snapshot, scores) = (Snapshot::new(subscription, fleet, profile), BTreeMap::new());
        let mut assigner = Assigner::new(&snapshot, inventory, candidates, &scores, current);
        let unscheduled = assigner.assign();
        assigner.keep_on_lost(&unscheduled, lost);
        Assigned {
            shares: assigner.finish().0,
            unscheduled,
        }
    }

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
            let capacity: Vec<Option<Estimate>> = capacities
                .iter()
                .map(|capacity| capacity.get(cluster).map(|it| Estimate::from(*it)))
                .collect();
            &*capacity.leak()
        };
        names
            .split(' ')
            .enumerate()
            .map(|(index, name)| Candidate {
                key: key(name),
                capacity: capacity(index),
            })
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
            let (current, on_lost) = (shares(&format!("c1 | f1 {on_ready}")), shares(&format!("c2 | f1 {lost}")));
            let assigned = assign_with_lost(current, &on_lost, &inventory, &candidates);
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
            let full: Vec<Candidate<'_>> = candidates.iter().map(|it| Candidate { capacity: &[], ..*it }).collect();
            let again = assign(first.shares.clone(), &inventory, &full);
            prop_assert_eq!(again.shares, first.shares);
        }
    }
}
