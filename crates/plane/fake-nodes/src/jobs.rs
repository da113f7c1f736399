//! The Job controller: runs pods until enough succeed or too many fail.

use serde_json::{Value, json};

use crate::action::Action;
use crate::owned_objects;
use crate::plan::PodQuota;
use crate::replicasets::patch_status_if_changed;
use crate::snapshot::{
    JOBS, PODS, Snapshot, condition, controlled_by, is_pod_active, is_terminating, name, namespace, number,
    text,
};

pub(crate) fn plan(
    snapshot: &Snapshot,
    now: &str,
    name_seed: u64,
    quota: &mut PodQuota,
    actions: &mut Vec<Action>,
) {
    for job in snapshot
        .jobs
        .iter()
        .filter(|job| !is_terminating(job) && job["spec"]["suspend"] != true)
    {
        if ["Complete", "Failed"]
            .iter()
            .any(|kind| condition(job, kind).is_some())
        {
            continue;
        }
        let pods = controlled_by(&snapshot.pods, job);
        let in_phase = |phase: &str| {
            pods.iter()
                .filter(|pod| text(pod, "/status/phase") == phase)
                .count()
        };
        // The counts do not decrease when a pod is deleted.
        let recorded_count = |field| usize::try_from(number(job, field).unwrap_or(0)).unwrap_or(0);
        let succeeded = in_phase("Succeeded").max(recorded_count("/status/succeeded"));
        let failed = in_phase("Failed").max(recorded_count("/status/failed"));
        let active = pods.iter().filter(|pod| is_pod_active(pod)).count();
        let parallelism = usize::try_from(number(job, "/spec/parallelism").unwrap_or(1)).unwrap_or(0);
        let completions = number(job, "/spec/completions").and_then(|n| usize::try_from(n).ok());
        let completions = completions.unwrap_or(1);
        let backoff_limit = usize::try_from(number(job, "/spec/backoffLimit").unwrap_or(6)).unwrap_or(0);
        let (complete, has_failed) = (succeeded >= completions, failed > backoff_limit);
        if !complete && !has_failed {
            let pods_to_create = completions
                .saturating_sub(succeeded)
                .min(parallelism)
                .saturating_sub(active);
            let used_names: Vec<&str> = pods.iter().map(|pod| name(pod)).collect();
            for pod_name in
                owned_objects::generate_pod_names(job, name_seed, &used_names, quota.take(pods_to_create))
            {
                actions.push(Action::Create {
                    resource: &PODS,
                    namespace: Some(namespace(job).to_owned()),
                    object: owned_objects::pod_from_template("batch/v1", "Job", job, &pod_name),
                });
            }
        }
        let ready = pods
            .iter()
            .filter(|pod| is_pod_active(pod) && crate::snapshot::is_pod_ready(pod))
            .count();
        let mut status = json!({"active": active, "ready": ready, "succeeded": succeeded, "failed": failed});
        if text(job, "/status/startTime").is_empty() {
            status["startTime"] = json!(now);
        }
        if complete && active == 0 {
            status["completionTime"] = json!(now);
            status["conditions"] = json!([
                final_condition(
                    "SuccessCriteriaMet",
                    "CompletionsReached",
                    "Reached expected number of succeeded pods",
                    now
                ),
                final_condition(
                    "Complete",
                    "CompletionsReached",
                    "Reached expected number of succeeded pods",
                    now
                ),
            ]);
        } else if has_failed && active > 0 {
            // Remove the active pods first, because a finished Job must have none.
            actions.extend(
                pods.iter()
                    .copied()
                    .filter(|pod| is_pod_active(pod))
                    .map(Action::force_delete_pod),
            );
        } else if has_failed {
            let message = "Job has reached the specified backoff limit";
            status["conditions"] = json!([
                final_condition("FailureTarget", "BackoffLimitExceeded", message, now),
                final_condition("Failed", "BackoffLimitExceeded", message, now),
            ]);
        }
        patch_status_if_changed(job, &JOBS, status, actions);
    }
}

fn final_condition(kind: &str, reason: &str, message: &str, now: &str) -> Value {
    json!({
        "type": kind, "status": "True", "reason": reason, "message": message,
        "lastProbeTime": now, "lastTransitionTime": now,
    })
}
