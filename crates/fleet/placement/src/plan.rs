//! The scheduling cycle: [`decide`], and [`place`], which also returns each cluster's verdict.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::admission;
use crate::bind::Binding;
use crate::config::{ExtensionPoint, Plugin};
use crate::decision::{Decision, Failure, FitError, Placement, PluginScore, Snapshot, Verdict, Waiting};
use crate::divide;
use crate::dynamic::{self, Assigned};
use crate::fleet::Slot;
use crate::model::{Cluster, ClusterKey, Inventory, InventoryFeed, Strategy, Subscription, selects};
use crate::outage::{Outages, Strict};
use crate::sampling;
use crate::score;
use crate::shares::Shares;
use crate::taints::{self, Taint};

/// The maximum number of clusters that a failure lists.
const MAX_EXAMPLES: usize = 3;

/// Schedules a Subscription and returns a verdict for each cluster.
pub fn place<'a>(snapshot: &Snapshot<'a>) -> Placement<'a> {
    let mut evaluation = None;
    let placement = schedule(snapshot, &mut evaluation);
    let verdicts = evaluation.map(|evaluation| evaluation.verdicts(snapshot));
    Placement {
        verdicts: verdicts.unwrap_or_default(),
        ..placement
    }
}

/// Schedules a Subscription like [`place`], but without verdicts.
pub fn decide<'a>(snapshot: &Snapshot<'a>) -> Placement<'a> {
    schedule(snapshot, &mut None)
}

/// Schedules a Subscription, and stores the evaluation of the clusters if it got that far.
fn schedule<'a>(snapshot: &Snapshot<'a>, evaluation: &mut Option<Evaluation<'a>>) -> Placement<'a> {
    let placement = |decision, fail_over, requeue_at| Placement {
        decision,
        verdicts: BTreeMap::new(),
        fail_over,
        requeue_at,
    };
    let division = match division(snapshot) {
        Ok(division) => division,
        Err(decision) => return placement(decision, None, None),
    };
    let mut kept_on_lost = false;
    if division.is_undivided() {
        let decision = try_schedule(
            snapshot,
            division,
            &Outages::default(),
            evaluation,
            &mut kept_on_lost,
        );
        let requeue_at = evaluation
            .as_ref()
            .and_then(|evaluation| evaluation.tolerated_until(snapshot));
        return placement(decision, None, requeue_at);
    }
    let can_take = |cluster: &Cluster| can_take(snapshot, division, cluster);
    let mut outages = Outages::new(snapshot, can_take);
    let mut decision = try_schedule(snapshot, division, &outages, evaluation, &mut kept_on_lost);
    let lacks_target = kept_on_lost
        || matches!(
            decision,
            Decision::Unschedulable { .. }
                | Decision::Bind {
                    is_undivided: true,
                    ..
                }
        );
    if lacks_target && outages.allow_unstable(snapshot, can_take) {
        decision = try_schedule(snapshot, division, &outages, evaluation, &mut kept_on_lost);
    }
    let next = if let Decision::Bind { binding, .. } = &decision {
        Some(binding)
    } else {
        None
    };
    let report = outages.report(snapshot, division.feeds(), next, kept_on_lost);
    placement(decision, Some(report), outages.requeue_at())
}

/// Returns whether a selected, ready cluster could take replicas.
fn can_take(snapshot: &Snapshot<'_>, division: Division<'_>, cluster: &Cluster) -> bool {
    let subscription = snapshot.subscription;
    let has_weight = !matches!(division, Division::ByWeight(_)) || weight(subscription, cluster) > 0;
    let is_tolerated = || {
        let mut taints = cluster.taints.iter();
        taints.all(|taint| !taints::repels(taint, &subscription.tolerations))
    };
    has_weight && is_tolerated()
}

