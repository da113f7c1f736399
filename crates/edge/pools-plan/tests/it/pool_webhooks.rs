//! The webhooks of NodePools, Nodes and Pods, and the conversion of NodePools.

use edge_api::NODE_POOLS;
use edge_api::builtin::NODES;
use edge_api::keys::{
    CONVERSION_ANNOTATION, DESIRED_NODE_POOL_LABEL, EDGE_WORKER_LABEL, EXCLUDE_HOST_NETWORK_POOL_ANNOTATION,
    HOST_NETWORK_LABEL, NODE_POOL_LABEL,
};
use machinery::patch::merge_patch;
use machinery::{ApiError, meta};
use pools_plan::admission::{FailurePolicy, Lookup, LookupBy, Lookups, Operation, Request, WEBHOOKS};
use pools_plan::conversion::{self, convert};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::{pool, property_config};

const MUTATE_POOL: &str = "/mutate-apps-openyurt-io-v1beta2-nodepool";
const VALIDATE_POOL: &str = "/validate-apps-openyurt-io-v1beta2-nodepool";
const VALIDATE_NODE: &str = "/validate-core-openyurt-io-v1-node";
const CONTROLLER: &str = "system:serviceaccount:edge:tombolo-pools";

fn admit_as(user: &str, path: &str, old: &Value, new: &Value, lookups: &Lookups) -> Result<Value, ApiError> {
    let operation = match (old, new) {
        (Value::Null, _) => Operation::Create,
        (_, Value::Null) => Operation::Delete,
        _ => Operation::Update,
    };
    let request = Request {
        operation,
        user: user.to_owned(),
        object: new.clone(),
        old_object: old.clone(),
        working_namespace: "edge".to_owned(),
    };
    WEBHOOKS
        .iter()
        .find(|it| it.path() == path)
        .unwrap()
        .admit(&request, lookups)
}

fn admit(path: &str, old: &Value, new: &Value) -> Result<Value, ApiError> {
    admit_as("admin", path, old, new, &Lookups::default())
}

/// Returns `ok`, or the status code followed by the invalid fields.
fn summarize_outcome(outcome: Result<Value, ApiError>) -> String {
    let fields = |error: ApiError| {
        error
            .causes
            .iter()
            .fold(error.code.to_string(), |text, cause| text + " " + &cause.field)
    };
    outcome.map_or_else(fields, |_| "ok".to_owned())
}

fn write_pool(old: &Value, new: &Value) -> Result<Value, ApiError> {
    admit(VALIDATE_POOL, old, &admit(MUTATE_POOL, old, new)?)
}

fn node(labels: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels}})
}

#[test]
fn only_webhooks_for_custom_resources_fail_closed() {
    let mut paths: Vec<String> = WEBHOOKS.iter().map(|it| it.path()).collect();
    paths.sort();
    paths.dedup();
    assert_eq!(paths.len(), WEBHOOKS.len());
    for webhook in WEBHOOKS {
        assert_eq!(
            webhook.failure_policy == FailurePolicy::Fail,
            webhook.resource.group.ends_with("openyurt.io"),
            "{}",
            webhook.name
        );
    }
}

#[test]
fn a_new_pool_gets_its_defaults() {
    let pods = json!({"group": "", "version": "v1", "resource": "pods"});
    let admitted = write_pool(
        &Value::Null,
        &pool(json!({"leaderReplicas": 0, "poolScopeMetadata": [pods]})),
    )
    .unwrap();
    let spec = json!({
        "type": "Edge", "leaderElectionStrategy": "random", "leaderReplicas": 1,
        "poolScopeMetadata": [
            pods, {"group": "", "version": "v1", "resource": "services"},
            {"group": "discovery.k8s.io", "version": "v1", "resource": "endpointslices"},
        ],
    });
    assert_eq!(admitted["spec"], spec);
    assert_eq!(meta::label(&admitted, "nodepool.openyurt.io/type"), Some("edge"));
    let bare = write_pool(&Value::Null, &pool(Value::Null)).unwrap();
    assert_eq!(write_pool(&bare, &pool(Value::Null)).unwrap(), bare);
}

