//! Builds and parses the Job that runs `join --edge` or `leave --edge` on a node. It also parses Yurt-Manager's
//! conversion Jobs.

use data_encoding::HEXLOWER;
use edge_api::keys::{CONVERSION_NODE_LABEL, NODE_CONVERSION_FINALIZER};
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Direction, Stage};
use crate::node::pool;

const HOST_ROOT: &str = "/openyurt";
/// The maximum length of a label value. It also limits a Job's name, which becomes its pods' `job-name` label.
const MAX_NAME_LENGTH: usize = 63;

/// The name of the node that a Job converts.
pub fn node_of(job: &Value) -> Option<&str> {
    job["spec"]["template"]["spec"]["nodeName"].as_str()
}

pub(super) fn new(direction: Direction, node: &Value, namespace: &str, image: &str) -> Value {
    let direction_args = match direction {
        Direction::Convert => vec![
            "join".to_owned(),
            format!("--nodepool-name={}", pool(node).unwrap_or_default()),
            format!("--namespace={namespace}"),
        ],
        Direction::Revert => vec!["leave".to_owned()],
    };
    with_args(&direction_args, node, namespace, image)
}

/// Returns the Job that runs a command on a node's host. A node has at most one, because they have the same name.
pub(super) fn with_args(args: &[String], node: &Value, namespace: &str, image: &str) -> Value {
    let name = meta::name(node);
    let common = [
        "--edge",
        "--keep-labels",
        &format!("--node-name={name}"),
        &format!("--chroot={HOST_ROOT}"),
    ]
    .map(str::to_owned);
    let container = json!({
        "name": "convert", "image": image, "imagePullPolicy": "IfNotPresent", "args": ([args, &common].concat()),
        "securityContext": {"privileged": true, "runAsUser": 0}, "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "host", "mountPath": HOST_ROOT}],
    });
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {
            "namespace": namespace, "name": shorten_name(&format!("node-servant-conversion-{name}")),
            "labels": {CONVERSION_NODE_LABEL: shorten_name(name)}, "finalizers": [NODE_CONVERSION_FINALIZER],
        },
        "spec": {
            "backoffLimit": 3, "activeDeadlineSeconds": 3600, "ttlSecondsAfterFinished": 7200,
            "template": {"spec": {
                "nodeName": name, "hostPID": true, "hostNetwork": true, "restartPolicy": "Never",
                "automountServiceAccountToken": false, "tolerations": [{"operator": "Exists"}],
                "containers": [container], "volumes": [{"name": "host", "hostPath": {"path": "/", "type": "Directory"}}],
            }},
        },
    })
}

/// Returns the name if it fits, or else a prefix of it plus a hash.
fn shorten_name(name: &str) -> String {
    if name.len() <= MAX_NAME_LENGTH {
        return name.to_owned();
    }
    let hash = HEXLOWER.encode(&Sha256::digest(name)[..5]);
    let start: String = name.chars().take(MAX_NAME_LENGTH - hash.len() - 1).collect();
    format!("{}-{hash}", start.trim_end_matches('.'))
}

pub(super) fn direction(job: &Value) -> Option<Direction> {
    let first = job["spec"]["template"]["spec"]["containers"][0]["args"][0].as_str()?;
    first.split_whitespace().find_map(|word| match word {
        "join" | "convert" => Some(Direction::Convert),
        "leave" | "revert" => Some(Direction::Revert),
        _ => None,
    })
}

fn true_condition<'a>(job: &'a Value, r#type: &str) -> Option<&'a Value> {
    items(&job["status"]["conditions"]).find(|it| it["type"] == r#type && it["status"] == "True")
}

pub(super) fn stage(job: &Value) -> Stage {
    if true_condition(job, "Complete").is_some() {
        Stage::Succeeded
    } else if true_condition(job, "Failed").is_some() {
        Stage::Failed
    } else {
        Stage::Running
    }
}

pub(super) fn failure_reason(job: &Value) -> &str {
    true_condition(job, "Failed")
        .and_then(|it| it["reason"].as_str())
        .unwrap_or("no reason given")
}
