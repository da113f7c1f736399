//! The StatefulSet controller: creates pods in ordinal order and deletes them in reverse.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned_objects;
use crate::plan::PodQuota;
use crate::replicasets::patch_status_if_changed;
use crate::snapshot::{
    PODS, STATEFUL_SETS, Snapshot, controlled_by, is_pod_active, is_pod_ready, is_terminating, name,
    namespace, number, text,
};

const REVISION_LABEL: &str = "controller-revision-hash";

pub(crate) fn plan(snapshot: &Snapshot, quota: &mut PodQuota, actions: &mut Vec<Action>) {
    for set in snapshot.stateful_sets.iter().filter(|set| !is_terminating(set)) {
        let revision = format!(
            "{}-{}",
            name(set),
            owned_objects::encode_hash(owned_objects::hash(&set["spec"]["template"], ""), 10)
        );
        let desired = number(set, "/spec/replicas").unwrap_or(1).max(0);
        let parallel = text(set, "/spec/podManagementPolicy") == "Parallel";
        let pods = controlled_by(&snapshot.pods, set);
        let highest_ordinal = pods.iter().filter_map(|pod| ordinal(set, pod)).max();
        let next_ordinal = highest_ordinal.map_or(0, |highest_ordinal| highest_ordinal.saturating_add(1));
        let pods_to_create = usize::try_from(desired.saturating_sub(next_ordinal)).unwrap_or(0);
        let desired =
            desired.min(next_ordinal.saturating_add(i64::try_from(quota.take(pods_to_create)).unwrap_or(0)));
        let pod_with_ordinal = |ordinal: i64| {
            let pod_name = format!("{}-{ordinal}", name(set));
            pods.iter().copied().find(|pod| name(pod) == pod_name)
        };
        let mut is_stable = true;
        for ordinal in 0..desired {
            match pod_with_ordinal(ordinal) {
                None => {
                    actions.push(create_pod(set, ordinal, &revision));
                    is_stable = false;
                }
                Some(pod) if !is_pod_active(pod) => {
                    if !is_terminating(pod) {
                        actions.push(Action::delete_pod(pod));
                    }
                    is_stable = false;
                }
                Some(pod) => is_stable &= is_pod_ready(pod),
            }
            if !is_stable && !parallel {
                break;
            }
        }
        let surplus = pods
            .iter()
            .copied()
            .filter(|pod| ordinal(set, pod).is_none_or(|ordinal| ordinal >= desired));
        let mut surplus: Vec<&Value> = surplus.collect();
        surplus.sort_by_key(|pod| std::cmp::Reverse(ordinal(set, pod)));
        if is_stable || parallel {
            let max_deletions = if parallel { surplus.len() } else { 1 };
            for pod in surplus
                .iter()
                .take(max_deletions)
                .filter(|pod| !is_terminating(pod))
            {
                actions.push(Action::delete_pod(pod));
            }
            if surplus.is_empty() && text(set, "/spec/updateStrategy/type") != "OnDelete" {
                // Replace one outdated pod at a time, from the highest ordinal.
                let outdated = (0..desired)
                    .rev()
                    .filter_map(pod_with_ordinal)
                    .find(|pod| revision_of(pod) != revision);
                if let Some(pod) = outdated.filter(|pod| !is_terminating(pod)) {
                    actions.push(Action::delete_pod(pod));
                }
            }
        }
        update_status(set, &pods, &revision, actions);
    }
}

fn ordinal(set: &Value, pod: &Value) -> Option<i64> {
    name(pod).strip_prefix(name(set))?.strip_prefix('-')?.parse().ok()
}

fn revision_of(pod: &Value) -> &str {
    text(pod, "/metadata/labels/controller-revision-hash")
}

fn create_pod(set: &Value, ordinal: i64, revision: &str) -> Action {
    let pod_name = format!("{}-{ordinal}", name(set));
    let mut pod = owned_objects::pod_from_template("apps/v1", "StatefulSet", set, &pod_name);
    pod["metadata"]["labels"][REVISION_LABEL] = json!(revision);
    pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"] = json!(pod_name);
    pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"] = json!(ordinal.to_string());
    pod["spec"]["hostname"] = json!(pod_name);
    mount_claims(set, &pod_name, &mut pod);
    Action::Create {
        resource: &PODS,
        namespace: Some(namespace(set).to_owned()),
        object: pod,
    }
}

/// Adds a pod's PVCs to its volumes, replacing template volumes of the same name. The PVCs are not created, because
/// storage is not simulated.
fn mount_claims(set: &Value, pod_name: &str, pod: &mut Value) {
    let claims = set["spec"]["volumeClaimTemplates"].as_array();
    for claim in claims.into_iter().flatten().map(name) {
        let volumes = &mut pod["spec"]["volumes"];
        if volumes.is_null() {
            *volumes = json!([]);
        }
        if let Some(volumes) = volumes.as_array_mut() {
            volumes.retain(|volume| volume["name"] != claim);
            let volume_source = json!({"claimName": format!("{claim}-{pod_name}")});
            volumes.push(json!({"name": claim, "persistentVolumeClaim": volume_source}));
        }
    }
}

fn update_status(set: &Value, pods: &[&Value], revision: &str, actions: &mut Vec<Action>) {
    let active: Vec<&&Value> = pods.iter().filter(|pod| is_pod_active(pod)).collect();
    let ready = active.iter().filter(|pod| is_pod_ready(pod)).count();
    let updated = active.iter().filter(|pod| revision_of(pod) == revision).count();
    let status = json!({
        "observedGeneration": set.pointer("/metadata/generation").cloned().unwrap_or(json!(1)),
        "replicas": active.len(), "readyReplicas": ready, "availableReplicas": ready,
        "currentReplicas": updated, "updatedReplicas": updated,
        "currentRevision": revision, "updateRevision": revision, "collisionCount": 0,
    });
    patch_status_if_changed(set, &STATEFUL_SETS, status, actions);
}
