//! The StatefulSet controller: creates pods in ordinal order and deletes them in reverse.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned;
use crate::plan::PodQuota;
use crate::replicasets::push_status;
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
            owned::suffix(owned::hash(&set["spec"]["template"], ""), 10)
        );
        let desired = number(set, "/spec/replicas").unwrap_or(1).max(0);
        let parallel = text(set, "/spec/podManagementPolicy") == "Parallel";
        let pods = controlled_by(&snapshot.pods, set);
        let last = pods.iter().filter_map(|pod| ordinal(set, pod)).max();
        let current = last.map_or(0, |last| last.saturating_add(1));
        let missing = usize::try_from(desired.saturating_sub(current)).unwrap_or(0);
        let desired = desired.min(current.saturating_add(i64::try_from(quota.take(missing)).unwrap_or(0)));
        let find = |ordinal: i64| {
            let pod_name = format!("{}-{ordinal}", name(set));
            pods.iter().copied().find(|pod| name(pod) == pod_name)
        };
        let mut is_stable = true;
        for ordinal in 0..desired {
            match find(ordinal) {
                None => {
                    actions.push(create(set, ordinal, &revision));
                    is_stable = false;
                }
                Some(pod) if !is_pod_active(pod) => {
                    if !is_terminating(pod) {
                        actions.push(Action::delete_pod(pod, false));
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
                actions.push(Action::delete_pod(pod, false));
            }
            if surplus.is_empty() && text(set, "/spec/updateStrategy/type") != "OnDelete" {
                // Replace one outdated pod at a time, from the highest ordinal.
                let outdated = (0..desired)
                    .rev()
                    .filter_map(find)
                    .find(|pod| revision_of(pod) != revision);
                if let Some(pod) = outdated.filter(|pod| !is_terminating(pod)) {
                    actions.push(Action::delete_pod(pod, false));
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

fn create(set: &Value, ordinal: i64, revision: &str) -> Action {
    let pod_name = format!("{}-{ordinal}", name(set));
    let mut pod = owned::pod("apps/v1", "StatefulSet", set, &pod_name);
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
            let claimed = json!({"claimName": format!("{claim}-{pod_name}")});
            volumes.push(json!({"name": claim, "persistentVolumeClaim": claimed}));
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
    push_status(set, &STATEFUL_SETS, status, actions);
}
