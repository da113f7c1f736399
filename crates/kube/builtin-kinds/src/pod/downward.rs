//! Validates downward API references in environment variables and volumes.

use crate::Field;
use crate::formats::{annotation_key, qualified_name};

pub(super) const ENV_FIELD_PATHS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const VOLUME_FIELD_PATHS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
/// Field paths that Kubernetes recognizes but supports in neither environment variables nor volumes.
const UNSUPPORTED_FIELD_PATHS: &[&str] = &["spec.restartPolicy", "spec.schedulerName", "status.phase"];
const SUPPORTED_RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const BYTE_DIVISORS: &str = "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei";

/// Validates an `ObjectFieldSelector`.
pub(super) fn validate_field_ref(reference: Field, supported: &[&str]) {
    let field = reference.at("fieldPath").required();
    let path = match field.text() {
        "" => return,
        "spec.host" => "spec.nodeName",
        path => path,
    };
    let reject =
        |why: &str, value: &str| field.invalid(format_args!("error converting fieldPath: {why}: {value}"));
    let version = reference.text_at("apiVersion");
    match path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        _ if version != "v1" => reject("unsupported pod version", version),
        Some(("metadata.annotations", key)) => {
            reference.check_text(key, annotation_key);
        }
        Some(("metadata.labels", key)) => {
            reference.check_text(key, qualified_name);
        }
        Some(_) => reject("field label does not support subscript", path),
        None if supported.contains(&path) => {}
        None if [ENV_FIELD_PATHS, VOLUME_FIELD_PATHS, UNSUPPORTED_FIELD_PATHS]
            .iter()
            .any(|paths| paths.contains(&path)) =>
        {
            field.unsupported(supported)
        }
        None => reject("field label not supported", path),
    }
}

/// Validates a `ResourceFieldSelector`.
pub(super) fn validate_resource_ref(reference: Field) {
    let resource = reference.at("resource").required();
    if resource.is_set() && allowed_divisors(resource.text()).is_none() {
        resource.unsupported(SUPPORTED_RESOURCES);
    }
    validate_divisor(reference);
}

fn validate_divisor(reference: Field) {
    let (resource, divisor) = (reference.at("resource"), reference.text_at("divisor"));
    if let Some((resource_name, allowed)) = allowed_divisors(resource.text())
        && !allowed
            .split([',', ' '])
            .chain(["", "0"])
            .any(|candidate| candidate == divisor)
    {
        resource.reported_as("divisor").invalid(format_args!(
            "only divisor's values {allowed} are supported with the {resource_name} resource"
        ));
    }
}

/// Returns a resource's name in error messages, and its allowed divisors.
fn allowed_divisors(resource: &str) -> Option<(&'static str, &'static str)> {
    match resource
        .strip_prefix("limits.")
        .or(resource.strip_prefix("requests."))?
    {
        "cpu" => Some(("cpu", "1m and 1")),
        "memory" => Some(("memory", BYTE_DIVISORS)),
        "ephemeral-storage" => Some(("local ephemeral storage", BYTE_DIVISORS)),
        other => other
            .starts_with("hugepages-")
            .then_some(("hugepages", BYTE_DIVISORS)),
    }
}

/// Validates the files of a volume or a projection, which Kubernetes reports without their index.
pub(super) fn validate_files(source: Field) {
    for file in super::items(&source.value["items"]).map(|file| source.with_value(file)) {
        super::volumes::validate_file(file);
        match (file.get("fieldRef"), file.get("resourceFieldRef")) {
            (Some(reference), other) => {
                validate_field_ref(reference, VOLUME_FIELD_PATHS);
                file.must(
                    other.is_none(),
                    "fieldRef and resourceFieldRef can not be specified simultaneously",
                );
            }
            (None, Some(reference)) if reference.has("containerName") => validate_resource_ref(reference),
            (None, Some(reference)) => {
                reference.at("containerName").report_required("");
                validate_divisor(reference);
            }
            (None, None) => file.report_required("one of fieldRef and resourceFieldRef is required"),
        }
    }
}
