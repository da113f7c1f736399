//! The scheduling cycle: [`decide`], and [`place`], which also returns each cluster's verdict.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::bind::Binding;
use crate::by_capacity::{self, CurrentShares};
use crate::config::{ExtensionPoint, Plugin};
use crate::decision::{Decision, Failure, FitError, Obstacle, Placement, Snapshot, Verdict, Waiting};
use crate::evaluation::Evaluation;
use crate::fleet::Slot;
use crate::model::{Cluster, ClusterKey, Inventory, InventoryFeed, Strategy};
use crate::outage::Outages;
use crate::{admission, rules, subgroups, taints, weighted};

/// Schedules a Subscription and returns a verdict for each cluster.
pub fn place<'a>(snapshot: &Snapshot<'a>) -> Placement<'a> {
    let mut findings = Findings::default();
    let placement = schedule(snapshot, &mut findings);
    let verdicts = findings
        .evaluation
        .map(|evaluation| evaluation.verdicts(snapshot));
    Placement {
        verdicts: verdicts.unwrap_or_default(),
        ..placement
    }
}

/// Schedules a Subscription like [`place`], but without verdicts.
pub fn decide<'a>(snapshot: &Snapshot<'a>) -> Placement<'a> {
    schedule(snapshot, &mut Findings::default())
}

/// What a scheduling attempt learns besides its decision.
#[derive(Default)]
struct Findings<'a> {
    evaluation: Option<Evaluation<'a>>,
    obstacles: Vec<Obstacle>,
}

fn schedule<'a>(snapshot: &Snapshot<'a>, findings: &mut Findings<'a>) -> Placement<'a> {
    let placement = |decision, findings: &mut Findings<'_>, fail_over, requeue_at| Placement {
        decision,
        verdicts: BTreeMap::new(),
        obstacles: std::mem::take(&mut findings.obstacles),
        fail_over,
        requeue_at,
    };
    let division = match division(snapshot) {
        Ok(division) => division,
        Err(decision) => return placement(decision, findings, None, None),
    };
    if division.is_undivided() {
        let decision = try_schedule(snapshot, division, &Outages::default(), findings);
        let requeue_at = findings
            .evaluation
            .as_ref()
            .and_then(|it| it.tolerated_until(snapshot));
        return placement(decision, findings, None, requeue_at);
    }
    // Replicas that fit nowhere else stay on lost clusters.
    let is_short =
        |it: &Decision<'_>| matches!(it, Decision::Bind { unscheduled, .. } if !unscheduled.is_empty());
    let can_take = |cluster: &Cluster| can_take(snapshot, division, cluster);
    let mut outages = Outages::new(snapshot, can_take);
    let mut decision = try_schedule(snapshot, division, &outages, findings);
    let lacks_target = is_short(&decision)
        || matches!(
            decision,
            Decision::Unschedulable { .. }
                | Decision::Bind {
                    is_undivided: true,
                    ..
                }
        );
    if lacks_target && outages.allow_unstable(snapshot, can_take) {
        decision = try_schedule(snapshot, division, &outages, findings);
    }
    let next = if let Decision::Bind { binding, .. } = &decision {
        Some(binding)
    } else {
        None
    };
    let report = outages.report(snapshot, division.feeds(), next, is_short(&decision));
    placement(decision, findings, Some(report), outages.requeue_at())
}

/// Returns whether a selected, ready cluster could take replicas.
fn can_take(snapshot: &Snapshot<'_>, division: Division<'_>, cluster: &Cluster) -> bool {
    let subscription = snapshot.subscription;
    let has_weight =
        !matches!(division, Division::ByWeight(_)) || weighted::weight(subscription, cluster) > 0;
    let is_tolerated = || {
        let mut taints = cluster.taints.iter();
        taints.all(|taint| !taints::repels(taint, &subscription.tolerations))
    };
    let rejection = || {
        let answers = rules::answers(snapshot, snapshot.clusters.slot(&cluster.key)?)?;
        snapshot
            .profile
            .rules
            .rejection(&answers, || subscription.bound.contains(&cluster.key))
    };
    has_weight && is_tolerated() && rejection().is_none()
}

