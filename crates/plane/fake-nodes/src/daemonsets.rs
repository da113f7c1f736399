//! The DaemonSet controller: one pod on each eligible node.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned_objects;
use crate::replicasets::patch_status_if_changed;
use crate::scheduling::{matches_selector, tolerates_taints};
use crate::snapshot::{
    DAEMON_SETS, PODS, Snapshot, controlled_by, is_pod_active, is_pod_ready, is_terminating, name, namespace,
    text,
};

pub(crate) fn plan(snapshot: &Snapshot, name_seed: u64, actions: &mut Vec<Action>) {
    for daemon_set in snapshot
        .daemon_sets
        .iter()
        .filter(|daemon_set| !is_terminating(daemon_set))
    {
        let template = &daemon_set["spec"]["template"];
        let hash = owned_objects::encode_hash(owned_objects::hash(template, ""), 10);
        let is_eligible = |node: &Value| {
            matches_selector(&template["spec"], node) && tolerates_taints(&template["spec"], node)
        };
        let nodes: Vec<&str> = snapshot
            .nodes
            .iter()
            .filter(|node| is_eligible(node))
            .map(|node| name(node))
            .collect();
        let pods = controlled_by(&snapshot.pods, daemon_set);
        let used_names: Vec<&str> = pods.iter().map(|pod| name(pod)).collect();
        let mut names =
            owned_objects::generate_pod_names(daemon_set, name_seed, &used_names, nodes.len()).into_iter();
        for node in &nodes {
            if pods.iter().any(|pod| text(pod, "/spec/nodeName") == *node) {
                continue;
            }
            let pod_name = names.next().expect("there are as many names as nodes");
            let mut pod = owned_objects::pod_from_template("apps/v1", "DaemonSet", daemon_set, &pod_name);
            pod["spec"]["nodeName"] = json!(node);
            pod["metadata"]["labels"]["controller-revision-hash"] = json!(hash);
            actions.push(Action::Create {
                resource: &PODS,
                namespace: Some(namespace(daemon_set).to_owned()),
                object: pod,
            });
        }
        let is_outdated = |pod: &Value| text(pod, "/metadata/labels/controller-revision-hash") != hash;
        let is_rolling_update = text(daemon_set, "/spec/updateStrategy/type") != "OnDelete";
        let all_ready = pods.iter().all(|pod| is_pod_ready(pod));
        let mut has_replaced_one = false;
        for pod in pods.iter().filter(|pod| !is_terminating(pod)) {
            let misplaced = !nodes.contains(&text(pod, "/spec/nodeName"));
            let should_replace = is_rolling_update && all_ready && is_outdated(pod) && !has_replaced_one;
            has_replaced_one |= should_replace;
            if misplaced || should_replace || !is_pod_active(pod) || is_duplicate(pod, &pods) {
                actions.push(Action::delete_pod(pod));
            }
        }
        let ready = pods
            .iter()
            .filter(|pod| is_pod_active(pod) && is_pod_ready(pod))
            .count();
        let status = json!({
            "observedGeneration": daemon_set.pointer("/metadata/generation").cloned().unwrap_or(json!(1)),
            "desiredNumberScheduled": nodes.len(),
            "currentNumberScheduled": pods.iter().filter(|pod| is_pod_active(pod)).count(),
            "updatedNumberScheduled": pods.iter().filter(|pod| is_pod_active(pod) && !is_outdated(pod)).count(),
            "numberMisscheduled": 0, "numberReady": ready, "numberAvailable": ready,
            "numberUnavailable": nodes.len().saturating_sub(ready),
        });
        patch_status_if_changed(daemon_set, &DAEMON_SETS, status, actions);
    }
}

/// Whether an older pod of the same set is on the node already; ties are broken by name.
fn is_duplicate(pod: &Value, pods: &[&Value]) -> bool {
    let creation_order = |pod: &Value| {
        (
            text(pod, "/metadata/creationTimestamp").to_owned(),
            name(pod).to_owned(),
        )
    };
    let node = text(pod, "/spec/nodeName");
    pods.iter().any(|other| {
        is_pod_active(other)
            && !is_terminating(other)
            && text(other, "/spec/nodeName") == node
            && creation_order(other) < creation_order(pod)
    })
}
