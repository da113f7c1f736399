//! Replicas by cluster and feed, as a binding stores them and dynamic dividing updates them.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ClusterKey;

/// The replicas by feed key, in cluster order. The list is empty for an undivided feed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shares<'a> {
    clusters: Vec<&'a ClusterKey>,
    /// Each list is empty or as long as `clusters`.
    replicas: BTreeMap<String, Vec<i64>>,
}

impl<'a> Shares<'a> {
    /// Creates shares from a binding. A list whose length does not match the clusters is replaced with zeros.
    pub fn new(clusters: Vec<&'a ClusterKey>, mut replicas: BTreeMap<String, Vec<i64>>) -> Self {
        for list in replicas.values_mut() {
            if !list.is_empty() && list.len() != clusters.len() {
                *list = vec![0; clusters.len()];
            }
        }
        Self { clusters, replicas }
    }

    pub fn clusters(&self) -> &[&'a ClusterKey] {
        &self.clusters
    }

    /// Returns a feed's replicas in cluster order, or `None` if the feed has no entry yet.
    pub fn get(&self, feed: &str) -> Option<&[i64]> {
        self.replicas.get(feed).map(Vec::as_slice)
    }

    /// Returns a feed's replicas in cluster order. The list is empty if the feed is not divided.
    pub fn replicas(&self, feed: &str) -> Vec<u32> {
        let number = |n: &i64| u32::try_from(*n).unwrap_or(0);
        self.get(feed).into_iter().flatten().map(number).collect()
    }

    /// Returns a cluster's replicas of a feed.
    pub fn share(&self, feed: &str, cluster: &ClusterKey) -> u32 {
        let position = self.clusters.iter().position(|it| *it == cluster);
        let share = position.and_then(|it| self.get(feed)?.get(it));
        share.and_then(|it| u32::try_from(*it).ok()).unwrap_or(0)
    }

