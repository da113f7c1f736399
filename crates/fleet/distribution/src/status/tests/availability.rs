//! When a feed counts as available.

use super::*;

#[test]
fn a_cluster_without_a_report_is_unavailable() {
    let plan = run(&subscription(), &[]);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    assert_eq!(
        patch["status"]["aggregatedStatuses"][1]["feedStatusSummary"]["available"],
        false
    );
    assert_eq!(patch["status"]["completedReleases"], 0);
}

#[test]
fn evaluates_availability_by_kind() {
    let table = [
        ("apps/v1", "Deployment", ready(3), true),
        ("apps/v1", "Deployment", json!({"observedGeneration": 1}), true),
        ("apps/v1", "Deployment", json!({}), false),
        (
            "apps/v1",
            "StatefulSet",
            json!({"observedGeneration": 1, "replicas": 2, "readyReplicas": 1}),
            false,
        ),
        (
            "apps/v1",
            "DaemonSet",
            json!({"observedGeneration": 1, "desiredNumberScheduled": 2, "numberAvailable": 2,
                "updatedNumberScheduled": 2}),
            true,
        ),
        ("batch/v1", "Job", json!({}), false),
        ("batch/v1", "Job", json!({"active": 1}), true),
        (
            "batch/v1",
            "Job",
            json!({"failed": 3, "conditions": [{"type": "Failed", "status": "True"}]}),
            false,
        ),
        ("v1", "ConfigMap", json!({}), true),
    ];
    for (api_version, kind, status, expected) in table {
        let entry = json!({"apiVersion": api_version, "kind": kind, "name": "x", "observedStatus": status});
        for phase in ["Success", "Failure"] {
            assert_eq!(
                parse_entry(ManifestStatus::view(&entry), &json!({"status": {"phase": phase}}))
                    .is_available(),
                expected,
                "{kind} {status}"
            );
        }
    }
}

#[test]
fn a_rejected_object_is_unavailable() {
    const ROLE: &str =
        r#"{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "name": "evil"}"#;
    const CHART: &str = r#"{"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "foo", "name": "sql"}"#;
    let rejected = json!([feed(ROLE)]);
    let mut observed = rejected.clone();
    observed[0]["observedStatus"] = json!({});
    // Each case has the Description's phase and entries, the feed, and whether it is available.
    for (phase, entries, tested_feed, expected) in [
        ("Success", json!([]), ROLE, true),
        ("Failure", json!([]), ROLE, false),
        ("Success", rejected.clone(), ROLE, true),
        ("Failure", rejected.clone(), ROLE, false),
        ("Pending", rejected.clone(), ROLE, false),
        ("Failure", observed.clone(), ROLE, false),
        ("Failure", rejected, DEPLOYMENT, false),
        ("Success", observed, CHART, false),
    ] {
        let mut subscription = subscription();
        subscription["spec"]["feeds"] = json!([feed(tested_feed)]);
        subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
        let report = json!({"metadata": {"namespace": "ns-a", "name": "app-x-generic"}, "spec": {"raw": [""]},
            "status": {"phase": phase, "manifestStatuses": entries}});
        let plan = run(&subscription, &[Arc::new(report)]);
        let Action::Patch { patch, .. } = &plan.actions[0] else {
            panic!()
        };
        let status = &patch["status"];
        let available = &status["aggregatedStatuses"][0]["feedStatusSummary"]["available"];
        assert_eq!(available, expected, "{phase} {entries} {tested_feed}");
        assert_eq!(
            status["completedReleases"],
            i32::from(expected && phase == "Success")
        );
    }
    let charts = json!([{"namespace": "foo", "name": "sql"}]);
    for (phase, expected) in [("Success", true), ("Installing", false)] {
        let helm = json!({"metadata": {"namespace": "ns-a"}, "spec": {"charts": charts}, "status": {"phase": phase}});
        let row = DescriptionRow::new(&helm);
        let report = ClusterReport::new([&*row.state].into_iter());
        assert_eq!(
            report
                .feed_report(&Feed::from_value(&feed(CHART)), 0)
                .is_available(),
            expected
        );
    }
}

#[test]
fn a_refused_update_is_unavailable_although_the_earlier_object_is_healthy() {
    let feeds = ["a", "b"]
        .map(|name| json!({"apiVersion": "v1", "kind": "Service", "name": name, "observedStatus": {}}));
    let mut subscription = subscription();
    subscription["spec"]["feeds"] = json!(feeds);
    subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
    for (reason, expected) in [("Service b: invalid", [true, false]), ("denied", [false, false])] {
        let status =
            json!({"phase": "Failure", "reason": reason, "conditions": [], "manifestStatuses": feeds});
        let report = json!({"metadata": {"namespace": "ns-a"}, "status": status});
        let status = &written(&subscription, &[Arc::new(report)]);
        let available =
            [0, 1].map(|it| status["aggregatedStatuses"][it]["feedStatusSummary"]["available"] == true);
        assert_eq!(available, expected, "{status}");
        assert_eq!(
            text(&condition(status, "Available")["message"])
                .matches(reason)
                .count(),
            1,
            "{status}"
        );
    }
}

