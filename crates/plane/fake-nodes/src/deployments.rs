//! The Deployment controller: one ReplicaSet per template, and rollouts between them.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned_objects;
use crate::replicasets::patch_status_if_changed;
use crate::snapshot::{
    DEPLOYMENTS, REPLICA_SETS, Snapshot, by_controller, is_terminating, name, namespace, number, text, uid,
};

const HASH_LABEL: &str = "pod-template-hash";
/// The revision annotation, which `kubectl rollout history` and `undo` use.
const REVISION: &str = "deployment.kubernetes.io/revision";

pub(crate) fn plan(snapshot: &Snapshot, now: &str, actions: &mut Vec<Action>) {
    let mut all_sets = by_controller(&snapshot.replica_sets);
    for deployment in snapshot
        .deployments
        .iter()
        .filter(|deployment| !is_terminating(deployment))
    {
        let sets = all_sets.remove(uid(deployment)).unwrap_or_default();
        let hash = owned_objects::encode_hash(owned_objects::hash(&deployment["spec"]["template"], ""), 10);
        let desired = number(deployment, "/spec/replicas").unwrap_or(1);
        let current = sets.iter().copied().find(|set| template_hash(set) == hash);
        let old_sets: Vec<&Value> = sets
            .iter()
            .copied()
            .filter(|set| template_hash(set) != hash)
            .collect();
        let max_old_revision = old_sets.iter().map(|set| revision(set)).max().unwrap_or(0);
        let latest_revision = match current.map(revision) {
            Some(current) if current > max_old_revision => current,
            Some(_) | None => max_old_revision + 1,
        };
        if current.is_none() {
            let initial_replicas = if old_sets.is_empty() {
                desired
            } else {
                max_surge(deployment, desired).min(desired)
            };
            actions.push(Action::Create {
                resource: &REPLICA_SETS,
                namespace: Some(namespace(deployment).to_owned()),
                object: replica_set(deployment, &hash, initial_replicas, latest_revision),
            });
        }
        // The Deployment's revision is updated once its ReplicaSet exists.
        for (object, resource) in current
            .into_iter()
            .flat_map(|set| [(set, &REPLICA_SETS), (&**deployment, &DEPLOYMENTS)])
            .filter(|(object, _)| revision(object) != latest_revision)
        {
            actions.push(Action::Patch {
                resource,
                namespace: Some(namespace(object).to_owned()),
                name: name(object).to_owned(),
                subresource: None,
                patch: json!({"metadata": {"annotations": {REVISION: latest_revision.to_string()}}}),
            });
        }
        if let Some(current) = current {
            plan_rollout(deployment, current, &old_sets, desired, actions);
            actions.extend(expired(deployment, old_sets));
        }
        update_status(deployment, &sets, current, desired, now, actions);
    }
}

/// Deletes the old ReplicaSets beyond `revisionHistoryLimit`, once they have no pods.
fn expired(deployment: &Value, mut old_sets: Vec<&Value>) -> impl Iterator<Item = Action> {
    let limit = number(deployment, "/spec/revisionHistoryLimit").unwrap_or(10);
    old_sets.sort_by_key(|set| std::cmp::Reverse(revision(set)));
    let is_empty = |set: &&Value| {
        number(set, "/spec/replicas") == Some(0) && number(set, "/status/replicas").unwrap_or(0) == 0
    };
    let beyond = old_sets.into_iter().skip(limit.try_into().unwrap_or(0));
    beyond.filter(is_empty).map(|set| Action::Delete {
        resource: &REPLICA_SETS,
        namespace: namespace(set).to_owned(),
        name: name(set).to_owned(),
        uid: uid(set).to_owned(),
        immediate: true,
    })
}

fn template_hash(set: &Value) -> &str {
    text(set, "/metadata/labels/pod-template-hash")
}

/// An object's revision; 0 if it has none yet.
fn revision(object: &Value) -> i64 {
    object["metadata"]["annotations"][REVISION]
        .as_str()
        .and_then(|revision| revision.parse().ok())
        .unwrap_or(0)
}

fn replica_set(deployment: &Value, hash: &str, replicas: i64, revision: i64) -> Value {
    let mut template = deployment["spec"]["template"].clone();
    template["metadata"]["labels"][HASH_LABEL] = json!(hash);
    let mut selector = deployment["spec"]["selector"].clone();
    selector["matchLabels"][HASH_LABEL] = json!(hash);
    let labels = template["metadata"]["labels"].clone();
    json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {
            "name": format!("{}-{hash}", name(deployment)), "namespace": namespace(deployment), "labels": labels,
            "annotations": {
                "deployment.kubernetes.io/desired-replicas": replicas.to_string(),
                REVISION: revision.to_string(),
            },
            "ownerReferences": [owned_objects::owner_reference("apps/v1", "Deployment", deployment)],
        },
        "spec": {"replicas": replicas, "selector": selector, "template": template},
    })
}

/// `maxSurge` or `maxUnavailable` as a number: percentages round up for the first, down for the second.
fn rollout_limit(deployment: &Value, field: &str, desired: i64, round_up: bool) -> i64 {
    match deployment.pointer(&format!("/spec/strategy/rollingUpdate/{field}")) {
        Some(Value::Number(number)) => number.as_i64().unwrap_or(0),
        Some(Value::String(percent)) => {
            let percentage: i64 = percent.trim_end_matches('%').parse().unwrap_or(25);
            if round_up {
                (desired * percentage + 99) / 100
            } else {
                desired * percentage / 100
            }
        }
        _ => {
            if round_up {
                (desired + 3) / 4
            } else {
                desired / 4
            }
        }
    }
}

