//! The STATUS column of `kubectl get`, for kinds where it is computed.

use serde_json::Value;

pub use crate::conditions::condition;
use crate::json::{items, list, text};

pub fn node_status(object: &Value) -> String {
    let ready = match condition(object, "Ready").map(|condition| text(&condition["status"])) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    if object["spec"]["unschedulable"] == true {
        format!("{ready},SchedulingDisabled")
    } else {
        ready.to_owned()
    }
}

pub fn job_status(job: &Value) -> &'static str {
    let is_true = |kind: &&str| condition(job, kind).is_some_and(|condition| condition["status"] == "True");
    let deleting = (!job["metadata"]["deletionTimestamp"].is_null()).then_some("Terminating");
    let finished = ["Complete", "Failed"].into_iter().find(is_true);
    let true_condition = ["Suspended", "FailureTarget", "SuccessCriteriaMet"]
        .into_iter()
        .find(is_true);
    finished.or(deleting).or(true_condition).unwrap_or("Running")
}

/// Returns whether the named init container is a sidecar.
pub fn is_sidecar(pod: &Value, name: &Value) -> bool {
    items(&pod["spec"]["initContainers"])
        .any(|container| container["name"] == *name && container["restartPolicy"] == "Always")
}

pub fn pod_status(pod: &Value) -> String {
    let status = &pod["status"];
    let phase = text(&status["phase"]);
    let mut reason = match text(&status["reason"]) {
        "" => phase.to_owned(),
        reason => reason.to_owned(),
    };
    let gated =
        condition(pod, "PodScheduled").is_some_and(|condition| condition["reason"] == "SchedulingGated");
    if gated {
        reason = "SchedulingGated".to_owned();
    }
    reason = init_reason(pod).unwrap_or(reason);
    if !is_initializing(pod) {
        apply_container_reason(pod, &mut reason);
    }
    if pod["metadata"]["deletionTimestamp"].is_null() {
        reason
    } else if status["reason"] == "NodeLost" {
        "Unknown".to_owned()
    } else if matches!(phase, "Succeeded" | "Failed") {
        reason
    } else {
        "Terminating".to_owned()
    }
}

fn termination_reason(terminated: &Value) -> String {
    match (
        text(&terminated["reason"]),
        terminated["signal"].as_i64().unwrap_or(0),
    ) {
        ("", 0) => format!("ExitCode:{}", terminated["exitCode"].as_i64().unwrap_or(0)),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

/// Whether the pod still waits for an init container. A sidecar that fails after initialization does not count.
pub fn is_initializing(pod: &Value) -> bool {
    init_reason(pod).is_some() && condition(pod, "Initialized").is_none_or(|it| it["status"] != "True")
}

/// The state of the first init container that has not completed.
fn init_reason(pod: &Value) -> Option<String> {
    let total = list(&pod["spec"]["initContainers"]).len();
    for (index, status) in items(&pod["status"]["initContainerStatuses"]).enumerate() {
        let state = &status["state"];
        let terminated = &state["terminated"];
        if terminated["exitCode"] == 0 {
            continue;
        }
        if is_sidecar(pod, &status["name"]) && status["started"] == true {
            continue;
        }
        let waiting = text(&state["waiting"]["reason"]);
        return Some(if terminated.is_object() {
            format!("Init:{}", termination_reason(terminated))
        } else if !waiting.is_empty() && waiting != "PodInitializing" {
            format!("Init:{waiting}")
        } else {
            format!("Init:{index}/{total}")
        });
    }
    None
}

fn apply_container_reason(pod: &Value, reason: &mut String) {
    let mut running = false;
    for status in items(&pod["status"]["containerStatuses"]).rev() {
        let state = &status["state"];
        let waiting = text(&state["waiting"]["reason"]);
        if !waiting.is_empty() {
            waiting.clone_into(reason);
        } else if state["terminated"].is_object() {
            *reason = termination_reason(&state["terminated"]);
        } else if status["ready"] == true && state["running"].is_object() {
            running = true;
        }
    }
    if reason == "Completed" && running {
        let ready = condition(pod, "Ready").is_some_and(|condition| condition["status"] == "True");
        *reason = if ready { "Running" } else { "NotReady" }.to_owned();
    }
}
