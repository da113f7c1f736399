//! The objects that one planning pass reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
pub(crate) use machinery::conditions::condition;
pub(crate) use machinery::meta::{name, namespace, uid};
use machinery::{ApiResource, meta};
use serde_json::Value;

pub static NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");
pub static PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
pub static CLAIMS: ApiResource =
    ApiResource::namespaced("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim");
pub static DEPLOYMENTS: ApiResource = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
pub static REPLICA_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "replicasets", "ReplicaSet");
pub static STATEFUL_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "statefulsets", "StatefulSet");
pub static DAEMON_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet");
pub static JOBS: ApiResource = ApiResource::namespaced("batch", "v1", "jobs", "Job");
pub static DISRUPTION_BUDGETS: ApiResource =
    ApiResource::namespaced("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget");

/// One cluster's objects, each list ordered by namespace and name.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub nodes: Vec<Arc<Value>>,
    pub pods: Vec<Arc<Value>>,
    pub claims: Vec<Arc<Value>>,
    pub deployments: Vec<Arc<Value>>,
    pub replica_sets: Vec<Arc<Value>>,
    pub stateful_sets: Vec<Arc<Value>>,
    pub daemon_sets: Vec<Arc<Value>>,
    pub jobs: Vec<Arc<Value>>,
    pub budgets: Vec<Arc<Value>>,
}

impl Snapshot {
    /// Returns the number of objects that make up most of a planning pass.
    pub(crate) fn size(&self) -> usize {
        self.pods.len() + self.replica_sets.len() + self.deployments.len()
    }
}

/// Groups objects by the UID of their controller.
pub(crate) fn by_controller(objects: &[Arc<Value>]) -> BTreeMap<String, Vec<&Value>> {
    let mut groups = BTreeMap::<_, Vec<&Value>>::new();
    for object in objects {
        if let Some(owner) = meta::controller(object) {
            groups.entry(owner.uid).or_default().push(object);
        }
    }
    groups
}

/// A text field by JSON pointer, empty if it is absent.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).map_or("", machinery::json::text)
}

/// A pod's containers, excluding init containers.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    machinery::json::items(&pod["spec"]["containers"])
}

/// A number field by JSON pointer.
pub(crate) fn number(object: &Value, pointer: &str) -> Option<i64> {
    object.pointer(pointer).and_then(Value::as_i64)
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    object
        .pointer("/metadata/deletionTimestamp")
        .is_some_and(|time| !time.is_null())
}

/// Returns the objects that `owner` controls.
pub(crate) fn controlled_by<'a>(objects: &'a [Arc<Value>], owner: &Value) -> Vec<&'a Value> {
    let objects = objects.iter().map(|object| &**object);
    objects.filter(|object| is_controlled_by(object, owner)).collect()
}

pub(crate) fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    let uid = uid(owner);
    machinery::json::items(&object["metadata"]["ownerReferences"])
        .any(|entry| entry["controller"] == true && entry["uid"] == uid)
}

pub(crate) fn time(object: &Value, pointer: &str) -> Option<Timestamp> {
    text(object, pointer).parse().ok()
}

pub(crate) fn is_pod_ready(pod: &Value) -> bool {
    condition(pod, "Ready").is_some_and(|condition| condition["status"] == "True")
}

/// Whether a pod is neither terminating nor finished.
pub(crate) fn is_pod_active(pod: &Value) -> bool {
    !is_terminating(pod) && !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}
