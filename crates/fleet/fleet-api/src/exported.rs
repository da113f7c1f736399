//! Removes the state that a cluster's API server and controllers wrote into an object (`kubectl get -o yaml`), so that
//! the object can be applied to another cluster. Entry: [`strip`].
//!
//! A field that people also write by hand (`clusterIP`, `nodePort`, `volumeName`, `nodeName`) is removed only if the
//! object itself shows that a controller set it.

use machinery::meta;
use serde_json::Value;

use crate::annotations::{APPLIED_HASH, KUBECTL_LAST_APPLIED, LAST_APPLIED, ORIGIN, OWNED_BY_DESCRIPTION};

const METADATA: [&str; 9] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

const ANNOTATIONS: [&str; 26] = [
    APPLIED_HASH,
    LAST_APPLIED,
    ORIGIN,
    OWNED_BY_DESCRIPTION,
    BOUND_BY_CONTROLLER,
    "autoscaling.alpha.kubernetes.io/conditions",
    "autoscaling.alpha.kubernetes.io/current-metrics",
    "batch.kubernetes.io/cronjob-scheduled-timestamp",
    "batch.kubernetes.io/job-tracking",
    "cloud.google.com/neg-status",
    "control-plane.alpha.kubernetes.io/leader",
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deployment.kubernetes.io/revision",
    "deployment.kubernetes.io/revision-history",
    "deprecated.daemonset.template.generation",
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubernetes.io/limit-ranger",
    "metallb.io/ip-allocated-from-pool",
    "metallb.universe.tf/ip-allocated-from-pool",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/migrated-to",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-resizer",
];

const FINALIZERS: [&str; 13] = [
    "batch.kubernetes.io/job-tracking",
    "customresourcecleanup.apiextensions.k8s.io",
    "external-provisioner.volume.kubernetes.io/finalizer",
    "foregroundDeletion",
    "kubernetes.io/pv-controller",
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "kubernetes.io/vac-protection",
    "networking.k8s.io/service-cidr-finalizer",
    "orphan",
    "resource.kubernetes.io/delete-protection",
    "service.kubernetes.io/load-balancer-cleanup",
    "snapshot.storage.kubernetes.io/pvc-as-source-protection",
];

const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
const JOB_NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];

/// Removes server-set metadata, `status`, and what controllers certainly wrote. Idempotent.
///
/// `resourceVersion` and `creationTimestamp` mark an object as read from a cluster, so call this before removing them.
pub fn strip(object: &mut Value) {
    let gvk = meta::gvk(object);
    match (gvk.group.as_str(), gvk.kind.as_str()) {
        ("", "Service") => strip_service(object),
        ("", "Pod") => strip_pod(object),
        ("", "PersistentVolumeClaim") if is_bound_by_controller(object) => {
            remove(object, "/spec", &["volumeName"]);
        }
        ("", "PersistentVolume") if is_bound_by_controller(object) => remove(object, "/spec", &["claimRef"]),
        ("", "PersistentVolume") => remove(object, "/spec/claimRef", &["uid", "resourceVersion"]),
        ("", "Namespace") => remove_items(object, "/spec/finalizers", |it| it == "kubernetes"),
        ("", "ServiceAccount") => strip_service_account(object),
        ("", "Secret") => strip_token(object),
        ("batch", "Job") => strip_job(object),
        ("rbac.authorization.k8s.io", "ClusterRole") if object["aggregationRule"].is_object() => {
            remove(object, "", &["rules"]);
        }
        _ => {}
    }
    remove(object, "/metadata/annotations", &ANNOTATIONS);
    remove_items(object, "/metadata/finalizers", |it| {
        let name = it.as_str().unwrap_or_default();
        FINALIZERS.contains(&name) || name.starts_with("external-attacher/")
    });
    remove(object, "/metadata", &METADATA);
    remove(object, "", &["status"]);
}

fn was_stored(object: &Value) -> bool {
    !meta::resource_version(object).is_empty() || !meta::creation_timestamp(object).is_empty()
}

/// Returns the last applied configuration, or null if there is none or it was itself exported from a cluster.
fn authored(object: &Value) -> Value {
    meta::annotation(object, KUBECTL_LAST_APPLIED)
        .and_then(|text| serde_json::from_str(text).ok())
        .filter(|applied| !was_stored(applied))
        .unwrap_or_default()
}

fn is_bound_by_controller(object: &Value) -> bool {
    meta::annotation(object, BOUND_BY_CONTROLLER).is_some()
}