/// Runs one scheduling attempt. Sets `kept_on_lost` if replicas that fit nowhere else stay on lost clusters.
fn try_schedule<'a>(
    snapshot: &Snapshot<'a>,
    division: Division<'a>,
    outages: &Outages<'a>,
    evaluation: &mut Option<Evaluation<'a>>,
    kept_on_lost: &mut bool,
) -> Decision<'a> {
    let subscription = snapshot.subscription;
    if snapshot.clusters.is_empty() && subscription.bound.clusters.is_empty() {
        return Decision::Failed(Failure::NoClusters);
    }
    let evaluation = evaluation.insert(Evaluation::new(snapshot, division, outages));
    let CurrentShares { kept, lost } = CurrentShares::new(snapshot, division, outages);
    if evaluation.feasible.is_empty() && kept.clusters().is_empty() {
        return unschedulable(snapshot, evaluation);
    }
    let ranked = rank(snapshot, evaluation);
    evaluation.chosen = match select(snapshot, ranked) {
        Ok(chosen) => chosen,
        Err(Failure::EmptySubGroups(_)) if !kept.clusters().is_empty() => Vec::new(),
        Err(failure) => return Decision::Failed(failure),
    };
    let mut chosen = evaluation.chosen.clone();
    let spec_hash = subscription.spec_hash;
    let cluster = |slot: &Slot| snapshot.clusters.cluster(*slot);
    let key = |slot: &Slot| &cluster(slot).key;
    match division {
        Division::Undivided => {
            snapshot.clusters.sort_by_text(&mut chosen);
            Decision::Bind {
                binding: Binding::undivided(chosen.iter().map(key).collect(), spec_hash),
                unscheduled: BTreeMap::new(),
                is_undivided: false,
            }
        }
        Division::ByWeight(inventory) => {
            snapshot.clusters.sort(&mut chosen);
            let clusters: Vec<&Cluster> = chosen.iter().map(cluster).collect();
            let Some(replicas) = divide(subscription, inventory, &clusters, outages) else {
                return unschedulable(snapshot, evaluation);
            };
            let is_undivided = replicas.is_empty() && inventory.is_divisible();
            Decision::Bind {
                binding: Binding::new(chosen.iter().map(key).collect(), replicas, spec_hash),
                unscheduled: BTreeMap::new(),
                is_undivided,
            }
        }
        Division::ByCapacity(inventory) => {
            snapshot.clusters.sort(&mut chosen);
            let keys = chosen
                .iter()
                .map(key)
                .filter(|key| outages.can_take(key))
                .collect();
            let candidates = match candidates(snapshot, inventory, &kept, keys) {
                Ok(candidates) => candidates,
                Err(decision) => return decision,
            };
            let mut assigned = dynamic::assign(kept, inventory, &candidates);
            dynamic::keep_on_lost(&mut assigned, &lost);
            *kept_on_lost = !assigned.unscheduled.is_empty();
            let Assigned { shares, unscheduled } = assigned;
            let (clusters, replicas) = shares.into_parts();
            let binding = Binding::new(clusters, replicas, spec_hash);
            Decision::Bind {
                binding,
                unscheduled,
                is_undivided: false,
            }
        }
    }
}

