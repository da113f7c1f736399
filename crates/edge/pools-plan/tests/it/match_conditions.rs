//! The `matchConditions` of the Node webhooks skip only the writes that their handlers would admit unchanged.

use edge_api::builtin::NODES;
use edge_api::keys::{DESIRED_NODE_POOL_LABEL, EDGE_WORKER_LABEL, HOST_NETWORK_LABEL, NODE_POOL_LABEL};
use machinery::cel::{Binding, Budget, Program};
use pools_plan::admission::WEBHOOKS;
use serde_json::{Value, json};

#[test]
fn node_webhooks_are_called_when_one_of_their_labels_changes() {
    let node = |key: &str, value: Option<&str>| match value {
        Some(value) => json!({"metadata": {"labels": {key: value}}}),
        None => json!({"metadata": {}}),
    };
    let keys = [
        NODE_POOL_LABEL,
        DESIRED_NODE_POOL_LABEL,
        HOST_NETWORK_LABEL,
        EDGE_WORKER_LABEL,
        "site",
    ];
    let values = [None, Some(""), Some("a"), Some("b")];
    for webhook in WEBHOOKS.iter().filter(|it| it.resource == NODES) {
        let program = Program::parse(webhook.match_condition.unwrap()).unwrap();
        let is_called = |old: &Value, new: &Value| {
            let variables = [
                ("oldObject", Binding::Value(old)),
                ("object", Binding::Value(new)),
            ];
            program
                .evaluate(&variables, None, &mut Budget::default())
                .unwrap()
        };
        let marked =
            json!({"metadata": {"annotations": {edge_api::keys::REGISTERED_BY_PROXY_ANNOTATION: "true"}}});
        assert_eq!(is_called(&Value::Null, &marked), webhook.is_mutating());
        assert_eq!(
            is_called(&marked, &marked),
            is_called(&Value::Null, &node("site", None))
        );
        let watched_labels: &[&str] = if webhook.is_mutating() {
            &[NODE_POOL_LABEL, DESIRED_NODE_POOL_LABEL]
        } else {
            &[NODE_POOL_LABEL, HOST_NETWORK_LABEL, EDGE_WORKER_LABEL]
        };
        for (key, new) in keys.into_iter().flat_map(|key| values.map(|new| (key, new))) {
            let on_create = is_called(&Value::Null, &node(key, new));
            assert_eq!(
                on_create,
                (watched_labels.contains(&key) || key == EDGE_WORKER_LABEL) && new.is_some(),
                "{key}: {new:?}"
            );
            for old in values {
                let on_update = is_called(&node(key, old), &node(key, new));
                assert_eq!(
                    on_update,
                    watched_labels.contains(&key) && old != new,
                    "{key}: {old:?} to {new:?}"
                );
            }
        }
    }
}
