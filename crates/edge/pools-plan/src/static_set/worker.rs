//! The pod that replaces a manifest on one node.
//!
//! When the new static pod is ready, the controller confirms the upgrade in an annotation on the worker, which reads
//! it through the downward API. If no confirmation arrives, the worker restores the old manifest. The worker therefore
//! needs no credentials, and an upgrade that disconnects the node from the cloud is rolled back.

use edge_api::keys::{STATIC_POD_HASH_ANNOTATION, UPGRADE_CONFIRMED_ANNOTATION};
use edge_api::static_set::YurtStaticSet;
use machinery::meta::{self, OwnerReference};
use serde_json::{Value, json};

use super::config_map_name;
use crate::template;

/// Where the kubelet reads static pods, on the node and in the worker.
const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";
/// The deadline for a worker that hangs or cannot start. It is well above the worker's own timeout.
const DEADLINE_SECONDS: u32 = 1_200;

#[derive(Debug, Clone, Copy)]
pub enum WorkerImage<'a> {
    /// Tombolo's image.
    Tombolo(&'a str),
    /// OpenYurt's node-servant image, which checks through the node's edge proxy that the new pod runs.
    NodeServant(&'a str),
}

pub(super) fn new_pod(set: &Value, node: &str, hash: &str, image: WorkerImage<'_>) -> Value {
    let (WorkerImage::Tombolo(reference) | WorkerImage::NodeServant(reference)) = image;
    let (name, namespace) = (meta::name(set), meta::namespace(set));
    let manifest = YurtStaticSet::view(set).spec().static_pod_manifest();
    let mut container = json!({
        "name": "upgrade-worker", "image": reference, "imagePullPolicy": "IfNotPresent",
        "args": [
            "upgrade-static-pod", format!("--hash={hash}"), format!("--source=/data/{manifest}"),
            format!("--target={MANIFESTS_DIR}/{manifest}.yaml"), "--confirmation=/upgrade/confirmed",
        ],
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {
            "runAsUser": 0, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]}, "seLinuxOptions": {"type": "spc_t"},
        },
        "volumeMounts": [
            {"name": "manifests", "mountPath": MANIFESTS_DIR},
            {"name": "data", "mountPath": "/data", "readOnly": true},
            {"name": "upgrade", "mountPath": "/upgrade", "readOnly": true},
        ],
    });
    if matches!(image, WorkerImage::NodeServant(_)) {
        container["command"] = json!(["/usr/local/bin/node-servant"]);
        container["args"] = json!([
            "static-pod-upgrade",
            format!("--name={name}-{node}"),
            format!("--namespace={namespace}"),
            format!("--manifest={manifest}"),
            format!("--hash={hash}"),
            "--mode=AdvancedRollingUpdate",
        ]);
        container["securityContext"] = json!({"privileged": true});
    }
    let suffix = template::digest(&json!([name, node, hash]));
    let confirmed = format!("metadata.annotations['{UPGRADE_CONFIRMED_ANNOTATION}']");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": template::truncated_name(63, &format!("yss-upgrade-worker-{name}-{node}"), &suffix),
            "namespace": namespace,
            "annotations": {STATIC_POD_HASH_ANNOTATION: hash},
            "ownerReferences": [OwnerReference::controller_of(set).to_value()],
        },
        "spec": {
            "nodeName": node, "hostNetwork": true, "restartPolicy": "Never", "activeDeadlineSeconds": DEADLINE_SECONDS,
            "automountServiceAccountToken": false, "tolerations": [{"operator": "Exists"}],
            "containers": [container],
            "volumes": [
                {"name": "manifests", "hostPath": {"path": MANIFESTS_DIR, "type": "Directory"}},
                {"name": "data", "configMap": {"name": config_map_name(name)}},
                {"name": "upgrade", "downwardAPI": {"items": [{"path": "confirmed", "fieldRef": {"fieldPath": confirmed}}]}},
            ],
        },
    })
}
