use machinery::json::text;

use super::*;
use fleet_api::apps::ManifestStatus;

const DEPLOYMENT: &str =
    r#"{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web"}"#;
const NAMESPACE: &str = r#"{"apiVersion": "v1", "kind": "Namespace", "name": "foo"}"#;

fn feed(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn subscription() -> Value {
    json!({"kind": "Subscription", "metadata": {"namespace": "default", "name": "app", "uid": "u"},
           "spec": {"feeds": [feed(DEPLOYMENT), feed(NAMESPACE)]},
           "status": {"bindingClusters": ["ns-a/a", "ns-b/b", "ns-gone/c"]}})
}

fn description(cluster: &str, phase: &str, observed: &Value) -> Arc<Value> {
    let mut entry = feed(DEPLOYMENT);
    entry["observedStatus"] = observed.clone();
    let mut unknown = feed(NAMESPACE);
    unknown["kind"] = json!("Stranger");
    Arc::new(
        json!({"metadata": {"namespace": format!("ns-{cluster}"), "name": "app-x-generic"},
        "spec": {"raw": ["", ""]}, "status": {"phase": phase, "manifestStatuses": [entry, unknown]}}),
    )
}

fn parse_entry(entry: fleet_api::apps::ManifestStatusView<'_>, description: &Value) -> FeedReport {
    report::parse_entry(
        entry,
        description,
        &DescriptionRow::new(description).state.content,
    )
}

fn run(subscription: &Value, descriptions: &[Arc<Value>]) -> Plan {
    run_with(subscription, descriptions, &[])
}

fn run_with(subscription: &Value, descriptions: &[Arc<Value>], bases: &[Arc<Value>]) -> Plan {
    let cluster = |namespace: &str, name: &str| {
        let known = namespace == format!("ns-{name}");
        known.then(|| {
            let ready = json!({"type": "Ready", "status": if name == "lost" { "Unknown" } else { "True" }});
            Arc::new(
                json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"clusterId": name},
                "status": {"conditions": [ready]}}),
            )
        })
    };
    plan(&View {
        revision: None,
        subscription,
        descriptions: &descriptions
            .iter()
            .map(|it| Arc::new(DescriptionRow::new(it)))
            .collect::<Vec<_>>(),
        bases: &Vec::from_iter(bases.iter().map(|it| Arc::new(BaseRow::new(it)))),
        dependency_problem: None,
        is_outdated: &|base| &*base.name == "outdated",
        cluster: &cluster,
        template: &|feed| (feed.name != "nonesuch").then(|| Arc::new(json!({}))),
        generation: None,
        now: Timestamp::UNIX_EPOCH,
    })
}

fn ready(replicas: i64) -> Value {
    json!({"observedGeneration": replicas, "replicas": replicas, "updatedReplicas": replicas,
           "readyReplicas": replicas, "availableReplicas": replicas})
}

#[test]
fn sums_up_what_clusters_report() {
    let starting =
        json!({"observedGeneration": 1, "replicas": 3, "updatedReplicas": 3, "unavailableReplicas": 3});
    let reports = [
        description("a", "Success", &ready(2)),
        description("b", "Success", &starting),
    ];
    let plan = run(&subscription(), &reports);
    let Action::Patch {
        patch, subresource, ..
    } = &plan.actions[0]
    else {
        panic!()
    };
    assert_eq!(*subresource, Some("status"));
    let status = &patch["status"];
    assert_eq!(status["completedReleases"], 1);
    let web = &status["aggregatedStatuses"][0];
    assert_eq!(
        web["feedStatusSummary"],
        json!({"available": false, "replicaStatus": {"observedGeneration": 2, "replicas": 5, "updatedReplicas": 5,
               "readyReplicas": 2, "availableReplicas": 2, "unavailableReplicas": 3}})
    );
    assert_eq!(web["feedStatusDetails"][0]["clusterName"], "a");
    assert_eq!(
        web["feedStatusDetails"].as_array().unwrap().len(),
        2,
        "an unknown cluster is left out"
    );
    assert_eq!(
        status["aggregatedStatuses"][1]["feedStatusSummary"],
        json!({"available": true, "replicaStatus": {}})
    );
}

