//! Pod binding: the tolerations that keep Kubernetes from evicting the Pods of an autonomous node.

use edge_api::builtin::PODS;
use edge_api::keys::{
    AUTONOMY_DURATION_ANNOTATION, EDGE_WORKER_LABEL, ORIGINAL_NOT_READY_TOLERATION_ANNOTATION,
    ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION,
};
use machinery::json::list;
use machinery::meta;
use reconcile::{Action, Plan};
use serde_json::{Map, Value, json};

use super::{Autonomy, NOT_READY_TAINT, UNREACHABLE_TAINT};

/// Each taint, and the annotation that saves the Pod's own `tolerationSeconds` for it.
const TAINTS: [(&str, &str); 2] = [
    (NOT_READY_TAINT, ORIGINAL_NOT_READY_TOLERATION_ANNOTATION),
    (UNREACHABLE_TAINT, ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION),
];

/// What [`plan`] reads of a Pod. Only the name of one that is exempt: unscheduled, a DaemonSet's, static or ended.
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
    for (_, key) in TAINTS {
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

/// Sets the tolerations of a node's [projected](project) Pods to its autonomy, or back to their own.
pub fn plan<'a>(node: &Value, pods: impl IntoIterator<Item = &'a Value>) -> Plan {
    let autonomy = Autonomy::of(node);
    let mut plan: Plan = pods.into_iter().filter_map(|pod| bind(pod, autonomy)).collect();
    if autonomy == Autonomy::Invalid {
        let text = meta::annotation(node, AUTONOMY_DURATION_ANNOTATION).unwrap_or_default();
        let note = format!(
            "the node is not autonomous: {AUTONOMY_DURATION_ANNOTATION} {text:?} is not a duration such as 90m, 48h or 0"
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

fn bind(pod: &Value, autonomy: Autonomy) -> Option<Action> {
    let own = list(&pod["spec"]["tolerations"]);
    let (mut tolerations, mut annotations) = (own.to_vec(), Map::new());
    for (taint, key) in TAINTS {
        // Eviction goes by the first toleration that matches.
        let index = own.iter().position(|toleration| tolerates(toleration, taint));
        let saved = meta::annotation(pod, key).and_then(|text| text.parse::<i64>().ok());
        let seconds = match (autonomy, saved) {
            (Autonomy::Off | Autonomy::Invalid | Autonomy::NotEdge, None) => continue,
            (Autonomy::Off | Autonomy::Invalid | Autonomy::NotEdge, Some(saved)) => {
                annotations.insert(key.to_owned(), Value::Null);
                Some(saved)
            }
            (Autonomy::Seconds(seconds), _) => Some(seconds),
            (Autonomy::Unlimited, _) => None,
        };
        if saved.is_none() {
            // A toleration cannot be removed again, but one of 0 seconds means the same as none.
            let Some(original) = index.map_or(Some(0), |index| own[index]["tolerationSeconds"].as_i64())
            else {
                // The Pod itself asks to stay for ever.
                continue;
            };
            annotations.insert(key.to_owned(), json!(original.to_string()));
        }
        let index = index.unwrap_or_else(|| {
            tolerations.push(json!({"key": taint, "operator": "Exists", "effect": "NoExecute"}));
            tolerations.len() - 1
        });
        let toleration = &mut tolerations[index];
        // The API allows seconds only with this effect.
        if toleration["effect"] == "NoExecute" {
            machinery::patch::merge_patch(toleration, &json!({"tolerationSeconds": seconds}));
        }
    }
    (tolerations != own || !annotations.is_empty()).then(|| {
        let metadata = json!({"resourceVersion": meta::resource_version(pod), "annotations": annotations});
        Action::patch(
            &PODS,
            pod,
            json!({"metadata": metadata, "spec": {"tolerations": tolerations}}),
        )
    })
}

/// Whether a toleration matches the `NoExecute` taint with this key and no value.
fn tolerates(toleration: &Value, taint: &str) -> bool {
    let text = |field: &str| toleration[field].as_str().unwrap_or_default();
    ["", "NoExecute"].contains(&text("effect"))
        && ["", taint].contains(&text("key"))
        && (text("operator") == "Exists" || text("value").is_empty())
}
