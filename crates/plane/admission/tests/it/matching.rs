//! Tests rules and selectors.

use admission::{Operation, Policy, Request};
use serde_json::{Value, json};

use crate::{FakeCluster, attributes, request, with_patch};

fn rule(patch: &Value) -> Value {
    with_patch(
        json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}),
        patch,
    )
}

fn matching_resource_index(constraints: &Value, request: Request<'_>, object: &Value) -> Option<usize> {
    let matcher = Policy::new(&json!({"spec": {"matchConstraints": constraints}})).matcher;
    FakeCluster::new([])
        .run_with_lookups(|lookups| matcher.matches(&attributes(request), object, lookups))
        .unwrap()
}

#[test]
fn every_field_of_a_rule_must_match() {
    for (patch, target, matches) in [
        (json!({}), "pods", true),
        (json!({}), "pods/status", false),
        (
            json!({}),
            "admissionregistration.k8s.io validatingwebhookconfigurations",
            false,
        ),
        (json!({"resources": ["pods/*"]}), "pods", true),
        (json!({"resources": ["pods/*"]}), "nodes/status", false),
        (json!({"resources": ["*/status"]}), "pods/status", true),
        (json!({"resources": ["*/status"]}), "pods", false),
        (json!({"operations": ["UPDATE"]}), "pods", false),
        (json!({"apiGroups": [""]}), "apps deployments", false),
        (json!({"scope": "Cluster"}), "pods", false),
        (json!({"scope": "Namespaced"}), "pods", true),
        (json!({"resourceNames": ["db"]}), "pods", false),
        (json!({"resourceNames": ["db", "web"]}), "pods", true),
    ] {
        let matched = matching_resource_index(
            &json!({"resourceRules": [rule(&patch)]}),
            request(target, &Value::Null),
            &json!({}),
        );
        assert_eq!(matched.is_some(), matches, "{patch} at {target}");
    }
}

#[test]
fn requested_version_precedes_an_equivalent_one() {
    let [v1, v2, v3] = ["v1", "v2", "v3"].map(|version| rule(&json!({"apiVersions": [version]})));
    for (constraints, expected_index) in [
        (json!({"resourceRules": [v2]}), Some(1)),
        (json!({"resourceRules": [v2, v1]}), Some(0)),
        (json!({"resourceRules": [v3]}), None),
        (json!({"resourceRules": [v2], "matchPolicy": "Exact"}), None),
        (json!({"resourceRules": [v1], "excludeResourceRules": [v2]}), None),
        (
            json!({"excludeResourceRules": [v2], "matchPolicy": "Exact"}),
            Some(0),
        ),
    ] {
        assert_eq!(
            matching_resource_index(&constraints, request("pods", &Value::Null), &json!({})),
            expected_index,
            "{constraints}"
        );
    }
}

#[test]
fn selectors_match_either_object_and_the_namespace() {
    let [prod, test] = ["prod", "test"].map(|env| json!({"metadata": {"labels": {"env": env}}}));
    let pod = |old| request("pods", old);
    let cluster_scoped = |target, operation| Request {
        namespace: "",
        operation,
        ..request(target, &prod)
    };
    for (selector, env, request, object, matches) in [
        ("objectSelector", "prod", pod(&test), &prod, true),
        ("objectSelector", "prod", pod(&prod), &test, true),
        ("objectSelector", "prod", pod(&test), &test, false),
        ("namespaceSelector", "prod", pod(&test), &test, true),
        ("namespaceSelector", "test", pod(&test), &test, false),
        (
            "namespaceSelector",
            "none",
            cluster_scoped("nodes", Operation::Update),
            &test,
            true,
        ),
        (
            "namespaceSelector",
            "prod",
            cluster_scoped("namespaces", Operation::Update),
            &test,
            false,
        ),
        (
            "namespaceSelector",
            "prod",
            cluster_scoped("namespaces", Operation::Delete),
            &Value::Null,
            true,
        ),
    ] {
        let constraints = json!({selector: {"matchLabels": {"env": env}}});
        assert_eq!(
            matching_resource_index(&constraints, request, object).is_some(),
            matches,
            "{constraints} {request:?}"
        );
    }
}