/// How a Subscription's feeds are divided.
#[derive(Clone, Copy)]
enum Division<'a> {
    Undivided,
    ByWeight(&'a Inventory),
    ByCapacity(&'a Inventory),
}

impl<'a> Division<'a> {
    fn feeds(self) -> &'a [InventoryFeed] {
        match self {
            Self::Undivided => &[],
            Self::ByWeight(inventory) | Self::ByCapacity(inventory) => &inventory.feeds,
        }
    }

    /// Returns whether there is nothing to divide, so that each cluster gets full copies as under replication.
    fn is_undivided(self) -> bool {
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

/// The clusters' current replicas under dynamic dividing.
#[derive(Default)]
struct CurrentShares<'a> {
    /// The replicas that stay in place.
    kept: Shares<'a>,
    /// The replicas on lost clusters. They move if they fit elsewhere, and otherwise stay.
    lost: Shares<'a>,
}

impl<'a> CurrentShares<'a> {
    /// Excludes clusters that are deleted, terminating or evicted by a `NoExecute` taint.
    fn new(snapshot: &Snapshot<'a>, division: Division<'_>, outages: &Outages<'_>) -> Self {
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
}

/// Returns the capacity of the clusters that can take missing replicas, which must be in key order, or the decision
/// that is needed to obtain it.
fn candidates<'a>(
    snapshot: &Snapshot<'a>,
    inventory: &Inventory,
    kept: &Shares<'_>,
    keys: Vec<&'a ClusterKey>,
) -> Result<Vec<dynamic::Candidate<'a>>, Decision<'a>> {
    const FULL: &[Option<u32>] = &[];
    if !dynamic::needs_capacity(kept, inventory) {
        return Ok(keys.into_iter().map(|key| (key, FULL)).collect());
    }
    let queried = keys.len();
    let (mut missing, mut failures, mut candidates) = (Vec::new(), Vec::new(), Vec::with_capacity(queried));
    // Both sequences are in key order.
    let mut predictions = snapshot.predictions.iter().peekable();
    for key in keys {
        let mut prediction = None;
        while let Some((predicted, result)) = predictions.next_if(|(predicted, _)| *predicted <= key) {
            prediction = (predicted == key).then_some(result);
        }
        match prediction {
            Some(Ok(capacity)) => candidates.push((key, capacity.as_slice())),
            Some(Err(error)) => {
                failures.push((key, error));
                candidates.push((key, FULL));
            }
            None => missing.push(key),
        }
    }
    if !missing.is_empty() {
        return Err(Decision::Predict(missing));
    }
    let limit = snapshot.tolerance.max_failures(queried);
    if failures.len() > limit {
        let examples = failures.iter().take(MAX_EXAMPLES);
        let examples: Vec<String> = examples.map(|(key, error)| format!("{key}: {error}")).collect();
        return Err(Decision::Failed(Failure::Prediction {
            failed: failures.len(),
            queried,
            limit,
            examples: examples.join("; "),
        }));
    }
    Ok(candidates)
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
    if bound.clusters.iter().all(|key| stays_bound(key)) {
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

/// The result of matching and filtering the clusters.
struct Evaluation<'a> {
    /// The clusters that a subscriber matches, in key order.
    candidates: Cow<'a, [Slot]>,
    rejected: Vec<(Slot, Rejection<'a>)>,
    /// The candidates that passed all filters, in key order.
    feasible: Vec<Slot>,
    /// Whether any feasible cluster has taints.
    is_tainted: bool,
    /// See [`Verdict::Feasible`].
    kept_despite: BTreeMap<Slot, &'a Taint>,
    chosen: Vec<Slot>,
}

/// Why a candidate is infeasible.
enum Rejection<'a> {
    Filter {
        plugin: Plugin,
        taint: &'a Taint,
    },
    /// See [`Verdict::Unstable`].
    Unstable,
}

impl Rejection<'_> {
    fn verdict(&self) -> Verdict {
        match self {
            Self::Filter { plugin, taint } => Verdict::Rejected {
                plugin: *plugin,
                reason: format!("cluster(s) had taint {taint}, that the subscription didn't tolerate"),
            },
            Self::Unstable => Verdict::Unstable,
        }
    }
}

impl<'a> Evaluation<'a> {
    /// Filters the candidates until the sample size is reached.
    fn new(snapshot: &Snapshot<'a>, division: Division<'_>, outages: &Outages<'_>) -> Self {
        let is_undivided = division.is_undivided();
        let (subscription, clusters) = (snapshot.subscription, snapshot.clusters);
        let affinities = subscription.subscribers.iter().map(|it| &it.affinity);
        let candidates = clusters.selected_by_any(affinities);
        // Undivided feeds go to every feasible cluster, so there is no sampling.
        let (sample_size, start) = if is_undivided {
            (candidates.len(), 0)
        } else {
            let sample_size = sampling::sample_size(candidates.len(), snapshot.percentage_to_score);
            (sample_size, snapshot.start % candidates.len().max(1))
        };
        let mut evaluation = Self {
            rejected: Vec::new(),
            feasible: Vec::with_capacity(sample_size),
            is_tainted: false,
            kept_despite: BTreeMap::new(),
            chosen: Vec::new(),
            candidates,
        };
        // Static dividing starts from scratch each time, so bound clusters come first to keep the sample stable.
        let kept = match division {
            Division::ByWeight(_) if sample_size < evaluation.candidates.len() => {
                clusters.intersect(&evaluation.candidates, &subscription.bound.clusters)
            }
            Division::Undivided | Division::ByWeight(_) | Division::ByCapacity(_) => BTreeSet::new(),
        };
        let (first, wrapped) = (&evaluation.candidates[start..], &evaluation.candidates[..start]);
        let others = first.iter().chain(wrapped).filter(|slot| !kept.contains(slot));
        for slot in kept.iter().chain(others).copied() {
            if evaluation.feasible.len() >= sample_size {
                break;
            }
            let cluster = clusters.cluster(slot);
            let key = &cluster.key;
            if outages.is_recovering(key) && !subscription.bound.contains(key) {
                evaluation.rejected.push((slot, Rejection::Unstable));
                continue;
            }
            // No filter rejects a cluster without taints.
            if clusters.is_tainted(slot) {
                let stays_bound = || {
                    subscription.bound.contains(key)
                        && (is_undivided || outages.stays_bound(key, division.feeds()))
                };
                match run_filters(snapshot, cluster, stays_bound) {
                    Ok(Some(taint)) => drop(evaluation.kept_despite.insert(slot, taint)),
                    Ok(None) => {}
                    Err(rejection) => {
                        evaluation.rejected.push((slot, rejection));
                        continue;
                    }
                }
                evaluation.is_tainted = true;
            }
            evaluation.feasible.push(slot);
        }
        if start > 0 || !kept.is_empty() {
            clusters.sort(&mut evaluation.feasible);
        }
        evaluation
    }

    /// Returns when the first time-limited toleration expires.
    fn tolerated_until(&self, snapshot: &Snapshot<'_>) -> Option<Timestamp> {
        let until =
            |taint: &&Taint| taints::tolerated_until(taint, &snapshot.subscription.tolerations, snapshot.now);
        self.kept_despite
            .values()
            .filter_map(until)
            .min()
            .filter(taints::is_finite_deadline)
    }

    /// Returns each cluster's verdict.
    fn verdicts(&self, snapshot: &Snapshot<'_>) -> BTreeMap<ClusterKey, Verdict> {
        let clusters = snapshot.clusters;
        let defaults = clusters.iter().map(|cluster| {
            let verdict = if cluster.deleting {
                Verdict::Deleting
            } else {
                Verdict::Unmatched
            };
            (cluster.key.clone(), verdict)
        });
        let mut verdicts: BTreeMap<ClusterKey, Verdict> = defaults.collect();
        let mut set = |slot: Slot, verdict: Verdict| {
            verdicts.insert(clusters.cluster(slot).key.clone(), verdict);
        };
        for slot in self.candidates.iter() {
            set(*slot, Verdict::Unsampled);
        }
        for (slot, rejection) in &self.rejected {
            set(*slot, rejection.verdict());
        }
        let chosen: BTreeSet<Slot> = self.chosen.iter().copied().collect();
        for (slot, scores) in self.feasible.iter().zip(scores(snapshot, &self.feasible)) {
            let verdict = Verdict::Feasible {
                total: total(&scores),
                scores,
                chosen: chosen.contains(slot),
                kept_despite: self.kept_despite.get(slot).map(|taint| Taint::clone(taint)),
            };
            set(*slot, verdict);
        }
        verdicts
    }
}

/// Runs the filters and returns the first rejection, or else the taint despite which the cluster stays bound.
fn run_filters<'a>(
    snapshot: &Snapshot<'_>,
    cluster: &'a Cluster,
    stays_bound: impl Fn() -> bool,
) -> Result<Option<&'a Taint>, Rejection<'a>> {
    let mut kept_despite = None;
    for enabled in snapshot.profile.enabled(ExtensionPoint::Filter) {
        match enabled.plugin {
            Plugin::TaintToleration => {
                let rejection = |taint| Rejection::Filter {
                    plugin: enabled.plugin,
                    taint,
                };
                kept_despite = filter_taints(snapshot, cluster, &stays_bound).map_err(rejection)?;
            }
            Plugin::Predictor | Plugin::StaticAssigner | Plugin::DynamicAssigner | Plugin::DefaultBinder => {}
        }
    }
    Ok(kept_despite)
}

