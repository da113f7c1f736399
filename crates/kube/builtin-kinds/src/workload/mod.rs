//! The kinds that create pods from a template, and their shared rules.

pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod job;
mod job_status;
pub(crate) mod replica_set;
pub(crate) mod stateful_set;
#[cfg(test)]
mod tests;

use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::formats::parse_percentage;
use crate::paths::{Defaults, Literal, apply_defaults, edit};
use crate::pod::{defaults, warnings};
use crate::{Field, Generation, Rule, Strategy, default_field, set_field};

/// The base strategy of every kind with a `spec.template`.
const WORKLOAD_BASE: Strategy = Strategy {
    create: Some(drop_disabled_fields),
    update: Some(|object, _| drop_disabled_fields(object)),
    warn: Some(warn),
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

/// The strategy of ControllerRevisions, in which StatefulSets and DaemonSets keep their history.
pub(crate) static CONTROLLER_REVISION: Strategy = Strategy {
    validate: Some(|object| {
        object.at("revision").not_negative();
        let data = object.at("data");
        if !object.is_update() && !data.value.is_object() {
            data.report_required(if data.is_set() {
                "data must be a valid JSON object"
            } else {
                "data is mandatory"
            });
        }
    }),
    validate_update: Some(|object| {
        object.at("data").immutable();
    }),
    ..Strategy::PLAIN
};

/// Applies a table of defaults to `spec`, and defaults its pod template.
fn default_spec(object: &mut Value, field_defaults: &Defaults) {
    default_field(object, "spec", Literal::Object);
    edit(object, "spec", |spec| {
        apply_defaults(spec, field_defaults);
        defaults::default_template(spec);
    });
}

/// Defaults `rollingUpdate` if the strategy type is `RollingUpdate`.
fn default_rolling_update(strategy: &mut Value, field_defaults: &Defaults) {
    if strategy["type"] == "RollingUpdate" {
        default_field(strategy, "rollingUpdate", Literal::Object);
        edit(strategy, "rollingUpdate", |rolling_update| {
            apply_defaults(rolling_update, field_defaults)
        });
    }
}

/// Copies the template's labels to an object that has none.
fn inherit_template_labels(object: &mut Value) {
    if object["metadata"]["labels"].is_null() {
        let labels = object["spec"]["template"]["metadata"]["labels"].clone();
        edit(object, "metadata", |metadata| {
            set_field(metadata, "labels", labels.clone())
        });
    }
}

fn drop_disabled_fields(object: &mut Value) {
    edit(object, "spec.template", defaults::drop_disabled_fields);
}

fn warn(object: Field) {
    warnings::warn_name(object, "Pod names and hostnames");
    warnings::warn_template(object.at("spec.template"));
}

fn check_selector_unchanged(object: Field) {
    object.at("spec.selector").immutable();
}

/// Whether a selector matches labels; `None` if the selector is invalid.
fn selector_matches(selector: &Value, labels: &Value) -> Option<bool> {
    if selector.is_null() {
        return Some(false);
    }
    Some(LabelSelector::from_value(selector).ok()?.matches_labels(labels))
}

/// Checks that a selector matches the template's labels. Returns whether the selector is valid.
fn check_selector_matches_template(selector: &Value, spec: Field) -> bool {
    let labels = spec.at("template.metadata.labels");
    let matches = selector_matches(selector, labels.value);
    labels.must(
        matches != Some(false),
        "`selector` does not match template `labels`",
    );
    matches.is_some()
}

/// Checks that the selector is not empty, and only then applies the `template` rule.
fn validate_selector_and_template(spec: Field, kind: &str, template: Rule) {
    let selector = spec.at("selector").required().validate_label_selector();
    check_selector_not_empty(selector, kind);
    if check_selector_matches_template(selector.value, spec) {
        template(spec);
    } else {
        selector.invalid("invalid label selector");
    }
}

fn check_selector_not_empty(selector: Field, kind: &str) {
    selector.must(
        !selector.is_set() || !selector.is_empty(),
        format_args!("empty selector is invalid for {kind}"),
    );
}

/// Checks that the template's pods run until they are deleted.
fn check_long_running_template(spec: Field, kind: &str) {
    spec.at("template.spec.restartPolicy").one_of(&["Always"]);
    spec.at("template.spec.activeDeadlineSeconds")
        .forbid_if_set(format_args!("activeDeadlineSeconds in {kind} is not Supported"));
}

/// Whether a count or a percentage is zero.
fn is_zero(amount: Field) -> bool {
    let number = amount.int().or(amount.text().parse().ok());
    number.unwrap_or(0) == 0 && parse_percentage(amount.text()).unwrap_or(0) == 0
}

/// Validates `status.replicas` and the counts that may not exceed it.
fn validate_replica_counts(status: Field, extra_counts: &[&str]) {
    status.not_negative_fields(&["replicas", "unavailableReplicas", "observedGeneration"]);
    let is_at_most = |part: &str, whole: &str| status.int_at(part) <= status.int_at(whole);
    for part in extra_counts.iter().chain(&["readyReplicas", "availableReplicas"]) {
        status.at(part).or_zero().not_negative().must(
            is_at_most(part, "replicas"),
            "cannot be greater than status.replicas",
        );
    }
    status.at("availableReplicas").or_zero().must(
        is_at_most("availableReplicas", "readyReplicas"),
        "cannot be greater than readyReplicas",
    );
    validate_collision_count(status);
}

fn validate_collision_count(status: Field) {
    let count = status.at("collisionCount");
    count
        .or_zero()
        .not_negative()
        .must(count.int() >= count.old().as_i64(), "cannot be decremented");
}

/// Drops `status.terminatingReplicas`, whose feature gate is off by default.
fn drop_disabled_status_fields(object: &mut Value, _: &Value, _: jiff::Timestamp) {
    crate::paths::remove(object, &["status.terminatingReplicas"]);
}
