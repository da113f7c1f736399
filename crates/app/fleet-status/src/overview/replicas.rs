//! Warns about available Subscriptions whose running replicas may differ from the requested ones.

use fleet_api::cause::{self, Reason};
use fleet_api::reasons;
use machinery::meta;
use placement::{Cluster, Subscription, model};
use serde_json::Value;

use super::model::{Problem, Severity};
use super::{Members, Scope, Snapshot, bound_clusters, cli_args, condition, qualified_name};

pub(super) fn check(snapshot: &Snapshot, members: &Members<'_>, problems: &mut Vec<Problem>) {
    for subscription in snapshot.subscriptions.iter().filter(|it| !meta::is_deleting(it)) {
        let scheduled = condition(subscription, reasons::SCHEDULED_CONDITION);
        if scheduled["status"] != "True" {
            continue;
        }
        let mut causes = cause::groups(scheduled).into_iter().flat_map(|it| it.causes);
        if let Some(cause) = causes.find(|it| it.reason == Reason::Undivided) {
            problems.push(warning(
                "Undivided",
                subscription,
                "is not divided",
                &cause.to_string(),
            ));
        }
        if scheduled["reason"] == reasons::RULE_FAILED {
            let cause = machinery::json::text(&scheduled["message"]);
            problems.push(warning(
                reasons::RULE_FAILED,
                subscription,
                "is scheduled with a rule that fails",
                cause,
            ));
        }
        // The fleet's report names each cordoned cluster once.
        if snapshot.scope == Scope::Subscriptions {
            problems.extend(skipped_cordons(subscription, members));
        }
    }
}

/// A cordoned cluster keeps the objects of a renamed Subscription, and cannot be bound to its successor.
fn skipped_cordons(subscription: &Value, members: &Members<'_>) -> Option<Problem> {
    let subscribers = Subscription::from_value(subscription).ok()?.subscribers;
    let bound = bound_clusters(subscription, members);
    let is_selected = |cluster: Cluster| {
        subscribers
            .iter()
            .any(|it| model::selects(&it.affinity, &cluster.labels))
    };
    let skipped = members.values().filter(|it| {
        fleet_api::clusters::is_cordoned(it)
            && !bound.contains(it)
            && Cluster::from_value(it).is_some_and(is_selected)
    });
    let names: Vec<String> = skipped.map(|it| meta::name(it).to_owned()).collect();
    let phrase = format!("is not bound to cordoned {}", super::clusters::examples(&names));
    let cause = "objects that an earlier Subscription delivered there keep running, and are neither updated nor counted";
    (!names.is_empty()).then(|| warning("Cordoned", subscription, &phrase, cause))
}

fn warning(reason: &'static str, subscription: &Value, phrase: &str, cause: &str) -> Problem {
    let name = qualified_name(subscription);
    let summary = format!("Subscription {name} {phrase}");
    let mut problem = Problem::new(Severity::Warning, reason, "Subscription", vec![name], summary);
    problem.causes.push(cause.to_owned());
    problem.hint("Explain", format!("tombolo explain {}", cli_args(subscription)));
    problem
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn summaries(reason: Reason, bound: &[&str]) -> Vec<String> {
        let mut scheduled = json!({"type": "Scheduled", "status": "True"});
        cause::set(&mut scheduled, &[vec![reason.into()].into()]);
        let cluster = |name: &str, env: &str| {
            Arc::new(
                json!({"metadata": {"namespace": name, "name": name, "labels": {"env": env}},
                "spec": {"taints": [{"key": reasons::TAINT_CORDONED, "effect": "NoSchedule"}]}}),
            )
        };
        let subscription = json!({"metadata": {"namespace": "shop", "name": "app"},
            "spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"env": "prod"}}}]},
            "status": {"bindingClusters": bound, "conditions": [scheduled]}});
        let snapshot = Snapshot {
            scope: Scope::Subscriptions,
            clusters: Some(vec![cluster("a", "prod"), cluster("b", "test")]),
            subscriptions: vec![Arc::new(subscription)],
            ..Snapshot::default()
        };
        let mut problems = Vec::new();
        check(&snapshot, &snapshot.members(), &mut problems);
        problems.into_iter().map(|it| it.summary).collect()
    }

    #[test]
    fn warns_of_undivided_replicas_and_of_selected_clusters_that_are_cordoned() {
        let bound = || Reason::Other("bound".to_owned());
        assert_eq!(summaries(bound(), &["a/a"]), [""; 0]);
        assert_eq!(
            summaries(Reason::Undivided, &["a/a"]),
            ["Subscription shop/app is not divided"]
        );
        assert_eq!(
            summaries(bound(), &[]),
            ["Subscription shop/app is not bound to cordoned a"]
        );
    }
}
