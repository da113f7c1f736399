//! The arithmetic of dividing replicas among clusters.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// A cluster in a division by weight.
#[derive(Debug, Clone, Copy, Default)]
pub struct Weighted {
    pub weight: u64,
    /// The most replicas that it may have.
    pub cap: Option<u32>,
    /// The replicas that it has.
    pub current: u32,
    /// The last tie-breaker.
    pub hash: u64,
}

impl Weighted {
    fn max(&self) -> u32 {
        if self.weight == 0 {
            0
        } else {
            self.cap.unwrap_or(u32::MAX)
        }
    }
}

/// Divides `desired` by Webster's method: each next replica goes to the largest weight / (2 × replicas + 1). A tie goes
/// to the cluster with fewer replicas, then to one that has this replica already, and then by hash.
///
/// Returns `None` if the clusters with a weight are capped below `desired`.
pub fn by_weight(desired: u32, clusters: &[Weighted]) -> Option<Vec<u32>> {
    webster(desired, clusters, |it| (0, it.max()))
}

/// Scales the current shares to `desired`, so that a larger total lowers none, and a smaller one raises none. Returns
/// `None` if that would exceed a cap.
pub fn scale(desired: u32, clusters: &[Weighted]) -> Option<Vec<u32>> {
    if clusters.iter().any(|it| it.current > it.max()) {
        None
    } else if u64::from(desired) >= sum(clusters.iter().map(|it| it.current)) {
        webster(desired, clusters, |it| (it.current, it.max()))
    } else {
        webster(desired, clusters, |it| (0, it.current))
    }
}

/// Returns whether the current shares follow from the weights, by Webster's method or by Clusternet's rounding.
pub fn follows_weights(clusters: &[Weighted]) -> bool {
    let current = || clusters.iter().map(|it| it.current);
    let Ok(total) = u32::try_from(sum(current())) else {
        return false;
    };
    let is_current = |shares: Option<Vec<u32>>| shares.is_some_and(|it| it.into_iter().eq(current()));
    // Among equal weights, Tombolo 0.5 gave the remainder in key order, and Clusternet gives it in any order.
    is_current(by_weight(total, clusters))
        || is_current(as_clusternet(total, clusters, |_| 0))
        || is_current(as_clusternet(total, clusters, |it| it.current))
}

fn sum(shares: impl IntoIterator<Item = u32>) -> u64 {
    shares.into_iter().map(u64::from).sum()
}

/// A cluster's claim to its next replica. The greatest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Bid {
    quotient: Quotient,
    replicas: Reverse<u32>,
    has_it: bool,
    hash: u64,
    index: usize,
}

/// An exact fraction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quotient(pub(crate) u64, pub(crate) u64);

impl Quotient {
    /// Returns Webster's priority of a cluster with this weight and these replicas.
    pub(crate) fn webster(weight: u64, replicas: u32) -> Self {
        Self(weight, 2 * u64::from(replicas) + 1)
    }
}

impl Ord for Quotient {
    fn cmp(&self, other: &Self) -> Ordering {
        (u128::from(self.0) * u128::from(other.1)).cmp(&(u128::from(other.0) * u128::from(self.1)))
    }
}

