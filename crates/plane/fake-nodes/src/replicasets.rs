//! The ReplicaSet controller: maintains the number of pods.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned_objects;
use crate::plan::{PodQuota, quota_message};
use crate::snapshot::{
    PODS, REPLICA_SETS, Snapshot, by_controller, is_pod_active, is_pod_ready, is_terminating, name,
    namespace, number, text, uid,
};

pub(crate) fn plan(snapshot: &Snapshot, name_seed: u64, quota: &mut PodQuota, actions: &mut Vec<Action>) {
    let mut all_pods = by_controller(&snapshot.pods);
    for set in snapshot.replica_sets.iter().filter(|set| !is_terminating(set)) {
        let pods = all_pods.remove(uid(set)).unwrap_or_default();
        let active: Vec<&Value> = pods.iter().copied().filter(|pod| is_pod_active(pod)).collect();
        let desired = usize::try_from(number(set, "/spec/replicas").unwrap_or(1)).unwrap_or(0);
        let used_names: Vec<&str> = pods.iter().map(|pod| name(pod)).collect();
        let pods_to_create = desired.saturating_sub(active.len());
        let granted = quota.take(pods_to_create);
        for pod_name in owned_objects::generate_pod_names(set, name_seed, &used_names, granted) {
            actions.push(Action::Create {
                resource: &PODS,
                namespace: Some(namespace(set).to_owned()),
                object: owned_objects::pod_from_template("apps/v1", "ReplicaSet", set, &pod_name),
            });
        }
        for pod in pods_to_delete(&active, desired) {
            actions.push(Action::Delete {
                resource: &PODS,
                namespace: namespace(set).to_owned(),
                name: name(pod).to_owned(),
                uid: uid(pod).to_owned(),
                immediate: false,
            });
        }
        let ready = active.iter().filter(|pod| is_pod_ready(pod)).count();
        let mut status = json!({
            "replicas": active.len(), "fullyLabeledReplicas": active.len(),
            "readyReplicas": ready, "availableReplicas": ready,
            "observedGeneration": set.pointer("/metadata/generation").cloned().unwrap_or(json!(1)),
        });
        let quota_failure = json!([{
            "type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": quota_message(),
        }]);
        let has_quota_failure = set["status"]
            .get("conditions")
            .is_some_and(|conditions| *conditions == quota_failure);
        if granted < pods_to_create {
            status["conditions"] = quota_failure;
        } else if has_quota_failure {
            status["conditions"] = Value::Null;
        }
        patch_status_if_changed(set, &REPLICA_SETS, status, actions);
    }
}

/// The pods to remove: first those without a node, then not ready ones, then the youngest; ties are broken by name.
fn pods_to_delete<'a>(active: &[&'a Value], desired: usize) -> Vec<&'a Value> {
    let mut order: Vec<&Value> = active.to_vec();
    order.sort_by(|a, b| {
        let rank = |pod: &Value| (!text(pod, "/spec/nodeName").is_empty(), is_pod_ready(pod));
        rank(a)
            .cmp(&rank(b))
            .then_with(|| text(b, "/metadata/creationTimestamp").cmp(text(a, "/metadata/creationTimestamp")))
            .then_with(|| name(a).cmp(name(b)))
    });
    order.truncate(active.len().saturating_sub(desired));
    order
}

/// Adds a status patch if any desired field differs from the current status.
pub(crate) fn patch_status_if_changed(
    object: &Value,
    resource: &'static machinery::ApiResource,
    status: Value,
    actions: &mut Vec<Action>,
) {
    let desired = status.as_object().expect("a status is an object");
    // An absent number is a zero: Kubernetes leaves zeros out.
    let is_unchanged = desired
        .iter()
        .all(|(key, value)| match object.pointer(&format!("/status/{key}")) {
            Some(current) => current == value,
            None => value == &json!(0) || value.is_null(),
        });
    if is_unchanged {
        return;
    }
    actions.push(Action::Patch {
        resource,
        namespace: Some(namespace(object).to_owned()),
        name: name(object).to_owned(),
        subresource: Some("status"),
        patch: json!({"status": status}),
    });
}
