//! The STATUS and the health of an object of any kind. Both depend on the object alone, never on the time, so that they
//! can be stored with it.

use machinery::json::list;
use machinery::meta;
use machinery::status_column::{condition, job_status, node_status, pod_status};
use machinery::workload::{Counts, desired_replicas};
use serde_json::Value;

/// The STATUS values of a healthy pod, besides `Init:1/2`.
const HEALTHY_POD_STATUSES: &str =
    "Running Completed Succeeded Pending ContainerCreating PodInitializing SchedulingGated Terminating";
/// Conditions that are false when something is wrong.
const POSITIVE_CONDITIONS: &str = "Ready Available Healthy Synced Established AbleToScale PodScheduled";
/// Conditions that are true when something is wrong.
const NEGATIVE_CONDITIONS: &str =
    "Failed Degraded Stalled ReplicaFailure MemoryPressure DiskPressure PIDPressure NetworkUnavailable";
/// The annotation with the conditions of an `autoscaling/v1` HorizontalPodAutoscaler.
const AUTOSCALER_CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";

fn is_one_of(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate == word)
}

/// The object's kind, if its group is built in. Custom groups may reuse the name.
fn built_in_kind(object: &Value) -> &str {
    match object["apiVersion"].as_str() {
        Some("v1" | "apps/v1" | "batch/v1") => meta::kind(object),
        _ => "",
    }
}

/// Ready and desired replicas, of a kind that counts them.
fn replicas(object: &Value) -> Option<(i64, i64)> {
    let status = &object["status"];
    let daemon_set = Counts::from_daemon_set_status(status);
    if let Some(desired) = daemon_set.total {
        return Some((daemon_set.or_zero().ready, desired));
    }
    let default_ready = (!built_in_kind(object).is_empty()).then_some(0);
    let ready = Counts::from_status(status).ready.or(default_ready);
    ready.zip(desired_replicas(object))
}

/// What kubectl prints as STATUS. For a kind without that column: its phase, its ready replicas or its `Ready`
/// condition.
pub fn status(object: &Value) -> Option<String> {
    let status = match built_in_kind(object) {
        "Pod" => pod_status(object),
        "Node" => node_status(object),
        "Job" => job_status(object).into(),
        _ if meta::is_deleting(object) => "Terminating".into(),
        _ => match (object["status"]["phase"].as_str(), replicas(object)) {
            (Some(phase), _) => phase.into(),
            (None, Some((ready, desired))) => format!("{ready}/{desired} ready"),
            (None, None) if condition(object, "Ready")?["status"] == "True" => "Ready".into(),
            (None, None) => "NotReady".into(),
        },
    };
    Some(status).filter(|status| !status.is_empty())
}

/// The fields that [`status`] reads in a kind.
pub(crate) fn status_fields(kind: &str) -> Vec<String> {
    let kind_fields = match kind {
        "Pod" => {
            "status.phase status.reason status.conditions.reason spec.initContainers.name spec.initContainers.restartPolicy \
            status.initContainerStatuses.name status.initContainerStatuses.started status.containerStatuses.ready"
        }
        "Node" => "spec.unschedulable",
        "Job" => "",
        _ => {
            "status.phase spec.replicas status.readyReplicas status.numberReady status.desiredNumberScheduled"
        }
    };
    let common = "metadata.deletionTimestamp status.conditions.type status.conditions.status";
    let mut fields: Vec<String> = kind_fields
        .split_whitespace()
        .chain(common.split(' '))
        .map(str::to_owned)
        .collect();
    if kind == "Pod" {
        for state in
            "running waiting.reason terminated.reason terminated.exitCode terminated.signal".split(' ')
        {
            fields.extend(
                ["containerStatuses", "initContainerStatuses"]
                    .map(|list| format!("status.{list}.state.{state}")),
            );
        }
    }
    fields
}

/// The fields that [`is_unhealthy`] reads in a kind.
pub(crate) fn health_fields(kind: &str) -> Vec<String> {
    [status_fields(kind), vec!["status.conditions.reason".to_owned()]].concat()
}

/// Returns the words that `status:` matches against: the whole STATUS, its comma-separated parts, and an init
/// container's reason.
pub fn status_words(status: &str) -> impl Iterator<Item = &str> {
    [status]
        .into_iter()
        .chain(status.split(','))
        .chain(status.strip_prefix("Init:"))
}

/// Whether an object reports a failure, or has fewer ready replicas than it should.
pub fn is_unhealthy(object: &Value) -> bool {
    let phase = object["status"]["phase"].as_str().unwrap_or_default();
    let is_pod = built_in_kind(object) == "Pod";
    if is_pod {
        let status = pod_status(object);
        let is_starting = status.starts_with("Init:") && status.contains('/');
        if phase == "Succeeded" || ["Terminating", "SchedulingGated"].contains(&&*status) {
            return false;
        } else if !(status.is_empty() || is_starting || is_one_of(HEALTHY_POD_STATUSES, &status)) {
            return true;
        }
    }
    let indicates_failure =
        |condition: &Value| match (condition["type"].as_str(), condition["status"].as_str()) {
            (Some("Ready"), _) if is_pod && phase == "Pending" => false,
            (Some("Ready"), Some("Unknown")) => true,
            (Some("Progressing"), Some("False")) => condition["reason"] == "ProgressDeadlineExceeded",
            (Some(kind), Some("False")) => is_one_of(POSITIVE_CONDITIONS, kind),
            (Some(kind), Some("True")) => is_one_of(NEGATIVE_CONDITIONS, kind),
            _ => false,
        };
    let annotated_conditions =
        meta::annotation(object, AUTOSCALER_CONDITIONS).and_then(|text| text.parse::<Value>().ok());
    is_one_of("Failed Error Lost Degraded", phase)
        || annotated_conditions.is_some_and(|conditions| list(&conditions).iter().any(indicates_failure))
        || replicas(object).is_some_and(|(ready, desired)| ready < desired)
        || list(&object["status"]["conditions"])
            .iter()
            .any(indicates_failure)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn v1_autoscaler_health_comes_from_its_conditions_annotation() {
        for (status, expected) in [("True", false), ("False", true)] {
            let conditions = json!([{"type": "AbleToScale", "status": status}]).to_string();
            let object = json!({"metadata": {"annotations": {AUTOSCALER_CONDITIONS: conditions}}});
            assert_eq!(is_unhealthy(&object), expected);
        }
    }
}