    /// Returns the clusters that have replicas, with their number across all feeds.
    pub fn used(&self) -> BTreeMap<&'a ClusterKey, i64> {
        let total = |index: usize| self.replicas.values().filter_map(|it| it.get(index)).sum::<i64>();
        let totals = self
            .clusters
            .iter()
            .enumerate()
            .map(|(index, key)| (*key, total(index)));
        totals.filter(|it| it.1 > 0).collect()
    }

    /// Returns a feed's replicas across all clusters.
    pub fn total(&self, feed: &str) -> i64 {
        self.get(feed).into_iter().flatten().sum()
    }

    /// Records an undivided feed.
    pub fn add_undivided(&mut self, feed: &str) {
        self.replicas.entry(feed.to_owned()).or_default();
    }

    /// Appends the clusters that are not present yet, with zero replicas.
    pub fn add_clusters(&mut self, clusters: &[&'a ClusterKey]) {
        if self.clusters.starts_with(clusters) {
            return;
        }
        let known: BTreeSet<&ClusterKey> = self.clusters.iter().copied().collect();
        let new = clusters.iter().filter(|it| !known.contains(**it));
        self.clusters.extend(new);
        for list in self.replicas.values_mut().filter(|list| !list.is_empty()) {
            list.resize(self.clusters.len(), 0);
        }
    }

    /// Adds `changes` to a feed's replicas in these clusters.
    pub fn add(&mut self, feed: &str, clusters: &[&'a ClusterKey], changes: &[i64]) {
        self.add_clusters(clusters);
        let list = self.replicas.entry(feed.to_owned()).or_default();
        list.resize(self.clusters.len(), 0);
        if self.clusters.starts_with(clusters) {
            for (share, change) in list.iter_mut().zip(changes) {
                *share = share.saturating_add(*change);
            }
            return;
        }
        let positions: BTreeMap<&ClusterKey, usize> = self.clusters.iter().copied().zip(0..).collect();
        for (cluster, change) in clusters.iter().zip(changes) {
            let share = &mut list[positions[cluster]];
            *share = share.saturating_add(*change);
        }
    }

    /// Keeps only the feeds that satisfy a predicate.
    pub fn retain_feeds(&mut self, keep: impl Fn(&str) -> bool) {
        self.replicas.retain(|feed, _| keep(feed));
    }

    /// Returns the clusters and each feed's replicas, clamped at zero.
    pub fn into_parts(self) -> (Vec<&'a ClusterKey>, BTreeMap<String, Vec<u32>>) {
        let number = |n: i64| u32::try_from(n.max(0)).unwrap_or(u32::MAX);
        let lists = self.replicas.into_iter();
        let replicas = lists.map(|(feed, list)| (feed, list.into_iter().map(number).collect()));
        (self.clusters, replicas.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(clusters: &str) -> Vec<&'static ClusterKey> {
        let names = clusters.split_whitespace();
        names
            .map(|name| &*Box::leak(Box::new(ClusterKey::new("ns", name))))
            .collect()
    }

    /// Parses `c1 c2 | f1 1 2 | f2`.
    fn shares(text: &str) -> Shares<'static> {
        let mut parts = text.split('|');
        let clusters = keys(parts.next().unwrap());
        let replicas = parts.map(|part| {
            let mut words = part.split_whitespace();
            let feed = words.next().unwrap().to_owned();
            (feed, words.map(|word| word.parse().unwrap()).collect())
        });
        let replicas = replicas.collect();
        Shares::new(clusters, replicas)
    }

    fn merged(base: &str, added: &str) -> Shares<'static> {
        let (mut base, added) = (shares(base), shares(added));
        for (feed, list) in &added.replicas {
            if list.is_empty() {
                base.add_undivided(feed);
            } else {
                base.add(feed, &added.clusters, list);
            }
        }
        base
    }

    #[test]
    fn merges_into_a_binding() {
        const A: &str = "c1 c2 c3 | f1 1 2 3 | f2 | f3 1 0 1";
        const B: &str = "c1 c2 c3 | f1 1 2 3 | f2 | f3 1 0 3";
        for (row, base, added, expected) in [
            (
                "known clusters",
                A,
                "c2 c3 | f1 1 2 | f3 1 0",
                "c1 c2 c3 | f1 1 3 5 | f2 | f3 1 1 1",
            ),
            (
                "a new cluster",
                A,
                "c2 c4 | f1 1 2 | f3 1 2",
                "c1 c2 c3 c4 | f1 1 3 3 2 | f2 | f3 1 1 1 2",
            ),
            (
                "a new cluster and new feeds",
                A,
                "c2 c4 | f3 1 2 | f4 1 2 | f5 2 3",
                "c1 c2 c3 c4 | f1 1 2 3 0 | f2 | f3 1 1 1 2 | f4 0 1 0 2 | f5 0 2 0 3",
            ),
            (
                "only new clusters",
                A,
                "c0 c4 | f3 1 2 | f4 1 2 | f5",
                "c1 c2 c3 c0 c4 | f1 1 2 3 0 0 | f2 | f3 1 0 1 1 2 | f4 0 0 0 1 2 | f5",
            ),
            (
                "reordered clusters",
                A,
                "c1 c3 c2 | f2 1 2 0",
                "c1 c2 c3 | f1 1 2 3 | f2 1 0 2 | f3 1 0 1",
            ),
            (
                "empty binding",
                "",
                "c1 c2 | f1 1 1 | f2 1 2",
                "c1 c2 | f1 1 1 | f2 1 2",
            ),
            (
                "one feed grows",
                B,
                "c1 c2 c3 | f1 4 4 5",
                "c1 c2 c3 | f1 5 6 8 | f2 | f3 1 0 3",
            ),
            (
                "a new feed",
                B,
                "c1 c2 c3 | f4 1 1 1",
                "c1 c2 c3 | f1 1 2 3 | f2 | f3 1 0 3 | f4 1 1 1",
            ),
            (
                "one feed in a new cluster",
                B,
                "c1 c4 | f1 1 1",
                "c1 c2 c3 c4 | f1 2 2 3 1 | f2 | f3 1 0 3 0",
            ),
            (
                "an undivided feed is divided",
                B,
                "c1 c4 | f2 1 4",
                "c1 c2 c3 c4 | f1 1 2 3 0 | f2 1 0 0 4 | f3 1 0 3 0",
            ),
            (
                "first binding",
                "",
                "c2 c3 | f1 1 2 | f3 1 0",
                "c2 c3 | f1 1 2 | f3 1 0",
            ),
        ] {
            assert_eq!(merged(base, added), shares(expected), "{row}");
        }
    }

    #[test]
    fn a_list_of_the_wrong_length_counts_as_zeros() {
        assert_eq!(shares("c1 c2 | f1 5"), shares("c1 c2 | f1 0 0"));
    }
}
