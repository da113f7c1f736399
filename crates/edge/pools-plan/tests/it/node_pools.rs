//! The status of a pool, the attributes of its nodes, and its buckets.

use std::collections::BTreeSet;
use std::sync::Arc;

use edge_api::builtin::NODES;
use edge_api::keys::{
    DESIRED_NODE_POOL_LABEL, NODE_POOL_LABEL, OWNING_POOL_LABEL, PREVIOUS_ATTRIBUTES_ANNOTATION,
};
use edge_api::{NODE_BUCKETS, NODE_POOLS};
use machinery::json::items;
use machinery::meta;
use machinery::reconcile::{Action, Plan};
use pools_plan::node_pool::{self, attributes, buckets};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::objects::Objects;

pub(crate) fn property_config() -> ProptestConfig {
    ProptestConfig {
        cases: 64,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

pub(crate) fn pool(spec: Value) -> Value {
    json!({"apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool", "metadata": {"name": "p", "uid": "u"}, "spec": spec})
}

/// Returns an object after applying a plan to it.
pub(crate) fn apply_plan(resource: &machinery::ApiResource, object: &Value, plan: Plan) -> Value {
    let mut objects = Objects::default();
    objects.insert(resource, object.clone());
    objects.apply(plan);
    objects
        .get(resource, meta::namespace(object), meta::name(object))
        .unwrap()
        .clone()
}

fn taint(key: &str) -> Value {
    json!({"key": key, "effect": "NoSchedule"})
}

fn member_node(annotations: Value, taints: &[Value]) -> Value {
    json!({
        "metadata": {"name": "n", "labels": {NODE_POOL_LABEL: "p", "label1": "1", "label2": "2"}, "annotations": annotations},
        "spec": {"taints": taints},
    })
}

fn reconcile_node(node: &Value, pool: Option<&Value>) -> Value {
    let node = apply_plan(&NODES, node, attributes::plan(node, pool));
    assert!(!attributes::plan(&node, pool).has_writes(), "{node}");
    node
}

#[test]
fn pool_attributes_are_merged_with_node_attributes() {
    let spec = json!({"labels": {"pool": "1"}, "annotations": {"note": "1"}, "taints": [taint("pool")]});
    let node = reconcile_node(
        &member_node(json!({"own": "1"}), &[taint("key1")]),
        Some(&pool(spec.clone())),
    );
    assert_eq!(
        node["metadata"]["labels"],
        json!({NODE_POOL_LABEL: "p", "label1": "1", "label2": "2", "pool": "1"})
    );
    assert_eq!(node["spec"]["taints"], json!([taint("key1"), taint("pool")]));
    assert_eq!(
        [meta::annotation(&node, "own"), meta::annotation(&node, "note")],
        [Some("1"); 2]
    );
    let recorded = meta::annotation(&node, PREVIOUS_ATTRIBUTES_ANNOTATION).unwrap();
    assert_eq!(serde_json::from_str::<Value>(recorded).unwrap(), spec);
}

#[test]
fn attributes_that_the_pool_no_longer_has_are_removed() {
    let previous =
        json!({"labels": {"label2": "2"}, "annotations": {"a2": "2", "a3": "3"}, "taints": [taint("key1")]});
    let annotations = json!({"a1": "1", "a2": "2", PREVIOUS_ATTRIBUTES_ANNOTATION: previous.to_string()});
    let node = member_node(annotations, &[taint("key1"), taint("key2"), taint("key3")]);
    let node = reconcile_node(
        &node,
        Some(&pool(json!({"labels": {"pool": "1"}, "taints": [taint("pool")]}))),
    );
    assert_eq!(
        node["metadata"]["labels"],
        json!({NODE_POOL_LABEL: "p", "label1": "1", "pool": "1"})
    );
    assert_eq!(
        [meta::annotation(&node, "a1"), meta::annotation(&node, "a2")],
        [Some("1"), None]
    );
    assert_eq!(
        node["spec"]["taints"],
        json!([taint("key2"), taint("key3"), taint("pool")])
    );
}

#[test]
fn a_node_that_yurt_manager_has_synced_is_not_written_unless_it_drifted() {
    let record =
        r#"{"labels":{"label1":"1"},"annotations":null,"taints":[{"key":"t","effect":"NoSchedule"}]}"#;
    let mut node = member_node(json!({PREVIOUS_ATTRIBUTES_ANNOTATION: record}), &[taint("t")]);
    let pool = pool(json!({"labels": {"label1": "1"}, "annotations": {}, "taints": [taint("t")]}));
    assert_eq!(attributes::plan(&node, Some(&pool)), Plan::default());
    node["metadata"]["labels"]["label1"] = json!("edited");
    assert_eq!(
        meta::label(&reconcile_node(&node, Some(&pool)), "label1"),
        Some("1")
    );
}

#[test]
fn a_corrupt_annotation_and_a_missing_pool_cause_warnings() {
    let reasons = |plan: Plan| -> Vec<String> {
        let reason = |action| {
            if let Action::Event { reason, .. } = action {
                Some(reason)
            } else {
                None
            }
        };
        plan.actions.into_iter().filter_map(reason).collect()
    };
    let (node, pool) = (
        member_node(json!({PREVIOUS_ATTRIBUTES_ANNOTATION: "{"}), &[]),
        pool(json!({"labels": {"a": "1"}})),
    );
    assert_eq!(
        reasons(attributes::plan(&node, Some(&pool))),
        ["InvalidPreviousAttributes"]
    );
    let node = reconcile_node(&node, Some(&pool));
    assert_eq!(meta::label(&node, "a"), Some("1"));
    assert_eq!(reasons(attributes::plan(&node, None)), ["NodePoolNotFound"]);
}

#[test]
fn a_node_joins_its_desired_pool_whose_labels_cannot_change_its_membership() {
    let node = json!({"metadata": {"name": "n", "labels": {DESIRED_NODE_POOL_LABEL: "p"}}});
    let node = reconcile_node(&node, Some(&pool(json!({"labels": {NODE_POOL_LABEL: "other"}}))));
    assert_eq!(meta::label(&node, NODE_POOL_LABEL), Some("p"));
}

#[test]
fn the_status_counts_and_sorts_the_nodes() {
    let node = |name: &str, status: &str| {
        Arc::new(
            json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": status}]}}),
        )
    };
    let (nodes, pool) = (
        [node("c", "True"), node("a", "Unknown"), node("b", "True")],
        pool(json!({})),
    );
    let pool = apply_plan(&NODE_POOLS, &pool, node_pool::plan_status(&pool, &nodes));
    assert_eq!(
        pool["status"],
        json!({"nodes": ["a", "b", "c"], "readyNodeNum": 2, "unreadyNodeNum": 1})
    );
    assert_eq!(node_pool::plan_status(&pool, &nodes), Plan::default());
}

/// Plans and applies, checks that nothing is left to do, and returns the buckets' contents by name.
fn distribute(
    objects: &mut Objects,
    nodes: impl IntoIterator<Item = u8>,
    capacity: usize,
) -> Vec<(String, Vec<u8>)> {
    let nodes: Vec<_> = nodes
        .into_iter()
        .map(|node| Arc::new(json!({"metadata": {"name": node.to_string()}})))
        .collect();
    let plan =
        |objects: &Objects| buckets::plan(&pool(json!({})), &nodes, &objects.list(&NODE_BUCKETS), capacity);
    objects.apply(plan(objects));
    assert_eq!(plan(objects), Plan::default());
    let contents = |bucket: &Arc<Value>| {
        let nodes: Vec<u8> = items(&bucket["nodes"])
            .map(|it| it["name"].as_str().unwrap().parse().unwrap())
            .collect();
        assert_eq!(bucket["numNodes"], nodes.len());
        assert_eq!(
            (
                meta::label(bucket, OWNING_POOL_LABEL),
                buckets::pool_of(bucket).as_deref()
            ),
            (Some("p"), Some("p"))
        );
        (meta::name(bucket).to_owned(), nodes)
    };
    objects.list(&NODE_BUCKETS).iter().map(contents).collect()
}

#[test]
fn buckets_are_filled_before_others_are_created() {
    type Buckets = &'static [&'static [u8]];
    let cases: [(Buckets, &[u8], usize, Buckets); 4] = [
        (&[], &[1, 2], 10, &[&[1, 2]]),
        (&[], &[1, 2, 3, 5], 2, &[&[1, 2], &[3, 5]]),
        (&[&[1, 6]], &[1, 2, 3, 5], 10, &[&[1, 2, 3, 5]]),
        (&[&[1, 6], &[7, 8]], &[1, 2, 3, 5], 2, &[&[1, 2], &[3, 5]]),
    ];
    for (stored, nodes, capacity, expected) in cases {
        let mut objects = Objects::default();
        for (index, nodes) in stored.iter().enumerate() {
            let nodes: Vec<Value> = nodes
                .iter()
                .map(|node| json!({"name": node.to_string()}))
                .collect();
            objects.insert(
                &NODE_BUCKETS,
                json!({"metadata": {"name": format!("old-{index}")}, "nodes": nodes}),
            );
        }
        let (names, mut contents): (Vec<_>, Vec<_>) =
            distribute(&mut objects, nodes.iter().copied(), capacity)
                .into_iter()
                .unzip();
        contents.sort();
        assert_eq!(contents, expected);
        assert_eq!(
            names.iter().filter(|name| name.starts_with("old-")).count(),
            stored.len()
        );
    }
}

fn any_spec() -> impl Strategy<Value = Value> {
    let strings = || prop::collection::btree_map("[a-d]", "[xy]", 0..4);
    (strings(), strings(), strings(), any::<bool>()).prop_map(|(labels, annotations, taints, host_network)| {
        let taints: Vec<Value> = taints.iter().map(|(key, value)| json!({"key": key, "value": value, "effect": "NoExecute"})).collect();
        json!({"labels": labels, "annotations": annotations, "taints": taints, "hostNetwork": host_network})
    })
}

proptest! {
    #![proptest_config(property_config())]

    #[test]
    fn leaving_a_pool_restores_the_original_node(specs in prop::collection::vec(any_spec(), 1..5)) {
        let mut original = member_node(json!({"own": "1"}), &[taint("a")]);
        let mut node = original.clone();
        for spec in specs {
            node = reconcile_node(&node, Some(&pool(spec.clone())));
            for (key, value) in spec["labels"].as_object().unwrap() {
                prop_assert_eq!(meta::label(&node, key), value.as_str());
            }
            prop_assert_eq!(items(&node["spec"]["taints"]).len(), 1 + items(&spec["taints"]).len());
        }
        for node in [&mut node, &mut original] {
            meta::ensure_labels(node).remove(NODE_POOL_LABEL);
        }
        let node = reconcile_node(&node, None);
        for path in ["/metadata/labels", "/metadata/annotations", "/spec"] {
            prop_assert_eq!(node.pointer(path), original.pointer(path));
        }
    }

    #[test]
    fn every_node_is_in_one_bucket_and_bucket_count_is_bounded(steps in prop::collection::vec((prop::collection::btree_set(0_u8..30, 0..30), 1_usize..7), 1..6)) {
        let mut objects = Objects::default();
        for (nodes, capacity) in steps {
            let buckets = distribute(&mut objects, nodes.iter().copied(), capacity);
            let placed: Vec<u8> = buckets.iter().flat_map(|(_, nodes)| nodes.clone()).collect();
            prop_assert_eq!(placed.len(), nodes.len());
            prop_assert_eq!(&BTreeSet::from_iter(placed), &nodes);
            prop_assert!(buckets.iter().all(|(_, nodes)| (1..=capacity).contains(&nodes.len())));
            prop_assert!(buckets.len() <= nodes.len().div_ceil(capacity) + 1);
        }
    }
}
