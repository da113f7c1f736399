//! What the subresources of pods may change: `ephemeralcontainers` adds those, `resize` gives containers other
//! requests and limits. All else stays as it is stored (as `pkg/registry/core/pod` of Kubernetes 1.34 has it).

use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::pod::{quality, validate_container};
use crate::formats::dns_subdomain;
use crate::problems::Problems;
use crate::{Field, field_mut, list_mut, set_field};

/// What only containers of a pod's own may have.
const NOT_EPHEMERAL: [&str; 7] = [
    "lifecycle",
    "livenessProbe",
    "ports",
    "readinessProbe",
    "resizePolicy",
    "resources",
    "startupProbe",
];

/// The stored pod with the ephemeral containers of a new version.
pub fn with_ephemeral(new: &Value, old: &Value) -> Value {
    let mut pod = old.clone();
    let list = new["spec"]
        .get("ephemeralContainers")
        .filter(|list| !list.is_null());
    if let Some(spec) = field_mut(&mut pod, "spec").and_then(Value::as_object_mut) {
        match list {
            Some(list) => spec.insert("ephemeralContainers".to_owned(), list.clone()),
            None => spec.remove("ephemeralContainers"),
        };
    }
    pod
}

/// Refuses ephemeral containers that are none, and changes of those that are there.
pub fn validate_ephemeral(pod: crate::Field) {
    pod.check_change_with(ephemeral);
}

fn ephemeral(new: &Value, old: &Value, problems: &mut Problems) {
    const LIST: &str = "spec.ephemeralContainers";
    let own: Vec<&Value> = ["containers", "initContainers"]
        .into_iter()
        .flat_map(|field| list(new, field))
        .collect();
    let named = |containers: &[&Value], name: &Value| containers.iter().any(|other| other["name"] == *name);
    let ephemeral: Vec<&Value> = list(new, "ephemeralContainers").collect();
    for (index, container) in ephemeral.iter().enumerate() {
        let path = format!("{LIST}[{index}]");
        validate_container(container, &path, problems);
        let name = &container["name"];
        if named(&own, name) || named(&ephemeral[..index], name) {
            problems.duplicate(format!("{path}.name"), name);
        }
        let target = &container["targetContainerName"];
        if !matches!(target.as_str(), None | Some("")) && !named(&own, target) {
            problems.not_found(format!("{path}.targetContainerName"), target);
        }
        for field in NOT_EPHEMERAL {
            let is_set = container[field]
                .as_object()
                .map_or_else(|| !container[field].is_null(), |object| !object.is_empty());
            if is_set {
                problems.forbidden(
                    format!("{path}.{field}"),
                    "cannot be set for an Ephemeral Container",
                );
            }
        }
    }
    for before in list(old, "ephemeralContainers") {
        let name = before["name"].as_str().unwrap_or_default();
        let now = ephemeral.iter().find(|container| container["name"] == name);
        if now != Some(&before) {
            let what = if now.is_some() { "changed" } else { "removed" };
            problems.forbidden(
                LIST,
                &format!("existing ephemeral containers \"{name}\" may not be {what}"),
            );
        }
    }
}

/// The stored pod with the resources that a new version gives its containers; with all of its containers if they are
/// others, which is refused.
pub fn with_resources(new: &Value, old: &Value) -> Value {
    let mut pod = old.clone();
    for field in ["containers", "initContainers"] {
        let names = |pod| list(pod, field).map(|container| container["name"].clone());
        let Some(spec) = field_mut(&mut pod, "spec").and_then(Value::as_object_mut) else {
            continue;
        };
        if !names(new).eq(names(old)) {
            spec.insert(field.to_owned(), new["spec"][field].clone());
            continue;
        }
        let Some(containers) = spec.get_mut(field).and_then(Value::as_array_mut) else {
            continue;
        };
        for (container, wanted) in containers.iter_mut().zip(list(new, field)) {
            for field in ["resources", "resizePolicy"] {
                match (container.as_object_mut(), wanted.get(field)) {
                    (Some(container), Some(value)) => container.insert(field.to_owned(), value.clone()),
                    (Some(container), None) => container.remove(field),
                    (None, _) => None,
                };
            }
        }
    }
    pod
}

