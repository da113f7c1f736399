//! Writes to pod subresources: `ephemeralcontainers` adds containers, `resize` changes requests and limits, and
//! `binding` sets the node. Everything else keeps its stored value.

use std::collections::BTreeMap;

use machinery::json::{entries, text};
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::annotations::MIRROR_POD_ANNOTATION;
use super::{defaults, is_sidecar, item_names, items, resources};
use crate::paths::edit;
use crate::{Field, default_object, field_mut, items_mut, list_mut, set_field};

const RESIZABLE_CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];

/// Returns the stored pod with the ephemeral containers of `new`.
pub fn with_ephemeral(new: &Value, old: &Value) -> Value {
    let mut pod = old.clone();
    edit(&mut pod, "spec", |spec| {
        set_field(
            spec,
            "ephemeralContainers",
            new["spec"]["ephemeralContainers"].clone(),
        )
    });
    defaults::drop_disabled_fields(&mut pod);
    pod
}

/// Validates new ephemeral containers, and rejects changes to existing ones.
pub fn validate_ephemeral(pod: Field) {
    if is_static_pod(pod) {
        return pod
            .key("")
            .forbidden("static pods do not support ephemeral containers");
    }
    super::validate(pod);
    let list = pod.at("spec.ephemeralContainers");
    let new_containers: BTreeMap<&str, &Value> = item_names(list.value).zip(list.list()).collect();
    for (name, old_container) in item_names(list.old()).zip(items(list.old())) {
        let change = match new_containers.get(name) {
            Some(container) if *container == old_container => continue,
            Some(_) => "changed",
            None => "removed",
        };
        list.forbidden(format_args!(
            "existing ephemeral containers {name:?} may not be {change}"
        ));
    }
}

fn is_static_pod(pod: Field) -> bool {
    pod.at("metadata.annotations").key(MIRROR_POD_ANNOTATION).is_set()
}

/// Returns the stored pod with the container resources of `new`. If `new` adds, removes or renames containers, the
/// result has the containers of `new`, so that validation sees the change and rejects it.
pub fn with_resources(new: &Value, old: &Value) -> Value {
    let has_count_changed = RESIZABLE_CONTAINER_LISTS
        .iter()
        .any(|list| items(&new["spec"][list]).len() != items(&old["spec"][list]).len());
    let mut pod = if has_count_changed {
        new.clone()
    } else {
        old.clone()
    };
    for list in RESIZABLE_CONTAINER_LISTS {
        let desired = &new["spec"][list];
        if item_names(desired).ne(item_names(&old["spec"][list])) {
            edit(&mut pod, "spec", |spec| set_field(spec, list, desired.clone()));
        }
        for (container, desired) in items_mut(&mut pod, &["spec", list]).zip(items(desired)) {
            for field in ["resources", "resizePolicy"] {
                set_field(container, field, desired[field].clone());
            }
        }
    }
    defaults::drop_disabled_fields(&mut pod);
    pod
}

/// Validates a resize, which may change only CPU and memory, and may neither remove requests or limits nor change the
/// QoS class.
pub fn validate_resize(pod: Field) {
    let (spec, old) = (pod.at("spec"), pod.with_value(pod.old()));
    let unresizable = [
        (
            [pod, old]
                .iter()
                .any(|pod| pod.count_set_fields(&["spec.resources.requests", "spec.resources.limits"]) > 0),
            "pods with pod-level resources",
        ),
        (is_static_pod(old), "static pods"),
        (old.text_at("spec.os.name") == "windows", "windows pods"),
    ];
    if let Some((_, description)) = unresizable.iter().find(|(applies, _)| *applies) {
        return pod
            .key("")
            .forbidden(format_args!("{description} cannot be resized"));
    }
    super::validate(pod);
    let qos_class_field = old.at("status.qosClass").reported_as("spec");
    qos_class_field.must(
        qos_class_field.text() == resources::qos_class(spec.value),
        "Pod QOS Class may not change as a result of resizing",
    );
    // Reject the resize if the kubelet does not support it. A kubelet with support reports `resources` in the status
    // of each running container.
    let statuses = old.at("status.containerStatuses");
    if statuses
        .items()
        .find(|status| status.has("state.running"))
        .is_some_and(|status| !status.has("resources"))
    {
        spec.forbidden("Pod running on node without support for resize");
    }
    if !spec.passes(check_same_containers) {
        return;
    }
    spec.at("containers")
        .each(|container| validate_container_resize(container, spec, ""));
    for container in spec.at("initContainers").items() {
        if is_sidecar(container.value) {
            validate_container_resize(container, spec, " for sidecar containers");
        } else if container.changed() {
            spec.forbidden("resources for non-sidecar init containers are immutable");
        }
    }
}

