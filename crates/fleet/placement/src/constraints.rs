//! The fields of `dynamicDividing`, and the order in which they make clusters gain and lose replicas.
//!
//! Replicas are placed one at a time. Each goes, within `maxClusters` and the hard topology constraints, to the first of:
//! a cluster that `minClusters` still needs, the most preferred, the emptiest topology domain, and then by strategy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use fleet_api::apps::DynamicDividingView;
use machinery::json::{list, text};
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::decision::Obstacle;
use crate::divide::Quotient;
use crate::model::{Cluster, InvalidSubscription, Inventory, selects};
use crate::shares::Shares;

/// The most replicas of a feed that one decision places. The rest follows in later ones.
pub(crate) const MAX_STEPS: u32 = 100_000;
/// The load of replicas that exactly fill a cluster.
pub(crate) const FULL: u64 = 1 << 32;

/// What a Subscription's `dynamicDividing` asks for beyond a plain `Spread`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Constraints {
    is_binpack: bool,
    preferred: Vec<(i64, LabelSelector)>,
    /// For each feed with that many replicas.
    pub(crate) min_clusters: usize,
    /// For all feeds together.
    pub(crate) max_clusters: usize,
    spread: Vec<Spread>,
}

pub(crate) static NONE: Constraints = Constraints {
    is_binpack: false,
    preferred: Vec::new(),
    min_clusters: 0,
    max_clusters: usize::MAX,
    spread: Vec::new(),
};

/// A topology spread constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Spread {
    key: String,
    max_skew: u64,
    min_domains: usize,
    /// Whether `whenUnsatisfiable` is `DoNotSchedule`.
    is_hard: bool,
}

/// A cluster in the division of one feed.
pub(crate) struct Row<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) replicas: u32,
    /// Whether a subscriber still matches it.
    pub(crate) is_selected: bool,
    /// Whether it has replicas of any feed.
    pub(crate) is_used: bool,
    /// How many more fit, or `None` if it is no candidate.
    pub(crate) room: Option<u32>,
    /// The [`load`] of the feeds that are yet to be placed.
    pub(crate) other_load: u64,
    pub(crate) score: i64,
}

/// Returns the part of a cluster's room that `count` replicas take, where [`FULL`] is all of it.
pub(crate) fn load(count: u32, room: u32) -> u64 {
    match (count, room) {
        (0, _) => 0,
        (_, 0) => u64::MAX,
        _ => u64::from(count) * FULL / u64::from(room),
    }
}

fn invalid(field: &str, problem: impl std::fmt::Display) -> InvalidSubscription {
    InvalidSubscription::Field {
        field: format!("spec.dividingScheduling.dynamicDividing.{field}"),
        problem: problem.to_string(),
    }
}

fn at_least(field: &str, value: Option<i64>, min: usize) -> Result<Option<usize>, InvalidSubscription> {
    let check = |value: i64| {
        let valid = usize::try_from(value).ok().filter(|it| *it >= min);
        valid.ok_or_else(|| invalid(field, format!("{value} is less than {min}")))
    };
    value.map(check).transpose()
}

impl Spread {
    fn parse((index, constraint): (usize, &Value)) -> Result<Self, InvalidSubscription> {
        let field = |name: &str| format!("topologySpreadConstraints[{index}].{name}");
        let key = text(&constraint["topologyKey"]);
        machinery::names::validate_label_key(key)
            .map_err(|it| invalid(&field("topologyKey"), format!("{key:?}: {it}")))?;
        let number = |name: &str| Ok(at_least(&field(name), constraint[name].as_i64(), 1)?.unwrap_or(1));
        let is_hard = match text(&constraint["whenUnsatisfiable"]) {
            "" | "DoNotSchedule" => true,
            "ScheduleAnyway" => false,
            other => {
                let problem = format!("{other:?} is neither DoNotSchedule nor ScheduleAnyway");
                return Err(invalid(&field("whenUnsatisfiable"), problem));
            }
        };
        Ok(Self {
            key: key.to_owned(),
            max_skew: number("maxSkew")? as u64,
            min_domains: number("minDomains")?,
            is_hard,
        })
    }
}

