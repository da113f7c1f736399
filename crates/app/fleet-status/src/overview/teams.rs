//! Problems of Teams and of their namespaces.

use std::collections::BTreeSet;

use fleet_api::reasons::{AGENT_UNSUPPORTED, READY};
use fleet_api::teams::{Owner, Team, Tenancy};
use machinery::meta;

use super::model::{Problem, Severity};
use super::{Scope, Snapshot, condition, transition_time};

pub(super) fn check(snapshot: &Snapshot, problems: &mut Vec<Problem>) {
    let warning = |reason, kind: &str, name: &str, state: &str, cause: &str| Problem {
        causes: vec![cause.to_owned()],
        ..Problem::new(
            Severity::Warning,
            reason,
            kind,
            vec![name.to_owned()],
            format!("{kind} {name} is {state}"),
        )
    };
    let is_fleet = snapshot.scope == Scope::Fleet;
    let mut namespaces: BTreeSet<&str> = snapshot
        .subscriptions
        .iter()
        .map(|it| meta::namespace(it))
        .collect();
    for team in &snapshot.teams {
        let (ready, mut listed) = (
            condition(team, READY),
            Team::view(team).spec().namespaces().iter(),
        );
        if ready["status"] != "True" && (is_fleet || listed.any(|it| namespaces.contains(it))) {
            let cause = ready["message"]
                .as_str()
                .unwrap_or("the controllers have not reported on it yet");
            problems.push(Problem {
                since: transition_time(ready),
                awaits_only_agents: ready["reason"] == AGENT_UNSUPPORTED,
                ..warning("TeamNotReady", "Team", meta::name(team), "not ready", cause)
            });
        }
    }
    if is_fleet {
        namespaces.extend(snapshot.team_namespaces.iter().map(|it| meta::name(it)));
    }
    let tenancy = Tenancy::new(&snapshot.teams, &snapshot.team_namespaces);
    for namespace in namespaces {
        if let Owner::Frozen(reason) = tenancy.owner(namespace) {
            problems.push(warning(
                "NamespaceFrozen",
                "Namespace",
                namespace,
                "frozen",
                &reason,
            ));
        }
    }
    // The demo leaves all namespaces open for the examples.
    let teams = snapshot
        .teams
        .iter()
        .filter(|it| meta::label(it, super::SAMPLE_LABEL).is_none());
    let mut statuses = teams
        .map(|it| Team::view(it).status())
        .filter(|it| it.is_present());
    if is_fleet && !snapshot.has_limited_role && statuses.any(|it| !it.admin_namespaces().is_present()) {
        let summary = "Subscriptions are unconfined in every namespace that belongs to no Team";
        let cause = "whoever may create one there can deliver any Team's objects: set --admin-namespaces for \
                     `tombolo controllers`, `install` or `up`";
        problems.push(Problem {
            causes: vec![cause.to_owned()],
            ..Problem::new(
                Severity::Warning,
                "AdminNamespacesUnset",
                "Hub",
                Vec::new(),
                summary.to_owned(),
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    #[test]
    fn reports_unready_teams_frozen_namespaces_and_the_unconfined_default() {
        let ready = json!([{"type": "Ready", "status": "True"}]);
        for (status, namespace, has_limited_role, expected) in [
            (
                json!({"conditions": ready, "adminNamespaces": []}),
                "a",
                false,
                "",
            ),
            (json!({"conditions": ready}), "a", false, "AdminNamespacesUnset"),
            (json!({"conditions": ready}), "left", true, "NamespaceFrozen"),
            (json!({}), "a", true, "TeamNotReady"),
        ] {
            let spec = json!({"namespaces": ["a"], "clusterSelector": {}});
            let namespace =
                json!({"metadata": {"name": namespace, "labels": {fleet_api::teams::LABEL: "a"}}});
            let report = crate::overview::report(&Snapshot {
                teams: vec![Arc::new(
                    json!({"metadata": {"name": "a"}, "spec": spec, "status": status}),
                )],
                team_namespaces: vec![Arc::new(namespace)],
                has_limited_role,
                ..Snapshot::default()
            });
            assert_eq!(
                String::from_iter(report.problems.iter().map(|it| it.reason)),
                expected
            );
        }
    }
}
