//! Tells deliveries in progress from failures, and merges the problems of Subscriptions that have the same causes.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::cause::{Cause, Reason, groups};
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::{kstatus, reasons};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{Hint, PodCause, Problem, condition, examples};

/// How long objects may be unavailable with no known error.
const START_PERIOD: SignedDuration = SignedDuration::from_secs(30);
/// How long clusters may wait for their content: the default progress deadline of a Deployment.
const DELIVERY_PERIOD: SignedDuration = SignedDuration::from_mins(10);

/// Whether a Subscription is unavailable only where its content has not arrived yet.
pub(super) fn awaits_only_delivery(subscription: &Value) -> bool {
    let is_pending = |it: &Cause| {
        matches!(
            it.reason,
            Reason::NothingDelivered | Reason::Outdated | Reason::Unreported | Reason::Pending
        )
    };
    let groups = groups(condition(subscription, reasons::AVAILABLE));
    !groups.is_empty() && groups.iter().all(|it| it.causes.iter().all(is_pending))
}

/// Whether nothing is known to have failed, and the delivery is recent or has a Rollout's deadline.
pub(super) fn is_in_progress(
    problem: &Problem,
    subscription: &Value,
    rollout: Option<&Value>,
    now: Timestamp,
) -> bool {
    let is_refusal = |it: &Cause| it.object.is_some() && matches!(it.reason, Reason::Other(_));
    let unapplied = groups(condition(subscription, reasons::APPLIED));
    let period = if awaits_only_delivery(subscription) {
        DELIVERY_PERIOD
    } else {
        START_PERIOD
    };
    matches!(problem.reason, "NotAvailable" | "Progressing")
        && problem.hints.iter().all(Hint::is_rollback)
        && problem.pods.iter().all(PodCause::is_starting)
        && condition(subscription, kstatus::STALLED)["status"] != "True"
        && !unapplied.iter().flat_map(|it| &it.causes).any(is_refusal)
        && (problem.since.is_none_or(|it| now.duration_since(it) < period)
            || rollout.is_some_and(|it| Rollout::view(it).status().phase() == RolloutPhase::Progressing))
}

/// Returns what a merged problem says of its Subscriptions, or `None` if this one stays apart.
fn predicate(problem: &Problem) -> Option<&'static str> {
    match problem.reason {
        _ if !problem.in_progress && !problem.pods.is_empty() => None,
        "NotAvailable" => Some("are not available in all their clusters"),
        "NotApplied" => Some("are not fully applied"),
        "NotScheduled" => Some("are not scheduled"),
        reasons::PAUSED => Some("wait for paused clusters"),
        "Progressing" => Some("are not up to date"),
        _ => None,
    }
}

/// Makes one problem of those whose causes differ only in their clusters, and one of the deliveries in progress.
pub(super) fn merge(problems: Vec<Problem>) -> Vec<Problem> {
    let (mut sets, mut indexes) = (Vec::<Vec<Problem>>::new(), BTreeMap::new());
    for problem in problems {
        let index = predicate(&problem).map_or(sets.len(), |predicate| {
            let lines = problem.causes.iter().filter(|_| !problem.in_progress);
            let causes = BTreeSet::from_iter(
                lines
                    .flat_map(|line| {
                        let values = problem.cause_values.get(line).cloned();
                        values.unwrap_or_else(|| vec![Reason::Other(line.clone()).into()])
                    })
                    .map(|it| it.to_string()),
            );
            *indexes
                .entry((problem.severity, problem.in_progress, predicate, causes))
                .or_insert(sets.len())
        });
        match sets.get_mut(index) {
            Some(set) => set.push(problem),
            None => sets.push(vec![problem]),
        }
    }
    sets.into_iter().map(combine).collect()
}

fn combine(mut set: Vec<Problem>) -> Problem {
    let Some(predicate) = predicate(&set[0]).filter(|_| set.len() > 1) else {
        return set.remove(0);
    };
    let summary = format!("{} Subscriptions {predicate}", set.len());
    let mut merged = Problem {
        in_progress: set[0].in_progress,
        since: set.iter().filter_map(|it| it.since).min(),
        ..Problem::new(set[0].severity, set[0].reason, &set[0].kind, Vec::new(), summary)
    };
    let (mut lines, mut commands) = (BTreeMap::<String, Vec<String>>::new(), BTreeSet::new());
    for problem in set {
        for line in problem.causes {
            lines.entry(line).or_default().extend(problem.objects.clone());
        }
        merged.objects.extend(problem.objects);
        merged.pods.extend(problem.pods);
        merged.hints.extend(
            problem
                .hints
                .into_iter()
                .filter(|it| commands.insert(it.command.clone())),
        );
    }
    merged.causes.extend(
        lines
            .iter()
            .map(|(line, names)| format!("{}: {line}", examples(names))),
    );
    merged
        .causes
        .extend(lines.is_empty().then(|| examples(&merged.objects)));
    merged
}
