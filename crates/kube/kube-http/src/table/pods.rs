//! The Table cells of a pod.

use jiff::Timestamp;
use machinery::json::{items, list, text};
use machinery::status_column::{condition, is_initializing, is_sidecar};
use serde_json::Value;

use super::age::since;

/// `READY`: ready and total containers.
pub fn ready_cell(pod: &Value) -> String {
    let sidecars = items(&pod["spec"]["initContainers"])
        .filter(|container| container["restartPolicy"] == "Always")
        .count();
    let total = list(&pod["spec"]["containers"]).len() + sidecars;
    let ready_containers = items(&pod["status"]["containerStatuses"])
        .filter(|status| status["ready"] == true && !status["state"]["running"].is_null())
        .count();
    let ready_sidecars = items(&pod["status"]["initContainerStatuses"])
        .filter(|status| status["ready"] == true && is_sidecar(pod, &status["name"]))
        .count();
    format!("{}/{total}", ready_containers + ready_sidecars)
}

/// Returns the restarts that kubectl counts, and the time of the last one.
pub fn restarts(pod: &Value) -> (i64, Option<&str>) {
    let init = list(&pod["status"]["initContainerStatuses"]);
    let init_only = is_initializing(pod);
    let counted = init
        .iter()
        .filter(|status| init_only || is_sidecar(pod, &status["name"]))
        .chain(list(&pod["status"]["containerStatuses"]));
    let mut count: i64 = 0;
    let mut last: Option<&str> = None;
    for status in counted {
        count = count.saturating_add(status["restartCount"].as_i64().unwrap_or(0));
        let finished = status["lastState"]["terminated"]["finishedAt"].as_str();
        last = last.max(finished);
    }
    (count, last)
}

/// `RESTARTS`, with the time since the last one.
pub(super) fn restarts_cell(pod: &Value, now: Timestamp) -> String {
    let (count, last) = restarts(pod);
    match last {
        Some(time) if count > 0 => format!("{count} ({} ago)", since(time, now)),
        _ => count.to_string(),
    }
}

/// `READINESS GATES`: passed and total gates.
pub(super) fn readiness_gates_cell(pod: &Value) -> String {
    let gates = list(&pod["spec"]["readinessGates"]);
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    let passed = gates
        .iter()
        .filter(|gate| {
            condition(pod, text(&gate["conditionType"]))
                .is_some_and(|condition| condition["status"] == "True")
        })
        .count();
    format!("{passed}/{}", gates.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn prints_ready_status_and_restarts() {
        let pod = |status: Value| json!({"spec": {"containers": [{"name": "a"}], "initContainers": [{"name": "i"}]}, "status": status});
        let check = |pod: Value, expected: &str| {
            let actual = format!(
                "{} {} {}",
                ready_cell(&pod),
                machinery::status_column::pod_status(&pod),
                restarts_cell(&pod, Timestamp::UNIX_EPOCH)
            );
            assert_eq!(actual, expected);
        };
        check(pod(json!({"phase": "Pending"})), "0/1 Pending 0");
        check(
            pod(json!({"phase": "Running", "containerStatuses": [
                {"name": "a", "ready": true, "restartCount": 2, "state": {"running": {}}}]})),
            "1/1 Running 2",
        );
        check(
            pod(
                json!({"phase": "Running", "containerStatuses": [{"name": "a", "ready": false, "restartCount": 1,
                "lastState": {"terminated": {"finishedAt": "1969-12-31T23:59:00Z"}},
                "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}),
            ),
            "0/1 CrashLoopBackOff 1 (60s ago)",
        );
        check(
            pod(
                json!({"phase": "Pending", "initContainerStatuses": [{"name": "i", "state": {"running": {}}}]}),
            ),
            "0/1 Init:0/1 0",
        );
        check(
            pod(
                json!({"phase": "Failed", "containerStatuses": [{"name": "a", "state": {"terminated": {"exitCode": 3}}}]}),
            ),
            "0/1 ExitCode:3 0",
        );
        for (initialized, expected) in [("False", "0/1 Init:Error 0"), ("True", "0/1 OOMKilled 0")] {
            let terminated = |reason| json!([{"state": {"terminated": {"exitCode": 1, "reason": reason}}}]);
            let status = json!({
                "phase": "Running", "conditions": [{"type": "Initialized", "status": initialized}],
                "initContainerStatuses": terminated("Error"), "containerStatuses": terminated("OOMKilled"),
            });
            check(pod(status), expected);
        }
        let mut terminating = pod(json!({"phase": "Running"}));
        terminating["metadata"] = json!({"deletionTimestamp": "t"});
        check(terminating, "0/1 Terminating 0");
    }
}
