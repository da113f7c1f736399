//! Whether an object without replicas is healthy, judged by its status alone.

use machinery::resource;
use serde_json::Value;

use super::jobs;
use crate::feed::Feed;

/// Returns why an object is unavailable, or `None` if it is available or its status is inconclusive.
/// `by_kstatus` judges a custom object as Flux does.
pub(super) fn problem(feed: &Feed, status: &Value, by_kstatus: bool) -> Option<String> {
    let phase = status["phase"].as_str().unwrap_or_default();
    let (group, _) = resource::split_api_version(&feed.api_version);
    match (group, feed.kind.as_str(), phase) {
        // A Pending claim may wait for its first consumer, and that consumer is unavailable while it is unbound.
        ("", "PersistentVolumeClaim", "Lost")
        | ("", "PersistentVolume", "Failed")
        | ("", "Namespace", "Terminating")
        | ("", "Pod", "Failed") => Some(format!("is {phase}{}", cause(status))),
        ("", "Pod", "" | "Succeeded") => None,
        ("", "Pod", _) => pod(status),
        ("batch", "Job", _) => job(status),
        ("apiregistration.k8s.io", "APIService", _) => require_true(status, "Available"),
        ("apiextensions.k8s.io", "CustomResourceDefinition", _) => {
            require_true_if_present(status, "NamesAccepted").or_else(|| require_true(status, "Established"))
        }
        _ if by_kstatus => require_true_if_present(status, "Ready").or_else(|| {
            ["Stalled", "Reconciling"]
                .into_iter()
                .find_map(|kind| Some(format!("is {kind}{}", cause(with_status(status, kind, "True")?))))
        }),
        _ => {
            require_true_if_present(status, "Ready").or_else(|| require_true_if_present(status, "Available"))
        }
    }
}

/// Returns the cause of missing replicas from a workload's conditions, with a leading colon, or an empty string.
pub(super) fn workload_cause(status: &Value) -> String {
    let failure = with_status(status, "ReplicaFailure", "True");
    let failure = failure.or_else(|| with_status(status, "Progressing", "False"));
    failure.map(cause).unwrap_or_default()
}

fn pod(status: &Value) -> Option<String> {
    let unready = require_true(status, "Ready")?;
    let lists = ["initContainerStatuses", "containerStatuses"].map(|list| status[list].as_array());
    let waiting = lists.into_iter().flatten().flatten().find_map(|container| {
        let (name, reason) = (
            &container["name"],
            container["state"]["waiting"]["reason"].as_str()?,
        );
        Some(format!("has container {name} waiting: {reason}"))
    });
    Some(
        waiting
            .or_else(|| require_true_if_present(status, "PodScheduled"))
            .unwrap_or(unready),
    )
}

pub(super) fn job_failure(status: &Value) -> Option<String> {
    let is_true = |kind: &str| with_status(status, kind, "True");
    let failed = is_true("Failed").or_else(|| is_true("FailureTarget"))?;
    Some(format!("failed{}", cause(failed)))
}

/// A Job is available from its first pod on, unless it fails. One that runs for each revision must complete. A suspended Job
/// is in its desired state.
fn job(status: &Value) -> Option<String> {
    if jobs::is_failure_job(status) {
        return None;
    }
    if let Some(failure) = job_failure(status).or_else(|| jobs::failure(status)) {
        return Some(failure);
    }
    let has = |field: &str| status[field].as_i64().is_some_and(|count| count > 0);
    if jobs::is_done(status) {
        return None;
    }
    if has("active") || has("succeeded") {
        return status
            .get(fleet_api::run::RUN)
            .map(|_| "has not completed".to_owned());
    }
    Some(
        if has("failed") {
            "has only failed pods"
        } else {
            "has not started"
        }
        .to_owned(),
    )
}

/// Returns a problem unless the condition is present and `True`.
fn require_true(status: &Value, kind: &str) -> Option<String> {
    match condition(status, kind) {
        Some(_) => require_true_if_present(status, kind),
        None => Some(format!("is not {kind} yet")),
    }
}