#[test]
fn old_pods_that_are_ready_do_not_make_a_workload_available() {
    let with_replicas = |replicas: u64| json!({"replicas": replicas});
    let partitioned = |partition: u64| json!({"replicas": 3, "updateStrategy": {"rollingUpdate": {"partition": partition}}});
    let on_delete = || json!({"updateStrategy": {"type": "OnDelete"}});
    for (kind, spec, [pods, ready, updated], expected) in [
        (
            "StatefulSet",
            with_replicas(2),
            [2, 2, 0],
            "has 0 of 2 replicas updated",
        ),
        (
            "StatefulSet",
            with_replicas(1),
            [0, 0, 0],
            "has 0 of 1 replicas updated",
        ),
        (
            "StatefulSet",
            with_replicas(2),
            [2, 1, 1],
            "has 1 of 2 replicas ready",
        ),
        ("StatefulSet", with_replicas(2), [2, 2, 2], ""),
        ("StatefulSet", with_replicas(0), [0, 0, 0], ""),
        (
            "StatefulSet",
            partitioned(2),
            [2, 2, 0],
            "has 0 of 1 replicas updated",
        ),
        ("StatefulSet", partitioned(2), [3, 3, 1], ""),
        ("StatefulSet", partitioned(9), [3, 3, 0], ""),
        ("StatefulSet", on_delete(), [2, 2, 0], ""),
        ("DaemonSet", json!({}), [2, 2, 1], "has 1 of 2 replicas updated"),
        ("DaemonSet", json!({}), [0, 0, 0], ""),
        ("DaemonSet", on_delete(), [2, 2, 0], ""),
        (
            "Deployment",
            with_replicas(2),
            [3, 2, 1],
            "has 1 new and 2 old replica(s), 2 ready",
        ),
    ] {
        let object = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "x"}, "spec": spec});
        let description = json!({"spec": {"raw": [fleet_api::secret::encode(object.to_string())]}});
        let entry = json!({"apiVersion": "apps/v1", "kind": kind, "name": "x", "observedStatus": {
            "observedGeneration": 1, "replicas": pods, "readyReplicas": ready, "updatedReplicas": updated,
            "desiredNumberScheduled": pods, "numberAvailable": ready, "updatedNumberScheduled": updated}});
        let message = parse_entry(ManifestStatus::view(&entry), &description).cause;
        assert_eq!(message.unwrap_or_default(), expected, "{object} {entry}");
    }
}

#[test]
fn healthy_objects_are_not_available_while_something_is_missing_or_unreported() {
    let none = json!({});
    let behind = json!({"metadata": {"generation": 2}, "status": {"observedGeneration": 1}});
    let failed = json!({"status": {"phase": "Failure", "reason": "unknown field spec.x"}});
    let blocked = json!({"annotations": {annotations::BLOCKED: "a feed does not exist"}});
    let frozen = json!({"metadata": {"annotations": {annotations::FROZEN_BY: "r1/2"}}});
    for (cluster, description, base, subscription, message) in [
        (
            "a",
            &behind,
            &none,
            &none,
            "the latest generation is not applied yet",
        ),
        (
            "a",
            &none,
            &json!({"name": "outdated"}),
            &none,
            "the latest generation is not applied yet",
        ),
        ("a", &failed, &none, &none, "unknown field spec.x"),
        ("a", &none, &blocked, &none, "a feed does not exist"),
        (
            "a",
            &none,
            &none,
            &frozen,
            "edits are waiting for an incomplete change set",
        ),
        (
            "lost",
            &none,
            &none,
            &none,
            "the cluster is not ready (Ready is Unknown)",
        ),
    ] {
        let status = status_with(cluster, description, base, subscription);
        assert_eq!(status["completedReleases"], 0, "{message}");
        for kind in ["Applied", "Available"] {
            let condition = condition(&status, kind);
            assert_eq!(condition["status"], "False", "{message}");
            assert!(
                condition["message"].as_str().unwrap().contains(message),
                "{condition}"
            );
        }
    }
}

#[test]
fn a_workload_needs_its_delivered_replicas_unless_the_field_is_ignored() {
    let ignored = json!({annotations::IGNORE_FIELDS: "/spec/replicas"});
    for (spec, annotations, expected) in [
        (json!({"replicas": 5}), json!({}), "False"),
        (json!({"replicas": 2}), json!({}), "True"),
        (json!({}), json!({}), "True"),
        (json!({"replicas": 5}), ignored, "True"),
    ] {
        let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec,
            "metadata": {"namespace": "foo", "name": "web", "annotations": annotations}});
        let sent = json!({"spec": {"raw": [fleet_api::secret::encode(object.to_string()), ""]}});
        let status = status_with("a", &sent, &json!({}), &json!({}));
        assert_eq!(condition(&status, "Available")["status"], expected, "{object}");
    }
}

#[test]
fn a_revision_is_recorded_once_it_is_available_in_all_clusters_that_are_ready() {
    let starting = json!({"observedGeneration": 1, "replicas": 2, "unavailableReplicas": 2});
    for (other, state, observed, known, expected) in [
        ("b", ready(2), 12, json!([1]), json!([1, 12])),
        ("lost", starting.clone(), 12, json!([]), json!([12])),
        (
            "b",
            ready(2),
            12,
            json!(Vec::from_iter(1..=10)),
            json!([2, 3, 4, 5, 6, 7, 8, 9, 10, 12]),
        ),
        ("b", starting, 12, json!([1]), Value::Null),
        ("b", ready(2), 11, json!([1]), Value::Null),
        ("b", ready(2), 12, json!([12]), Value::Null),
    ] {
        let mut subscription = subscription();
        meta::set_annotation(&mut subscription, revisions::CURRENT, "12");
        subscription["status"] = json!({"bindingClusters": ["ns-a/a", format!("ns-{other}/{other}")],
            "observedRevision": observed, "availableRevisions": known});
        let reports = [
            description("a", "Success", &ready(2)),
            description(other, "Success", &state),
        ];
        let Action::Patch { patch, .. } = &run(&subscription, &reports).actions[0] else {
            panic!()
        };
        assert_eq!(patch["status"]["availableRevisions"], expected, "{subscription}");
    }
}
