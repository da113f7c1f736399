//! Pull pods: a pod that makes a kubelet pull a workload's images, and runs none of their code.
//!
//! Rollouts and the image preheat both use them. This module does not know on which nodes, or when.

use machinery::json::{items, list, text};
use serde_json::{Map, Value, json};

/// The command of every container. The runtime mounts a device at `/dev/null`, so no image can provide this path.
pub const COMMAND: &str = "/dev/null/pull-only";

/// The fields of a pod that choose its credentials and runtime, or that admission policies check.
pub const POD_FIELDS: [&str; 7] = [
    "hostNetwork",
    "hostUsers",
    "imagePullSecrets",
    "os",
    "runtimeClassName",
    "securityContext",
    "serviceAccountName",
];
/// The same for a container.
const CONTAINER_FIELDS: [&str; 3] = ["image", "imagePullPolicy", "securityContext"];

/// The reasons for which a container waits only once its image is on the node.
const AFTER_PULL: [&str; 3] = [
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
];

/// Returns those of these fields that are set.
pub fn select(object: &Value, fields: &[&str]) -> Value {
    let present = fields.iter().filter(|it| !object[**it].is_null());
    Map::from_iter(present.map(|it| ((*it).to_owned(), object[*it].clone()))).into()
}

/// Returns the containers and init containers of a pod's spec.
pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["containers"]).chain(items(&spec["initContainers"]))
}

/// Returns the spec of the pod that pulls the images of a workload's pod `spec` onto a node. It has a container for each of
/// [`containers`], and passes the Pod Security level that the workload does.
pub fn pod_spec(spec: &Value, node: &str) -> Value {
    let containers = containers(spec).enumerate().map(|(index, source)| {
        let mut container = select(source, &CONTAINER_FIELDS);
        container["name"] = json!(format!("prepull-{index}"));
        container["command"] = json!([COMMAND]);
        container
    });
    let mut pod = select(spec, &POD_FIELDS);
    pod["containers"] = containers.collect();
    pod["nodeName"] = json!(node);
    pod["tolerations"] = json!([{"operator": "Exists"}]);
    pod["restartPolicy"] = json!("Never");
    pod["automountServiceAccountToken"] = json!(false);
    pod["enableServiceLinks"] = json!(false);
    // Its deletion then does not wait for a node that is offline.
    pod["terminationGracePeriodSeconds"] = json!(0);
    pod
}

/// How far a pull pod has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// With the error of the last attempt, if one has failed. The kubelet tries again.
    Pulling(Option<String>),
    /// All images are on the node.
    Pulled,
    /// An image does not exist, or its registry denies it.
    Missing(String),
    /// The kubelet has rejected or evicted the pod.
    Rejected(String),
}

/// Judges a pull pod by its status. A container that has failed to start has its image.
pub fn progress(pod: &Value) -> Progress {
    let status = &pod["status"];
    let statuses = list(&status["containerStatuses"]);
    let lacking = Vec::from_iter(statuses.iter().filter(|it| {
        text(&it["imageID"]).is_empty() && !AFTER_PULL.contains(&text(&it["state"]["waiting"]["reason"]))
    }));
    if lacking.is_empty() && !statuses.is_empty() {
        return Progress::Pulled;
    }
    if status["phase"] == "Failed" {
        let (reason, message) = (text(&status["reason"]), text(&status["message"]));
        return Progress::Rejected(format!("{reason}: {message}"));
    }
    let mut error = None;
    for container in lacking {
        let (image, waiting) = (text(&container["image"]), &container["state"]["waiting"]);
        let (reason, message) = (text(&waiting["reason"]), text(&waiting["message"]));
        // The kubelet alternates between the error and a back-off that ends with it.
        let message = message.rsplit("ErrImagePull: ").next().unwrap_or(message);
        let described = || format!("cannot pull image {image}: {message}");
        match reason {
            "InvalidImageName" | "ErrImageNeverPull" => return Progress::Missing(described()),
            "ErrImagePull" | "ImagePullBackOff" if is_refusal(message) => {
                return Progress::Missing(described());
            }
            "" | "ContainerCreating" | "PodInitializing" => {}
            _ => error = error.or_else(|| Some(described())),
        }
    }
    Progress::Pulling(error)
}

/// Returns whether the message of a [`Progress::Missing`] could be due to missing credentials.
pub fn is_denial(message: &str) -> bool {
    const DENIALS: [&str; 5] = [
        "401 Unauthorized",
        "403 Forbidden",
        "authorization failed",
        "denied",
        "unauthorized: ",
    ];
    DENIALS.iter().any(|phrase| message.contains(phrase))
}