fn preference((index, term): (usize, &Value)) -> Result<(i64, LabelSelector), InvalidSubscription> {
    let field = |name: &str| format!("preferredClusters[{index}].{name}");
    let weight = term["weight"].as_i64().unwrap_or(0);
    at_least(&field("weight"), Some(weight), 1)?;
    if !list(&term["preference"]["matchFields"]).is_empty() {
        let problem = format!(
            "is not supported: match the label {}",
            fleet_api::labels::CLUSTER_NAME
        );
        return Err(invalid(&field("preference.matchFields"), problem));
    }
    let expressions = list(&term["preference"]["matchExpressions"]);
    // `matchLabels` is no field of this type, so the API server has dropped it.
    if expressions.is_empty() {
        return Err(invalid(
            &field("preference.matchExpressions"),
            "must not be empty",
        ));
    }
    let selector = LabelSelector::from_node_selector_term(expressions);
    Ok((
        weight,
        selector.map_err(|it| invalid(&field("preference.matchExpressions"), it))?,
    ))
}

impl Constraints {
    /// Returns `None` for a plain `Spread`.
    pub(crate) fn parse(details: DynamicDividingView<'_>) -> Result<Option<Self>, InvalidSubscription> {
        let is_binpack = match details.strategy().as_str() {
            "" | "Spread" => false,
            "Binpack" => true,
            other => return Err(invalid("strategy", format!("unsupported value {other:?}"))),
        };
        let min_clusters = at_least("minClusters", details.min_clusters(), 0)?.unwrap_or(0);
        let max_clusters = at_least("maxClusters", details.max_clusters(), 1)?.unwrap_or(usize::MAX);
        if min_clusters > max_clusters {
            return Err(invalid(
                "minClusters",
                format!("{min_clusters} is more than maxClusters, {max_clusters}"),
            ));
        }
        let spread = details.topology_spread_constraints().as_slice();
        if is_binpack && !spread.is_empty() {
            return Err(invalid(
                "topologySpreadConstraints",
                "needs the strategy Spread, not Binpack",
            ));
        }
        let preferred = details.preferred_clusters().as_slice().iter().enumerate();
        let constraints = Self {
            is_binpack,
            preferred: preferred.map(preference).collect::<Result<_, _>>()?,
            min_clusters,
            max_clusters,
            spread: spread
                .iter()
                .enumerate()
                .map(Spread::parse)
                .collect::<Result<_, _>>()?,
        };
        Ok(Some(constraints).filter(|it| *it != NONE))
    }

    /// Returns the sum of the weights of the `preferredClusters` that match.
    pub(crate) fn preference(&self, labels: &BTreeMap<String, String>) -> i64 {
        self.preferred
            .iter()
            .filter(|it| selects(&it.1, labels))
            .map(|it| it.0)
            .sum()
    }

    /// Returns a topology key that a cluster needs to get replicas, and lacks.
    pub(crate) fn missing_key(&self, labels: &BTreeMap<String, String>) -> Option<&str> {
        let mut required = self
            .spread
            .iter()
            .filter(|it| it.is_hard)
            .map(|it| it.key.as_str());
        required.find(|key| !labels.contains_key(*key))
    }

    /// Returns the bounds on the number of clusters that these shares do not meet.
    pub(crate) fn violations(&self, shares: &Shares<'_>, inventory: &Inventory) -> Vec<Obstacle> {
        let (used, max) = (shares.used().len(), self.max_clusters);
        let too_few = inventory.feeds.iter().filter_map(|entry| {
            let feed = entry.feed.key();
            let min = self.min_clusters.min(usize::try_from(shares.total(&feed)).ok()?);
            let used = shares.replicas(&feed).into_iter().filter(|it| *it > 0).count();
            (used < min).then_some(Obstacle::TooFewClusters { feed, used, min })
        });
        too_few
            .chain((used > max).then_some(Obstacle::TooManyClusters { used, max }))
            .collect()
    }