#[test]
fn a_compacted_status_is_written_only_when_it_changes() {
    let (mut subscription, reports) = (subscription(), |n| [description("a", "Success", &ready(n))]);
    let Action::Patch { patch, .. } = &run(&subscription, &reports(2)).actions[0] else {
        panic!()
    };
    machinery::patch::merge_patch(&mut subscription, patch);
    let mut compacted = subscription.clone();
    compact(&mut compacted);
    assert!(compacted["status"]["aggregatedStatuses"].is_string());
    assert!(!run(&compacted, &reports(2)).has_writes());
    let changed = run(&compacted, &reports(3));
    assert!(changed.has_writes());
    assert_eq!(changed.actions, run(&subscription, &reports(3)).actions);
}

#[test]
fn a_status_about_an_earlier_generation_does_not_count() {
    let mut entry = feed(DEPLOYMENT);
    for kind in ["Deployment", "ReplicaSet", "StatefulSet"] {
        entry["kind"] = json!(kind);
        entry["observedStatus"] = ready(3);
        for (generation, expected) in [
            (Value::Null, None),
            (json!(3), None),
            (json!(4), Some("has not observed its latest generation")),
        ] {
            entry["generation"] = generation;
            assert_eq!(
                parse_entry(ManifestStatus::view(&entry), &Value::Null)
                    .cause
                    .as_deref(),
                expected,
                "{entry}"
            );
        }
    }
}

#[test]
fn writes_nothing_if_the_status_is_current() {
    let mut subscription = subscription();
    let reports = [
        description("a", "Success", &ready(2)),
        description("b", "Success", &ready(1)),
    ];
    let first = run(&subscription, &reports);
    let Action::Patch { patch, .. } = &first.actions[0] else {
        panic!()
    };
    for (field, value) in patch["status"].as_object().unwrap() {
        subscription["status"][field] = value.clone();
    }
    assert_eq!(subscription["status"]["completedReleases"], 2);
    assert_eq!(run(&subscription, &reports), Plan::default());
}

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

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    let conditions = status["conditions"].as_array().unwrap();
    conditions.iter().find(|it| it["type"] == kind).unwrap()
}

#[test]
fn conditions_group_clusters_by_cause_and_keep_foreign_ones() {
    let mut subscription = subscription();
    subscription["metadata"]["resourceVersion"] = json!("7");
    let scheduled = json!({"type": "Scheduled", "status": "True", "reason": "Bound", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    subscription["status"]["conditions"] = json!([scheduled]);
    let half = json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2, "readyReplicas": 1, "availableReplicas": 1});
    let mut rejected = Value::clone(&description("b", "Failure", &half));
    rejected["status"]["reason"] = json!("Service foo/web: Description ns-b/other wants it, too");
    let reports = [description("a", "Success", &half), Arc::new(rejected)];
    let plan = run(&subscription, &reports);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    assert_eq!(
        patch["metadata"]["resourceVersion"], "7",
        "conditions have other writers, so the patch needs a precondition"
    );
    let status = &patch["status"];
    assert_eq!(condition(status, "Scheduled"), &scheduled);
    let applied = condition(status, "Applied");
    assert_eq!(
        (&applied["status"], &applied["reason"]),
        (&json!("False"), &json!("NotApplied"))
    );
    assert_eq!(
        applied["message"],
        "1 of 3 cluster(s): Service foo/web: Description other wants it, too (b); 1 of 3 cluster(s): the cluster is not known (c)"
    );
    assert_eq!(
        condition(status, "Available")["message"],
        "2 of 3 cluster(s): Deployment foo/web has 1 of 2 replicas ready (a, b); 1 of 3 cluster(s): Service \
         foo/web: Description other wants it, too (b); 1 of 3 cluster(s): the cluster is not known (c)"
    );

    subscription["status"]["bindingClusters"] = json!(["ns-a/a", "ns-b/b"]);
    let reports = [
        description("a", "Success", &ready(2)),
        description("b", "Success", &ready(2)),
    ];
    let plan = run(&subscription, &reports);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    for kind in ["Applied", "Available"] {
        let condition = condition(&patch["status"], kind);
        assert_eq!(
            (&condition["status"], &condition["reason"]),
            (&json!("True"), &json!(kind))
        );
    }
    subscription["status"]["bindingClusters"] = json!([]);
    let plan = run(&subscription, &[]);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    assert_eq!(condition(&patch["status"], "Applied")["reason"], "NoClusters");
}

