//! The simulated kubelet: starts, terminates and deletes pods.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::action::Action;
use crate::behaviour::{self, Behaviour, Failure};
use crate::owned_objects;
use crate::plan::Timers;
use crate::snapshot::{
    PODS, Snapshot, condition, containers, is_pod_ready, is_terminating, name, namespace, text, time, uid,
};

pub(crate) fn plan(snapshot: &Snapshot, timers: &mut Timers, actions: &mut Vec<Action>) {
    for pod in &snapshot.pods {
        let node = text(pod, "/spec/nodeName");
        if is_terminating(pod) {
            // End the grace period at once: simulated containers stop immediately, and a deleted node has no running
            // containers. Finalizers may still keep the pod from being removed.
            if pod["metadata"]["deletionGracePeriodSeconds"] != 0 {
                actions.push(Action::force_delete_pod(pod));
            }
            continue;
        }
        if !snapshot.nodes.iter().any(|candidate| name(candidate) == node) {
            continue;
        }
        if let Some(status) = next_status(pod, timers) {
            actions.push(Action::Patch {
                resource: &PODS,
                namespace: Some(namespace(pod).to_owned()),
                name: name(pod).to_owned(),
                subresource: Some("status"),
                patch: json!({"status": status}),
            });
        }
    }
}

/// Returns the pod's next status, or `None` if no transition is due yet.
fn next_status(pod: &Value, timers: &mut Timers) -> Option<Value> {
    let behaviour = Behaviour::from_pod(pod);
    match text(pod, "/status/phase") {
        "Succeeded" | "Failed" => None,
        "Running" => {
            let exit_after = behaviour.exit_after.filter(|_| is_pod_ready(pod))?;
            let started = condition(pod, "Ready").and_then(|ready| time(ready, "/lastTransitionTime"))?;
            if !timers.has_elapsed(started, exit_after) {
                return None;
            }
            Some(if behaviour.restarts {
                back_off_status(pod, behaviour.exit_code, timers.now)
            } else {
                exited_status(pod, behaviour.exit_code, timers.now)
            })
        }
        _ => {
            let Some(start_time) = time(pod, "/status/startTime") else {
                // Acknowledge the pod. Its start delay counts from now.
                return Some(json!({
                    "phase": "Pending", "startTime": timers.now.to_string(),
                    "hostIP": "198.18.0.1", "conditions": [new_condition("PodScheduled", true, "", timers.now)],
                }));
            };
            if !timers.has_elapsed(start_time, behaviour.start_after) {
                return None;
            }
            match behaviour.fail {
                None => Some(running_status(pod, true, timers.now)),
                Some(Failure::NotReady) => Some(running_status(pod, false, timers.now)),
                Some(Failure::CrashLoopBackOff) => waiting_status(pod, "CrashLoopBackOff", timers.now),
                Some(Failure::ImagePullBackOff) => waiting_status(pod, "ImagePullBackOff", timers.now),
                Some(Failure::ImageNotFound) => waiting_status(pod, "ErrImagePull", timers.now),
                Some(Failure::StartError) => Some(exited_status(pod, 128, timers.now)),
            }
        }
    }
}

pub(crate) fn new_condition(kind: &str, is_true: bool, reason: &str, now: Timestamp) -> Value {
    let mut condition = json!({
        "type": kind, "status": if is_true { "True" } else { "False" }, "lastTransitionTime": format_time(now),
    });
    if !reason.is_empty() {
        condition["reason"] = json!(reason);
    }
    condition
}

fn conditions(is_ready: bool, reason: &str, now: Timestamp) -> Value {
    json!([
        new_condition("PodReadyToStartContainers", true, "", now),
        new_condition("Initialized", true, "", now),
        new_condition("Ready", is_ready, reason, now),
        new_condition("ContainersReady", is_ready, reason, now),
        new_condition("PodScheduled", true, "", now),
    ])
}

/// Kubernetes' `Time` has whole seconds.
pub(crate) fn format_time(now: Timestamp) -> String {
    now.round(jiff::Unit::Second).unwrap_or(now).to_string()
}

fn container_statuses(pod: &Value, status: impl Fn(&Value) -> Value) -> Value {
    containers(pod)
        .map(|container| {
            let mut entry = status(container);
            entry["name"] = container["name"].clone();
            entry["image"] = container["image"].clone();
            entry["imageID"] = json!("simulated");
            if behaviour::is_missing(container) {
                let message = format!(
                    "failed to resolve image: {}: not found",
                    text(container, "/image")
                );
                entry["imageID"] = json!("");
                entry["state"] = json!({"waiting": {"reason": "ErrImagePull", "message": message}});
            }
            entry
        })
        .collect()
}

fn running_status(pod: &Value, is_ready: bool, now: Timestamp) -> Value {
    let hash = owned_objects::hash(&json!(uid(pod)), "ip");
    let address = format!("198.19.{}.{}", (hash >> 8) % 256, hash % 254 + 1);
    json!({
        "phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
        "conditions": conditions(is_ready, if is_ready { "" } else { "ContainersNotReady" }, now),
        "containerStatuses": container_statuses(pod, |container| json!({
            "ready": is_ready, "started": true, "restartCount": 0,
            "containerID": format!("simulated://{:016x}", owned_objects::hash(&container["name"], uid(pod))),
            "state": {"running": {"startedAt": format_time(now)}},
        })),
    })
}

/// Returns a waiting status, or `None` if the pod is in that state already.
fn waiting_status(pod: &Value, reason: &str, now: Timestamp) -> Option<Value> {
    if text(pod, "/status/containerStatuses/0/state/waiting/reason") == reason {
        return None;
    }
    Some(json!({
        "phase": "Pending",
        "conditions": conditions(false, "ContainersNotReady", now),
        "containerStatuses": container_statuses(pod, |_| json!({
            "ready": false, "started": false, "restartCount": 0, "state": {"waiting": {"reason": reason}},
        })),
    }))
}

fn exited_status(pod: &Value, exit_code: i32, now: Timestamp) -> Value {
    json!({
        "phase": if exit_code == 0 { "Succeeded" } else { "Failed" },
        "conditions": conditions(false, "PodCompleted", now),
        "containerStatuses": container_statuses(pod, |_| json!({
            "ready": false, "started": false, "restartCount": 0,
            "state": {"terminated": terminated_state(pod, exit_code, now)},
        })),
    })
}

/// The status of a pod whose containers exited and await a restart. It stays in back-off forever.
fn back_off_status(pod: &Value, exit_code: i32, now: Timestamp) -> Value {
    json!({
        "phase": "Running",
        "conditions": conditions(false, "ContainersNotReady", now),
        "containerStatuses": container_statuses(pod, |_| json!({
            "ready": false, "started": false, "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": terminated_state(pod, exit_code, now)},
        })),
    })
}

fn terminated_state(pod: &Value, exit_code: i32, now: Timestamp) -> Value {
    const STARTED: &str = "/status/containerStatuses/0/state/running/startedAt";
    let mut state = json!({
        "exitCode": exit_code, "reason": if exit_code == 0 { "Completed" } else { "Error" },
        "finishedAt": format_time(now),
    });
    // Another status writer may have omitted the start time, and the server requires a valid timestamp.
    if time(pod, STARTED).is_some() {
        state["startedAt"] = json!(text(pod, STARTED));
    }
    state
}