fn strip_service(service: &mut Value) {
    // An API server always sets `clusterIPs`; a template that was read back from the hub has only what was written.
    if !was_stored(service) || service["spec"]["clusterIPs"].is_null() {
        return;
    }
    let authored = &authored(service)["spec"];
    let is_explicit = !authored["clusterIP"].is_null() || !authored["clusterIPs"].is_null();
    if !is_explicit && service["spec"]["clusterIPs"][0] != "None" {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    // An allocated node port looks like an explicit one; only the last applied configuration distinguishes them.
    let Some(authored_ports) = authored["ports"].as_array() else {
        return;
    };
    if authored["healthCheckNodePort"].is_null() {
        remove(service, "/spec", &["healthCheckNodePort"]);
    }
    for port in items(service, "/spec/ports") {
        if !authored_ports.iter().any(|it| it["nodePort"] == port["nodePort"]) {
            remove(port, "", &["nodePort"]);
        }
    }
}

fn strip_pod(pod: &mut Value) {
    // An API server always sets `schedulerName`.
    if !was_stored(pod) || pod["spec"]["schedulerName"].is_null() {
        return;
    }
    if authored(pod)["spec"]["nodeName"].is_null() {
        remove(pod, "/spec", &["nodeName"]);
    }
    remove(pod, "/spec", &["priority", "ephemeralContainers"]);
    let is_token = |it: &Value| is_generated(it, "kube-api-access-");
    remove_items(pod, "/spec/volumes", is_token);
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in items(pod, list) {
            remove_items(container, "/volumeMounts", is_token);
        }
    }
}

fn strip_service_account(account: &mut Value) {
    let prefixes = ["token", "dockercfg"].map(|word| format!("{}-{word}-", meta::name(account)));
    for list in ["/secrets", "/imagePullSecrets"] {
        remove_items(account, list, |it| {
            prefixes.iter().any(|prefix| is_generated(it, prefix))
        });
    }
}

/// The token controller fills in a service account token Secret and records the account's UID.
fn strip_token(secret: &mut Value) {
    let uid = crate::annotations::SERVICE_ACCOUNT_UID;
    if secret["type"] == "kubernetes.io/service-account-token" && meta::annotation(secret, uid).is_some() {
        remove(secret, "/metadata/annotations", &[uid]);
        remove(secret, "/data", &["token", "ca.crt", "namespace"]);
        let labels = [
            "kubernetes.io/legacy-token-last-used",
            "kubernetes.io/legacy-token-invalid-since",
        ];
        remove(secret, "/metadata/labels", &labels);
    }
}

fn strip_job(job: &mut Value) {
    if job["spec"]["manualSelector"] == true {
        return;
    }
    for path in ["/metadata/labels", "/spec/template/metadata/labels"] {
        let labels = job.pointer(path).unwrap_or(&Value::Null);
        if JOB_UID_LABELS.iter().any(|key| labels.get(key).is_some()) {
            remove(job, path, &[JOB_UID_LABELS, JOB_NAME_LABELS].concat());
        }
    }
    remove(job, "/spec/selector/matchLabels", &JOB_UID_LABELS);
    // Clusternet's hub and earlier Tombolo releases stored the emptied selector.
    if job["spec"]["selector"] == serde_json::json!({"matchLabels": {}}) {
        remove(job, "/spec", &["selector"]);
    }
}

/// Returns whether an item's `name` is `prefix` followed by the five random characters of `generateName`.
fn is_generated(item: &Value, prefix: &str) -> bool {
    let suffix = item["name"].as_str().and_then(|name| name.strip_prefix(prefix));
    suffix.is_some_and(|it| it.len() == 5 && it.chars().all(|c| "bcdfghjklmnpqrstvwxz2456789".contains(c)))
}

fn items<'a>(object: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let list = object.pointer_mut(path).and_then(Value::as_array_mut);
    list.into_iter().flatten()
}

/// Removes keys from the map at a JSON pointer, and the map if that empties it.
fn remove(object: &mut Value, path: &str, keys: &[&str]) {
    let Some(map) = object.pointer_mut(path).and_then(Value::as_object_mut) else {
        return;
    };
    let before = map.len();
    map.retain(|key, _| !keys.contains(&key.as_str()));
    if before > 0 && map.is_empty() {
        remove_field(object, path);
    }
}

/// Removes items from the list at a JSON pointer, and the list if that empties it.
fn remove_items(object: &mut Value, path: &str, matches: impl Fn(&Value) -> bool) {
    let Some(list) = object.pointer_mut(path).and_then(Value::as_array_mut) else {
        return;
    };
    let before = list.len();
    list.retain(|item| !matches(item));
    if before > 0 && list.is_empty() {
        remove_field(object, path);
    }
}

fn remove_field(object: &mut Value, path: &str) {
    if let Some((parent, key)) = path.rsplit_once('/') {
        remove(object, parent, &[key]);
    }
}

#[cfg(test)]
#[path = "exported_tests.rs"]
mod tests;
