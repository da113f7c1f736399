//! The state and the problems of Subscriptions and their Rollouts. Causes are the controllers' own condition messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::clusters::OUTDATED_AGENT;
use fleet_api::feed::Feed;
use fleet_api::revisions::RevisionSpec;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::view::unsigned;
use fleet_api::{cause, reasons, revisions};
use jiff::SignedDuration;
use machinery::meta;
use serde_json::Value;

use super::clusters::examples;
use super::model::{FeedStatus, Problem, ROLL_BACK, RolloutStatus, Severity, SubscriptionStatus};
use super::{
    Members, Scope, Snapshot, bound_clusters, cli_args, condition, key, permissions, pluralize, pods,
    qualified_name, subscription_of, text, transition_time, triage,
};

const KIND: &str = "Subscription";
/// The state of a Subscription that is available in every cluster that is ready, but not in all.
const CLUSTERS_NOT_READY: &str = "ClustersNotReady";
/// The purpose of the hint that lets a StatefulSet's update go on.
const DELETE_POD: &str =
    "Delete the outdated pod, which its StatefulSet does not replace while it is not ready";
/// The reason in the status of a pod whose node does not report.
const NODE_NOT_READY: &str = "NodeNotReady";
/// A rollback is suggested after this long, or as soon as a pod fails.
const ROLLBACK_HINT_DELAY: SignedDuration = SignedDuration::from_secs(60);

pub(super) fn check_all(
    snapshot: &Snapshot,
    members: &Members<'_>,
    problems: &mut Vec<Problem>,
) -> Vec<SubscriptionStatus> {
    let (mut statuses, mut affected) = (Vec::new(), Vec::new());
    let mut rollouts = BTreeMap::<_, Vec<_>>::new();
    for rollout in &snapshot.rollouts {
        rollouts
            .entry(subscription_of(rollout))
            .or_default()
            .push(Arc::clone(rollout));
    }
    for subscription in &snapshot.subscriptions {
        let own = rollouts.get(&key(subscription));
        let rollout = own
            .and_then(|it| distribution::rollout::active(it))
            .map(|it| &**it);
        let problem = problem(snapshot, subscription, rollout, members).map(|it| Problem {
            in_progress: triage::is_in_progress(&it, subscription, rollout, snapshot.now),
            ..it
        });
        statuses.push(status(subscription, rollout, problem.as_ref()));
        match problem {
            // One cluster that is down must not fill the screen with every Subscription that is bound to it.
            Some(problem) if problem.reason == CLUSTERS_NOT_READY => {
                affected.push(qualified_name(subscription))
            }
            problem => problems.extend(problem),
        }
        problems.extend(warnings(subscription));
    }
    if !affected.is_empty() {
        let subject = pluralize(affected.len(), "Subscription is", "Subscriptions are");
        let summary = format!("{subject} available except in clusters that are not ready");
        problems.push(Problem {
            causes: vec![examples(&affected)],
            ..Problem::new(Severity::Error, CLUSTERS_NOT_READY, KIND, affected, summary)
        });
    }
    statuses.sort_by(|a, b| {
        let rank = |it: &SubscriptionStatus| (it.healthy, it.in_progress, it.state == CLUSTERS_NOT_READY);
        (rank(a), &a.namespace, &a.name).cmp(&(rank(b), &b.namespace, &b.name))
    });
    statuses
}

/// Returns the number of bound clusters, and the number in which all feeds are available.
fn cluster_counts(subscription: &Value) -> (usize, usize) {
    let status = Subscription::view(subscription).status();
    (
        status.binding_clusters().len(),
        unsigned(status.completed_releases()).unwrap_or(0),
    )
}

