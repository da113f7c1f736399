//! All clusters, indexed by label.
//!
//! [`Fleet::selected`] finds a selector's clusters without scanning the others. Results for selectors in use
//! ([`Fleet::cache_selector`]) are cached and updated incrementally when a cluster changes. A property test checks the
//! index against a full scan.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use machinery::selector::{LabelOp, LabelRequirement, LabelSelector};

use crate::model::{Cluster, ClusterKey, selects};

/// A cluster's slot in the index, which is stable while the cluster exists.
pub(crate) type Slot = u32;

/// The clusters, in key order.
#[derive(Debug, Clone, Default)]
pub struct Fleet {
    slots: Vec<Option<Arc<Cluster>>>,
    free: Vec<Slot>,
    /// The order that breaks ties.
    by_key: Order,
    /// The order in which bindings are stored.
    by_text: Order,
    /// Whether the cluster in each slot has taints.
    tainted: Vec<bool>,
    /// The number of terminating clusters. They are in none of the lists below, so no selector matches them.
    terminating: usize,
    /// The slots by label key and value.
    labels: BTreeMap<String, BTreeMap<String, Vec<Slot>>>,
    selections: BTreeMap<LabelSelector, CachedSelection>,
}

/// The cached result of a selector.
#[derive(Debug, Clone)]
struct CachedSelection {
    /// In key order.
    members: Vec<Slot>,
    references: usize,
}

/// An ordering of all slots.
#[derive(Debug, Clone, Default)]
struct Order {
    slots: Vec<Slot>,
    /// Each slot's position in `slots`.
    ranks: Vec<u32>,
}

impl Order {
    fn insert(&mut self, position: usize, slot: Slot) {
        self.slots.insert(position, slot);
        if self.ranks.len() <= slot as usize {
            self.ranks.resize(slot as usize + 1, 0);
        }
        self.renumber_from(position);
    }

    fn remove(&mut self, position: usize) {
        self.slots.remove(position);
        self.renumber_from(position);
    }

    fn renumber_from(&mut self, position: usize) {
        for (rank, slot) in (0..).zip(&self.slots).skip(position) {
            self.ranks[*slot as usize] = rank;
        }
    }

    fn rank(&self, slot: Slot) -> u32 {
        self.ranks[slot as usize]
    }
}

/// Compares keys by their text. This differs from key order only if one namespace is a prefix of the other: `a-b/a`
/// sorts before `a/b`.
pub(crate) fn by_text(left: &ClusterKey, right: &ClusterKey) -> Ordering {
    if left.namespace.len() == right.namespace.len() {
        return left.cmp(right);
    }
    text(left).cmp(text(right))
}

pub(crate) fn text(key: &ClusterKey) -> impl Iterator<Item = u8> {
    let ClusterKey { namespace, name } = key;
    namespace.bytes().chain(*b"/").chain(name.bytes())
}

impl Fleet {
    /// Inserts a cluster, and returns the previous one with the same key.
    pub fn put(&mut self, cluster: impl Into<Arc<Cluster>>) -> Option<Arc<Cluster>> {
        let new: Arc<Cluster> = cluster.into();
        let (slot, old) = match self.find(&new.key) {
            Ok(position) => {
                let slot = self.by_key.slots[position];
                let old = self.slots[slot as usize].replace(Arc::clone(&new));
                (slot, old)
            }
            Err(position) => {
                let slot = self.free.pop().unwrap_or_else(|| {
                    self.slots.push(None);
                    self.tainted.push(false);
                    Slot::try_from(self.slots.len() - 1).expect("fewer than 2^32 clusters")
                });
                self.slots[slot as usize] = Some(Arc::clone(&new));
                self.by_key.insert(position, slot);
                let position = self.find_text(&new.key).unwrap_or_else(|position| position);
                self.by_text.insert(position, slot);
                (slot, None)
            }
        };
        self.tainted[slot as usize] = !new.taints.is_empty();
        self.index(slot, old.as_deref(), Some(&new));
        old
    }

