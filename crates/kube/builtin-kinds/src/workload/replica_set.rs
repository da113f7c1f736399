//! ReplicaSets and ReplicationControllers.

use serde_json::Value;

use super::{
    WORKLOAD_BASE, check_long_running_template, check_selector_unchanged, default_spec,
    drop_disabled_status_fields, inherit_template_labels, validate_replica_counts,
    validate_selector_and_template,
};
use crate::paths::Literal::{Int, Object};
use crate::paths::{apply_defaults, edit};
use crate::{Dependents, Field, Strategy, default_field, pod};

pub(crate) static REPLICA_SET: Strategy = Strategy {
    default: Some(|set| default_spec(set, &[("replicas", Int(1))])),
    update_status: Some(drop_disabled_status_fields),
    validate: Some(|set| validate_replicated_spec(set.at("spec"))),
    validate_update: Some(check_selector_unchanged),
    validate_status: Some(validate_status),
    ..WORKLOAD_BASE
};

pub(crate) static REPLICATION_CONTROLLER: Strategy = Strategy {
    default: Some(default_controller),
    validate: Some(validate_controller),
    validate_status: Some(validate_status),
    dependents: Dependents::Orphaned,
    ..WORKLOAD_BASE
};

/// Validates the spec fields that ReplicaSets and Deployments share.
pub(super) fn validate_replicated_spec(spec: Field) {
    spec.not_negative_fields(&["replicas", "minReadySeconds"]);
    validate_selector_and_template(spec, "deployment", |spec| {
        pod::validate_template(spec.at("template"));
        check_long_running_template(spec, "ReplicaSet");
    });
}

fn validate_status(object: Field) {
    validate_replica_counts(object.at("status"), &["fullyLabeledReplicas"]);
}

fn default_controller(controller: &mut Value) {
    apply_defaults(controller, &[("spec", Object), ("spec.replicas", Int(1))]);
    inherit_template_labels(controller);
    edit(controller, "spec", |spec| {
        if let Some(labels) = spec["template"]["metadata"].get("labels").cloned() {
            default_field(spec, "selector", labels);
        }
        if !spec["template"].is_null() {
            pod::defaults::default_template(spec);
        }
    });
}

fn validate_controller(controller: Field) {
    let spec = controller
        .at("spec")
        .not_negative_fields(&["minReadySeconds", "replicas"]);
    let selector = spec.at("selector").required();
    spec.at("template").required().then(|template| {
        let labels = template.at("metadata.labels");
        let matches = selector
            .entries()
            .all(|(key, expected)| labels.value[key] == *expected.value);
        labels.must(matches, "`selector` does not match template `labels`");
        pod::validate_template(template);
        check_long_running_template(spec, "ReplicationController");
    });
}
