//! Lists the dropped objects that stay in the clusters, and the retention periods that do not work as written.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::clusters::RetainedData;
use fleet_api::feed::Feed;
use fleet_api::retention;
use fleet_api::rollouts::{Rollout, RolloutPhase};
use machinery::meta;

use super::{Problem, Scope, Severity, Snapshot, examples, pluralize, qualified_name};

/// An object's entry with the earliest deadline, and the clusters that have it.
type Copies = (RetainedData, Vec<String>);

/// Why an object is still in a cluster.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Rollback,
    Retention,
    HeldFor(String),
    LeftChart,
    /// Another Subscription needs it, and has not replaced the content of a version that is rolled back.
    FailedContent,
    Blocked,
}

pub(super) fn check(snapshot: &Snapshot, problems: &mut Vec<Problem>) {
    let rolled_back = BTreeSet::from_iter(snapshot.rollouts.iter().filter_map(|it| {
        let (namespace, rollout) = (meta::namespace(it), Rollout::view(it));
        (rollout.status().phase() == RolloutPhase::RolledBack)
            .then(|| format!("{namespace}/{}", rollout.spec().subscription()))
    }));
    // By Subscription.
    let mut groups: BTreeMap<(String, Cause), BTreeMap<Feed, Copies>> = BTreeMap::new();
    for cluster in snapshot.clusters.iter().flatten() {
        for data in retention::reported(cluster) {
            let cause = match data.held_for.clone() {
                Some(_)
                    if data.blocked
                        && data.feed.kind != "Namespace"
                        && rolled_back.contains(&data.subscription) =>
                {
                    Cause::FailedContent
                }
                _ if data.blocked => Cause::Blocked,
                Some(other) => Cause::HeldFor(other),
                None if data.until.is_some() => Cause::Retention,
                None if data.reason.is_some() => Cause::LeftChart,
                None => Cause::Rollback,
            };
            let objects = groups.entry((data.subscription.clone(), cause)).or_default();
            let (first, clusters) = objects
                .entry(data.feed.clone())
                .or_insert_with(|| (data.clone(), Vec::new()));
            if data.until < first.until {
                *first = data;
            }
            clusters.push(meta::name(cluster).to_owned());
        }
    }
    for ((name, cause), objects) in groups {
        let exists = snapshot.subscriptions.iter().any(|it| qualified_name(it) == name);
        if exists || snapshot.scope != Scope::Subscriptions {
            let mut problem = listing(&name, &cause, &objects);
            problem.objects.extend(exists.then_some(name));
            problems.push(problem);
        }
    }
    for subscription in &snapshot.subscriptions {
        if let Some(error) = retention::period(subscription).and_then(|it| retention::parse(it).err()) {
            let name = qualified_name(subscription);
            let summary = format!("Subscription {name} retains data for ten years");
            problems.push(Problem {
                causes: vec![format!("annotation {}: {error}", retention::PERIOD)],
                ..Problem::new(
                    Severity::Warning,
                    "InvalidRetention",
                    "Subscription",
                    vec![name],
                    summary,
                )
            });
        }
    }
}