fn status(subscription: &Value, rollout: Option<&Value>, problem: Option<&Problem>) -> SubscriptionStatus {
    let feed = |status: fleet_api::apps::AggregatedStatusView<'_>| {
        let summary = status.feed_status_summary();
        FeedStatus {
            feed: status.feed().to_string(),
            available: summary.available() == Some(true),
            replicas: unsigned(summary.replica_status().replicas()),
            ready_replicas: unsigned(summary.replica_status().ready_replicas()).unwrap_or(0),
        }
    };
    let (clusters, available_clusters) = cluster_counts(subscription);
    let rolled_back = rollout
        .map(|it| Rollout::view(it).status())
        .filter(|it| it.phase() == RolloutPhase::RolledBack);
    let (revision, commit) = match rolled_back {
        Some(status) => status
            .stable_version()
            .and_then(|it| status.revision_of(it))
            .map_or((None, None), |it| (Some(it.number), it.commit)),
        None => (
            revisions::Name::current(subscription).map(|it| it.number),
            meta::annotation(subscription, revisions::CURRENT_COMMIT).map(str::to_owned),
        ),
    };
    SubscriptionStatus {
        namespace: meta::namespace(subscription).to_owned(),
        name: meta::name(subscription).to_owned(),
        healthy: problem.is_none(),
        in_progress: problem.is_some_and(|it| it.in_progress),
        state: problem.map_or("Available", |it| it.reason),
        clusters,
        available_clusters,
        feeds: Subscription::view(subscription)
            .status()
            .aggregated_statuses()
            .iter()
            .map(feed)
            .collect(),
        revision,
        commit,
        rollout: rollout.map(|rollout| RolloutStatus {
            name: meta::name(rollout).to_owned(),
            phase: Rollout::view(rollout).status().phase().as_str().to_owned(),
            waiting: [
                reasons::WAITING_FOR_TIME_ZONE,
                reasons::WAITING_FOR_APPROVAL,
                reasons::WAITING_FOR_WINDOW,
                reasons::WAITING_FOR_DEPENDENCY,
                reasons::WAITING_FOR_IMAGES,
            ]
            .into_iter()
            .find(|it| condition(rollout, reasons::PROGRESSING)["reason"] == *it),
            wave: Rollout::view(rollout)
                .status()
                .wave()
                .unwrap_or_default()
                .to_owned(),
            updated: Rollout::view(rollout)
                .status()
                .updated()
                .unwrap_or_default()
                .to_owned(),
        }),
    }
}

fn condition_problem(
    severity: Severity,
    reason: &'static str,
    object: &Value,
    phrase: &str,
    condition: &Value,
) -> Problem {
    let (kind, name) = (meta::kind(object), qualified_name(object));
    let summary = format!("{kind} {name} {phrase}");
    let lines = Vec::from_iter(cause::groups(condition).iter().flat_map(lines));
    Problem {
        since: transition_time(condition),
        causes: lines.iter().map(ToString::to_string).collect(),
        cause_values: lines.into_iter().map(|it| (it.to_string(), it.causes)).collect(),
        awaits_only_agents: has_only(condition, &cause::Reason::Other(OUTDATED_AGENT.to_owned())),
        ..Problem::new(severity, reason, kind, vec![name], summary)
    }
}

/// Gives each object's error a line of its own.
fn lines(group: &cause::Group) -> Vec<cause::Group> {
    if group.causes.iter().any(|it| it.object.is_none()) {
        return vec![group.clone()];
    }
    let line = |it: &cause::Cause| cause::Group {
        causes: vec![it.clone()],
        clusters: group.clusters.clone(),
        omitted: if Some(it) == group.causes.last() {
            group.omitted
        } else {
            0
        },
    };
    group.causes.iter().map(line).collect()
}

fn is_at_a_gate(rollout: &Value) -> bool {
    let reason = text(&condition(rollout, reasons::PROGRESSING)["reason"]);
    [
        reasons::WAITING_FOR_APPROVAL,
        reasons::WAITING_FOR_WINDOW,
        reasons::WAITING_FOR_IMAGES,
    ]
    .contains(&reason)
}

/// Whether all that is unavailable are feeds that some clusters have not been given.
fn lacks_only_new_feeds(available: &Value) -> bool {
    has_only(
        available,
        &cause::Reason::Unavailable(cause::NOT_DELIVERED.to_owned()),
    )
}

/// Whether all causes of a condition are known, and have this reason.
fn has_only(condition: &Value, reason: &cause::Reason) -> bool {
    let groups = cause::groups(condition);
    !groups.is_empty()
        && groups
            .iter()
            .all(|it| it.omitted == 0 && it.causes.iter().all(|it| it.reason == *reason))
}