#[test]
fn an_older_generation_does_not_count_as_applied() {
    for (observed, expected) in [(Some(1), "False"), (Some(2), "True"), (None, "True")] {
        let mut subscription = subscription();
        subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
        let mut report = Value::clone(&description("a", "Success", &ready(1)));
        report["metadata"]["generation"] = json!(2);
        if let Some(observed) = observed {
            report["status"]["observedGeneration"] = json!(observed);
        }
        let plan = run(&subscription, &[Arc::new(report)]);
        let Action::Patch { patch, .. } = &plan.actions[0] else {
            panic!()
        };
        assert_eq!(condition(&patch["status"], "Applied")["status"], expected);
    }
}

#[test]
fn an_undelivered_feed_is_neither_applied_nor_available() {
    const MAP: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "namespace": "sec", "name": "extra"}"#;
    const NO_TEMPLATE: &str =
        r#"{"apiVersion": "v1", "kind": "ConfigMap", "namespace": "sec", "name": "nonesuch"}"#;
    const CHART: &str = r#"{"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "sec", "name": "sql"}"#;
    let mut web = feed(DEPLOYMENT);
    web["observedStatus"] = ready(1);
    let (reported_two, extra) = ([web.clone(), feed(NAMESPACE)], feed(MAP));
    let reported_all = [web.clone(), feed(NAMESPACE), extra];
    // The added feed, whether the agent is Tombolo's, the number of delivered objects, the report, and the problem.
    type Case<'a> = (&'a str, bool, usize, &'a [Value], Option<&'a str>);
    let rows: [Case<'_>; 9] = [
        (
            MAP,
            true,
            2,
            &reported_two,
            Some("ConfigMap sec/extra is not delivered"),
        ),
        (
            MAP,
            false,
            2,
            &reported_two,
            Some("ConfigMap sec/extra might not be delivered: only 2 of 3 object(s) are"),
        ),
        (
            MAP,
            false,
            2,
            &[],
            Some("ConfigMap sec/extra might not be delivered: only 2 of 3 object(s) are"),
        ),
        (MAP, true, 3, &reported_all, None),
        (MAP, false, 3, &reported_two, None),
        (
            NO_TEMPLATE,
            true,
            2,
            &reported_two,
            Some("ConfigMap sec/nonesuch in v1 does not exist"),
        ),
        (
            NO_TEMPLATE,
            false,
            2,
            &[],
            Some("ConfigMap sec/nonesuch in v1 does not exist"),
        ),
        // Another object was delivered instead.
        (
            NO_TEMPLATE,
            true,
            3,
            &reported_all,
            Some("ConfigMap sec/nonesuch in v1 does not exist"),
        ),
        (
            CHART,
            true,
            2,
            &reported_two,
            Some("HelmChart sec/sql is not delivered"),
        ),
    ];
    for (added, is_tombolo, delivered, reported, problem) in rows {
        let mut subscription = subscription();
        subscription["spec"]["feeds"] = json!([feed(DEPLOYMENT), feed(NAMESPACE), feed(added)]);
        subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
        let mut report = json!({"metadata": {"namespace": "ns-a", "name": "app-x-generic", "generation": 2},
            "spec": {"deployer": "Generic", "raw": vec![""; delivered]},
            "status": {"phase": "Success", "manifestStatuses": reported}});
        if is_tombolo {
            report["status"]["observedGeneration"] = json!(2);
            report["status"]["conditions"] = json!([]);
        }
        let status = written(&subscription, &[Arc::new(report)]);
        let (applied, available) = (condition(&status, "Applied"), condition(&status, "Available"));
        let case = format!("{added} {is_tombolo} {delivered}");
        match problem {
            Some(problem) => {
                let expected = format!("1 of 1 cluster(s): {problem} (a)");
                for condition in [applied, available] {
                    assert_eq!(condition["status"], "False", "{case}");
                    let message = condition["message"].as_str().unwrap();
                    assert!(message.contains(&expected), "{case}: {message}");
                }
                if is_tombolo {
                    assert_eq!(applied["message"], expected, "only cause: {case}");
                }
            }
            None => assert_eq!(applied["status"], "True", "{case}: {applied}"),
        }
        assert_eq!(
            status["aggregatedStatuses"][2]["feedStatusDetails"][0]["available"],
            problem.is_none(),
            "{case}"
        );
    }
}