/// Returns the taint that repels a Subscription, or else the one despite which it stays bound. Unbinding a briefly
/// unready cluster would delete all its workloads for no gain, because undivided feeds cannot move. A `NoExecute` taint
/// may also be tolerated for a limited time.
fn filter_taints<'a>(
    snapshot: &Snapshot<'_>,
    cluster: &'a Cluster,
    stays_bound: impl Fn() -> bool,
) -> Result<Option<&'a Taint>, &'a Taint> {
    let tolerations = &snapshot.subscription.tolerations;
    let mut despite = None;
    for taint in &cluster.taints {
        if !taints::repels(taint, tolerations) {
            continue;
        }
        let keeps_binding = taint.is_not_ready()
            || taint.is_cordon()
            || taints::tolerated_until(taint, tolerations, snapshot.now).is_some();
        if !(keeps_binding && stays_bound()) {
            return Err(taint);
        }
        despite = Some(taint);
    }
    Ok(despite)
}

/// Returns the feasible clusters, best first, with ties in key order.
fn rank(snapshot: &Snapshot<'_>, evaluation: &Evaluation<'_>) -> Vec<Slot> {
    let feasible = &evaluation.feasible;
    // Only taints affect the score.
    if !evaluation.is_tainted {
        return feasible.clone();
    }
    let scores = scores(snapshot, feasible);
    let mut ranked: Vec<(i64, Slot)> = scores
        .iter()
        .map(|scores| total(scores))
        .zip(feasible.iter().copied())
        .collect();
    ranked.sort_by_key(|(total, _)| std::cmp::Reverse(*total));
    ranked.into_iter().map(|(_, slot)| slot).collect()
}