/// Returns the problem that makes a Subscription unhealthy, if any.
fn problem(
    snapshot: &Snapshot,
    subscription: &Value,
    rollout: Option<&Value>,
    members: &Members<'_>,
) -> Option<Problem> {
    let [scheduled, applied, available] =
        [reasons::SCHEDULED_CONDITION, reasons::APPLIED, reasons::AVAILABLE]
            .map(|it| condition(subscription, it));
    let error = |reason, phrase, condition| {
        condition_problem(Severity::Error, reason, subscription, phrase, condition)
    };
    let (total, completed) = cluster_counts(subscription);
    if meta::is_deleting(subscription) {
        return Some(Problem {
            since: meta::deletion_timestamp(subscription).and_then(|it| it.parse().ok()),
            ..condition_problem(
                Severity::Warning,
                "Deleting",
                subscription,
                "is being deleted",
                available,
            )
        });
    }
    if let Some(cause) = fleet_api::change_set::interrupted(subscription) {
        return Some(Problem {
            causes: vec![cause.to_owned()],
            ..error("Unfinished", "has an unfinished change", &Value::Null)
        });
    }
    if Subscription::view(subscription).spec().feeds().is_empty() {
        let phrase = "has no feeds, so it delivers nothing";
        let mut problem = condition_problem(Severity::Warning, "NoFeeds", subscription, phrase, &Value::Null);
        let command = format!("tombolo delete subscription {}", cli_args(subscription));
        problem.hint("Remove it", command);
        return Some(problem);
    }
    if scheduled["status"] == "False" || total == 0 {
        let is_partial = [reasons::INSUFFICIENT_CAPACITY, reasons::CAPACITY_RESERVED]
            .iter()
            .any(|it| scheduled["reason"] == *it);
        let phrase = if is_partial {
            "is not fully scheduled"
        } else {
            "is not scheduled"
        };
        let mut problem = error("NotScheduled", phrase, scheduled);
        if scheduled.is_null() {
            problem
                .causes
                .push("no scheduler has processed it yet".to_owned());
        }
        problem.hint("Explain", format!("tombolo explain {}", cli_args(subscription)));
        if scheduled["reason"] == reasons::UNSCHEDULABLE && total > 0 {
            add_retained_clusters(snapshot, subscription, members, &mut problem);
        }
        return Some(problem);
    }
    if available["reason"] == reasons::STALE {
        return Some(error("Progressing", "has a stale status", available));
    }
    // Clusternet's controllers write no conditions.
    let is_available = available["status"] == "True" || (available.is_null() && completed >= total);
    if is_available {
        let observed = available["observedGeneration"].as_i64();
        if observed.is_some_and(|it| it < meta::generation(subscription)) {
            return Some(error(
                "Progressing",
                "has an edit that has not taken effect yet",
                &Value::Null,
            ));
        }
        return (applied["status"] == "False").then(|| error("NotApplied", "is not fully applied", applied));
    }
    if rollout.is_some_and(is_at_a_gate) && lacks_only_new_feeds(available) {
        let phrase = "has objects that wait for their wave";
        return Some(condition_problem(
            Severity::Warning,
            "Progressing",
            subscription,
            phrase,
            available,
        ));
    }
    Some(unavailable(snapshot, subscription, rollout, members))
}

