//! Warns about paused clusters, so that a fix by hand is not forgotten.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::clusters::ManagedCluster;
use fleet_api::pause::Pause;
use machinery::meta;

use super::clusters::Group;
use super::{Members, Problem, Severity, Snapshot, qualified_name};

pub(super) fn check(snapshot: &Snapshot, members: &Members<'_>, problems: &mut Vec<Problem>) {
    let mut group = Group::default();
    for cluster in members.values() {
        if let Some(pause) = Pause::of_cluster(cluster) {
            group.add(cluster, meta::name(cluster), &pause.to_string(), pause.since);
        }
    }
    let summary = ("cluster is paused", "clusters are paused");
    if let Some(mut problem) =
        group.into_problem(Severity::Warning, "ClusterPaused", "ManagedCluster", summary)
    {
        problem.hint(
            "Resume",
            format!("tombolo clusters resume {}", problem.objects[0]),
        );
        problems.push(problem);
    }
    let by_namespace = BTreeMap::from_iter(members.values().map(|it| (meta::namespace(it), *it)));
    problems.extend(ignored(snapshot, members));
    problems.extend(recovering(snapshot, members));
    for subscription in &snapshot.subscriptions {
        let (mut group, mut first) = (Group::default(), None);
        for (namespace, pause) in Pause::of_subscription(subscription) {
            let cluster = by_namespace.get(namespace);
            if cluster.is_some() || snapshot.clusters.is_none() {
                group.add(
                    subscription,
                    cluster.map_or(namespace, |it| meta::name(it)),
                    &pause.to_string(),
                    pause.since,
                );
                first = first.or(cluster);
            }
        }
        if let Some(mut problem) = group.into_problem(
            Severity::Warning,
            "SubscriptionPaused",
            "Subscription",
            ("cluster", "clusters"),
        ) {
            let name = qualified_name(subscription);
            problem.objects.truncate(1);
            problem.summary = format!("Subscription {name} is paused in {}", problem.summary);
            if let Some(cluster) = first {
                problem.hint(
                    "Resume",
                    format!(
                        "tombolo clusters resume {} --subscription {name}",
                        qualified_name(cluster)
                    ),
                );
            }
            problems.push(problem);
        }
    }
}

/// Finds the paused clusters whose agent is Clusternet's, which does not know pauses.
fn ignored(snapshot: &Snapshot, members: &Members<'_>) -> Option<Problem> {
    let pauses = snapshot
        .subscriptions
        .iter()
        .flat_map(|it| Pause::of_subscription(it));
    let (namespaces, mut group) = (BTreeSet::from_iter(pauses.map(|it| it.0)), Group::default());
    for cluster in members.values() {
        let is_paused = Pause::of_cluster(cluster).is_some() || namespaces.contains(meta::namespace(cluster));
        let view = ManagedCluster::view(cluster);
        if is_paused && !view.has_extensions() && !view.has_outdated_agent() {
            let cause = "its agent does not support pauses, and still updates and repairs, and may delete; upgrade it";
            group.add(cluster, meta::name(cluster), cause, None);
        }
    }
    let summary = ("cluster ignores its pause", "clusters ignore their pauses");
    group.into_problem(Severity::Error, "PauseIgnored", "ManagedCluster", summary)
}

fn recovering(snapshot: &Snapshot, members: &Members<'_>) -> Option<Problem> {
    let mut group = Group::default();
    for cluster in members
        .values()
        .filter(|it| meta::annotation(it, fleet_api::recovery::RECOVERED).is_some())
    {
        group.add(
            cluster,
            meta::name(cluster),
            "an application that would change it is paused until it is released",
            None,
        );
    }
    let waiting = snapshot.recovery.as_deref();
    for name in waiting.unwrap_or_default() {
        let cause = "its record waits for `tombolo recovery confirm` or `dismiss`";
        group.add(
            &serde_json::json!({"metadata": {"name": name}}),
            name,
            cause,
            None,
        );
    }
    let (reason, kind) = ("RecoveryOpen", "ManagedCluster");
    let summary = ("cluster is in a recovery", "clusters are in a recovery");
    let empty = |_| {
        Problem::new(
            Severity::Warning,
            reason,
            kind,
            Vec::new(),
            "a recovery is open, and no cluster has returned".to_owned(),
        )
    };
    let mut problem = group
        .into_problem(Severity::Warning, reason, kind, summary)
        .or_else(|| waiting.map(empty))?;
    problem.hint("Next", "tombolo recovery status".to_owned());
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_recovery_is_a_problem_before_any_cluster_is_confirmed() {
        for (recovery, expected) in [
            (None, ""),
            (Some(vec![]), "a recovery is open, and no cluster has returned"),
            (Some(vec!["east".to_owned()]), "1 cluster is in a recovery"),
        ] {
            let report = super::super::report(&Snapshot {
                recovery,
                ..Snapshot::default()
            });
            assert_eq!(
                String::from_iter(report.problems.iter().map(|it| &*it.summary)),
                expected
            );
        }
    }
}