/// Refuses to change more than processors and memory, to take any of their requests and limits away, and to change
/// the pod's class.
pub fn validate_resize(pod: crate::Field) {
    pod.check_change_with(resize);
}

fn resize(new: &Value, old: &Value, problems: &mut Problems) {
    const SIZES: [&str; 2] = ["cpu", "memory"];
    let without_sizes = |pod: &Value| {
        let mut spec = pod["spec"].clone();
        for field in ["containers", "initContainers"] {
            for container in super::items_mut(&mut spec, &[field]) {
                for kind in ["requests", "limits"] {
                    let list = container.pointer_mut(&format!("/resources/{kind}"));
                    if let Some(list) = list.and_then(Value::as_object_mut) {
                        list.retain(|name, _| !SIZES.contains(&name.as_str()));
                    }
                }
                if let Some(resources) = container.get_mut("resources").and_then(Value::as_object_mut) {
                    resources.retain(|_, list| list.as_object().is_none_or(|list| !list.is_empty()));
                }
            }
        }
        spec
    };
    if without_sizes(new) != without_sizes(old) {
        return problems.forbidden("spec", "only cpu and memory resources are mutable");
    }
    for field in ["containers", "initContainers"] {
        for (index, (before, now)) in list(old, field).zip(list(new, field)).enumerate() {
            for kind in ["limits", "requests"] {
                let sizes =
                    |container: &Value| SIZES.map(|size| container["resources"][kind][size].is_null());
                let lost = sizes(before)
                    .into_iter()
                    .zip(sizes(now))
                    .any(|(before, now)| now && !before);
                if lost {
                    let path = format!("spec.{field}[{index}].resources.{kind}");
                    problems.forbidden(path, &format!("resource {kind} cannot be removed"));
                }
            }
        }
    }
    if quality(&new["spec"]) != quality(&old["spec"]) {
        let class = Value::from(quality(&old["spec"]));
        problems.invalid(
            "spec",
            &class,
            "Pod QOS Class may not change as a result of resizing",
        );
    }
}

fn list<'a>(pod: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    pod["spec"][field].as_array().into_iter().flatten()
}

/// Refuses a `Binding` that names no node, or would leave a pod that no update is taken of.
pub fn validate_binding(binding: Field) {
    let kind = binding.at("target.kind");
    if !matches!(kind.text(), "" | "Node") {
        kind.unsupported(&["Node", "<empty>"]);
    }
    let node = binding.at("target.name");
    if node.text().is_empty() {
        node.missing("");
    }
    node.optional().is(dns_subdomain);
    binding.at("metadata.annotations").annotations();
}

/// Puts a pod on the node of a `Binding`, whose annotations it takes.
///
/// # Errors
/// 409 if it is not the pod that is meant, or cannot be scheduled now.
pub fn bind(pod: &mut Value, binding: &Value, now: &str) -> Result<(), ApiError> {
    may_bind(pod, binding)?;
    set_field(&mut pod["spec"], "nodeName", binding["target"]["name"].clone());
    for (key, value) in binding["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten()
    {
        if let Some(annotations) = field_mut(&mut pod["metadata"], "annotations") {
            set_field(annotations, key, value.as_str().unwrap_or_default());
        }
    }
    let mut scheduled =
        json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": now});
    let Some(conditions) = field_mut(pod, "status").and_then(|status| list_mut(status, "conditions")) else {
        return Ok(());
    };
    match conditions
        .iter_mut()
        .find(|condition| condition["type"] == "PodScheduled")
    {
        Some(condition) => {
            if condition["status"] == "True" {
                scheduled["lastTransitionTime"] = condition["lastTransitionTime"].take();
            }
            *condition = scheduled;
        }
        None => conditions.push(scheduled),
    }
    Ok(())
}

fn may_bind(pod: &Value, binding: &Value) -> Result<(), ApiError> {
    let name = meta::name(pod);
    for (field, word) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
        let [wanted, found] =
            [binding, pod].map(|object| object["metadata"][field].as_str().unwrap_or_default());
        if !wanted.is_empty() && wanted != found {
            let why = format!(
                "Precondition failed: {word} in precondition: {wanted}, {word} in object meta: {found}"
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