/// Blames the clusters if all that lack the application are paused or not ready, and it is not known to fail there.
fn unavailable(
    snapshot: &Snapshot,
    subscription: &Value,
    rollout: Option<&Value>,
    members: &Members<'_>,
) -> Problem {
    use cause::Reason::{ClusterNotReady, NothingDelivered, Outdated, Paused};
    let (available, (total, completed)) = (
        condition(subscription, reasons::AVAILABLE),
        cluster_counts(subscription),
    );
    let error = |reason, phrase| condition_problem(Severity::Error, reason, subscription, phrase, available);
    let groups = cause::groups(available);
    let causes = Vec::from_iter(groups.iter().flat_map(|it| &it.causes).map(|it| &it.reason));
    let is_away = |it: &&cause::Reason| matches!(it, ClusterNotReady(_) | Paused);
    if causes.contains(&&Paused) && causes.iter().all(is_away) {
        return Problem {
            severity: Severity::Warning,
            ..error(reasons::PAUSED, "waits for paused clusters")
        };
    }
    let has_failed = causes.iter().any(is_away)
        && causes
            .iter()
            .any(|it| !is_away(it) && !matches!(it, NothingDelivered | Outdated));
    let bound = bound_clusters(subscription, members);
    let unready = bound
        .iter()
        .filter(|it| !fleet_api::clusters::is_ready(it))
        .count();
    if unready > 0 && completed + unready >= total && !has_failed {
        return error(CLUSTERS_NOT_READY, "");
    }
    let phrase = format!(
        "is not available in {} of {}",
        total.saturating_sub(completed),
        pluralize(total, "cluster", "clusters")
    );
    let mut problem = error("NotAvailable", &phrase);
    permissions::add_hints(&mut problem, &groups, &bound);
    add_pod_causes(snapshot, subscription, &mut problem);
    let is_overdue = problem
        .since
        .is_some_and(|it| snapshot.now.duration_since(it) > ROLLBACK_HINT_DELAY)
        && !triage::awaits_only_delivery(subscription);
    let is_frozen = fleet_api::change_set::incomplete(subscription).next().is_some();
    // An undo would not replace such a pod either.
    let is_stuck = problem.hints.iter().any(|it| it.purpose == DELETE_POD);
    let is_node_to_blame =
        !problem.pods.is_empty() && problem.pods.iter().all(|it| it.reason == NODE_NOT_READY);
    let has_failing_pod = problem.pods.iter().any(|it| !it.is_starting());
    if !is_frozen && !is_stuck && !is_node_to_blame && (is_overdue || has_failing_pod) {
        add_rollback_hint(snapshot, subscription, rollout, &mut problem);
    }
    problem
}

/// Reports the clusters that an unschedulable Subscription stays in. It keeps them so that a wrong label deletes
/// nothing.
fn add_retained_clusters(
    snapshot: &Snapshot,
    subscription: &Value,
    members: &Members<'_>,
    problem: &mut Problem,
) {
    let feeds = Feed::all_from_spec(subscription);
    let shares_a_feed = |other: &Value| {
        Feed::all_from_spec(other)
            .iter()
            .any(|it| feeds.iter().any(|own| own.is_same(it)))
    };
    let mut successors: Vec<&Value> = snapshot.subscriptions.iter().map(|it| &**it).collect();
    successors
        .retain(|it| condition(it, reasons::SCHEDULED_CONDITION)["status"] == "True" && shares_a_feed(it));
    let mut by_successor: BTreeMap<Option<String>, Vec<String>> = BTreeMap::new();
    for key in Subscription::view(subscription).status().binding_clusters() {
        let successor = successors
            .iter()
            .find(|it| Subscription::view(it).status().binding_clusters().contains(key));
        let name = members.get(key).map_or(key, |it| meta::name(it));
        by_successor
            .entry(successor.map(|it| qualified_name(it)))
            .or_default()
            .push(name.to_owned());
    }
    let clusters = pluralize(cluster_counts(subscription).0, "cluster", "clusters");
    problem.summary = format!(
        "{}, and keeps its application in the {clusters} that it had",
        problem.summary
    );
    problem
        .causes
        .extend(by_successor.iter().map(|(successor, names)| match successor {
            Some(other) => format!(
                "{}: Subscription {other} takes over what both feed; the rest is kept",
                examples(names)
            ),
            None => format!(
                "{}: kept until a cluster fits, or the Subscription is deleted",
                examples(names)
            ),
        }));
}

fn add_pod_causes(snapshot: &Snapshot, subscription: &Value, problem: &mut Problem) {
    let probes = snapshot
        .pods
        .iter()
        .filter(|(probe, _)| probe.subscription == meta::uid(subscription));
    let mut failure = None;
    for (probe, outcome) in probes {
        if let Ok(Some(failing)) = outcome
            && let Some(command) = pods::delete_command(probe, failing)
        {
            problem.hint(DELETE_POD, command);
        }
        let cause = match outcome {
            Ok(failing) => failing.as_ref().and_then(|it| pods::cause(probe, it)),
            Err(cause) => {
                failure
                    .get_or_insert_with(|| format!("cannot inspect the pods in {}: {cause}", probe.cluster));
                None
            }
        };
        let Some(cause) = cause else { continue };
        let mut known = problem.pods.iter_mut();
        match known.find(|it| {
            (&it.feed, &it.container, &it.reason) == (&cause.feed, &cause.container, &cause.reason)
        }) {
            Some(same) => same.clusters.extend(cause.clusters),
            None => problem.pods.push(cause),
        }
    }
    problem.causes.extend(failure);
    if let Some(command) = problem.pods.iter().find_map(|it| it.logs_command()) {
        problem.hint("Logs", command);
    }
}

