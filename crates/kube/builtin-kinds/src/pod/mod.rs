//! Pods and the pod templates of workloads. Admission plugins are not part of this crate.

mod annotations;
mod container;
pub(crate) mod defaults;
mod downward;
mod probes;
pub(crate) mod resources;
pub(crate) mod scheduling;
mod security;
mod spec;
mod status;
pub mod subresources;
#[cfg(test)]
mod tests;
pub(crate) mod update;
pub(crate) mod volumes;
pub(crate) mod warnings;

pub(crate) use machinery::json::items;
use serde_json::{Value, json};

use crate::formats::dns_subdomain;
use crate::paths::edit;
use crate::{Field, Generation, Strategy, set_field};

/// The lists of containers in a pod's spec.
const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub(crate) static POD: Strategy = Strategy {
    default: Some(defaults::default_pod),
    create: Some(create),
    update: Some(|pod, _| defaults::drop_disabled_fields(pod)),
    update_status: Some(|pod, old, _| status::prepare_update(pod, old)),
    validate: Some(validate),
    validate_update: Some(update::validate),
    validate_status: Some(status::validate),
    warn: Some(warnings::warn_pod),
    warn_status: Some(warnings::warn_status),
    status_preserves: crate::Preserved::Fields(&["deletionTimestamp", "ownerReferences"]),
    status_resets: &["spec", "metadata.deletionTimestamp", "metadata.ownerReferences"],
    grace_period: Some(grace_period),
    generation: Generation::Spec,
    returns_deleted: true,
    ..Strategy::PLAIN
};

pub(crate) static POD_TEMPLATE: Strategy = Strategy {
    default: Some(defaults::default_template),
    create: Some(|object| edit(object, "template", defaults::drop_disabled_fields)),
    update: Some(|object, _| edit(object, "template", defaults::drop_disabled_fields)),
    validate: Some(|object| validate_template(object.at("template"))),
    warn: Some(|object| warnings::warn_template(object.at("template"))),
    generation: Generation::Content,
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn create(pod: &mut Value) {
    let mut status = json!({"phase": "Pending", "qosClass": resources::qos_class(&pod["spec"])});
    if !pod["spec"]["schedulingGates"].is_null() {
        status["conditions"] = json!([{
            "type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
            "lastProbeTime": null, "lastTransitionTime": pod["metadata"]["creationTimestamp"],
        }]);
    }
    set_field(pod, "status", status);
    defaults::drop_disabled_fields(pod);
    scheduling::merge_label_keys(pod);
    annotations::app_armor_to_fields(pod);
}

/// Returns the deletion grace period. Only a pod that may be running needs one.
fn grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    let is_terminal = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    if is_terminal || pod["spec"]["nodeName"].is_null() {
        return 0;
    }
    requested
        .or(pod["spec"]["terminationGracePeriodSeconds"].as_i64())
        .unwrap_or(0)
}

fn validate(pod: Field) {
    let spec = pod.at("spec");
    annotations::validate(pod.at("metadata.annotations"), spec);
    if spec.changed() {
        spec::validate(spec);
        validate_pod_only_fields(spec, pod.text_at("metadata.name"));
    } else {
        // A Binding sets `nodeName` without validation.
        spec.at("nodeName").is(dns_subdomain);
    }
    if !pod.is_update() {
        spec.at("ephemeralContainers")
            .forbid_if_set("cannot be set on create; use the ephemeralcontainers updates instead");
        if spec.has("schedulingGates") {
            spec.at("nodeName")
                .forbid_if_set("cannot be set until all schedulingGates have been cleared");
        }
        annotations::check_annotations_match_fields(pod);
    }
}

/// Runs the checks that apply only to pods. Pod templates skip them, because admission may still fill in fields when a
/// pod is created from the template.
fn validate_pod_only_fields(spec: Field, pod_name: &str) {
    each_container(spec, |container| {
        let image = container.at("image");
        image.must(
            image.text().trim() == image.text(),
            "must not have leading or trailing whitespace",
        );
    });
    let volumes = spec.at("volumes");
    let mut ephemeral_claims = std::collections::BTreeSet::new();
    for volume in volumes
        .items()
        .filter(|volume| volume.has("ephemeral") && !volume.at("name").is_empty())
    {
        // Truncate the pod name to 254 characters, so that a huge name is not copied for each volume. A name of that
        // length is invalid anyway.
        let claim = format!("{pod_name:.254}-{}", volume.text_at("name"));
        for problem in dns_subdomain(&claim).iter().filter(|_| !pod_name.is_empty()) {
            volume
                .at("name")
                .invalid(format_args!("PVC name {claim:?}: {problem}"));
        }
        ephemeral_claims.insert(claim);
    }
    for volume in volumes.items() {
        let claim = volume.at("persistentVolumeClaim.claimName");
        claim.must(
            !ephemeral_claims.contains(claim.text()),
            "must not reference a PVC that gets created for an ephemeral volume",
        );
        for source in volume
            .at("projected.sources")
            .items()
            .filter(|_| !spec.has("serviceAccountName"))
        {
            source
                .at("serviceAccountToken")
                .forbid_if_set("must not be specified when serviceAccountName is not set");
        }
    }
}

/// Validates a `PodTemplateSpec`, unless an update leaves it unchanged.
pub(crate) fn validate_template(template: Field) {
    if template.changed() {
        validate_new_template(template);
    }
}

/// Validates a `PodTemplateSpec`, even if it is unchanged.
pub(crate) fn validate_new_template(template: Field) {
    let spec = template.at("spec");
    template.at("metadata.labels").reported_as("labels").labels();
    annotations::validate(
        template
            .at("metadata.annotations")
            .reported_as("annotations")
            .annotations(),
        spec,
    );
    spec::validate(spec);
    annotations::check_annotations_match_fields(template);
    spec.at("ephemeralContainers")
        .forbid_if_set("ephemeral containers not allowed in pod template");
}

fn each_container(spec: Field, mut rule: impl FnMut(Field)) {
    for list in CONTAINER_LISTS {
        spec.at(list).each(&mut rule);
    }
}

fn item_names(list: &Value) -> impl Iterator<Item = &str> {
    items(list).map(|item| item["name"].as_str().unwrap_or_default())
}

/// Returns whether an init container is a sidecar.
fn is_sidecar(container: &Value) -> bool {
    container["restartPolicy"] == "Always"
}