    /// Removes a cluster and returns it.
    pub fn remove(&mut self, key: &ClusterKey) -> Option<Arc<Cluster>> {
        let position = self.find(key).ok()?;
        let slot = self.by_key.slots[position];
        let old = self.slots[slot as usize].clone();
        // The index is updated while the cluster's rank is still known.
        self.index(slot, old.as_deref(), None);
        if let Ok(position) = self.find_text(key) {
            self.by_text.remove(position);
        }
        self.by_key.remove(position);
        self.slots[slot as usize] = None;
        self.free.push(slot);
        old
    }

    pub fn get(&self, key: &ClusterKey) -> Option<&Cluster> {
        Some(self.cluster(self.slot(key)?))
    }

    pub(crate) fn slot(&self, key: &ClusterKey) -> Option<Slot> {
        Some(self.by_key.slots[self.find(key).ok()?])
    }

    /// Returns a shared reference to a cluster.
    pub fn get_shared(&self, key: &ClusterKey) -> Option<Arc<Cluster>> {
        self.slots[self.slot(key)? as usize].clone()
    }

    pub fn len(&self) -> usize {
        self.by_key.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_key.slots.is_empty()
    }

    /// Iterates over the clusters in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Cluster> {
        self.by_key.slots.iter().map(|slot| self.cluster(*slot))
    }

    /// Caches a selector's result until it has been released as many times as it was cached.
    pub fn cache_selector(&mut self, selector: &LabelSelector) {
        if let Some(selection) = self.selections.get_mut(selector) {
            selection.references += 1;
            return;
        }
        let selection = CachedSelection {
            members: self.search(selector),
            references: 1,
        };
        self.selections.insert(selector.clone(), selection);
    }

    /// Undoes one call of [`Fleet::cache_selector`].
    pub fn release_selector(&mut self, selector: &LabelSelector) {
        if let Some(selection) = self.selections.get_mut(selector) {
            selection.references -= 1;
            if selection.references == 0 {
                self.selections.remove(selector);
            }
        }
    }

    /// Returns the slots that a selector matches, in key order.
    pub(crate) fn selected(&self, selector: &LabelSelector) -> Cow<'_, [Slot]> {
        match self.selections.get(selector) {
            Some(selection) => Cow::Borrowed(&selection.members),
            None => Cow::Owned(self.search(selector)),
        }
    }

    /// Returns the slots that any of the selectors matches, in key order.
    pub(crate) fn selected_by_any<'s>(
        &self,
        mut selectors: impl Iterator<Item = &'s LabelSelector>,
    ) -> Cow<'_, [Slot]> {
        let mut all = match selectors.next() {
            Some(first) => self.selected(first),
            None => return Cow::Borrowed(&[]),
        };
        for selector in selectors {
            let more = self.selected(selector);
            if *all != *more {
                let all = all.to_mut();
                all.extend_from_slice(&more);
                self.sort(all);
                all.dedup();
            }
        }
        all
    }

    pub(crate) fn cluster(&self, slot: Slot) -> &Cluster {
        let cluster = self.slots[slot as usize].as_deref();
        cluster.expect("an indexed slot is occupied")
    }

    pub(crate) fn is_tainted(&self, slot: Slot) -> bool {
        self.tainted[slot as usize]
    }

    pub(crate) fn terminating(&self) -> usize {
        self.terminating
    }

    /// Sorts by the clusters' keys.
    pub(crate) fn sort(&self, slots: &mut [Slot]) {
        slots.sort_by_key(|slot| self.by_key.rank(*slot));
    }

    /// Sorts by the text of the clusters' keys.
    pub(crate) fn sort_by_text(&self, slots: &mut [Slot]) {
        slots.sort_by_key(|slot| self.by_text.rank(*slot));
    }

    /// Returns the slots of the clusters that are among `candidates`, which must be in key order.
    pub(crate) fn intersect(&self, candidates: &[Slot], clusters: &[Arc<ClusterKey>]) -> BTreeSet<Slot> {
        let positions = clusters
            .iter()
            .filter_map(|key| self.search_in(candidates, key).ok());
        positions.map(|found_at| candidates[found_at]).collect()
    }

    fn find(&self, key: &ClusterKey) -> Result<usize, usize> {
        self.search_in(&self.by_key.slots, key)
    }

    fn search_in(&self, slots: &[Slot], key: &ClusterKey) -> Result<usize, usize> {
        slots.binary_search_by(|slot| self.cluster(*slot).key.cmp(key))
    }

    fn find_text(&self, key: &ClusterKey) -> Result<usize, usize> {
        let slots = &self.by_text.slots;
        slots.binary_search_by(|slot| by_text(&self.cluster(*slot).key, key))
    }

    /// Updates the label index and the cached selections after `slot` changed from `old` to `new`.
    fn index(&mut self, slot: Slot, old: Option<&Cluster>, new: Option<&Cluster>) {
        let is_live = |cluster: &&Cluster| !cluster.deleting;
        let is_terminating = |cluster: Option<&Cluster>| usize::from(cluster.is_some_and(|it| it.deleting));
        self.terminating = self.terminating + is_terminating(new) - is_terminating(old);
        let labels = |cluster: Option<&'_ Cluster>| cluster.filter(is_live).map(|it| it.labels.clone());
        let (old, new) = (labels(old), labels(new));
        if old == new {
            return;
        }
        for (key, value) in old.iter().flatten() {
            if new.as_ref().and_then(|new| new.get(key)) != Some(value) {
                self.unindex_label(key, value, slot);
            }
        }
        for (key, value) in new.iter().flatten() {
            if old.as_ref().and_then(|old| old.get(key)) != Some(value) {
                let values = self.labels.entry(key.clone()).or_default();
                values.entry(value.clone()).or_default().push(slot);
            }
        }
        let (ranks, rank) = (&self.by_key.ranks, self.by_key.rank(slot));
        for (selector, selection) in &mut self.selections {
            let is_in = new.as_ref().is_some_and(|labels| selects(selector, labels));
            let found_at = selection
                .members
                .binary_search_by_key(&rank, |slot| ranks[*slot as usize]);
            match (found_at, is_in) {
                (Err(position), true) => selection.members.insert(position, slot),
                (Ok(position), false) => drop(selection.members.remove(position)),
                (Ok(_), true) | (Err(_), false) => {}
            }
        }
    }

    fn unindex_label(&mut self, key: &str, value: &str, slot: Slot) {
        let Some(values) = self.labels.get_mut(key) else {
            return;
        };
        if let Some(slots) = values.get_mut(value) {
            slots.retain(|other| *other != slot);
            if slots.is_empty() {
                values.remove(value);
            }
        }
        if values.is_empty() {
            self.labels.remove(key);
        }
    }

    /// Evaluates a selector on the clusters that match its most selective term.
    fn search(&self, selector: &LabelSelector) -> Vec<Slot> {
        let terms = selector.requirements().iter();
        let lists = terms.filter_map(|term| self.candidate_lists(term));
        let shortest = lists.min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>());
        let mut found: Vec<Slot> = match shortest {
            Some(lists) => lists.concat(),
            None => self.by_key.slots.clone(),
        };
        found.retain(|slot| {
            let cluster = self.cluster(*slot);
            !cluster.deleting && selects(selector, &cluster.labels)
        });
        self.sort(&mut found);
        found
    }

    /// Returns disjoint lists of all clusters that may satisfy a term, or `None` if clusters without the label can.
    fn candidate_lists(&self, term: &LabelRequirement) -> Option<Vec<&[Slot]>> {
        let values = self.labels.get(term.key());
        let values = |accepts: &dyn Fn(&str) -> bool| {
            let lists = values.into_iter().flatten();
            let lists = lists.filter(|(value, _)| accepts(value));
            lists.map(|(_, slots)| slots.as_slice()).collect()
        };
        match term.op() {
            LabelOp::Equals | LabelOp::DoubleEquals | LabelOp::In => {
                let list_for = |value| self.labels.get(term.key())?.get(value);
                Some(term.values().filter_map(list_for).map(Vec::as_slice).collect())
            }
            LabelOp::Exists | LabelOp::GreaterThan | LabelOp::LessThan => {
                Some(values(&|value| term.matches(Some(value))))
            }
            LabelOp::NotEquals | LabelOp::NotIn | LabelOp::DoesNotExist => None,
        }
    }
}

impl FromIterator<Cluster> for Fleet {
    fn from_iter<I: IntoIterator<Item = Cluster>>(clusters: I) -> Self {
        let mut fleet = Self::default();
        for cluster in clusters {
            fleet.put(cluster);
        }
        fleet
    }
}

#[cfg(test)]
#[path = "fleet_tests.rs"]
mod tests;