fn add_rollback_hint(
    snapshot: &Snapshot,
    subscription: &Value,
    rollout: Option<&Value>,
    problem: &mut Problem,
) {
    let command = match rollout {
        Some(rollout) => undo_command(rollout, subscription),
        None => (snapshot.undo_targets.get(meta::uid(subscription))).map(|it| {
            format!(
                "tombolo rollout undo {} --to-revision {it}",
                cli_args(subscription)
            )
        }),
    };
    if let Some(command) = command {
        problem.hint(ROLL_BACK, command);
    }
}

/// Returns the revision that an undo should restore: the last one that was available before the current content. There is
/// none if an earlier revision was available with this content, since then no change is to blame. `is_edited` is whether the
/// content is newer than the `history`.
pub fn undo_target(subscription: &Value, history: &[RevisionSpec], is_edited: bool) -> Option<u64> {
    let (newest, earlier) = history.split_last()?;
    let mut available = (if is_edited { history } else { earlier })
        .iter()
        .filter(|it| was_available(subscription, it.number));
    let is_current = |it: &RevisionSpec| newest.restored == Some(it.number) || it.content == newest.content;
    if !is_edited && available.clone().any(is_current) {
        return None;
    }
    available.next_back().map(|it| it.number)
}

fn was_available(subscription: &Value, revision: u64) -> bool {
    let available = Subscription::view(subscription).status().available_revisions();
    available.iter().any(|it| it == revision)
}

/// Returns the command that undoes a Rollout, if that leads to a revision that was available.
fn undo_command(rollout: &Value, subscription: &Value) -> Option<String> {
    let status = Rollout::view(rollout).status();
    let revision = status.revision_of(status.undo_version()?)?;
    let is_undone = matches!(
        status.phase().known(),
        Some(RolloutPhase::RollingBack | RolloutPhase::RolledBack)
    );
    // A Rollout takes no `--to-revision`.
    (!is_undone && was_available(subscription, revision.number))
        .then(|| format!("tombolo rollout undo {}  # to {revision}", cli_args(rollout)))
}

/// Returns warnings for noteworthy conditions of a Subscription, which may be healthy otherwise.
fn warnings(subscription: &Value) -> impl Iterator<Item = Problem> {
    let warnings = [
        (reasons::WARNINGS, "was accepted with warnings"),
        (reasons::FAIL_OVER, "is affected by fail-over"),
        (reasons::DRIFTED, "has drifted from its charts"),
        (
            reasons::INVALID_DEPENDENCIES,
            "has dependencies that cannot be met",
        ),
    ];
    warnings.into_iter().filter_map(|(kind, phrase)| {
        let condition = condition(subscription, kind);
        (condition["status"] == "True").then(|| {
            let mut problem = condition_problem(Severity::Warning, kind, subscription, phrase, condition);
            if kind == reasons::DRIFTED {
                problem.hint("Repair", format!("tombolo sync {}", cli_args(subscription)));
            }
            problem
        })
    })
}

pub(super) fn check_rollouts(snapshot: &Snapshot, problems: &mut Vec<Problem>) {
    let subscriptions = BTreeMap::from_iter(snapshot.subscriptions.iter().map(|it| (key(it), &**it)));
    let is_covered = |rollout: &Value| {
        snapshot.scope == Scope::Fleet || subscriptions.contains_key(&subscription_of(rollout))
    };
    let covered = snapshot
        .rollouts
        .iter()
        .filter(|it| is_covered(it) && !meta::is_deleting(it));
    problems.extend(
        covered.filter_map(|it| rollout_problem(it, subscriptions.get(&subscription_of(it)).copied())),
    );
}

