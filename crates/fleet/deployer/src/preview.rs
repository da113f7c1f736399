//! What the deployer would send for an object, for previews. Pure.

use k8s_client::ObjectKey;
use serde_json::Value;

use crate::desired::Desired;
use crate::plan::ObjectId;
use crate::{fields, namespaces, step};

/// Undoes the edits of the fields that an object leaves to its cluster once it is created.
pub fn keep_ignored_fields(planned: &mut Value, delivered: &Value) {
    let pointers = Vec::from_iter(crate::fields::ignored(planned).map(str::to_owned));
    crate::fields::copy_all(planned, delivered, &pointers);
}

/// Returns the configuration that takes over a live object, without the marker annotations.
pub fn configuration(object: Value, live: &Value) -> Value {
    let mut object = Desired::new(object, &ObjectKey::new("", "")).object;
    fields::carry_over(&mut object, live);
    object
}

/// Returns whether an application can share an object that another defines as `first`. Only for a Namespace, whose definitions are
/// merged, does the order matter.
pub fn can_share(later: &Value, first: &Value) -> bool {
    let desired = |it: &Value| Desired::new(it.clone(), &ObjectKey::new("", ""));
    let matches = |later: &Value, first: &Value| {
        let (later, first) = (desired(later), desired(first).object);
        step::matches_content(&later, &first) || step::matches_other_definition(&later, &first)
    };
    if !ObjectId::from_object(later).is("", "Namespace") {
        return matches(later, first) && matches(first, later);
    }
    let both = [("first", first), ("later", later)].map(|it| (ObjectKey::new("", it.0), it.1.clone().into()));
    namespaces::merged(&both, &both[0].0).is_some_and(|it| matches(later, &it))
}

#[test]
fn only_what_a_definition_adds_to_all_its_objects_may_differ() {
    let object = |kustomization: &str, data: Value| {
        let labels = serde_json::json!({fleet_api::flux::NAME_LABEL: kustomization, fleet_api::flux::NAMESPACE_LABEL: "flux-system"});
        serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web", "labels": labels}, "data": data})
    };
    let first = object("apps", serde_json::json!({"a": "1"}));
    for (data, expected) in [
        (r#"{"a": "1"}"#, true),
        (r#"{"a": "2"}"#, false),
        (r#"{"a": "1", "b": "2"}"#, false),
        ("{}", false),
    ] {
        let other = object("infra", serde_json::from_str(data).unwrap());
        assert_eq!(can_share(&first, &other), expected, "{data}");
    }
}

#[test]
fn a_namespace_conflicts_only_where_it_cannot_be_merged() {
    let namespace = |labels: &str| {
        let labels = Value::from_iter(labels.split(' ').filter_map(|it| it.split_once('=')));
        serde_json::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": labels}})
    };
    let enforce = "pod-security.kubernetes.io/enforce=baseline";
    for (later, first, expected) in [
        ("a=1", "b=1", true),
        ("a=1", "a=2 b=1", false),
        ("a=1", enforce, true),
        (enforce, "a=1", false),
        (enforce, enforce, true),
    ] {
        assert_eq!(
            can_share(&namespace(later), &namespace(first)),
            expected,
            "{later} {first}"
        );
    }
}