#[test]
fn an_invalid_pool_is_rejected_with_field_paths() {
    let taint = json!({"key": "a", "effect": "NoSchedule"});
    for (spec, expected) in [
        (
            json!({"type": "Cloud", "labels": {"a": "b"}, "taints": [taint]}),
            "ok",
        ),
        (json!({"annotations": {"-&#foo": "x"}}), "422 spec.annotations"),
        (
            json!({"type": "X", "leaderElectionStrategy": "X"}),
            "422 spec.type spec.leaderElectionStrategy",
        ),
        (
            json!({"type": "Cloud", "hostNetwork": true}),
            "422 spec.hostNetwork",
        ),
        (json!({"labels": {"a": "b c"}}), "422 spec.labels"),
        (json!({"leaderReplicas": -1}), "422 spec.leaderReplicas"),
        (
            json!({"labels": {"kubernetes.io/hostname": "x"}}),
            "422 spec.labels[kubernetes.io/hostname]",
        ),
        (
            json!({"labels": {EDGE_WORKER_LABEL: "true"}}),
            "422 spec.labels[openyurt.io/is-edge-worker]",
        ),
        (
            json!({"taints": [taint, taint, {"key": "b", "effect": "No"}]}),
            "422 spec.taints[1] spec.taints[2].effect",
        ),
        (
            json!({"leaderNodeLabelSelector": {"a b": "c"}}),
            "422 spec.leaderNodeLabelSelector",
        ),
        (
            json!({"poolScopeMetadata": [{"group": "", "version": "v1", "resource": "*"}]}),
            "422 spec.poolScopeMetadata[0].resource",
        ),
    ] {
        assert_eq!(
            summarize_outcome(write_pool(&Value::Null, &pool(spec.clone()))),
            expected,
            "{spec}"
        );
    }
    let mut long = pool(json!({}));
    long["metadata"]["name"] = json!("a".repeat(64));
    assert_eq!(
        summarize_outcome(write_pool(&Value::Null, &long)),
        "422 metadata.name"
    );
}

#[test]
fn an_update_keeps_the_immutable_fields_and_may_repair_a_pool() {
    let old = write_pool(&Value::Null, &pool(json!({}))).unwrap();
    let changed = |old: &Value, patch: Value| {
        let mut new = old.clone();
        merge_patch(&mut new, &patch);
        summarize_outcome(write_pool(old, &new))
    };
    for (spec, expected) in [
        (json!({"type": "Cloud"}), "403"),
        (json!({"hostNetwork": true}), "403"),
        (json!({"interConnectivity": true}), "403"),
        (
            json!({"hostNetwork": false, "leaderElectionStrategy": "mark"}),
            "ok",
        ),
        (
            json!({"leaderElectionStrategy": "X"}),
            "422 spec.leaderElectionStrategy",
        ),
    ] {
        assert_eq!(changed(&old, json!({"spec": spec})), expected, "{spec}");
    }
    let mut invalid = old;
    invalid["spec"]["labels"] = json!({"a b": "c"});
    assert_eq!(changed(&invalid, json!({"metadata": {"finalizers": []}})), "ok");
    assert_eq!(changed(&invalid, json!({"spec": {"labels": null}})), "ok");
}

#[test]
fn only_an_empty_pool_can_be_deleted() {
    let members = Lookup {
        resource: NODES,
        namespace: String::new(),
        by: LookupBy::Labels(format!("{NODE_POOL_LABEL}=p")),
    };
    for (nodes, expected) in [(vec![node(json!({}))], "403"), (Vec::new(), "ok")] {
        let mut lookups = Lookups::default();
        lookups.insert(members.clone(), nodes);
        assert_eq!(
            summarize_outcome(admit_as(
                "admin",
                VALIDATE_POOL,
                &pool(json!({})),
                &Value::Null,
                &lookups
            )),
            expected
        );
        assert!(lookups.take_misses().is_empty());
    }
}

#[test]
fn the_pool_labels_of_a_node_change_only_as_allowed() {
    let in_pool = |name: &str| json!({NODE_POOL_LABEL: name});
    let host_network = json!({NODE_POOL_LABEL: "a", HOST_NETWORK_LABEL: "true"});
    let edge = json!({EDGE_WORKER_LABEL: "true"});
    for (user, old, new, rejected_label) in [
        ("admin", in_pool("a"), in_pool("b"), Some(NODE_POOL_LABEL)),
        ("admin", json!({}), in_pool("a"), None),
        ("admin", in_pool("a"), json!({}), None),
        (
            "admin",
            host_network.clone(),
            in_pool("a"),
            Some(HOST_NETWORK_LABEL),
        ),
        ("admin", host_network.clone(), json!({}), None),
        (CONTROLLER, host_network, in_pool("a"), None),
        (
            "kubernetes-admin",
            json!({}),
            edge.clone(),
            Some(EDGE_WORKER_LABEL),
        ),
        ("system:node:n2", json!({}), edge.clone(), Some(EDGE_WORKER_LABEL)),
        ("system:node:n1", json!({}), edge.clone(), None),
        (CONTROLLER, edge, json!({}), None),
    ] {
        let expected = rejected_label.map_or("ok".to_owned(), |key| format!("422 metadata.labels[{key}]"));
        let outcome = admit_as(
            user,
            VALIDATE_NODE,
            &node(old.clone()),
            &node(new.clone()),
            &Lookups::default(),
        );
        assert_eq!(summarize_outcome(outcome), expected, "{user}: {old} to {new}");
    }
}

