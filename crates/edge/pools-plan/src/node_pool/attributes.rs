//! The labels, annotations and taints that a node inherits from its pool. The node records them in an annotation, so
//! one patch removes the old pool's and adds the new one's.

use std::collections::BTreeMap;

use edge_api::builtin::NODES;
use edge_api::keys::{
    DESIRED_NODE_POOL_LABEL, EDGE_WORKER_LABEL, HOST_NETWORK_LABEL, NODE_POOL_LABEL,
    PREVIOUS_ATTRIBUTES_ANNOTATION,
};
use edge_api::node_pool::{CommonSpec, CommonSpecView, NodePool};
use edge_api::view;
use machinery::json::{entries, list};
use machinery::meta;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::node;

/// Keys that a pool cannot set, because they identify a node, or determine or record its pool membership.
pub(super) const RESERVED_KEYS: [&str; 6] = [
    "kubernetes.io/hostname",
    NODE_POOL_LABEL,
    DESIRED_NODE_POOL_LABEL,
    EDGE_WORKER_LABEL,
    HOST_NETWORK_LABEL,
    PREVIOUS_ATTRIBUTES_ANNOTATION,
];

type StringMap = BTreeMap<String, String>;

/// A pool's attributes, in the format of Yurt-Manager's annotation.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Attributes {
    #[serde(skip_serializing_if = "StringMap::is_empty")]
    labels: StringMap,
    #[serde(skip_serializing_if = "StringMap::is_empty")]
    annotations: StringMap,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    taints: Vec<Value>,
}

impl Attributes {
    fn of(spec: CommonSpecView<'_>) -> Self {
        let strings = |map: view::Map<'_, String>| {
            let allowed = entries(map.json()).filter(|(key, _)| !RESERVED_KEYS.contains(&key.as_str()));
            allowed
                .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
                .collect()
        };
        Self {
            labels: strings(spec.labels()),
            annotations: strings(spec.annotations()),
            taints: spec.taints().as_slice().to_vec(),
        }
    }
}

/// Returns the node's pool, or else its desired pool.
pub fn target_pool(node: &Value) -> Option<&str> {
    node::pool(node).or_else(|| meta::label(node, DESIRED_NODE_POOL_LABEL).filter(|name| !name.is_empty()))
}

/// Returns whether a Node update can change the plan.
pub fn is_relevant_node_update(old: &Value, new: &Value) -> bool {
    meta::labels(old) != meta::labels(new)
        || meta::annotations(old) != meta::annotations(new)
        || old["spec"]["taints"] != new["spec"]["taints"]
}

/// Applies the attributes of `pool`, the node's [`target_pool`] if it exists, and removes stale pool attributes.
pub fn plan(node: &Value, pool: Option<&Value>) -> Plan {
    let mut plan = Plan::default();
    let spec = NodePool::view(pool.unwrap_or(&Value::Null)).spec();
    let desired = Attributes::of(spec.common());
    let recorded = meta::annotation(node, PREVIOUS_ATTRIBUTES_ANNOTATION).map(serde_json::from_str::<Value>);
    let is_unreadable = matches!(recorded, Some(Err(_)));
    if is_unreadable {
        let note = format!(
            "annotation {PREVIOUS_ATTRIBUTES_ANNOTATION} is not JSON; an earlier pool's attributes are not removed"
        );
        plan.push(Action::warning(node, "InvalidPreviousAttributes", note));
    }
    let previous = Attributes::of(CommonSpec::view(
        &recorded.and_then(Result::ok).unwrap_or_default(),
    ));

    let mut labels = map_patch(meta::labels(node), &previous.labels, &desired.labels);
    let mut annotations = map_patch(
        meta::annotations(node),
        &previous.annotations,
        &desired.annotations,
    );
    if is_unreadable || previous != desired {
        let record = (desired != Attributes::default()).then(|| json!(desired).to_string());
        annotations.insert(PREVIOUS_ATTRIBUTES_ANNOTATION.to_owned(), json!(record));
    }
    let name = target_pool(node);
    if node::pool(node) != name {
        labels.insert(NODE_POOL_LABEL.to_owned(), json!(name));
    }
    if let (Some(name), None) = (name, pool) {
        plan.push(Action::warning(
            node,
            "NodePoolNotFound",
            format!("NodePool {name:?} does not exist"),
        ));
    } else {
        let host_network = spec.is_host_network().then_some("true");
        if meta::label(node, HOST_NETWORK_LABEL) != host_network {
            labels.insert(HOST_NETWORK_LABEL.to_owned(), json!(host_network));
        }
    }

    let stored_taints = list(&node["spec"]["taints"]);
    let taints = merge_taints(stored_taints, &previous.taints, &desired.taints);
    if labels.is_empty() && annotations.is_empty() && taints == stored_taints {
        return plan;
    }
    let mut patch = json!({"metadata": {
        "resourceVersion": meta::resource_version(node), "labels": labels, "annotations": annotations,
    }});
    if taints != stored_taints {
        patch["spec"] = json!({"taints": taints});
    }
    plan.push(Action::patch(&NODES, node, patch));
    plan
}

/// Returns a node as [`plan`] leaves it.
pub(super) fn applied(node: &Value, pool: &Value) -> Value {
    let mut result = node.clone();
    for action in plan(node, Some(pool)).actions {
        if let Action::Patch { patch, .. } = action {
            merge_patch(&mut result, &patch);
        }
    }
    result
}

/// The merge patch of a map of labels or annotations.
fn map_patch(
    stored: Option<&Map<String, Value>>,
    previous: &StringMap,
    desired: &StringMap,
) -> Map<String, Value> {
    let stored = |key: &str| stored.and_then(|map| map.get(key)?.as_str());
    let keys = previous.keys().chain(desired.keys());
    keys.filter(|key| stored(key) != desired.get(*key).map(String::as_str))
        .map(|key| (key.clone(), json!(desired.get(key))))
        .collect()
}

/// Merges taints by key and effect. Retained taints keep their position and `timeAdded`.
fn merge_taints(stored: &[Value], previous: &[Value], desired: &[Value]) -> Vec<Value> {
    let is_same = |a: &Value, b: &Value| a["key"] == b["key"] && a["effect"] == b["effect"];
    let value = |taint: &Value| taint["value"].as_str().unwrap_or_default().to_owned();
    let mut taints: Vec<Value> = stored
        .iter()
        .filter_map(|taint| match desired.iter().find(|it| is_same(it, taint)) {
            Some(desired) if value(desired) != value(taint) => Some(desired.clone()),
            None if previous.iter().any(|it| is_same(it, taint)) => None,
            Some(_) | None => Some(taint.clone()),
        })
        .collect();
    for taint in desired {
        if !taints.iter().any(|it| is_same(it, taint)) {
            taints.push(taint.clone());
        }
    }
    taints
}