/// Runs one scheduling attempt.
fn try_schedule<'a>(
    snapshot: &Snapshot<'a>,
    division: Division<'a>,
    outages: &Outages<'a>,
    findings: &mut Findings<'a>,
) -> Decision<'a> {
    let subscription = snapshot.subscription;
    if snapshot.clusters.is_empty() && subscription.bound.clusters.is_empty() {
        return Decision::Failed(Failure::NoClusters);
    }
    let evaluation = findings
        .evaluation
        .insert(Evaluation::new(snapshot, division, outages));
    findings.obstacles = evaluation.rule_errors(snapshot);
    let current = CurrentShares::new(snapshot, division, outages);
    if evaluation.feasible.is_empty() && current.is_empty() {
        return unschedulable(snapshot, evaluation);
    }
    let (mut ranked, totals) = (evaluation.feasible.clone(), evaluation.totals(snapshot));
    if subscription.by_sub_group {
        ranked.sort_by_key(|slot| Reverse(totals.get(slot)));
        if let Division::ByCapacity(inventory) = division
            && let Err(unpredicted) = by_capacity::rank(snapshot, inventory, outages, &current, &mut ranked)
        {
            return Decision::Predict(unpredicted);
        }
    }
    let history;
    (evaluation.chosen, history) = match subgroups::select(snapshot, outages, ranked) {
        Ok(selected) => selected,
        Err(Failure::EmptySubGroups(_)) if !current.is_empty() => Default::default(),
        Err(failure) => return Decision::Failed(failure),
    };
    let mut chosen = evaluation.chosen.clone();
    let cluster = |slot: &Slot| snapshot.clusters.cluster(*slot);
    let mut decision = match division {
        Division::Undivided => {
            snapshot.clusters.sort_by_text(&mut chosen);
            let keys = chosen.iter().map(|slot| &cluster(slot).key).collect();
            Decision::Bind {
                binding: Binding::undivided(keys, subscription.spec_hash),
                unscheduled: BTreeMap::new(),
                is_undivided: false,
            }
        }
        Division::ByWeight(inventory) => {
            snapshot.clusters.sort(&mut chosen);
            let clusters: Vec<&Cluster> = chosen.iter().map(cluster).collect();
            let Some(binding) = weighted::bind(subscription, inventory, &clusters, outages) else {
                return unschedulable(snapshot, evaluation);
            };
            Decision::Bind {
                is_undivided: binding.replicas().is_empty() && inventory.is_divisible(),
                binding,
                unscheduled: BTreeMap::new(),
            }
        }
        Division::ByCapacity(inventory) => {
            snapshot.clusters.sort(&mut chosen);
            let keys = chosen.iter().map(|slot| &cluster(slot).key);
            let keys = keys.filter(|key| outages.can_take(key)).collect();
            let (decision, obstacles) =
                by_capacity::decide(snapshot, inventory, outages, current, keys, &totals);
            findings.obstacles.extend(obstacles);
            decision
        }
    };
    if let Decision::Bind { binding, .. } = &mut decision {
        binding.history = Some(history.of(binding));
    }
    decision
}

/// How a Subscription's feeds are divided.
#[derive(Clone, Copy)]
pub(crate) enum Division<'a> {
    Undivided,
    ByWeight(&'a Inventory),
    ByCapacity(&'a Inventory),
}

impl<'a> Division<'a> {
    pub(crate) fn feeds(self) -> &'a [InventoryFeed] {
        match self {
            Self::Undivided => &[],
            Self::ByWeight(inventory) | Self::ByCapacity(inventory) => &inventory.feeds,
        }
    }

    /// Returns whether there is nothing to divide, so that each cluster gets full copies as under replication.
    pub(crate) fn is_undivided(self) -> bool {
        match self {
            Self::Undivided => true,
            Self::ByWeight(inventory) | Self::ByCapacity(inventory) => !inventory.is_divisible(),
        }
    }
}