#[test]
fn a_conversion_can_be_finished_under_any_name() {
    let (edge, other) = (json!({EDGE_WORKER_LABEL: "true"}), json!({}));
    for (reason, old, new, is_allowed) in [
        ("Converting", &other, &edge, true),
        ("Reverting", &edge, &other, true),
        ("Reverting", &other, &edge, false),
        ("Converted", &edge, &other, false),
    ] {
        let mut old = node(old.clone());
        old["status"] = json!({"conditions": [{"type": "YurtNodeConversionFailed", "reason": reason}]});
        let outcome = admit_as(
            "admin",
            VALIDATE_NODE,
            &old,
            &node(new.clone()),
            &Lookups::default(),
        );
        assert_eq!(summarize_outcome(outcome) == "ok", is_allowed, "{reason}: {new}");
    }
}

#[test]
fn a_webhook_rejects_an_object_of_another_kind() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod"});
    assert_eq!(summarize_outcome(admit(VALIDATE_NODE, &pod, &pod)), "400");
}

#[test]
fn a_new_node_joins_its_desired_pool_before_the_pool_exists() {
    let lookups = Lookups::default().with_object(&NODE_POOLS, pool(json!({"hostNetwork": true})));
    for (name, host_network) in [("p", Some("true")), ("later", None)] {
        let new = node(json!({DESIRED_NODE_POOL_LABEL: name}));
        let admitted = admit_as(
            "admin",
            "/mutate-core-openyurt-io-v1-node",
            &Value::Null,
            &new,
            &lookups,
        )
        .unwrap();
        assert_eq!(
            [NODE_POOL_LABEL, HOST_NETWORK_LABEL].map(|key| meta::label(&admitted, key)),
            [Some(name), host_network]
        );
    }
}

#[test]
fn every_affinity_term_of_an_annotated_pod_excludes_host_network_pools() {
    let pod = |annotation: &str, terms: Value| {
        let required =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"annotations": {EXCLUDE_HOST_NETWORK_POOL_ANNOTATION: annotation}},
            "spec": if terms.is_null() { json!({}) } else { json!({"affinity": {"nodeAffinity": required}}) },
        })
    };
    let mutated = |pod: &Value| admit("/mutate-core-openyurt-io-v1-pod", &Value::Null, pod).unwrap();
    let existing = json!({"key": "a", "operator": "Exists"});
    let exclusion = json!({"key": HOST_NETWORK_LABEL, "operator": "NotIn", "values": ["true"]});
    let exclusion_term = json!({"matchExpressions": [exclusion]});
    assert_eq!(
        mutated(&pod("true", Value::Null)),
        pod("true", json!([exclusion_term]))
    );
    assert_eq!(
        mutated(&pod(
            "true",
            json!([{"matchExpressions": [existing]}, exclusion_term])
        )),
        pod(
            "true",
            json!([{"matchExpressions": [existing, exclusion]}, exclusion_term])
        )
    );
    assert_eq!(mutated(&pod("false", Value::Null)), pod("false", Value::Null));
}

fn convert_to(version: &str, object: &Value) -> Value {
    convert(object.clone(), &format!("apps.openyurt.io/{version}")).unwrap()
}

fn pool_in_version(version: &str, annotations: Value, spec: Value) -> Value {
    json!({
        "apiVersion": format!("apps.openyurt.io/{version}"), "kind": "NodePool",
        "metadata": {"name": "p", "annotations": annotations}, "spec": spec,
    })
}

#[test]
fn an_edit_through_an_old_version_keeps_the_leader_settings() {
    let v1beta2_pool =
        pool(json!({"type": "Edge", "hostNetwork": true, "enableLeaderElection": true, "leaderReplicas": 3}));
    let mut old = convert_to("v1alpha1", &v1beta2_pool);
    assert_eq!(
        (&old["spec"], meta::annotation(&old, HOST_NETWORK_LABEL)),
        (&json!({"type": "Edge"}), Some("true"))
    );
    let mut expected = v1beta2_pool;
    for pool in [&mut old, &mut expected] {
        pool["spec"]["labels"] = json!({"a": "b"});
    }
    assert_eq!(convert_to("v1beta2", &old), expected);
}

