//! Matches, filters and scores the clusters for one Subscription.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::config::{ExtensionPoint, Plugin};
use crate::decision::{Obstacle, PluginScore, Snapshot, Verdict};
use crate::fleet::Slot;
use crate::model::{Cluster, ClusterKey};
use crate::outage::Outages;
use crate::plan::Division;
use crate::rules::{self, Answers};
use crate::taints::{self, Taint};
use crate::{sampling, score};

/// The result of matching and filtering the clusters.
pub(crate) struct Evaluation<'a> {
    /// The clusters that a subscriber matches, in key order.
    pub(crate) candidates: Cow<'a, [Slot]>,
    pub(crate) rejected: Vec<(Slot, Rejection<'a>)>,
    /// The candidates that passed all filters, in key order.
    pub(crate) feasible: Vec<Slot>,
    /// Whether any feasible cluster has taints.
    is_tainted: bool,
    /// See [`Verdict::Feasible`].
    kept_despite: BTreeMap<Slot, &'a Taint>,
    /// What the profile's rules say of each cluster that passed the other filters.
    answers: BTreeMap<Slot, Answers>,
    pub(crate) chosen: Vec<Slot>,
}

/// Why a candidate is infeasible.
pub(crate) enum Rejection<'a> {
    Filter {
        plugin: Plugin,
        taint: &'a Taint,
    },
    Rule(rules::Rejection),
    /// See [`Verdict::Unstable`].
    Unstable,
}

impl Rejection<'_> {
    pub(crate) fn verdict(&self) -> Verdict {
        match self {
            Self::Filter { plugin, taint } => Verdict::Rejected {
                plugin: *plugin,
                reason: format!("cluster(s) had taint {taint}, that the subscription didn't tolerate"),
            },
            Self::Rule(rejection) => Verdict::RejectedByRule(rejection.clone()),
            Self::Unstable => Verdict::Unstable,
        }
    }
}

impl<'a> Evaluation<'a> {
    /// Filters the candidates until the sample size is reached.
    pub(crate) fn new(snapshot: &Snapshot<'a>, division: Division<'_>, outages: &Outages<'_>) -> Self {
        let is_undivided = division.is_undivided();
        let (subscription, clusters) = (snapshot.subscription, snapshot.clusters);
        let affinities = subscription.subscribers.iter().map(|it| &it.affinity);
        let candidates = clusters.selected_by_any(affinities);
        // Undivided feeds go to every feasible cluster, and a sample could miss a subgroup or a preferred cluster.
        let needs_all = is_undivided || subscription.by_sub_group || subscription.constraints.is_some();
        let (sample_size, start) = if needs_all {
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
            answers: BTreeMap::new(),
            chosen: Vec::new(),
            candidates,
        };
        // Static dividing binds the whole sample, so that includes all bound clusters.
        let kept = match division {
            Division::ByWeight(_) if sample_size < evaluation.candidates.len() => {
                clusters.intersect(&evaluation.candidates, &subscription.bound.clusters)
            }
            Division::Undivided | Division::ByWeight(_) | Division::ByCapacity(_) => BTreeSet::new(),
        };
        let (first, wrapped) = (&evaluation.candidates[start..], &evaluation.candidates[..start]);
        let others = first.iter().chain(wrapped).filter(|slot| !kept.contains(slot));
        let has_rules = !snapshot.profile.rules.is_empty();
        for slot in kept.iter().chain(others).copied() {
            if evaluation.feasible.len() >= sample_size && !kept.contains(&slot) {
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
            if has_rules && let Some(answers) = rules::answers(snapshot, slot) {
                let rejection = snapshot
                    .profile
                    .rules
                    .rejection(&answers, || subscription.bound.contains(key));
                evaluation.answers.insert(slot, answers);
                if let Some(rejection) = rejection {
                    evaluation.rejected.push((slot, Rejection::Rule(rejection)));
                    continue;
                }
            }
            evaluation.feasible.push(slot);
        }
        if start > 0 || !kept.is_empty() {
            clusters.sort(&mut evaluation.feasible);
        }
        evaluation
    }

    /// Returns when the first time-limited toleration expires.
    pub(crate) fn tolerated_until(&self, snapshot: &Snapshot<'_>) -> Option<Timestamp> {
        let until =
            |taint: &&Taint| taints::tolerated_until(taint, &snapshot.subscription.tolerations, snapshot.now);
        self.kept_despite
            .values()
            .filter_map(until)
            .min()
            .filter(taints::is_finite_deadline)
    }

    /// Returns each cluster's verdict.
    pub(crate) fn verdicts(&self, snapshot: &Snapshot<'_>) -> BTreeMap<ClusterKey, Verdict> {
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
        let scores = self.scores(snapshot);
        for (index, slot) in self.feasible.iter().enumerate() {
            let score = |it: &Scores<'_>| PluginScore {
                name: it.name.to_owned(),
                score: it.values[index],
                weight: it.weight,
            };
            let errors = self
                .answers
                .get(slot)
                .into_iter()
                .flat_map(|it| snapshot.profile.rules.errors(it));
            let verdict = Verdict::Feasible {
                total: total(&scores, index),
                scores: scores.iter().map(score).collect(),
                rule_errors: errors
                    .map(|(rule, error)| (rule.to_owned(), error.to_owned()))
                    .collect(),
                chosen: chosen.contains(slot),
                kept_despite: self.kept_despite.get(slot).map(|taint| Taint::clone(taint)),
            };
            set(*slot, verdict);
        }
        verdicts
    }