/// Returns a problem if the condition is present and not `True`.
pub(super) fn require_true_if_present(status: &Value, kind: &str) -> Option<String> {
    let condition = condition(status, kind)?;
    let value = condition["status"].as_str().filter(|value| *value != "True")?;
    Some(format!("has {kind}={value}{}", cause(condition)))
}

/// Returns the condition of a type if it has this status.
pub(super) fn with_status<'a>(status: &'a Value, kind: &str, value: &str) -> Option<&'a Value> {
    condition(status, kind).filter(|condition| condition["status"] == value)
}

pub(super) fn condition<'a>(status: &'a Value, kind: &str) -> Option<&'a Value> {
    status["conditions"]
        .as_array()?
        .iter()
        .find(|it| it["type"] == kind)
}

/// Returns the reason and message of a condition or status, each with a leading colon.
fn cause(source: &Value) -> String {
    let texts = ["reason", "message"].map(|field| source[field].as_str().filter(|text| !text.is_empty()));
    texts
        .into_iter()
        .flatten()
        .flat_map(|text| [": ", text])
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn describes_the_problem_of_each_kind() {
        let has = |kind: &str, status: &str| json!({"conditions": [{"type": kind, "status": status, "reason": "Why"}]});
        let phase = |phase: &str| json!({"phase": phase});
        let running =
            |ready: &str| json!({"phase": "Running", "conditions": has("Ready", ready)["conditions"]});
        let crashing = json!({"phase": "Running", "containerStatuses": [
            {"name": "app", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]});
        let unscheduled =
            json!({"phase": "Pending", "conditions": has("PodScheduled", "False")["conditions"]});
        let expired = json!({"conditions": [{"type": "Ready", "status": "False", "reason": "Expired", "message": "in May"}]});
        let (claim, pod, job) = (
            ("v1", "PersistentVolumeClaim"),
            ("v1", "Pod"),
            ("batch/v1", "Job"),
        );
        let api = ("apiregistration.k8s.io/v1", "APIService");
        let crd = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");
        let custom = ("example.com/v1", "Job");
        for ((api_version, kind), status, expected) in [
            (claim, phase("Lost"), "is Lost"),
            (claim, phase("Pending"), ""),
            (claim, phase("Bound"), ""),
            (("v1", "PersistentVolume"), phase("Failed"), "is Failed"),
            (("v1", "Namespace"), phase("Terminating"), "is Terminating"),
            (pod, running("True"), ""),
            (pod, running("False"), "has Ready=False: Why"),
            (pod, crashing, "has container \"app\" waiting: CrashLoopBackOff"),
            (pod, unscheduled, "has PodScheduled=False: Why"),
            (pod, phase("Pending"), "is not Ready yet"),
            (pod, phase("Succeeded"), ""),
            (
                pod,
                json!({"phase": "Failed", "reason": "Evicted"}),
                "is Failed: Evicted",
            ),
            (job, has("Complete", "True"), ""),
            (job, has("Suspended", "True"), ""),
            (job, json!({"active": 1}), ""),
            (
                job,
                json!({"active": 1, "apps.tombolo.io/run": "before"}),
                "has not completed",
            ),
            (job, json!({"apps.tombolo.io/run": "after"}), "has not started"),
            (job, json!({"apps.tombolo.io/run": "skipped"}), ""),
            (job, has("Failed", "True"), "failed: Why"),
            (job, has("FailureTarget", "True"), "failed: Why"),
            (job, json!({"failed": 1}), "has only failed pods"),
            (api, json!({}), "is not Available yet"),
            (api, has("Available", "False"), "has Available=False: Why"),
            (api, has("Available", "True"), ""),
            (crd, json!({}), "is not Established yet"),
            (crd, has("NamesAccepted", "False"), "has NamesAccepted=False: Why"),
            (crd, has("Established", "True"), ""),
            (custom, json!({}), ""),
            (custom, has("Synced", "False"), ""),
            (custom, has("Ready", "True"), ""),
            (custom, has("Available", "Unknown"), "has Available=Unknown: Why"),
            (custom, expired, "has Ready=False: Expired: in May"),
        ] {
            let feed = Feed::from_value(&json!({"apiVersion": api_version, "kind": kind}));
            assert_eq!(
                problem(&feed, &status, false).unwrap_or_default(),
                expected,
                "{kind} {status}"
            );
        }
    }
}
