//! Selects each subscriber's number of clusters. Bound clusters come first, longest bound first, so a score only orders
//! the others.
//!
//! A lost cluster that stays bound does not count, so its group takes a standby. Both may hold data from then on, so both
//! stay bound while they fit.

use std::collections::{BTreeMap, BTreeSet};

use crate::bind::Binding;
use crate::decision::{Failure, Snapshot};
use crate::fleet::Slot;
use crate::model::{ClusterKey, Subscriber, selects};
use crate::outage::Outages;

/// `status.bindingOrder` and `status.standbyClusters`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct History {
    pub(crate) order: Vec<String>,
    pub(crate) standbys: Vec<String>,
}

impl History {
    /// Drops the clusters that are not bound, and an order that the binding shows.
    pub(crate) fn of(mut self, binding: &Binding<'_>) -> Self {
        if !self.order.is_empty() {
            let bound = BTreeSet::from_iter(binding.clusters().iter().map(ToString::to_string));
            self.order.retain(|it| bound.contains(it));
            self.standbys.retain(|it| bound.contains(it));
            if self.order.iter().eq(&bound) {
                self.order.clear();
            }
        }
        self
    }
}

/// Selects all ranked clusters or, with subgroups, the best of each group without duplicates.
pub(crate) fn select(
    snapshot: &Snapshot<'_>,
    outages: &Outages<'_>,
    ranked: Vec<Slot>,
) -> Result<(Vec<Slot>, History), Failure> {
    let subscription = snapshot.subscription;
    if !subscription.by_sub_group {
        return Ok((ranked, History::default()));
    }
    let size =
        |(index, it): (usize, &Subscriber)| it.min_clusters.ok_or(Failure::SubGroupStrategyMissing(index));
    let sizes: Vec<usize> = subscription
        .subscribers
        .iter()
        .enumerate()
        .map(size)
        .collect::<Result<_, _>>()?;
    let key = |slot: &Slot| -> &ClusterKey { &snapshot.clusters.cluster(*slot).key };
    let is_member = |group: usize, slot: Slot| {
        selects(
            &subscription.subscribers[group].affinity,
            &snapshot.clusters.cluster(slot).labels,
        )
    };
    let mut places = Places {
        holders: vec![Vec::new(); sizes.len()],
        sizes: &sizes,
        is_member: &is_member,
    };
    let mut has_place = |slot: &Slot| places.assign(*slot, &mut BTreeSet::new());
    let (mut chosen, others): (Vec<Slot>, Vec<Slot>) =
        ranked.iter().partition(|it| subscription.bound.contains(key(it)));
    let before = &subscription.bound.history;
    let positions: BTreeMap<&String, usize> = before.order.iter().zip(0..).collect();
    let was_standby = |slot: &Slot| before.standbys.contains(&key(slot).to_string());
    chosen.sort_by_cached_key(|slot| {
        let key = key(slot).to_string();
        (
            was_standby(slot),
            positions.get(&key).copied().unwrap_or(usize::MAX),
            key,
        )
    });
    let mut standbys = Vec::new();
    chosen.retain(|slot| {
        let has_place = has_place(slot);
        let is_standby = !has_place && was_standby(slot);
        standbys.extend(is_standby.then_some(*slot));
        has_place || is_standby
    });
    let mut wanted = BTreeSet::new();
    for (group, size) in sizes.iter().enumerate() {
        let members = chosen
            .iter()
            .chain(&others)
            .filter(|it| is_member(group, **it) && !outages.is_lost(key(it)));
        wanted.extend(members.take(*size).copied());
    }
    for slot in others.into_iter().filter(|it| wanted.contains(it)) {
        standbys.extend((!has_place(&slot)).then_some(slot));
        chosen.push(slot);
    }
    if chosen.is_empty() {
        return Err(Failure::EmptySubGroups(ranked.len()));
    }
    let names = |slots: &[Slot]| slots.iter().map(|it| key(it).to_string()).collect();
    let history = History {
        order: names(&chosen),
        standbys: names(&standbys),
    };
    Ok((chosen, history))
}

/// The places of the subgroups that bound clusters hold. Groups may overlap, so this is a bipartite matching.
struct Places<'a> {
    holders: Vec<Vec<Slot>>,
    sizes: &'a [usize],
    is_member: &'a dyn Fn(usize, Slot) -> bool,
}

impl Places<'_> {
    /// Finds a place for a cluster, if need be by moving a holder to another of its groups.
    fn assign(&mut self, slot: Slot, visited: &mut BTreeSet<usize>) -> bool {
        for group in 0..self.sizes.len() {
            if !(self.is_member)(group, slot) || !visited.insert(group) {
                continue;
            }
            if self.holders[group].len() < self.sizes[group] {
                self.holders[group].push(slot);
                return true;
            }
            for place in 0..self.holders[group].len() {
                if self.assign(self.holders[group][place], visited) {
                    self.holders[group][place] = slot;
                    return true;
                }
            }
        }
        false
    }
}