impl PartialOrd for Quotient {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Quotient {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Quotient {}

/// Applies Webster's method within each cluster's least and greatest share.
fn webster(
    desired: u32,
    clusters: &[Weighted],
    bounds: impl Fn(&Weighted) -> (u32, u32),
) -> Option<Vec<u32>> {
    let desired = u64::from(desired);
    if sum(clusters.iter().map(|it| bounds(it).1)) < desired {
        return None;
    }
    let weights = clusters
        .iter()
        .map(|it| u128::from(it.weight))
        .sum::<u128>()
        .max(1);
    // Rounding each cluster's part of any total gives a state that the method passes through. Search for one that
    // lacks at most a replica per cluster, so that the time does not grow with `desired`.
    let rounded = |total: u128| {
        let share = |cluster: &Weighted| {
            let doubled = (2 * u128::from(cluster.weight)).saturating_mul(total);
            let share = doubled.saturating_add(weights - 1) / (2 * weights);
            let (min, max) = bounds(cluster);
            u32::try_from(share).unwrap_or(u32::MAX).clamp(min, max)
        };
        Vec::from_iter(clusters.iter().map(share))
    };
    let mut shares = Vec::from_iter(clusters.iter().map(|it| bounds(it).0));
    let (mut low, mut high, mut total) = (0, None, u128::from(desired));
    while desired - sum(shares.iter().copied()) > clusters.len() as u64 {
        let candidate = rounded(total);
        if sum(candidate.iter().copied()) <= desired {
            (low, shares) = (total, candidate);
        } else {
            high = Some(total);
        }
        total = high.map_or(2 * low, |high| low.midpoint(high));
    }
    let bid = |index: usize, replicas: u32| {
        let cluster = &clusters[index];
        (replicas < bounds(cluster).1).then_some(Bid {
            quotient: Quotient::webster(cluster.weight, replicas),
            replicas: Reverse(replicas),
            has_it: cluster.current > replicas,
            hash: cluster.hash,
            index,
        })
    };
    let mut bids: BinaryHeap<Bid> = (0..clusters.len()).filter_map(|it| bid(it, shares[it])).collect();
    for _ in sum(shares.iter().copied())..desired {
        let index = bids.pop()?.index;
        shares[index] += 1;
        bids.extend(bid(index, shares[index]));
    }
    Some(shares)
}

/// Divides as Clusternet does: each share is rounded down, and the remainder goes to the heaviest clusters, one each.
/// A cluster that would exceed its cap gets the cap, and the others divide the rest.
fn as_clusternet(desired: u32, clusters: &[Weighted], tie: impl Fn(&Weighted) -> u32) -> Option<Vec<u32>> {
    let mut open = Vec::from_iter(0..clusters.len());
    open.sort_by_key(|index| Reverse((clusters[*index].weight, tie(&clusters[*index]))));
    let (mut shares, mut rest) = (vec![0; clusters.len()], u128::from(desired));
    loop {
        let weights: u128 = open.iter().map(|it| u128::from(clusters[*it].weight)).sum();
        let floor = |index: &usize| u128::from(clusters[*index].weight) * rest / weights.max(1);
        let remainder = rest - open.iter().map(floor).sum::<u128>();
        for (index, position) in open.iter().zip(0..) {
            shares[*index] = u32::try_from(floor(index) + u128::from(position < remainder)).ok()?;
        }
        let (capped, others): (Vec<usize>, _) =
            open.iter().partition(|it| shares[**it] > clusters[**it].max());
        if capped.is_empty() {
            return Some(shares);
        }
        for index in capped {
            shares[index] = clusters[index].max();
            rest -= u128::from(shares[index]);
        }
        open = others;
    }
}

/// Divides a change in proportion to each cluster's free capacity or, for a scale-down, its current replicas.
///
/// Each share is rounded towards zero, and the remainder goes to the largest fractions, one each: +2 by 3:6:9 gives 0 +
/// 1 + 1. Ties keep the given order, so callers pass clusters in key order. A change that exceeds the total capacity is
/// limited to it.
pub fn by_capacity(change: i64, capacities: &[u32]) -> Vec<i64> {
    let total: i64 = capacities.iter().map(|free| i64::from(*free)).sum();
    if change.unsigned_abs() >= total.unsigned_abs() {
        return capacities
            .iter()
            .map(|free| i64::from(*free) * change.signum())
            .collect();
    }
    let (change, total) = (i128::from(change), i128::from(total));
    let exact: Vec<i128> = capacities.iter().map(|free| i128::from(*free) * change).collect();
    let share = |exact: &i128| i64::try_from(exact / total).expect("a share is at most the whole change");
    let mut shares: Vec<i64> = exact.iter().map(share).collect();
    let rest = change - shares.iter().map(|share| i128::from(*share)).sum::<i128>();
    let mut order: Vec<usize> = (0..capacities.len()).collect();
    order.sort_by_key(|index| Reverse((exact[*index] % total).abs()));
    let rest_count = usize::try_from(rest.abs()).expect("the rest is less than the number of clusters");
    for index in order.into_iter().take(rest_count) {
        shares[index] += if rest > 0 { 1 } else { -1 };
    }
    shares
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn weighted(weights: &[u64], current: &[u32]) -> Vec<Weighted> {
        let cluster = |(index, weight): (usize, &u64)| Weighted {
            weight: *weight,
            current: current.get(index).copied().unwrap_or(0),
            ..Weighted::default()
        };
        weights.iter().enumerate().map(cluster).collect()
    }

    #[test]
    fn divides_by_websters_method() {
        let table: [(u32, &[u64], &[u32]); 6] = [
            (5, &[2, 1, 0, 2], &[2, 1, 0, 2]),
            (10, &[2, 1, 2], &[4, 2, 4]),
            (5, &[17, 11, 6], &[2, 2, 1]),
            (6, &[17, 11, 6], &[3, 2, 1]),
            (2, &[3, 1], &[1, 1]),
            (4_000_000_000, &[3, 1], &[3_000_000_000, 1_000_000_000]),
        ];
        for (desired, weights, expected) in table {
            assert_eq!(
                by_weight(desired, &weighted(weights, &[])).unwrap(),
                expected,
                "{weights:?}"
            );
        }
    }

    #[test]
    fn recognizes_both_roundings() {
        let table: [(&[u64], &[u32], bool); 8] = [
            (&[17, 11, 6], &[3, 2, 0], true),
            (&[17, 11, 6], &[4, 1, 1], true),
            (&[17, 11, 6], &[2, 2, 1], true),
            (&[17, 11, 6], &[5, 0, 0], false),
            (&[1, 1, 1], &[0, 1, 0], true),
            (&[1, 1], &[2, 0], false),
            (&[2, 1], &[2, 2], false),
            (&[1, 0], &[1, 1], false),
        ];
        for (weights, current, expected) in table {
            assert_eq!(
                follows_weights(&weighted(weights, current)),
                expected,
                "{weights:?} {current:?}"
            );
        }
    }

    #[test]
    fn divides_by_weight_with_caps() {
        type Row<'a> = (u32, &'a [u64], &'a [Option<u32>], Option<&'a [u32]>);
        let table: [Row<'_>; 8] = [
            (10, &[1, 1], &[None, None], Some(&[5, 5])),
            (10, &[1, 1], &[None, Some(5)], Some(&[5, 5])),
            (10, &[1, 1], &[None, Some(3)], Some(&[7, 3])),
            (10, &[1, 1, 1], &[None, Some(0), Some(4)], Some(&[6, 0, 4])),
            (10, &[1, 1], &[Some(5), Some(5)], Some(&[5, 5])),
            (10, &[1, 1], &[Some(5), Some(4)], None),
            (10, &[0, 1], &[None, Some(9)], None),
            (0, &[1, 1], &[Some(0), Some(0)], Some(&[0, 0])),
        ];
        for (desired, weights, caps, expected) in table {
            let mut clusters = weighted(weights, &[]);
            clusters.iter_mut().zip(caps).for_each(|(it, cap)| it.cap = *cap);
            let actual = by_weight(desired, &clusters);
            assert_eq!(actual.as_deref(), expected, "{weights:?} {caps:?}");
        }
    }

