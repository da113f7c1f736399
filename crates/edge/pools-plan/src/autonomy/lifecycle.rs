//! The node lifecycle: conditions, taints and the readiness of Pods. It behaves like kube-controller-manager's
//! controller, except that the Pods of an autonomous node stay ready.

use edge_api::builtin::{NODES, PODS};
use jiff::Timestamp;
use machinery::json::{items, list};
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::monitor::{Eviction, NodeHealth};
use super::{Autonomy, NOT_READY_TAINT, UNREACHABLE_TAINT, condition};
use crate::node::ready_condition;

/// The conditions that a kubelet reports.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
/// Each `NoSchedule` taint, with the condition and the status that cause it.
const CONDITION_TAINTS: [(&str, &str, &str); 6] = [
    (NOT_READY_TAINT, "Ready", "False"),
    (UNREACHABLE_TAINT, "Ready", "Unknown"),
    ("node.kubernetes.io/memory-pressure", "MemoryPressure", "True"),
    ("node.kubernetes.io/disk-pressure", "DiskPressure", "True"),
    ("node.kubernetes.io/pid-pressure", "PIDPressure", "True"),
    (
        "node.kubernetes.io/network-unavailable",
        "NetworkUnavailable",
        "True",
    ),
];
const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";

/// Keeps the Node fields that the lifecycle controller reads.
pub fn project(mut node: Value) -> Value {
    node["status"] = json!({"conditions": node["status"]["conditions"].take()});
    crate::project::strip_managed_fields(node)
}

/// Returns the reason, if any, why this controller must not replace kube-controller-manager's, given the API server's
/// `/version`.
pub fn unsupported_version_warning(version: &Value) -> Option<String> {
    // Some distributions write `32+`.
    let minor: u32 = version["minor"].as_str()?.trim_end_matches('+').parse().ok()?;
    (version["major"] == "1" && minor < 33).then(|| {
        format!(
            "on Kubernetes 1.{minor}, disabling kube-controller-manager's node-lifecycle-controller stops taint-based \
             eviction in the whole cluster; keep it enabled and start tombolo pools with --controllers=-nodelifecycle,*"
        )
    })
}

/// The next write to a Node: first its conditions, then its taints.
pub fn plan(node: &Value, health: &NodeHealth, now: Timestamp) -> Plan {
    let now = conditions::time(now);
    if health.expired_heartbeat.is_some() {
        let conditions = unknown_conditions(node, &now);
        if conditions != list(&node["status"]["conditions"]) {
            let mut plan = Plan::from_iter([Action::patch_status(
                &NODES,
                node,
                json!({"conditions": conditions}),
            )]);
            if ready_condition(node)["status"] == "True" {
                plan.push(Action::normal(
                    node,
                    "NodeNotReady",
                    "the node has stopped sending heartbeats",
                ));
            }
            return plan;
        }
    }
    let taints = desired_taints(node, health.eviction, &now);
    Plan::from_iter((taints != list(&node["spec"]["taints"])).then(|| {
        let metadata = json!({"resourceVersion": meta::resource_version(node)});
        Action::patch(
            &NODES,
            node,
            json!({"metadata": metadata, "spec": {"taints": taints}}),
        )
    }))
}

fn unknown_conditions(node: &Value, now: &str) -> Vec<Value> {
    let mut node_conditions = list(&node["status"]["conditions"]).to_vec();
    for r#type in KUBELET_CONDITIONS {
        match node_conditions.iter_mut().find(|condition| condition["type"] == r#type) {
            Some(condition) if condition["status"] == "Unknown" => {}
            Some(condition) => merge_patch(condition, &json!({
                "status": "Unknown", "reason": "NodeStatusUnknown", "lastTransitionTime": now,
                "message": "The kubelet has stopped reporting the node's status.",
            })),
            None => node_conditions.push(json!({
                "type": r#type, "status": "Unknown", "reason": "NodeStatusNeverUpdated", "lastTransitionTime": now,
                "message": "The kubelet has never reported the node's status.",
            })),
        }
    }
    node_conditions
}

pub(super) fn is_eviction_taint(taint: &Value) -> bool {
    taint["effect"] == "NoExecute" && (taint["key"] == NOT_READY_TAINT || taint["key"] == UNREACHABLE_TAINT)
}

fn desired_taints(node: &Value, eviction: Eviction, now: &str) -> Vec<Value> {
    let current = list(&node["spec"]["taints"]);
    let by_condition =
        CONDITION_TAINTS.map(|(key, r#type, status)| (key, condition(node, r#type)["status"] == status));
    let cordon = (UNSCHEDULABLE_TAINT, node["spec"]["unschedulable"] == true);
    let needs_eviction_taint = match eviction {
        Eviction::Waiting => current.iter().any(is_eviction_taint),
        Eviction::Allowed => true,
        Eviction::Suspended => false,
    };
    let no_schedule = by_condition
        .iter()
        .chain([&cordon])
        .map(|&(key, is_desired)| (key, "NoSchedule", is_desired));
    let no_execute = by_condition[..2]
        .iter()
        .map(|&(key, is_desired)| (key, "NoExecute", is_desired && needs_eviction_taint));

    let mut taints = current.to_vec();
    for (key, effect, is_desired) in no_schedule.chain(no_execute) {
        let is_this_taint = |taint: &Value| taint["key"] == key && taint["effect"] == effect;
        if !is_desired {
            taints.retain(|taint| !is_this_taint(taint));
        } else if !taints.iter().any(is_this_taint) {
            taints.push(json!({"key": key, "effect": effect, "timeAdded": now}));
        }
    }
    taints
}

/// Returns an ID for the node's current outage, or `None` if its Pods need not be marked not ready. The caller marks
/// the Pods only once per ID. A kubelet that still runs would mark them ready again, and the two would keep
/// overwriting each other.
pub fn outage_id(node: &Value) -> Option<String> {
    let ready = ready_condition(node);
    let is_down = ready["status"] == "False" || ready["status"] == "Unknown";
    (is_down && !Autonomy::of(node).is_on())
        .then(|| format!("{} {}", ready["status"], ready["lastTransitionTime"]))
}

/// Marks Pods as not ready.
pub fn mark_pods_not_ready(pods: &[Value], now: Timestamp) -> Plan {
    let ready = pods
        .iter()
        .filter(|pod| condition(pod, "Ready")["status"] == "True");
    let mark = |pod: &Value| {
        let mut pod_conditions: Vec<Value> = items(&pod["status"]["conditions"]).cloned().collect();
        for condition in pod_conditions
            .iter_mut()
            .filter(|condition| condition["type"] == "Ready")
        {
            merge_patch(
                condition,
                &json!({"status": "False", "lastTransitionTime": conditions::time(now)}),
            );
        }
        [
            Action::patch_status(&PODS, pod, json!({"conditions": pod_conditions})),
            Action::warning(pod, "NodeNotReady", "the node is not ready"),
        ]
    };
    ready.flat_map(mark).collect()
}
