//! Pod binding: the tolerations that keep Kubernetes from evicting the Pods of an autonomous node.

use std::time::Duration;

use edge_api::builtin::PODS;
use edge_api::keys::{
    AUTONOMY_DURATION_ANNOTATION, EDGE_WORKER_LABEL, EVICTION_RESET_ANNOTATION,
    ORIGINAL_NOT_READY_TOLERATION_ANNOTATION, ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION,
};
use jiff::Timestamp;
use machinery::json::{items, list};
use machinery::meta;
use machinery::reconcile::{Action, Next, Plan};
use serde_json::{Map, Value, json};

use super::lifecycle::is_eviction_taint;
use super::{Autonomy, NOT_READY_TAINT, UNREACHABLE_TAINT};
use crate::node::ready_condition;

/// How long a Pod's tolerations are kept unlimited in order to cancel a scheduled eviction. kube-controller-manager
/// reads only a Pod's latest state, so it could miss a shorter change.
const EVICTION_RESET_DELAY: Duration = Duration::from_secs(30);

/// Each taint, and the annotation that saves the Pod's own `tolerationSeconds` for it.
const TAINTS_AND_ANNOTATIONS: [(&str, &str); 2] = [
    (NOT_READY_TAINT, ORIGINAL_NOT_READY_TOLERATION_ANNOTATION),
    (UNREACHABLE_TAINT, ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION),
];

/// Keeps the Pod fields that [`plan`] reads. An exempt Pod (unscheduled, DaemonSet-owned, static or terminated) keeps
/// only its name.
pub fn project(mut pod: Value) -> Value {
    let mut projected = json!({"metadata": {"namespace": meta::namespace(&pod), "name": meta::name(&pod)}});
    let is_exempt = !pod["spec"]["nodeName"].is_string()
        || meta::controller(&pod).is_some_and(|owner| owner.kind == "DaemonSet")
        || meta::annotation(&pod, "kubernetes.io/config.mirror").is_some()
        || meta::is_deleting(&pod)
        || matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    if is_exempt {
        return projected;
    }
    for key in [
        ORIGINAL_NOT_READY_TOLERATION_ANNOTATION,
        ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION,
        EVICTION_RESET_ANNOTATION,
    ] {
        if let Some(saved) = meta::annotation(&pod, key) {
            meta::set_annotation(&mut projected, key, saved);
        }
    }
    for field in ["uid", "resourceVersion"] {
        projected["metadata"][field] = pod["metadata"][field].take();
    }
    for field in ["nodeName", "tolerations"] {
        projected["spec"][field] = pod["spec"][field].take();
    }
    projected
}

/// Sets the tolerations of a node's [projected](project) Pods according to its autonomy, or restores the original ones.
///
/// Kubernetes never moves an eviction that it has already scheduled, and cancels it only if the toleration becomes
/// unlimited. To change `tolerationSeconds` while the node is down, the plan therefore first makes the toleration
/// unlimited and later sets the new limit, which restarts the timer.
pub fn plan<'a>(node: &Value, pods: impl IntoIterator<Item = &'a Value>, now: Timestamp) -> Plan {
    let (autonomy, ready) = (Autonomy::of(node), &ready_condition(node)["status"]);
    let is_down =
        ready == "False" || ready == "Unknown" || items(&node["spec"]["taints"]).any(is_eviction_taint);
    let mut plan = Plan::default();
    for pod in pods {
        let reset_annotation = meta::annotation(pod, EVICTION_RESET_ANNOTATION);
        let since = match reset_annotation {
            Some(text) => text.parse::<Timestamp>().ok(),
            None => (is_down && changes_toleration_seconds(pod, autonomy)).then_some(now),
        };
        let remaining = since
            .and_then(|since| EVICTION_RESET_DELAY.checked_sub(now.duration_since(since).unsigned_abs()));
        let remaining = remaining.filter(|remaining| is_down && !remaining.is_zero());
        let (tolerations, mut annotations) =
            desired_tolerations(pod, remaining.map_or(autonomy, |_| Autonomy::Unlimited));
        if remaining.is_some() != reset_annotation.is_some() {
            annotations.insert(
                EVICTION_RESET_ANNOTATION.to_owned(),
                json!(remaining.map(|_| now.to_string())),
            );
        }
        if let Some(remaining) = remaining {
            plan.next = Next::RequeueAfter(remaining);
        }
        if tolerations != list(&pod["spec"]["tolerations"]) || !annotations.is_empty() {
            let metadata =
                json!({"resourceVersion": meta::resource_version(pod), "annotations": annotations});
            let patch = json!({"metadata": metadata, "spec": {"tolerations": tolerations}});
            plan.push(Action::patch(&PODS, pod, patch));
        }
    }
    if autonomy == Autonomy::Invalid {
        let text = meta::annotation(node, AUTONOMY_DURATION_ANNOTATION).unwrap_or_default();
        let note = format!(
            "{AUTONOMY_DURATION_ANNOTATION} {text:?} is not a duration such as 90m, 48h, 7d or 0; until it is corrected, the node is autonomous without a limit"
        );
        plan.push(Action::warning(node, "InvalidAutonomyDuration", note));
    }
    if autonomy == Autonomy::NotEdge {
        let note = format!(
            "the node is not autonomous until it is converted to an edge node, with the label {EDGE_WORKER_LABEL}=true"
        );
        plan.push(Action::warning(node, "NotAnEdgeNode", note));
    }
    plan
}

