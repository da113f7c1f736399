mod availability;
mod conditions;
mod truncation;

use machinery::json::text;

use super::*;
use fleet_api::apps::ManifestStatus;
use fleet_api::{annotations, cause};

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
        revision: Subscription::view(subscription).status().observed_revision(),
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

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    let conditions = status["conditions"].as_array().unwrap();
    conditions.iter().find(|it| it["type"] == kind).unwrap()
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
fn passes_on_a_deployers_causes_and_does_not_rewrite_pruned_ones() {
    let error = "denied; Namespace foo: is full";
    let denied = Cause {
        remedy: Some(cause::Remedy::allow("pods")),
        ..Cause::about(
            Feed::from_value(&feed(DEPLOYMENT)),
            Reason::Other(error.to_owned()),
        )
    };
    let mut applied = json!({"type": "Applied"});
    cause::set(&mut applied, &[vec![denied].into()]);
    let mut report = Value::clone(&description("a", "Failure", &ready(1)));
    report["status"]["reason"] = applied["message"].clone();
    report["status"]["conditions"] = json!([applied]);
    let (mut subscription, reports) = (subscription(), [Arc::new(report)]);
    subscription["status"]["bindingClusters"] = json!(["ns-a/a"]);
    let Action::Patch { patch, .. } = run(&subscription, &reports).actions.remove(0) else {
        panic!()
    };
    machinery::patch::merge_patch(&mut subscription, &patch);
    let expected = json!([{"affected": 1, "total": 1, "examples": ["a"], "causes": [{
        "object": feed(DEPLOYMENT), "reason": {"type": "Other", "detail": error},
        "remedy": {"type": "Allow", "resources": ["pods"]},
    }]}]);
    for index in [0, 1] {
        let condition = subscription["status"]["conditions"][index]
            .as_object_mut()
            .unwrap();
        assert_eq!(condition.remove("causeGroups").as_ref(), Some(&expected));
    }
    assert!(!run(&subscription, &reports).has_writes());
}