/// Returns a Subscription with these numbers of clusters and Deployments, and its clusters' reports. `ready_in` returns
/// how many of a Deployment's 3 replicas are ready.
fn fleet(clusters: usize, feeds: usize, ready_in: impl Fn(usize, usize) -> i64) -> (Value, Vec<Arc<Value>>) {
    let feeds: Vec<Value> = (0..feeds)
        .map(|feed| json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": format!("web-{feed}")}))
        .collect();
    let bound: Vec<String> = (0..clusters)
        .map(|cluster| format!("ns-edge-{cluster:05}/edge-{cluster:05}"))
        .collect();
    let reports = (0..clusters).map(|cluster| {
        let entries = feeds.iter().enumerate().map(|(index, feed)| {
            let ready = ready_in(cluster, index);
            let mut entry = feed.clone();
            entry["observedStatus"] = json!({"observedGeneration": 1, "replicas": 3, "updatedReplicas": 3,
                "readyReplicas": ready, "availableReplicas": ready, "unavailableReplicas": 3 - ready});
            entry
        });
        let entries: Vec<Value> = entries.collect();
        Arc::new(
            json!({"metadata": {"namespace": format!("ns-edge-{cluster:05}"), "name": "app-x-generic"},
            "status": {"phase": "Success", "manifestStatuses": entries}}),
        )
    });
    let reports = reports.collect();
    let subscription = json!({"kind": "Subscription",
        "metadata": {"namespace": "default", "name": "app", "uid": "u", "resourceVersion": "1"},
        "spec": {"feeds": feeds}, "status": {"bindingClusters": bound}});
    (subscription, reports)
}

/// Returns the status fields that the plan writes.
fn written(subscription: &Value, reports: &[Arc<Value>]) -> Value {
    let plan = run(subscription, reports);
    let patch = plan.actions.iter().find_map(|action| match action {
        Action::Patch { patch, .. } => Some(patch["status"].clone()),
        Action::Create { .. } | Action::Apply { .. } | Action::Delete { .. } | Action::Event { .. } => None,
    });
    patch.unwrap_or_default()
}

#[test]
fn truncates_the_status_of_5000_clusters() {
    let (mut subscription, reports) = fleet(5_000, 2, |cluster, feed| match (cluster, feed) {
        (7 | 9, 0) => 1,
        (cluster, 0) if cluster % 100 == 50 => 0,
        _ => 3,
    });
    let status = written(&subscription, &reports);
    assert!(shorten::size(&status) <= 100_000, "{}", shorten::size(&status));
    assert_eq!(status["completedReleases"], 4_948);
    let web = &status["aggregatedStatuses"][0];
    assert_eq!(web["feedStatusSummary"]["available"], false);
    assert_eq!(
        web["feedStatusSummary"]["replicaStatus"]["readyReplicas"],
        3 * 5_000 - 2 * 2 - 3 * 50
    );
    let listed: Vec<&str> = web["feedStatusDetails"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|detail| detail["available"] == false)
        .map(|detail| detail["clusterName"].as_str().unwrap())
        .collect();
    assert!(
        listed.contains(&"edge-00007") && listed.contains(&"edge-00009") && listed.contains(&"edge-00050")
    );
    assert_eq!(
        listed.len(),
        12,
        "both clusters with the rare cause, and ten with the common one"
    );
    assert_eq!(
        condition(&status, "Available")["message"],
        "50 of 5000 cluster(s): Deployment shop/web-0 has 0 of 3 replicas ready (edge-00050, edge-00150, \
         edge-00250, …); 2 of 5000 cluster(s): Deployment shop/web-0 has 1 of 3 replicas ready (edge-00007, \
         edge-00009)"
    );
    assert_eq!(
        condition(&status, "Shortened")["message"],
        "details are truncated to the first examples of each cause: 32 of 10000 in all, and 2 of 2 feed(s); \
         totals cover all clusters"
    );
    // Once written, the status is stable, and `Shortened` is removed when everything fits again.
    for (field, value) in status.as_object().unwrap() {
        subscription["status"][field] = value.clone();
    }
    assert_eq!(run(&subscription, &reports), Plan::default());
    subscription["status"]["bindingClusters"] = json!(["ns-edge-00001/edge-00001"]);
    let status = written(&subscription, &reports);
    let kinds: Vec<&Value> = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["type"])
        .collect();
    assert_eq!(kinds, ["Applied", "Available", "Ready"]);
}