/// Returns each scoring plugin's score for each of these clusters.
fn scores(snapshot: &Snapshot<'_>, feasible: &[Slot]) -> Vec<Vec<PluginScore>> {
    let tolerations = &snapshot.subscription.tolerations;
    let mut scores: Vec<Vec<PluginScore>> = vec![Vec::new(); feasible.len()];
    for enabled in snapshot.profile.enabled(ExtensionPoint::Score) {
        let normalized = match enabled.plugin {
            Plugin::TaintToleration => {
                let intolerable = |slot: &Slot| {
                    taints::count_intolerable(&snapshot.clusters.cluster(*slot).taints, tolerations)
                };
                let raw: Vec<i64> = feasible.iter().map(intolerable).collect();
                score::normalize_reversed(&raw)
            }
            Plugin::Predictor | Plugin::StaticAssigner | Plugin::DynamicAssigner | Plugin::DefaultBinder => {
                continue;
            }
        };
        for (scores, score) in scores.iter_mut().zip(normalized) {
            scores.push(PluginScore {
                plugin: enabled.plugin,
                score,
                weight: enabled.weight,
            });
        }
    }
    scores
}

/// Returns the weighted sum of scores.
fn total(scores: &[PluginScore]) -> i64 {
    scores
        .iter()
        .map(|score| score.score.saturating_mul(score.weight))
        .fold(0, i64::saturating_add)
}

/// Selects all ranked clusters or, with subgroups, the best of each group without duplicates.
fn select(snapshot: &Snapshot<'_>, ranked: Vec<Slot>) -> Result<Vec<Slot>, Failure> {
    let subscription = snapshot.subscription;
    if !subscription.by_sub_group {
        return Ok(ranked);
    }
    let mut chosen = Vec::new();
    let mut taken = BTreeSet::new();
    for (index, subscriber) in subscription.subscribers.iter().enumerate() {
        let count = subscriber
            .min_clusters
            .ok_or(Failure::SubGroupStrategyMissing(index))?;
        let group = ranked
            .iter()
            .filter(|slot| selects(&subscriber.affinity, &snapshot.clusters.cluster(**slot).labels));
        for slot in group.take(count) {
            if taken.insert(*slot) {
                chosen.push(*slot);
            }
        }
    }
    if chosen.is_empty() {
        return Err(Failure::EmptySubGroups(ranked.len()));
    }
    Ok(chosen)
}

/// Returns each feed's replicas in the order of `chosen`, which is key order. The list is empty for an undivided feed.
///
/// If no chosen cluster has a weight, nothing is divided. Returns `None` if the replicas could only go to clusters that
/// are not ready.
fn divide(
    subscription: &Subscription,
    inventory: &Inventory,
    chosen: &[&Cluster],
    outages: &Outages<'_>,
) -> Option<BTreeMap<String, Vec<u32>>> {
    let weights: Vec<u64> = chosen
        .iter()
        .map(|cluster| weight(subscription, cluster))
        .collect();
    if weights.iter().all(|weight| *weight == 0) {
        return Some(BTreeMap::new());
    }
    let shares = |entry: &InventoryFeed, desired: u32| {
        [Strict::Yes, Strict::No].into_iter().find_map(|strict| {
            let caps = chosen
                .iter()
                .map(|cluster| outages.cap(&cluster.key, entry, strict));
            divide::by_weight_up_to(desired, &weights, &caps.collect::<Vec<_>>())
        })
    };
    let feed_shares = |entry: &InventoryFeed| match entry.desired {
        Some(desired) => Some((entry.feed.key(), shares(entry, desired)?)),
        None => Some((entry.feed.key(), Vec::new())),
    };
    inventory.feeds.iter().map(feed_shares).collect()
}

/// Returns a cluster's weight: the sum of the weights of the subscribers that match it.
fn weight(subscription: &Subscription, cluster: &Cluster) -> u64 {
    let matching = subscription
        .subscribers
        .iter()
        .filter(|s| selects(&s.affinity, &cluster.labels));
    matching.map(|subscriber| u64::from(subscriber.weight)).sum()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
