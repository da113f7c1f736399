//! What the deployer would send for an object, for previews. Pure.

use k8s_client::ObjectKey;
use serde_json::Value;

use crate::desired::Desired;
use crate::{fields, step};

/// Returns the configuration that takes over a live object, without the marker annotations.
pub fn configuration(object: Value, live: &Value) -> Value {
    let mut object = Desired::new(object, &ObjectKey::new("", "")).object;
    fields::carry_over(&mut object, live);
    object
}

/// Returns whether two applications share an object that they define in these two ways, whichever applies it first.
pub fn are_equal(one: &Value, other: &Value) -> bool {
    let [one, other] = [one, other].map(|it| Desired::new(it.clone(), &ObjectKey::new("", "")));
    [(&one, &other), (&other, &one)]
        .into_iter()
        .all(|(later, first)| {
            step::matches_content(later, &first.object)
                || step::matches_other_definition(later, &first.object)
        })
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
        assert_eq!(are_equal(&first, &other), expected, "{data}");
    }
}
