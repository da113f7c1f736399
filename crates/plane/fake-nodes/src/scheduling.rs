//! Schedules pending pods by selector, taints, requests and pod slots. Picks the node with the most free slots.

use std::collections::BTreeMap;

use jiff::Timestamp;
use machinery::conditions::condition;
use machinery::quantity::Quantity;
use serde_json::{Value, json};

use crate::action::Action;
use crate::claims;
use crate::kubelet::new_condition;
use crate::snapshot::{PODS, Snapshot, containers, is_terminating, name, namespace, text};

/// Amounts of resources: free on a node, or requested by a pod.
#[derive(Debug, Clone, Copy)]
struct Resources {
    cpu_milli: i128,
    memory_bytes: i128,
    pods: i128,
}

pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp, actions: &mut Vec<Action>) {
    let mut free_by_node: BTreeMap<&str, (Resources, &Value)> = snapshot
        .nodes
        .iter()
        .map(|node| (name(node), (allocatable(node), &**node)))
        .collect();
    for pod in &snapshot.pods {
        if !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
            && let Some((free, _)) = free_by_node.get_mut(text(pod, "/spec/nodeName"))
        {
            subtract(free, &requests(pod));
        }
    }
    let deleted_claims: Vec<_> = snapshot
        .claims
        .iter()
        .filter(|claim| is_terminating(claim))
        .collect();
    for pod in snapshot
        .pods
        .iter()
        .filter(|pod| text(pod, "/spec/nodeName").is_empty() && !is_terminating(pod))
        .filter(|pod| pod["spec"]["schedulingGates"].is_null())
        // A replacement pod must not keep a deleted claim in use.
        .filter(|pod| !deleted_claims.iter().any(|claim| claims::mounts(pod, claim)))
    {
        let requested = requests(pod);
        let best = free_by_node
            .iter_mut()
            .filter(|(_, (free, node))| {
                matches_selector(&pod["spec"], node)
                    && tolerates_taints(&pod["spec"], node)
                    && node["spec"]["unschedulable"] != true
                    && free.cpu_milli >= requested.cpu_milli
                    && free.memory_bytes >= requested.memory_bytes
                    && free.pods >= 1
            })
            .max_by(|(a, (free_a, _)), (b, (free_b, _))| {
                free_a.pods.cmp(&free_b.pods).then_with(|| b.cmp(a))
            });
        if let Some((node, (free, _))) = best {
            subtract(free, &requested);
            actions.push(Action::Bind {
                namespace: namespace(pod).to_owned(),
                name: name(pod).to_owned(),
                node: (*node).to_owned(),
            });
        } else if condition(pod, "PodScheduled").is_none() {
            actions.push(Action::Patch {
                resource: &PODS,
                namespace: Some(namespace(pod).to_owned()),
                name: name(pod).to_owned(),
                subresource: Some("status"),
                patch: json!({"status": {"conditions": [new_condition("PodScheduled", false, "Unschedulable", now)]}}),
            });
        }
    }
}

fn subtract(free: &mut Resources, requested: &Resources) {
    free.cpu_milli -= requested.cpu_milli;
    free.memory_bytes -= requested.memory_bytes;
    free.pods -= 1;
}

fn parse_quantity(value: &Value) -> Option<Quantity> {
    Quantity::parse(value.as_str()?).ok()
}

fn allocatable(node: &Value) -> Resources {
    let quantity_of = |key: &str| parse_quantity(&node["status"]["allocatable"][key]);
    Resources {
        cpu_milli: quantity_of("cpu").map_or(0, |quantity| quantity.milli()),
        memory_bytes: quantity_of("memory").map_or(0, |quantity| quantity.value()),
        pods: quantity_of("pods").map_or(0, |quantity| quantity.value()),
    }
}

/// A container's requests in millicores and bytes. A missing request defaults to the limit.
pub(crate) fn container_requests(container: &Value) -> (i128, i128) {
    let resources = &container["resources"];
    let quantity_of = |key: &str| {
        parse_quantity(&resources["requests"][key]).or_else(|| parse_quantity(&resources["limits"][key]))
    };
    (
        quantity_of("cpu").map_or(0, |quantity| quantity.milli()),
        quantity_of("memory").map_or(0, |quantity| quantity.value()),
    )
}

fn requests(pod: &Value) -> Resources {
    let mut sum = Resources {
        cpu_milli: 0,
        memory_bytes: 0,
        pods: 1,
    };
    for container in containers(pod) {
        let (cpu_milli, memory_bytes) = container_requests(container);
        sum.cpu_milli += cpu_milli;
        sum.memory_bytes += memory_bytes;
    }
    sum
}

/// Whether the node has every label of the pod spec's node selector.
pub(crate) fn matches_selector(spec: &Value, node: &Value) -> bool {
    machinery::json::entries(&spec["nodeSelector"])
        .all(|(key, value)| node["metadata"]["labels"].get(key) == Some(value))
}

/// Whether the pod spec tolerates the node's NoSchedule and NoExecute taints.
pub(crate) fn tolerates_taints(spec: &Value, node: &Value) -> bool {
    let taints = node.pointer("/spec/taints").and_then(Value::as_array);
    taints
        .into_iter()
        .flatten()
        .filter(|taint| taint["effect"] != "PreferNoSchedule")
        .all(|taint| {
            machinery::json::items(&spec["tolerations"]).any(|toleration| {
                let key = text(toleration, "/key");
                let exists = text(toleration, "/operator") == "Exists";
                let effect = text(toleration, "/effect");
                (key.is_empty() && exists || key == text(taint, "/key"))
                    && (exists || text(toleration, "/value") == text(taint, "/value"))
                    && (effect.is_empty() || effect == text(taint, "/effect"))
            })
        })
}