#[test]
fn a_status_that_cannot_be_stored_leaves_the_old_one() {
    let (mut subscription, reports) = fleet(20, 1, |_, _| 3);
    subscription["spec"]["pad"] = json!("x".repeat(MAX_OBJECT_BYTES));
    let plan = run(&subscription, &reports);
    assert!(!plan.has_writes());
    let Next::Blocked(message) = &plan.next else {
        panic!()
    };
    assert!(
        message.contains("status not updated") && message.contains("1400000"),
        "{message}"
    );
    let [Action::Event { reason, note, .. }] = plan.actions.as_slice() else {
        panic!()
    };
    assert_eq!(
        (reason.as_str(), note),
        (reasons::FAILED_AGGREGATE_STATUS, message)
    );
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(12))]

    /// For any clusters, feeds and reports, the status is bounded, independent of input order, and has exact sums.
    #[test]
    fn is_bounded_and_deterministic(clusters in 0_usize..300, feeds in 0_usize..30, seed in 0_usize..1_000) {
        let ready_in = |cluster: usize, feed: usize| ((cluster * 31 + feed * 17 + seed) % 5).min(3) as i64;
        let (subscription, mut reports) = fleet(clusters, feeds, ready_in);
        let status = written(&subscription, &reports);
        proptest::prop_assert!(shorten::size(&status) <= 100_000);
        proptest::prop_assert!(shorten::size(&status["aggregatedStatuses"]) <= shorten::BUDGET);
        reports.reverse();
        proptest::prop_assert_eq!(&written(&subscription, &reports), &status);
        for (feed, entry) in status["aggregatedStatuses"].as_array().into_iter().flatten().enumerate() {
            let ready: i64 = (0..clusters).map(|cluster| ready_in(cluster, feed)).sum();
            let actual = entry["feedStatusSummary"]["replicaStatus"]["readyReplicas"].as_i64();
            proptest::prop_assert_eq!(actual.unwrap_or(0), ready);
        }
    }
}

#[test]
fn truncation_prefers_unavailable_feeds() {
    let (subscription, reports) = fleet(2, 1_000, |_, feed| if feed == 900 { 0 } else { 3 });
    let status = written(&subscription, &reports);
    assert!(shorten::size(&status) <= 100_000);
    let feeds = status["aggregatedStatuses"].as_array().unwrap();
    assert!(feeds.len() < 1_000);
    let unavailable = feeds.iter().find(|feed| feed["name"] == "web-900").unwrap();
    assert_eq!(unavailable["feedStatusDetails"].as_array().unwrap().len(), 2);
    assert!(
        condition(&status, "Shortened")["message"]
            .as_str()
            .unwrap()
            .contains(&format!("{} of 1000 feed(s)", feeds.len()))
    );
}

#[test]
fn a_blocked_base_is_not_applied() {
    let mut subscription = subscription();
    subscription["status"]["bindingClusters"] = json!(["ns-a/a", "ns-b/b"]);
    let reports = [
        description("a", "Success", &ready(2)),
        description("b", "Success", &ready(2)),
    ];
    let applied = |bases: &[Arc<Value>]| {
        let plan = run_with(&subscription, &reports, bases);
        let Action::Patch { patch, .. } = &plan.actions[0] else {
            panic!()
        };
        let conditions = patch["status"]["conditions"].as_array().unwrap();
        conditions
            .iter()
            .find(|it| it["type"] == "Applied")
            .unwrap()
            .clone()
    };
    assert_eq!(applied(&[])["status"], "True");
    let base = |annotations: Value| {
        Arc::new(json!({"metadata": {"namespace": "ns-b", "name": "app-x", "annotations": annotations}}))
    };
    assert_eq!(applied(&[base(json!({}))])["status"], "True");
    let blocked = applied(&[base(
        json!({"apps.tombolo.io/blocked": "ConfigMap foo/c does not exist"}),
    )]);
    assert_eq!(blocked["status"], "False");
    let message = blocked["message"].as_str().unwrap();
    assert!(
        message.contains("ConfigMap foo/c does not exist") && message.contains("(b)"),
        "{message}"
    );
}