fn max_surge(deployment: &Value, desired: i64) -> i64 {
    rollout_limit(deployment, "maxSurge", desired, true)
}

fn plan_rollout(
    deployment: &Value,
    current: &Value,
    old_sets: &[&Value],
    desired: i64,
    actions: &mut Vec<Action>,
) {
    let replicas = |set: &Value| number(set, "/spec/replicas").unwrap_or(1);
    // Cap the available count at the desired replicas. A ReplicaSet that was just scaled down still reports the pods
    // that are about to be deleted.
    let available = |set: &Value| {
        number(set, "/status/availableReplicas")
            .unwrap_or(0)
            .min(replicas(set))
    };
    let recreate = text(deployment, "/spec/strategy/type") == "Recreate";
    let old_desired_replicas: i64 = old_sets.iter().map(|set| replicas(set)).sum();
    let old_pods: i64 = old_sets
        .iter()
        .map(|set| number(set, "/status/replicas").unwrap_or(0))
        .sum();
    let (max_total, min_available) = if recreate {
        (if old_pods == 0 { desired } else { 0 }, 0)
    } else {
        let unavailable = rollout_limit(deployment, "maxUnavailable", desired, false);
        let surge = max_surge(deployment, desired);
        let unavailable = if surge == 0 {
            unavailable.max(1)
        } else {
            unavailable
        };
        (desired + surge, desired - unavailable)
    };
    let new_replicas = if old_desired_replicas == 0 {
        desired
    } else {
        (max_total - old_desired_replicas).clamp(replicas(current).min(desired), desired)
    };
    if new_replicas != replicas(current) {
        actions.push(scale(current, new_replicas));
    }
    // The number of available old pods that may be removed. In a rolling update, these are the pods above
    // `min_available`. Unavailable old pods are always removed, and do not count against this number.
    let mut removable = if recreate {
        old_desired_replicas
    } else {
        available(current) + old_sets.iter().map(|set| available(set)).sum::<i64>() - min_available
    };
    for set in old_sets {
        let unhealthy = (replicas(set) - available(set)).max(0);
        let healthy_to_remove = removable.clamp(0, replicas(set) - unhealthy);
        let to_remove = unhealthy + healthy_to_remove;
        removable -= healthy_to_remove;
        if to_remove > 0 {
            actions.push(scale(set, replicas(set) - to_remove));
        }
    }
}

fn scale(set: &Value, replicas: i64) -> Action {
    Action::Patch {
        resource: &REPLICA_SETS,
        namespace: Some(namespace(set).to_owned()),
        name: name(set).to_owned(),
        subresource: None,
        patch: json!({"spec": {"replicas": replicas}}),
    }
}

fn update_status(
    deployment: &Value,
    sets: &[&Value],
    current: Option<&Value>,
    desired: i64,
    now: &str,
    actions: &mut Vec<Action>,
) {
    let sum = |field: &str| -> i64 {
        sets.iter()
            .map(|set| number(set, &format!("/status/{field}")).unwrap_or(0))
            .sum()
    };
    let (replicas, ready, available) = (sum("replicas"), sum("readyReplicas"), sum("availableReplicas"));
    let updated = current
        .and_then(|set| number(set, "/status/replicas"))
        .unwrap_or(0);
    let min_available = desired - rollout_limit(deployment, "maxUnavailable", desired, false);
    let complete = updated == desired && replicas == desired && available == desired;
    let conditions = json!([
        condition(
            deployment,
            "Available",
            available >= min_available,
            ["MinimumReplicasAvailable", "MinimumReplicasUnavailable"],
            [
                "Deployment has minimum availability.",
                "Deployment does not have minimum availability."
            ],
            now
        ),
        condition(
            deployment,
            "Progressing",
            true,
            [if complete {
                "NewReplicaSetAvailable"
            } else {
                "ReplicaSetUpdated"
            }; 2],
            [if complete {
                "ReplicaSet has successfully progressed."
            } else {
                "ReplicaSet is progressing."
            }; 2],
            now
        ),
    ]);
    let status = json!({
        "observedGeneration": deployment.pointer("/metadata/generation").cloned().unwrap_or(json!(1)),
        "replicas": replicas, "updatedReplicas": updated, "readyReplicas": ready, "availableReplicas": available,
        "unavailableReplicas": (desired - available).max(0), "conditions": conditions,
    });
    patch_status_if_changed(deployment, &DEPLOYMENTS, status, actions);
}

/// Builds a condition. `reasons` and `messages` hold the text for `True`, then for `False`.
fn condition(
    object: &Value,
    kind: &str,
    is_true: bool,
    reasons: [&str; 2],
    messages: [&str; 2],
    now: &str,
) -> Value {
    let status = if is_true { "True" } else { "False" };
    let index = usize::from(!is_true);
    let existing = crate::snapshot::condition(object, kind);
    if let Some(existing) = existing
        && existing["status"] == status
        && existing["reason"] == reasons[index]
    {
        return existing.clone();
    }
    let transition = existing
        .filter(|existing| existing["status"] == status)
        .map_or(json!(now), |existing| existing["lastTransitionTime"].clone());
    json!({
        "type": kind, "status": status, "reason": reasons[index], "message": messages[index],
        "lastUpdateTime": now, "lastTransitionTime": transition,
    })
}