    /// Places up to `count` more replicas, and returns how many each row gets.
    pub(crate) fn grow(&self, rows: &[Row<'_>], count: u32) -> Vec<u32> {
        let (mut added, mut topology) = (vec![0; rows.len()], Topology::new(self, rows));
        let preferences = Vec::from_iter(rows.iter().map(|it| self.preference(&it.cluster.labels)));
        let room = |row: &Row<'_>| {
            row.room
                .filter(|_| self.missing_key(&row.cluster.labels).is_none())
        };
        let mut free = Vec::from_iter(rows.iter().map(|it| room(it).unwrap_or(0)));
        let mut is_used = Vec::from_iter(rows.iter().map(|it| it.is_used));
        let mut active = rows.iter().filter(|it| it.replicas > 0).count();
        let mut room_to_open = self.room_to_open(&free, &is_used, count);
        for rest in (1..=count).rev().take(MAX_STEPS as usize) {
            let limits = topology.limits();
            let load = |index: usize| load(rest, free[index]).saturating_add(rows[index].other_load);
            // The last cluster that `maxClusters` allows must also hold the other feeds, if any does.
            let is_last = is_used.iter().filter(|it| **it).count() + 1 == self.max_clusters;
            let needs_all = is_last
                && (0..rows.len())
                    .any(|it| !is_used[it] && load(it) <= FULL && topology.is_below(it, &limits));
            let is_allowed = |index: &usize| {
                free[*index] > 0
                    && (is_used[*index]
                        || room_to_open.is_some_and(|it| u64::from(free[*index]) >= it)
                            && (!needs_all || load(*index) <= FULL))
                    && topology.is_below(*index, &limits)
            };
            let priority = |index: &usize| {
                let (row, index) = (&rows[*index], *index);
                let is_needed = active < self.min_clusters && row.replicas + added[index] == 0;
                let load = load(index);
                // A cluster that holds all the rest ends the search, so the score may choose among those.
                let packing = self
                    .is_binpack
                    .then(|| (is_used[index], (load <= FULL).then_some(row.score), Reverse(load)));
                let share = Quotient::webster(u64::from(free[index] + added[index]), added[index]);
                (
                    is_needed,
                    preferences[index],
                    Reverse(topology.fill(index, |_| true)),
                    packing,
                    row.score,
                    share,
                    Reverse(index),
                )
            };
            let Some(best) = (0..rows.len()).filter(is_allowed).max_by_key(priority) else {
                break;
            };
            active += usize::from(rows[best].replicas + added[best] == 0);
            added[best] += 1;
            free[best] -= 1;
            topology.add(best, 1);
            if !std::mem::replace(&mut is_used[best], true) {
                room_to_open = self.room_to_open(&free, &is_used, rest - 1);
            }
        }
        added
    }

    /// Returns the room that a further cluster must have, so that `maxClusters` strands no replica that would fit.
    /// Returns `None` if no further cluster may be used.
    fn room_to_open(&self, free: &[u32], is_used: &[bool], rest: u32) -> Option<u64> {
        if self.max_clusters >= free.len() {
            return Some(0);
        }
        let rooms = |used: bool| {
            free.iter()
                .zip(is_used)
                .filter(move |it| *it.1 == used)
                .map(|it| u64::from(*it.0))
        };
        let after_this = self.max_clusters.checked_sub(rooms(true).count() + 1)?;
        let mut unused = Vec::from_iter(rooms(false));
        unused.sort_unstable_by_key(|it| Reverse(*it));
        let elsewhere = rooms(true).sum::<u64>() + unused[..after_this].iter().sum::<u64>();
        Some(u64::from(rest).saturating_sub(elsewhere).min(unused[after_this]))
    }