#[test]
fn a_hold_does_not_hide_a_failure() {
    let mut subscription = subscription();
    subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
    let mut failed = Value::clone(&description("a", "Failure", &ready(2)));
    failed["status"]["reason"] = json!("its Payload is missing");
    let blocked = json!({"metadata": {"namespace": "ns-a", "name": "app-x", "annotations": {annotations::BLOCKED: "a feed does not exist"}}});
    let plan = run_with(&subscription, &[Arc::new(failed)], &[Arc::new(blocked)]);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    let applied = machinery::conditions::condition(patch, "Applied").unwrap()["message"].to_string();
    assert!(
        applied.contains("a feed does not exist") && applied.contains("its Payload is missing"),
        "{applied}"
    );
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

/// Returns the status of a one-cluster Subscription with an available Description, after applying the merge patches.
fn status_with(cluster: &str, description_patch: &Value, base: &Value, subscription_patch: &Value) -> Value {
    let mut subscription = subscription();
    subscription["status"]["bindingClusters"] = json!([format!("ns-{cluster}/{cluster}")]);
    machinery::patch::merge_patch(&mut subscription, subscription_patch);
    let mut report = Value::clone(&description(cluster, "Success", &ready(2)));
    machinery::patch::merge_patch(&mut report, description_patch);
    let mut base = json!({"metadata": base});
    base["metadata"]["namespace"] = json!(format!("ns-{cluster}"));
    let plan = run_with(&subscription, &[Arc::new(report)], &[Arc::new(base)]);
    let Action::Patch { patch, .. } = &plan.actions[0] else {
        panic!()
    };
    patch["status"].clone()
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
fn the_failing_object_and_its_cause_are_in_the_message() {
    let claim =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "foo", "name": "data"});
    let quota = json!({"observedGeneration": 1, "unavailableReplicas": 2, "conditions": [
        {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "exceeded quota"}]});
    let queue = json!({"apiVersion": "example.com/v1", "kind": "Queue", "name": "q", "generation": 3});
    for (mut entry, observed, message) in [
        (
            claim,
            json!({"phase": "Lost"}),
            "PersistentVolumeClaim foo/data is Lost",
        ),
        (
            feed(DEPLOYMENT),
            quota,
            "Deployment foo/web has 2 replica(s) missing: FailedCreate: exceeded quota",
        ),
        (
            queue,
            json!({"observedGeneration": 2}),
            "Queue q has not observed its latest generation",
        ),
    ] {
        let feeds = json!({"spec": {"feeds": [entry]}});
        entry["observedStatus"] = observed;
        let status = status_with(
            "a",
            &json!({"status": {"manifestStatuses": [entry]}}),
            &json!({}),
            &feeds,
        );
        assert_eq!(condition(&status, "Applied")["status"], "True");
        assert_eq!(
            condition(&status, "Available")["message"],
            format!("1 of 1 cluster(s): {message} (a)")
        );
    }
}

#[test]
fn reports_current_warnings_without_failing() {
    let warned =
        json!({"status": {"conditions": [{"type": "Warnings", "status": "True", "message": "deprecated"}]}});
    let only_web = json!({"spec": {"feeds": [feed(DEPLOYMENT)]}});
    let status = status_with("a", &warned, &json!({}), &only_web);
    assert_eq!(
        condition(&status, "Warnings")["message"],
        "1 of 1 cluster(s): deprecated (a)"
    );
    assert_eq!(condition(&status, "Available")["status"], "True");
    let later = status_with(
        "a",
        &json!({}),
        &json!({}),
        &json!({"status": {"conditions": status["conditions"]}}),
    );
    assert_eq!(later["conditions"].as_array().unwrap().len(), 3);
}

#[test]
fn a_known_failure_is_kept_while_its_cluster_is_away() {
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web",
        "observedStatus": {"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2}});
    for (reported, cause) in [
        (
            json!({"manifestStatuses": [web]}),
            "web has 0 of 2 replicas ready",
        ),
        (
            json!({"phase": "Failure", "reason": "exceeded quota"}),
            "exceeded quota",
        ),
    ] {
        let status = status_with("lost", &json!({"status": reported}), &json!({}), &json!({}));
        let message = condition(&status, "Available")["message"].to_string();
        assert!(
            message.contains(cause) && message.contains("is not ready"),
            "{message}"
        );
    }
}