fn changes_toleration_seconds(pod: &Value, autonomy: Autonomy) -> bool {
    let seconds = |toleration: &Value| toleration["tolerationSeconds"].as_i64();
    let mut pairs = items(&pod["spec"]["tolerations"]).zip(desired_tolerations(pod, autonomy).0);
    pairs.any(|(old, new)| {
        seconds(old)
            .zip(seconds(&new))
            .is_some_and(|(old, new)| old != new)
    })
}

/// Returns a Pod's tolerations for an autonomy setting, and its annotation changes.
fn desired_tolerations(pod: &Value, autonomy: Autonomy) -> (Vec<Value>, Map<String, Value>) {
    let current_tolerations = list(&pod["spec"]["tolerations"]);
    let (mut tolerations, mut annotations) = (current_tolerations.to_vec(), Map::new());
    for (taint, key) in TAINTS_AND_ANNOTATIONS {
        // Eviction uses the first toleration that matches.
        let index = current_tolerations
            .iter()
            .position(|toleration| tolerates(toleration, taint));
        let saved = meta::annotation(pod, key).and_then(|text| text.parse::<i64>().ok());
        let seconds = match (autonomy, saved) {
            (Autonomy::Off | Autonomy::NotEdge, None) => continue,
            (Autonomy::Off | Autonomy::NotEdge, Some(saved)) => {
                annotations.insert(key.to_owned(), Value::Null);
                Some(saved)
            }
            (Autonomy::Seconds(seconds), _) => Some(seconds),
            (Autonomy::Unlimited | Autonomy::Invalid, _) => None,
        };
        if saved.is_none() {
            // If the Pod has no such toleration, save 0 seconds as its original value. The API does not allow removing
            // a toleration later, but a 0-second toleration is equivalent to none.
            let Some(original) = index.map_or(Some(0), |index| {
                current_tolerations[index]["tolerationSeconds"].as_i64()
            }) else {
                // The Pod's own toleration is already unlimited.
                continue;
            };
            annotations.insert(key.to_owned(), json!(original.to_string()));
        }
        let index = index.unwrap_or_else(|| {
            tolerations.push(json!({"key": taint, "operator": "Exists", "effect": "NoExecute"}));
            tolerations.len() - 1
        });
        let toleration = &mut tolerations[index];
        // The API allows `tolerationSeconds` only with this effect.
        if toleration["effect"] == "NoExecute" {
            machinery::patch::merge_patch(toleration, &json!({"tolerationSeconds": seconds}));
        }
    }
    (tolerations, annotations)
}

/// Whether a toleration matches the `NoExecute` taint with this key and no value.
fn tolerates(toleration: &Value, taint: &str) -> bool {
    let text = |field: &str| toleration[field].as_str().unwrap_or_default();
    ["", "NoExecute"].contains(&text("effect"))
        && ["", taint].contains(&text("key"))
        && (text("operator") == "Exists" || text("value").is_empty())
}