#[test]
fn an_old_client_requests_host_network_by_field_or_annotation() {
    for old in [
        pool_in_version("v1beta1", json!({"a": "b"}), json!({"hostNetwork": true})),
        pool_in_version("v1beta1", json!({HOST_NETWORK_LABEL: "True"}), json!({})),
        pool_in_version("v1alpha1", json!({HOST_NETWORK_LABEL: "true"}), Value::Null),
    ] {
        assert_eq!(
            convert_to("v1beta2", &old)["spec"],
            json!({"hostNetwork": true}),
            "{old}"
        );
    }
}

#[test]
fn the_selector_of_v1alpha1_survives_storage() {
    let old = pool_in_version(
        "v1alpha1",
        json!({"a": "b"}),
        json!({"selector": {"matchLabels": {"a": "b"}}}),
    );
    let stored = convert_to("v1beta2", &old);
    assert_eq!(stored["spec"], json!({}));
    assert_eq!(convert_to("v1alpha1", &stored), old);
}

#[test]
fn a_corrupt_conversion_annotation_is_ignored() {
    for data in [
        "{",
        "[]",
        "3",
        r#"{"spec": 1}"#,
        r#"{"spec": {"leaderReplicas": "x"}}"#,
        r#"{"spec": {"type": "Cloud"}}"#,
    ] {
        let old = pool_in_version(
            "v1beta1",
            json!({CONVERSION_ANNOTATION: data}),
            json!({"type": "Edge"}),
        );
        assert_eq!(
            convert_to("v1beta2", &old)["spec"],
            json!({"type": "Edge"}),
            "{data}"
        );
    }
}

#[test]
fn a_review_of_an_unknown_version_or_kind_fails_with_the_reason() {
    for (object, version, message) in [
        (
            pool(json!({})),
            "v9",
            r#"NodePool "p" cannot be converted to apps.openyurt.io/v9: unknown version "v9""#,
        ),
        (
            json!(1),
            "v1beta1",
            r#" "" cannot be converted to apps.openyurt.io/v1beta1: unknown kind"#,
        ),
    ] {
        let request = json!({"uid": "u", "desiredAPIVersion": format!("apps.openyurt.io/{version}"), "objects": [object]});
        assert_eq!(
            conversion::respond(request),
            json!({"uid": "u", "result": {"status": "Failure", "message": message}})
        );
    }
}

proptest! {
    #![proptest_config(property_config())]

    #[test]
    fn a_pool_round_trips_through_any_sequence_of_versions(
        parts in prop::sample::subsequence(vec![
            json!({"spec": {"type": "Edge", "labels": {"a": "b"}}}),
            json!({"spec": {"hostNetwork": false}}),
            json!({"spec": {"hostNetwork": true}}),
            json!({"spec": {"interConnectivity": true, "enableLeaderElection": false, "leaderReplicas": 2}}),
            json!({"spec": {"leaderElectionStrategy": "mark", "leaderNodeLabelSelector": {"a": "b"}}}),
            json!({"spec": {"poolScopeMetadata": [{"group": "", "version": "v1", "resource": "pods"}]}}),
            json!({"status": {"nodes": ["n"], "leaderNum": 1, "leaderEndpoints": [{"nodeName": "n", "address": "::1"}]}}),
            json!({"status": {"conditions": [{"type": "LeaderReady"}], "leaderLastElectedTime": "2026-01-01T00:00:00Z"}}),
            json!({"metadata": {"annotations": {HOST_NETWORK_LABEL: "no"}}}),
            json!({"metadata": {"annotations": {HOST_NETWORK_LABEL: "true"}}}),
        ], 0..=10),
        versions in prop::collection::vec(prop::sample::select(vec!["v1alpha1", "v1beta1", "v1beta2"]), 1..5),
    ) {
        let mut v1beta2_pool = pool(json!({}));
        parts.iter().for_each(|part| merge_patch(&mut v1beta2_pool, part));
        let last = versions.iter().fold(v1beta2_pool.clone(), |object, version| convert_to(version, &object));
        prop_assert_eq!(convert_to("v1beta2", &last), v1beta2_pool);
    }
}

#[test]
fn only_the_controller_corrects_the_pool_of_a_returning_node_in_one_step() {
    let [old, new] = ["claimed", "recorded"].map(|pool| {
        let annotations = json!({edge_api::keys::REGISTERED_BY_PROXY_ANNOTATION: "true"});
        let metadata = json!({"name": "n1", "labels": {NODE_POOL_LABEL: pool}, "annotations": annotations});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata})
    });
    let is_allowed = |user| admit_as(user, VALIDATE_NODE, &old, &new, &Lookups::default()).is_ok();
    assert_eq!([CONTROLLER, "system:node:n1"].map(is_allowed), [true, false]);
}