fn rollout_problem(rollout: &Value, subscription: Option<&Value>) -> Option<Problem> {
    use {RolloutPhase as Phase, Severity::Error, Severity::Warning};
    let progressing = condition(rollout, reasons::PROGRESSING);
    let (severity, reason, phrase) = match (
        text(&progressing["reason"]),
        Rollout::view(rollout).status().phase().known(),
    ) {
        (reasons::ROLLOUT_BLOCKED, _) => (Error, reasons::ROLLOUT_BLOCKED, "is blocked"),
        (reasons::INVALID_ROLLOUT, _) => (Error, reasons::INVALID_ROLLOUT, "is invalid"),
        (reasons::ANOTHER_ROLLOUT, _) => (Warning, reasons::ANOTHER_ROLLOUT, "has no effect"),
        (reasons::SUBSCRIPTION_NOT_FOUND, _) => (Warning, reasons::SUBSCRIPTION_NOT_FOUND, "has no effect"),
        (reasons::WAITING_FOR_APPROVAL, _) => {
            (Warning, reasons::WAITING_FOR_APPROVAL, "is waiting for approval")
        }
        (reasons::WAITING_FOR_WINDOW, _) => (Warning, reasons::WAITING_FOR_WINDOW, "is waiting for a window"),
        (reasons::WAITING_FOR_TIME_ZONE, _) => (
            Warning,
            reasons::WAITING_FOR_TIME_ZONE,
            "is waiting for a cluster's time zone",
        ),
        (reasons::WAITING_FOR_DEPENDENCY, _) => (
            Warning,
            reasons::WAITING_FOR_DEPENDENCY,
            "is waiting for a dependency",
        ),
        (reasons::WAITING_FOR_IMAGES, _) => (Warning, reasons::WAITING_FOR_IMAGES, "is waiting for images"),
        (_, Some(Phase::Failed)) => (Error, reasons::ROLLOUT_FAILED, "failed"),
        (_, Some(Phase::RollingBack)) => (Error, reasons::ROLLING_BACK, "is rolling back"),
        (_, Some(Phase::RolledBack)) => (
            Warning,
            reasons::ROLLED_BACK,
            "was rolled back; the templates still hold the failed version",
        ),
        (_, Some(Phase::Paused)) => (Warning, reasons::ROLLOUT_PAUSED, "is paused"),
        (_, Some(Phase::Progressing | Phase::Complete) | None) => return None,
    };
    let mut problem = condition_problem(severity, reason, rollout, phrase, progressing);
    let mut pulls = Rollout::view(rollout).status().pulls().iter();
    problem.causes.extend(
        pulls
            .next()
            .map(|it| format!("{}: {}", it.cluster(), it.summary())),
    );
    let failures = Rollout::view(rollout).status().failures();
    let names: Vec<String> = failures.iter().map(|it| it.cluster().to_owned()).collect();
    if let Some(first) = failures.iter().next() {
        problem.causes.push(format!(
            "failed in {}; {}: {}",
            examples(&names),
            names[0],
            first.reason()
        ));
    }
    let command = |verb: &str| format!("tombolo rollout {verb} {}", cli_args(rollout));
    if reason == reasons::ROLLOUT_FAILED
        && let Some(undo) = subscription.and_then(|it| undo_command(rollout, it))
    {
        problem.hint(ROLL_BACK, undo);
    }
    // Without a version to go back to, a cluster keeps its failed Job.
    if reason == reasons::ROLLOUT_FAILED
        && Rollout::view(rollout).status().stable_version().is_none()
        && let Some(subscription) = subscription
    {
        problem.causes.push(
            "it has no earlier version to go back to; fix or revert the change that added it".to_owned(),
        );
        problem.hint(
            "Run failed Jobs again",
            format!("tombolo sync {}", cli_args(subscription)),
        );
    }
    match reason {
        reasons::ROLLOUT_FAILED | reasons::ROLLED_BACK => problem.hint("Retry", command("retry")),
        reasons::WAITING_FOR_APPROVAL => {
            let version = fleet_api::rollouts::short_version(
                Rollout::view(rollout)
                    .status()
                    .target_version()
                    .unwrap_or_default(),
            );
            problem.hint("Approve", format!("{} --version {version}", command("approve")));
        }
        reasons::ROLLOUT_PAUSED => problem.hint("Resume", command("resume")),
        _ => {}
    }
    Some(problem)
}
