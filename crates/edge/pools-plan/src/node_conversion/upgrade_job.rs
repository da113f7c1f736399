//! Builds the conversion Job that upgrades a node's proxy, and reads its state from its pods.

use edge_api::proxy_upgrade::Request;
use machinery::json::{items, text};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::{Stage, job};

const REQUEST_ANNOTATION: &str = "edge.tombolo.io/proxy-upgrade";
const INSTALLER: &str = "/installer/tombolo";
const MAX_CAUSE_CHARS: usize = 500;

/// Returns the Job for a request. The requested image has no shell, and its program may be old or broken. So an init
/// container copies the program of `own_image`, which then runs in the requested image and installs that image's.
pub(super) fn new(request: &Request, node: &Value, namespace: &str, own_image: &str) -> Value {
    let timeout = format!("--timeout={}s", request.rollback_after_seconds);
    let args = ["edge", "replace-program", &timeout].map(str::to_owned);
    let mut job = job::with_args(&args, node, namespace, &request.image);
    let (pod, mount) = (
        &job["spec"]["template"]["spec"],
        json!({"name": "installer", "mountPath": "/installer"}),
    );
    let mut container = pod["containers"][0].clone();
    container["command"] = json!([INSTALLER]);
    container["volumeMounts"] = json!([container["volumeMounts"][0], mount]);
    let pod = json!({
        "initContainers": [{
            "name": "installer", "image": own_image, "imagePullPolicy": "IfNotPresent", "volumeMounts": [mount],
            "args": ["edge", "copy-program", INSTALLER], "terminationMessagePolicy": "FallbackToLogsOnError",
        }],
        "containers": [container], "volumes": [pod["volumes"][0], {"name": "installer", "emptyDir": {}}],
    });
    // The Job outlasts an outage, and stays until the controller deletes it. Only an interrupted pod is retried.
    let changes = json!({
        "metadata": {"finalizers": null, "annotations": {REQUEST_ANNOTATION: json!(request).to_string()}},
        "spec": {
            "activeDeadlineSeconds": null, "ttlSecondsAfterFinished": null,
            "podFailurePolicy": {"rules": [
                {"action": "Count", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [1, 2]}},
            ]},
            "template": {"metadata": {"labels": job["metadata"]["labels"]}, "spec": pod},
        },
    });
    merge_patch(&mut job, &changes);
    job
}

/// Returns the request that a Job carries out, or `None` if it converts or reverts.
pub(super) fn request(job: &Value) -> Option<Request> {
    serde_json::from_str(meta::annotation(job, REQUEST_ANNOTATION)?).ok()
}

/// Whether a pod may have replaced the proxy. A broken proxy can keep the kubelet from reporting the start of the main
/// container, so the end of the init container counts.
pub(super) fn may_have_started(pod: &Value) -> bool {
    pod["status"]["initContainerStatuses"][0]["state"]["terminated"].is_object() && start_error(pod).is_none()
}

/// Returns why a Job has failed or cannot start.
pub(super) fn failure(job: &Value, pods: &[&Value]) -> Option<String> {
    let newest = pods
        .iter()
        .copied()
        .max_by_key(|pod| (text(&pod["metadata"]["creationTimestamp"]), meta::name(pod)));
    let cause = match job::stage(job) {
        Stage::Succeeded => return None,
        Stage::Running => start_error(newest?)?,
        Stage::Failed => newest
            .and_then(exit_error)
            .unwrap_or_else(|| job::failure_reason(job).to_owned()),
    };
    Some(cause.chars().take(MAX_CAUSE_CHARS).collect())
}

fn container_states<'a>(pod: &'a Value, state: &'a str) -> impl Iterator<Item = &'a Value> {
    let statuses =
        items(&pod["status"]["initContainerStatuses"]).chain(items(&pod["status"]["containerStatuses"]));
    statuses.filter_map(move |status| status["state"].get(state))
}

fn start_error(pod: &Value) -> Option<String> {
    let is_error = |reason: &str| {
        ["Image", "Error", "Registry"]
            .iter()
            .any(|word| reason.contains(word))
    };
    let state = container_states(pod, "waiting").find(|state| is_error(text(&state["reason"])))?;
    Some(format!("{}: {}", text(&state["reason"]), text(&state["message"])))
}

fn exit_error(pod: &Value) -> Option<String> {
    let Some(state) = container_states(pod, "terminated").find(|state| state["exitCode"] != 0) else {
        return pod["status"]["message"].as_str().map(str::to_owned);
    };
    let log = text(&state["message"]);
    Some(match log.lines().find_map(|line| line.strip_prefix("error: ")) {
        Some(error) => error.to_owned(),
        None => format!(
            "exit code {}: {}",
            state["exitCode"],
            log.lines().last().unwrap_or(text(&state["reason"]))
        ),
    })
}