/// Returns whether a runtime's error is a definite answer, and not a failure of the network or the node. CRI has no codes for
/// that. Most registries deny a repository that does not exist.
fn is_refusal(message: &str) -> bool {
    const CONTAINERD: [&str; 4] = [
        ": not found",
        "401 Unauthorized",
        "403 Forbidden",
        "authorization failed",
    ];
    const ANY_RUNTIME: [&str; 9] = [
        "manifest unknown",
        "name unknown",
        "pull access denied",
        "access to the resource is denied",
        "unauthorized: ",
        "no such host",
        "no match for platform",
        "no matching manifest",
        "no image found in ",
    ];
    let has_any = |phrases: &[&str]| phrases.iter().any(|it| message.contains(it));
    has_any(&ANY_RUNTIME) || message.contains("failed to resolve") && has_any(&CONTAINERD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pull_pod_has_the_credentials_and_security_of_the_workload_and_nothing_that_runs() {
        let (secrets, context) = (json!([{"name": "registry"}]), json!({"runAsNonRoot": true}));
        let workload = json!({
            "imagePullSecrets": secrets, "serviceAccountName": "shop", "securityContext": context, "volumes": [{}],
            "initContainers": [{"image": "migrate:2", "command": ["sh"], "restartPolicy": "Always"}],
            "containers": [{"image": "web:2", "args": ["serve"], "securityContext": context, "lifecycle": {}, "ports": []}],
        });
        assert_eq!(
            pod_spec(&workload, "box"),
            json!({
                "imagePullSecrets": secrets, "serviceAccountName": "shop", "securityContext": context,
                "nodeName": "box", "tolerations": [{"operator": "Exists"}], "restartPolicy": "Never",
                "automountServiceAccountToken": false, "enableServiceLinks": false, "terminationGracePeriodSeconds": 0,
                "containers": [
                    {"name": "prepull-0", "image": "web:2", "command": [COMMAND], "securityContext": context},
                    {"name": "prepull-1", "image": "migrate:2", "command": [COMMAND]},
                ],
            })
        );
    }

    #[test]
    fn only_a_definite_answer_means_that_an_image_is_missing() {
        let judge = |phase: &str, reason: &str, message: &str| {
            let waiting =
                json!({"image": "r/web:2", "state": {"waiting": {"reason": reason, "message": message}}});
            let statuses = json!([{"imageID": "sha256:1"}, waiting]);
            match progress(&json!({"status": {"phase": phase, "containerStatuses": statuses}})) {
                Progress::Pulling(None) => "pulling",
                Progress::Pulling(Some(_)) => "retrying",
                Progress::Pulled => "pulled",
                Progress::Missing(_) => "missing",
                Progress::Rejected(_) => "rejected",
            }
        };
        for (message, expected) in [
            (
                "failed to resolve reference \"r/web:2\": r/web:2: not found",
                "missing",
            ),
            (
                "failed to resolve image: pull access denied, repository does not exist",
                "missing",
            ),
            (
                "failed to resolve reference: failed to authorize: 403 Forbidden",
                "missing",
            ),
            ("reading manifest 2 in r/web: manifest unknown", "missing"),
            (
                "failed to resolve reference: dial tcp 10.0.0.1:443: i/o timeout",
                "retrying",
            ),
            ("failed to resolve reference: 503 Service Unavailable", "retrying"),
            (
                "failed to extract layer: content digest sha256:1: not found",
                "retrying",
            ),
            ("failed to copy: no space left on device", "retrying"),
        ] {
            assert_eq!(judge("Pending", "ErrImagePull", message), expected, "{message}");
            let back_off = format!("Back-off pulling image \"r/web:2\": ErrImagePull: {message}");
            assert_eq!(
                judge("Pending", "ImagePullBackOff", &back_off),
                expected,
                "{message}"
            );
        }
        for (phase, reason, expected) in [
            ("Pending", "ContainerCreating", "pulling"),
            ("Pending", "CreateContainerConfigError", "pulled"),
            ("Pending", "InvalidImageName", "missing"),
            ("Failed", "", "rejected"),
        ] {
            assert_eq!(judge(phase, reason, ""), expected, "{reason}");
        }
        assert_eq!(progress(&json!({})), Progress::Pulling(None));
    }
}
