//! A Subscription's conditions and their messages.

use super::*;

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
fn a_cluster_is_not_applied_until_its_last_chart_is_uninstalled() {
    let mut subscription = subscription();
    subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
    let failure = json!({"type": "Applied", "status": "False", "message": "release db: its hook failed"});
    for (status, expected) in [
        (json!({"phase": "Success"}), "being uninstalled"),
        (
            json!({"phase": "Uninstalling", "conditions": [failure]}),
            "release db: its hook failed",
        ),
    ] {
        let leaving = json!({"spec": {"deployer": "Helm"}, "status": status,
            "metadata": {"namespace": "ns-a", "name": "app-x-helm", "deletionTimestamp": "1970-01-01T00:00:00Z"}});
        let written = written(
            &subscription,
            &[description("a", "Success", &ready(2)), Arc::new(leaving)],
        );
        let applied = condition(&written, "Applied");
        assert!(
            applied["status"] == "False" && applied["message"].to_string().contains(expected),
            "{applied}"
        );
    }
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