    #[test]
    fn divides_by_capacity() {
        let table: [(&str, i64, &[u32], &[i64]); 9] = [
            ("proportional", 6, &[3, 6, 9], &[1, 2, 3]),
            ("fewer than clusters", 2, &[3, 6, 9], &[0, 1, 1]),
            ("rounded", 3, &[3, 6, 9], &[1, 1, 1]),
            ("no capacity", 3, &[0, 0, 0], &[0, 0, 0]),
            ("over capacity", 6, &[1, 2, 2], &[1, 2, 2]),
            ("scale down", -6, &[3, 6, 9], &[-1, -2, -3]),
            ("small scale down", -2, &[3, 6, 9], &[0, -1, -1]),
            ("no change", 0, &[3, 6], &[0, 0]),
            ("no clusters", 3, &[], &[]),
        ];
        for (row, change, capacities, expected) in table {
            assert_eq!(by_capacity(change, capacities), expected, "{row}");
        }
    }

    proptest! {
        #[test]
        fn never_exceeds_a_clusters_capacity(
            change in -5_000_000_000_i64..5_000_000_000, capacities in proptest::collection::vec(any::<u32>(), 0..20)
        ) {
            let total: i64 = capacities.iter().map(|free| i64::from(*free)).sum();
            let shares = by_capacity(change, &capacities);
            prop_assert_eq!(shares.iter().sum::<i64>(), change.clamp(-total, total));
            prop_assert!(shares.iter().zip(&capacities).all(|(share, free)| share.unsigned_abs() <= u64::from(*free)));
        }

        /// The search for a starting point must not change the result of giving out one replica after another.
        #[test]
        fn equals_one_replica_at_a_time(
            desired in 0_u32..300, clusters in proptest::collection::vec((0_u64..50, proptest::option::of(0_u32..40)), 1..8)
        ) {
            let mut clusters = Vec::from_iter(clusters.into_iter().map(|(weight, cap)| Weighted { weight, cap, ..Weighted::default() }));
            let expected = by_weight(desired, &clusters);
            let mut shares = Some(vec![0; clusters.len()]);
            for total in 1..=desired {
                shares = scale(total, &clusters);
                clusters.iter_mut().zip(shares.iter().flatten()).for_each(|(it, share)| it.current = *share);
            }
            prop_assert_eq!(shares, expected);
        }
    }
}