    /// Returns each feasible cluster's total score, or nothing if all are equal.
    pub(crate) fn totals(&self, snapshot: &Snapshot<'_>) -> BTreeMap<Slot, i64> {
        if !self.is_tainted && self.answers.is_empty() {
            return BTreeMap::new();
        }
        let scores = self.scores(snapshot);
        let totals = Vec::from_iter((0..self.feasible.len()).map(|index| total(&scores, index)));
        if totals.iter().all(|it| *it == totals[0]) {
            return BTreeMap::new();
        }
        self.feasible.iter().copied().zip(totals).collect()
    }

    fn scores<'s>(&self, snapshot: &Snapshot<'s>) -> Vec<Scores<'s>> {
        let intolerable = |slot: &Slot| {
            taints::count_intolerable(
                &snapshot.clusters.cluster(*slot).taints,
                &snapshot.subscription.tolerations,
            )
        };
        // TaintToleration is the only plugin that scores.
        let plugins = snapshot
            .profile
            .enabled(ExtensionPoint::Score)
            .map(|enabled| Scores {
                name: enabled.plugin.name(),
                weight: enabled.weight,
                values: score::normalize_reversed(&Vec::from_iter(self.feasible.iter().map(intolerable))),
            });
        let answers = Vec::from_iter(self.feasible.iter().map(|it| self.answers.get(it)));
        let rules = snapshot.profile.rules.scoring().map(|(index, name, weight)| {
            let raw = answers.iter().map(|it| it.and_then(|it| it[index].score()));
            let values = score::normalize_range(&Vec::from_iter(raw));
            Scores { name, weight, values }
        });
        plugins.chain(rules).collect()
    }

    /// Returns an obstacle for each rule that fails on some cluster.
    pub(crate) fn rule_errors(&self, snapshot: &Snapshot<'_>) -> Vec<Obstacle> {
        let mut failed: BTreeMap<&str, Vec<(&ClusterKey, &str)>> = BTreeMap::new();
        for (slot, answers) in &self.answers {
            for (rule, error) in snapshot.profile.rules.errors(answers) {
                failed
                    .entry(rule)
                    .or_default()
                    .push((&snapshot.clusters.cluster(*slot).key, error));
            }
        }
        let obstacle = |(rule, failures): (&str, Vec<(&ClusterKey, &str)>)| {
            let (cluster, error) = failures.iter().min()?;
            Some(Obstacle::RuleFailed {
                rule: rule.to_owned(),
                clusters: failures.len(),
                example: format!("{}: {error}", cluster.name),
            })
        };
        failed.into_iter().filter_map(obstacle).collect()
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

/// One plugin's or rule's scores, in the order of the feasible clusters.
struct Scores<'a> {
    name: &'a str,
    weight: i64,
    values: Vec<i64>,
}

/// Returns the weighted sum of a cluster's scores.
fn total(scores: &[Scores<'_>], index: usize) -> i64 {
    let weighted = scores.iter().map(|it| it.values[index].saturating_mul(it.weight));
    weighted.fold(0, i64::saturating_add)
}
