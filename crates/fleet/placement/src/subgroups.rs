//! Selects each subscriber's number of clusters. Bound clusters come first, so a score only orders the others.

use std::collections::BTreeSet;

use crate::decision::{Failure, Snapshot};
use crate::fleet::Slot;
use crate::model::selects;

/// Selects all ranked clusters or, with subgroups, the best of each group without duplicates.
pub(crate) fn select(snapshot: &Snapshot<'_>, ranked: Vec<Slot>) -> Result<Vec<Slot>, Failure> {
    let subscription = snapshot.subscription;
    if !subscription.by_sub_group {
        return Ok(ranked);
    }
    let size = |(index, it): (usize, &crate::Subscriber)| {
        it.min_clusters.ok_or(Failure::SubGroupStrategyMissing(index))
    };
    let sizes = subscription.subscribers.iter().enumerate().map(size);
    let sizes: Vec<usize> = sizes.collect::<Result<_, _>>()?;
    let is_member = |group: usize, slot: Slot| {
        selects(
            &subscription.subscribers[group].affinity,
            &snapshot.clusters.cluster(slot).labels,
        )
    };
    let (bound, others): (Vec<Slot>, Vec<Slot>) =
        (ranked.iter()).partition(|it| subscription.bound.contains(&snapshot.clusters.cluster(**it).key));
    let mut places = Places {
        holders: vec![Vec::new(); sizes.len()],
        sizes: &sizes,
        is_member: &is_member,
    };
    let kept = Vec::from_iter(
        bound
            .into_iter()
            .filter(|it| places.assign(*it, &mut BTreeSet::new())),
    );
    let mut chosen = BTreeSet::from_iter(kept.iter().copied());
    for (group, size) in sizes.iter().enumerate() {
        let members = kept.iter().chain(&others).filter(|it| is_member(group, **it));
        chosen.extend(members.take(*size));
    }
    if chosen.is_empty() {
        return Err(Failure::EmptySubGroups(ranked.len()));
    }
    Ok(Vec::from_iter(chosen))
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
