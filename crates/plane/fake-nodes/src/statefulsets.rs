//! The StatefulSet controller: creates pods and their PVCs in ordinal order, and deletes pods in reverse.
//!
//! It deletes no PVC. The retention policy sets their owner references, and the garbage collector acts on those.

use std::collections::BTreeMap;

use machinery::json::{entries, items};
use machinery::meta;
use serde_json::{Value, json};

use crate::action::Action;
use crate::plan::PodQuota;
use crate::replicasets::patch_status_if_changed;
use crate::snapshot::{
    CLAIMS, PODS, STATEFUL_SETS, Snapshot, controlled_by, is_pod_active, is_pod_ready, is_terminating, name,
    namespace, number, text, uid,
};
use crate::{claims, owned_objects};

const REVISION_LABEL: &str = "controller-revision-hash";

/// PVCs by namespace and name.
type ClaimIndex<'a> = BTreeMap<(&'a str, &'a str), &'a Value>;

/// The state of a pod's PVCs, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClaimState {
    Ready,
    /// One is missing or is being deleted, so the pod cannot be created yet.
    Unavailable,
    /// One's owner references are being changed to follow the retention policy.
    ChangingOwner,
}

pub(crate) fn plan(snapshot: &Snapshot, quota: &mut PodQuota, actions: &mut Vec<Action>) {
    let claims = snapshot.claims.iter();
    let claims: ClaimIndex<'_> = claims
        .map(|claim| ((namespace(claim), name(claim)), &**claim))
        .collect();
    for set in snapshot.stateful_sets.iter().filter(|set| !is_terminating(set)) {
        let revision = format!(
            "{}-{}",
            name(set),
            owned_objects::encode_hash(owned_objects::hash(&set["spec"]["template"], ""), 10)
        );
        let desired = number(set, "/spec/replicas").unwrap_or(1).max(0);
        let parallel = text(set, "/spec/podManagementPolicy") == "Parallel";
        let pods = controlled_by(&snapshot.pods, set);
        let states = pods
            .iter()
            .map(|pod| reconcile_claims(set, pod, &claims, actions));
        let mut claim_state = states.fold(ClaimState::Ready, Ord::max);
        if claim_state == ClaimState::ChangingOwner {
            // Writes are concurrent and may fail, so a pod is deleted only after its PVCs have the right owner.
            continue;
        }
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
                    let pod = new_pod(set, ordinal, &revision);
                    let state = reconcile_claims(set, &pod, &claims, actions);
                    claim_state = claim_state.max(state);
                    if state == ClaimState::Ready {
                        actions.push(Action::Create {
                            resource: &PODS,
                            namespace: Some(namespace(set).to_owned()),
                            object: pod,
                        });
                    }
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
        // Clients take `observedGeneration` to mean that the retention policy is in effect.
        if claim_state != ClaimState::ChangingOwner {
            update_status(set, &pods, &revision, actions);
        }
    }
}

fn ordinal(set: &Value, pod: &Value) -> Option<i64> {
    name(pod).strip_prefix(name(set))?.strip_prefix('-')?.parse().ok()
}

fn revision_of(pod: &Value) -> &str {
    text(pod, "/metadata/labels/controller-revision-hash")
}

fn new_pod(set: &Value, ordinal: i64, revision: &str) -> Value {
    let pod_name = format!("{}-{ordinal}", name(set));
    let mut pod = owned_objects::pod_from_template("apps/v1", "StatefulSet", set, &pod_name);
    pod["metadata"]["labels"][REVISION_LABEL] = json!(revision);
    pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"] = json!(pod_name);
    pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"] = json!(ordinal.to_string());
    pod["spec"]["hostname"] = json!(pod_name);
    mount_claims(set, &pod_name, &mut pod);
    pod
}

/// Creates the missing PVCs of an existing or planned pod, and applies the retention policy to the others.
fn reconcile_claims(
    set: &Value,
    pod: &Value,
    claims: &ClaimIndex<'_>,
    actions: &mut Vec<Action>,
) -> ClaimState {
    let policy = &set["spec"]["persistentVolumeClaimRetentionPolicy"];
    let is_surplus = ordinal(set, pod) >= Some(number(set, "/spec/replicas").unwrap_or(1));
    let owner = if is_surplus && policy["whenScaled"] == "Delete" {
        Some(owned_objects::owner_reference("v1", "Pod", pod))
    } else {
        (policy["whenDeleted"] == "Delete")
            .then(|| owned_objects::owner_reference("apps/v1", "StatefulSet", set))
    };
    let mut state = ClaimState::Ready;
    for template in items(&set["spec"]["volumeClaimTemplates"]) {
        let claim_name = format!("{}-{}", name(template), name(pod));
        let Some(claim) = claims.get(&(namespace(set), claim_name.as_str())) else {
            if !is_surplus && is_pod_active(pod) {
                actions.push(create_claim(set, template, &claim_name, owner.as_ref()));
            }
            state = state.max(ClaimState::Unavailable);
            continue;
        };
        let current = &claim["metadata"]["ownerReferences"];
        let is_ours = |reference: &Value| reference["uid"] == uid(set) || reference["uid"] == uid(pod);
        let mut references: Vec<&Value> = items(current).filter(|reference| !is_ours(reference)).collect();
        // The garbage collector is about to delete a PVC that belongs to an earlier pod of this name.
        let is_stale = references
            .iter()
            .any(|other| other["kind"] == "Pod" && other["name"] == name(pod));
        if is_stale || is_terminating(claim) {
            state = state.max(ClaimState::Unavailable);
            continue;
        }
        if !references.iter().any(|other| other["controller"] == true) {
            references.extend(&owner);
        }
        if !items(current).eq(references.iter().copied()) {
            actions.push(claims::patch_metadata(
                claim,
                "ownerReferences",
                json!(references),
            ));
            state = ClaimState::ChangingOwner;
        }
    }
    state
}

fn create_claim(set: &Value, template: &Value, claim_name: &str, owner: Option<&Value>) -> Action {
    let mut claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": template["metadata"], "spec": template["spec"],
    });
    meta::set_text(&mut claim, "name", claim_name);
    meta::set_text(&mut claim, "namespace", namespace(set));
    meta::add_finalizer(&mut claim, claims::FINALIZER);
    for (key, value) in entries(&set["spec"]["selector"]["matchLabels"]) {
        meta::ensure_labels(&mut claim).insert(key.to_owned(), value.clone());
    }
    if let Some(owner) = owner {
        claim["metadata"]["ownerReferences"] = json!([owner]);
    }
    Action::Create {
        resource: &CLAIMS,
        namespace: Some(namespace(set).to_owned()),
        object: claim,
    }
}

/// Adds a pod's PVCs to its volumes, replacing template volumes of the same name.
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