/// Returns how the feeds are divided, or the decision to report if that cannot be determined.
fn division<'a>(snapshot: &Snapshot<'a>) -> Result<Division<'a>, Decision<'a>> {
    let assigner = match snapshot.subscription.strategy {
        Strategy::Replication => return Ok(Division::Undivided),
        Strategy::StaticDividing => Plugin::StaticAssigner,
        Strategy::DynamicDividing => Plugin::DynamicAssigner,
    };
    let enabled = |point, plugin| snapshot.profile.enabled(point).any(|it| it.plugin == plugin);
    if !enabled(ExtensionPoint::Assign, assigner) {
        return Err(Decision::Failed(Failure::NoPlugin(assigner)));
    }
    if assigner == Plugin::DynamicAssigner && !enabled(ExtensionPoint::Predict, Plugin::Predictor) {
        return Err(Decision::Failed(Failure::NoPlugin(Plugin::Predictor)));
    }
    let current = |inventory: &&Inventory| admission::is_inventory_current(snapshot.subscription, inventory);
    let Some(inventory) = snapshot.inventory.filter(current) else {
        return Err(Decision::Waiting(Waiting::Inventory));
    };
    Ok(if assigner == Plugin::StaticAssigner {
        Division::ByWeight(inventory)
    } else {
        Division::ByCapacity(inventory)
    })
}

fn unschedulable<'a>(snapshot: &Snapshot<'a>, evaluation: &Evaluation<'a>) -> Decision<'a> {
    let clusters = snapshot.clusters;
    let mut reasons = BTreeMap::new();
    let mut count = |verdict: Verdict, number: usize| {
        if let Some(reason) = verdict.reason().filter(|_| number > 0) {
            *reasons.entry(reason).or_default() += number;
        }
    };
    count(Verdict::Deleting, clusters.terminating());
    let matched = evaluation.candidates.len();
    let subscription = snapshot.subscription;
    let excluded = subscription.team.as_ref().map(|team| {
        let outside = clusters
            .iter()
            .filter(|it| !it.deleting && subscription.excludes(it));
        (
            format!(
                "cluster(s) were outside the clusterSelector of Team {:?} ({})",
                team.team, team.selector
            ),
            outside.count(),
        )
    });
    count(
        Verdict::Unmatched,
        clusters.len() - clusters.terminating() - matched - excluded.as_ref().map_or(0, |it| it.1),
    );
    for (_, rejection) in &evaluation.rejected {
        count(rejection.verdict(), 1);
    }
    reasons.extend(excluded.filter(|it| it.1 > 0));
    let error = FitError {
        total: clusters.len(),
        reasons,
    };
    Decision::Unschedulable {
        error,
        kept: prune_binding(snapshot),
    }
}

/// Returns the current binding without deleted and terminating clusters and those outside the Team, or `None` if it has
/// none. It is used when no new decision is made.
pub fn prune_binding<'a>(snapshot: &Snapshot<'a>) -> Option<Binding<'a>> {
    let bound = &snapshot.subscription.bound;
    let stays_bound = |key: &ClusterKey| {
        snapshot
            .clusters
            .get(key)
            .is_some_and(|it| !it.deleting && !snapshot.subscription.excludes(it))
    };
    if bound.is_inherited || bound.clusters.iter().all(|key| stays_bound(key)) {
        return None;
    }
    let pick = |list: &Vec<i64>| -> Vec<u32> {
        let positions = bound
            .clusters
            .iter()
            .zip(list)
            .filter(|(key, _)| stays_bound(key));
        positions
            .map(|(_, replicas)| u32::try_from(*replicas).unwrap_or(0))
            .collect()
    };
    let replicas = bound
        .replicas
        .iter()
        .map(|(feed, list)| (feed.clone(), pick(list)))
        .collect();
    let clusters = bound.clusters.iter().map(|key| &**key);
    let clusters = clusters.filter(|key| stays_bound(key)).collect();
    Some(Binding::new(clusters, replicas, bound.spec_hash.unwrap_or(0)))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