fn listing(subscription: &str, cause: &Cause, objects: &BTreeMap<Feed, Copies>) -> Problem {
    let count = pluralize(objects.len(), "object", "objects");
    let (reason, summary) = match cause {
        Cause::Retention => (
            "DataRetained",
            format!("{count} with data of Subscription {subscription} will be deleted"),
        ),
        Cause::Rollback => (
            "DataLeftByRollback",
            format!("a rollback of Subscription {subscription} has left {count} with data"),
        ),
        Cause::HeldFor(other) => (
            "DataHeld",
            format!("the deletion of {count} of Subscription {subscription} waits for {other}"),
        ),
        Cause::LeftChart => (
            "DataLeftChart",
            format!("a chart of Subscription {subscription} has left {count} with data"),
        ),
        Cause::FailedContent => (
            "RollbackIncomplete",
            format!(
                "a rollback of Subscription {subscription} has left the failed content in {count}; fix or revert the change"
            ),
        ),
        Cause::Blocked => (
            "DeletionBlocked",
            format!("{count} that Subscription {subscription} has dropped cannot be deleted yet"),
        ),
    };
    let mut problem = Problem::new(Severity::Warning, reason, "Subscription", Vec::new(), summary);
    for (feed, (data, clusters)) in objects {
        problem
            .causes
            .push(format!("{}: {feed} {}", examples(clusters), data.fate()));
    }
    let grants_access = |it: &Feed| it.kind.ends_with("RoleBinding") || it.kind == "Ingress";
    if matches!(cause, Cause::HeldFor(_)) && objects.keys().any(grants_access) {
        let (namespace, name) = subscription.split_once('/').unwrap_or(("default", subscription));
        problem.severity = Severity::Error;
        problem.hint(
            "Access is still open. Delete all that this Source has dropped, in all clusters",
            format!("tombolo source sync {name} -n {namespace} --force"),
        );
    } else if *cause == Cause::FailedContent {
        problem.severity = Severity::Error;
    } else if *cause != Cause::Blocked {
        problem.hint(
            if matches!(cause, Cause::HeldFor(_)) {
                "Delete it now, although nothing may have replaced it"
            } else {
                "Delete it now"
            },
            format!("tombolo clusters purge --subscription {subscription}"),
        );
    }
    problem
}

#[test]
fn data_is_listed_once_for_all_clusters_also_without_its_subscription() {
    use std::sync::Arc;

    use serde_json::json;

    let cluster = |name: &str, until: Option<&str>| {
        Arc::new(json!({"metadata": {"name": name}, "status": {"retainedData": [{
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "shop", "name": "data", "uid": name,
            "subscription": "default/shop", "until": until, "heldFor": (name == "d").then_some("default/db"),
        }]}}))
    };
    let mut snapshot = Snapshot {
        clusters: Some(vec![
            cluster("a", Some("2026-01-09T00:00:00Z")),
            cluster("b", Some("2026-01-08T00:00:00Z")),
            cluster("c", None),
            cluster("d", None),
        ]),
        subscriptions: vec![Arc::new(
            json!({"metadata": {"name": "other", "annotations": {retention::PERIOD: "1w"}}}),
        )],
        ..Snapshot::default()
    };
    let causes = |snapshot: &Snapshot| {
        let mut problems = Vec::new();
        check(snapshot, &mut problems);
        Vec::from_iter(problems.into_iter().flat_map(|it| it.causes))
    };
    let expected = [
        "c: PersistentVolumeClaim shop/data stays until a later revision drops it",
        "a, b: PersistentVolumeClaim shop/data is retained until 2026-01-08T00:00:00Z",
        "d: PersistentVolumeClaim shop/data stays until default/db is rolled out",
        "annotation apps.tombolo.io/retain-data: \"1w\" is not a duration such as 7d or 12h, from 0 to 3650d",
    ];
    assert_eq!(causes(&snapshot), expected);
    snapshot.scope = Scope::Subscriptions;
    assert_eq!(causes(&snapshot), expected[3..]);
}

#[test]
fn an_object_that_keeps_the_content_of_a_failed_version_is_an_error() {
    use serde_json::json;

    for (kind, held_for, phase, expected) in [
        ("Service", Some("default/db"), "RolledBack", Severity::Error),
        ("Service", Some("default/db"), "Complete", Severity::Warning),
        ("Service", None, "RolledBack", Severity::Warning),
        ("Namespace", Some("default/db"), "RolledBack", Severity::Warning),
    ] {
        let data = json!({"apiVersion": "v1", "kind": kind, "name": "web", "uid": "u", "subscription": "default/shop",
            "heldFor": held_for, "reason": "it is needed", "blocked": true});
        let rollout = json!({"metadata": {"namespace": "default"}, "spec": {"subscription": "shop"}, "status": {"phase": phase}});
        let snapshot = Snapshot {
            clusters: Some(vec![json!({"status": {"retainedData": [data]}}).into()]),
            rollouts: vec![rollout.into()],
            ..Snapshot::default()
        };
        let mut problems = Vec::new();
        check(&snapshot, &mut problems);
        assert_eq!(problems[0].severity, expected, "{kind} {held_for:?} {phase}");
    }
}