fn check_same_containers(spec: Field) {
    for name in RESIZABLE_CONTAINER_LISTS {
        let list = spec.at(name);
        if list.len() != items(list.old()).len() {
            list.forbidden(format_args!("{name} may not be added or removed on resize"));
            continue;
        }
        for container in list.items().filter(|container| container.at("name").changed()) {
            container
                .at("name")
                .forbidden(format_args!("{name} may not be renamed or reordered on resize"));
        }
    }
}

fn validate_container_resize(container: Field, spec: Field, container_type: &str) {
    let resources = container.at("resources");
    let mut changes_immutable_field =
        container.at("resizePolicy").changed() || !resources.at("claims").old().is_null();
    for name in ["requests", "limits"] {
        let list = resources.at(name);
        let old = list.with_value(list.old());
        if old.entries().any(|(resource, _)| !list.key(resource).is_set()) {
            list.forbidden(format_args!("resource {name} cannot be removed"));
        }
        let mut other_resources = old
            .entries()
            .chain(list.entries())
            .filter(|(resource, _)| !matches!(*resource, "cpu" | "memory"));
        changes_immutable_field |= old.is_set()
            && other_resources
                .any(|(resource, _)| list.key(resource).quantity() != old.key(resource).quantity());
    }
    if changes_immutable_field {
        spec.forbidden(format_args!(
            "only cpu and memory resources{container_type} are mutable"
        ));
    }
}

/// Rejects a `Binding` that names no node, or that would make every later update of the pod invalid.
pub fn validate_binding(binding: Field) {
    let kind = binding.at("target.kind");
    if !matches!(kind.text(), "" | "Node") {
        kind.unsupported(&["Node", "<empty>"]);
    }
    let node = binding.at("target.name");
    if node.text().is_empty() {
        node.report_required("");
    }
    binding.at("metadata.annotations").annotations();
}

/// Assigns a pod to a `Binding`'s node, and copies the `Binding`'s annotations.
///
/// # Errors
/// 409 if a precondition fails or the pod cannot be scheduled now.
pub fn bind(pod: &mut Value, binding: &Value, now: &str) -> Result<(), ApiError> {
    check_bindable(pod, binding)?;
    set_field(&mut pod["spec"], "nodeName", binding["target"]["name"].clone());
    for (key, value) in entries(&binding["metadata"]["annotations"]) {
        if let Some(annotations) = field_mut(&mut pod["metadata"], "annotations") {
            set_field(annotations, key, value.as_str().unwrap_or_default());
        }
    }
    set_condition(pod, json!({"type": "PodScheduled"}), now);
    Ok(())
}

/// Sets the `DisruptionTarget` condition of an evicted pod, which a Job's pod failure policy can match.
pub fn mark_evicted(pod: &mut Value, now: &str) {
    let condition = json!({"type": "DisruptionTarget", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting"});
    set_condition(pod, condition, now);
}

/// Sets a condition to true, keeping its transition time if it already was.
fn set_condition(pod: &mut Value, mut condition: Value, now: &str) {
    default_object(
        &mut condition,
        json!({"status": "True", "lastProbeTime": null, "lastTransitionTime": now}),
    );
    let Some(conditions) = field_mut(pod, "status").and_then(|status| list_mut(status, "conditions")) else {
        return;
    };
    match conditions.iter_mut().find(|old| old["type"] == condition["type"]) {
        Some(old) => {
            if old["status"] == "True" {
                condition["lastTransitionTime"] = old["lastTransitionTime"].take();
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
}

fn check_bindable(pod: &Value, binding: &Value) -> Result<(), ApiError> {
    let name = meta::name(pod);
    for (field, label) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
        let [desired, actual] = [binding, pod].map(|object| text(&object["metadata"][field]));
        if !desired.is_empty() && desired != actual {
            let why = format!(
                "Precondition failed: {label} in precondition: {desired}, {label} in object meta: {actual}"
            );
            return Err(ApiError::conflict("", "pods", name, &why));
        }
    }
    let why = if !pod["metadata"]["deletionTimestamp"].is_null() {
        "is being deleted, cannot be assigned to a host".to_owned()
    } else if let Some(node) = pod["spec"].get("nodeName") {
        format!("is already assigned to node {node}")
    } else if !pod["spec"]["schedulingGates"].is_null() {
        "has non-empty .spec.schedulingGates".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::conflict(
        "",
        "pods/binding",
        name,
        &format!("pod {name} {why}"),
    ))
}