    /// Removes `count` replicas in the opposite order, and returns how many each row loses.
    pub(crate) fn shrink(&self, rows: &[Row<'_>], count: u32) -> Vec<u32> {
        let (mut removed, mut topology) = (vec![0; rows.len()], Topology::new(self, rows));
        let preferences = Vec::from_iter(rows.iter().map(|it| self.preference(&it.cluster.labels)));
        let mut active = rows.iter().filter(|it| it.replicas > 0).count();
        for _ in 0..count {
            let left = |index: usize| rows[index].replicas - removed[index];
            let priority = |index: &usize| {
                let (row, index) = (&rows[*index], *index);
                let is_spare = left(index) > 1 || active > self.min_clusters;
                let [hard, soft] =
                    [true, false].map(|is_hard| topology.fill(index, |it| it.is_hard == is_hard));
                let packing = self.is_binpack.then(|| Reverse(left(index)));
                let share = Quotient::webster(row.replicas.into(), left(index) - 1);
                (
                    is_spare,
                    !row.is_selected,
                    hard,
                    Reverse(preferences[index]),
                    soft,
                    packing,
                    Reverse((row.score, share)),
                    index,
                )
            };
            let Some(worst) = (0..rows.len()).filter(|it| left(*it) > 0).max_by_key(priority) else {
                break;
            };
            active -= usize::from(left(worst) == 1);
            removed[worst] += 1;
            topology.add(worst, -1);
        }
        removed
    }
}

/// A feed's replicas in the domains of each topology spread constraint.
struct Topology<'a>(Vec<Domains<'a>>);

struct Domains<'a> {
    spread: &'a Spread,
    /// Each row's domain. It has none without the label.
    of_row: Vec<Option<usize>>,
    replicas: Vec<u64>,
    /// Whether a domain has a candidate. One that has none, as in an outage, does not hold the others back.
    is_eligible: Vec<bool>,
}

impl<'a> Topology<'a> {
    fn new(constraints: &'a Constraints, rows: &[Row<'_>]) -> Self {
        let domains = |spread: &'a Spread| {
            let mut indexes: BTreeMap<&str, usize> = BTreeMap::new();
            let of_row = Vec::from_iter(rows.iter().map(|row| {
                let next = indexes.len();
                Some(
                    *indexes
                        .entry(row.cluster.labels.get(&spread.key)?)
                        .or_insert(next),
                )
            }));
            let (mut replicas, mut is_eligible) = (vec![0; indexes.len()], vec![false; indexes.len()]);
            for (row, domain) in rows
                .iter()
                .zip(&of_row)
                .filter_map(|(row, it)| Some((row, (*it)?)))
            {
                replicas[domain] += u64::from(row.replicas);
                is_eligible[domain] |=
                    row.room.is_some() && constraints.missing_key(&row.cluster.labels).is_none();
            }
            Domains {
                spread,
                of_row,
                replicas,
                is_eligible,
            }
        };
        Self(constraints.spread.iter().map(domains).collect())
    }

    /// Returns the most replicas that a domain of each constraint may have.
    fn limits(&self) -> Vec<u64> {
        let limit = |it: &Domains<'_>| {
            let eligible = || {
                it.replicas
                    .iter()
                    .zip(&it.is_eligible)
                    .filter(|it| *it.1)
                    .map(|it| *it.0)
            };
            let least = eligible()
                .min()
                .filter(|_| eligible().count() >= it.spread.min_domains);
            if it.spread.is_hard {
                least.unwrap_or(0) + it.spread.max_skew
            } else {
                u64::MAX
            }
        };
        self.0.iter().map(limit).collect()
    }

    fn is_below(&self, row: usize, limits: &[u64]) -> bool {
        let mut all = self.0.iter().zip(limits);
        all.all(|(it, limit)| it.of_row[row].is_none_or(|domain| it.replicas[domain] < *limit))
    }

    /// Returns the replicas in a row's domains. A row without a domain counts as the fullest.
    fn fill(&self, row: usize, includes: impl Fn(&Spread) -> bool) -> u64 {
        let included = self.0.iter().filter(|it| includes(it.spread));
        let replicas = included.map(|it| it.of_row[row].map_or(u64::MAX, |domain| it.replicas[domain]));
        replicas.fold(0, u64::saturating_add)
    }

    fn add(&mut self, row: usize, change: i64) {
        for domains in &mut self.0 {
            if let Some(domain) = domains.of_row[row] {
                domains.replicas[domain] = domains.replicas[domain].saturating_add_signed(change);
            }
        }
    }
}
