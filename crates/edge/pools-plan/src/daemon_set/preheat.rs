//! Image preheat: before an over-the-air upgrade, a Job pulls the new images onto the pod's node. Its [pods](image_pull) never
//! start, so their status tells the result, and not the Job's.
//!
//! The edge proxy requests it by setting the pod's `PodImageReady` to false with the offered revision as its message.

use std::sync::Arc;

use builtin_kinds::image_pull::{self, Progress};
use edge_api::builtin::JOBS;
use edge_api::keys::{POD_IMAGE_READY_CONDITION, POD_NEED_UPGRADE_CONDITION, PREHEAT_LABEL};
use jiff::Timestamp;
use machinery::meta;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

use super::{REVISION_PREFIX, current_hash};
use crate::template;
use crate::upgrade::{
    condition, is_condition_true, is_controlled_by, new_condition, node_of, set_pod_condition,
};

/// The inputs of one reconcile of a DaemonSet.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub set: &'a Value,
    /// The ControllerRevisions that the DaemonSet selects, after [`project_revision`](super::project_revision).
    pub revisions: &'a [Arc<Value>],
    /// The pods that the DaemonSet selects, after [`project_pod`](super::project_pod).
    pub pods: &'a [Arc<Value>],
    /// The Jobs whose [`PREHEAT_LABEL`] is the DaemonSet's UID.
    pub jobs: &'a [Arc<Value>],
    pub job_pods: &'a [Arc<Value>],
    pub now: Timestamp,
}

/// Starts a Job for each pod that requests a preheat, reports the result in the pod, and deletes the Job.
pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let Snapshot { set, now, .. } = *snapshot;
    let Some(hash) = current_hash(set, snapshot.revisions) else {
        return Plan::default();
    };
    let message = format!("{REVISION_PREFIX}{hash}");
    let requests_preheat = |pod: &Value| {
        let request = condition(pod, POD_IMAGE_READY_CONDITION);
        request["status"] == "False"
            && request["message"] == message
            && is_condition_true(pod, POD_NEED_UPGRADE_CONDITION)
    };
    let mut plan = Plan::default();
    let mut stale_jobs: Vec<&Value> = snapshot.jobs.iter().map(Arc::as_ref).collect();
    for pod in snapshot
        .pods
        .iter()
        .filter(|pod| is_controlled_by(pod, set) && !meta::is_deleting(pod) && requests_preheat(pod))
    {
        let name = job_name(pod, hash);
        let Some(index) = stale_jobs.iter().position(|job| meta::name(job) == name) else {
            plan.push(Action::Create {
                resource: JOBS,
                object: new_job(set, pod, &name),
            });
            continue;
        };
        let job = stale_jobs[index];
        let mut job_pods = snapshot.job_pods.iter().filter(|it| is_controlled_by(it, job));
        let result = if is_condition_true(job, "Complete")
            || job_pods.any(|it| image_pull::progress(it) == Progress::Pulled)
        {
            new_condition(POD_IMAGE_READY_CONDITION, true, "PullImageSuccess", &message, now)
        } else if is_condition_true(job, "Failed") {
            let why = format!(
                "the images were not pulled: {}",
                condition(job, "Failed")["message"].as_str().unwrap_or_default()
            );
            new_condition(POD_IMAGE_READY_CONDITION, false, "PullImageFail", &why, now)
        } else {
            stale_jobs.remove(index);
            continue;
        };
        plan.actions.extend(set_pod_condition(pod, result));
    }
    let stale_jobs = stale_jobs.into_iter().filter(|job| !meta::is_deleting(job));
    plan.actions
        .extend(stale_jobs.map(|job| Action::delete(&JOBS, job)));
    plan
}

fn job_name(pod: &Value, hash: &str) -> String {
    let name = format!("image-pre-pull-{}-{hash}", meta::name(pod));
    if name.len() <= 63 {
        name
    } else {
        template::truncated_name(63, &name, &template::digest(&json!(name)))
    }
}

fn new_job(set: &Value, pod: &Value, name: &str) -> Value {
    let spec = image_pull::pod_spec(&set["spec"]["template"]["spec"], node_of(pod));
    let labels = json!({PREHEAT_LABEL: meta::uid(set)});
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {
            "name": name, "namespace": meta::namespace(set), "labels": labels,
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": meta::name(pod), "uid": meta::uid(pod), "controller": true}],
        },
        "spec": {
            "activeDeadlineSeconds": 600, "backoffLimit": 1,
            "template": {"metadata": {"labels": labels}, "spec": spec},
        },
    })
}
