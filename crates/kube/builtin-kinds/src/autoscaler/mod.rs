//! HorizontalPodAutoscalers. They are stored and validated as `autoscaling/v2`; [`v1`] converts to and from
//! `autoscaling/v1`.

mod v1;

use serde_json::{Value, json};

use crate::formats::{dns_label, path_segment};
use crate::paths::{default_at, remove_fields_at};
use crate::pod::resources;
use crate::{Field, Rule, Strategy, field_mut, set_field};

pub(crate) static AUTOSCALER: Strategy = Strategy {
    default: Some(|autoscaler| v1::edit_as_v2(autoscaler, default)),
    empty_lists: &[
        ("/spec/behavior/scaleUp", "policies"),
        ("/spec/behavior/scaleDown", "policies"),
    ],
    create: Some(|autoscaler| {
        v1::edit_as_v2(autoscaler, |autoscaler| {
            drop_disabled_fields(autoscaler);
            set_field(
                autoscaler,
                "status",
                json!({"desiredReplicas": 0, "currentMetrics": null}),
            );
        });
    }),
    update: Some(|autoscaler, _| v1::edit_as_v2(autoscaler, drop_disabled_fields)),
    validate: Some(|autoscaler| {
        let mut v2_autoscaler = autoscaler.value.clone();
        v1::convert(&mut v2_autoscaler, v1::V2);
        validate(autoscaler.at("spec").with_value(&v2_autoscaler["spec"]));
    }),
    validate_status: Some(|autoscaler| {
        autoscaler.at("status.currentReplicas").not_negative();
        autoscaler.at("status.desiredReplicas").not_negative();
    }),
    convert: Some(v1::convert),
    ..Strategy::PLAIN
};

fn default(autoscaler: &mut Value) {
    let policy = |kind: &str, value: i64| json!({"type": kind, "value": value, "periodSeconds": 15});
    let (four_pods, all_pods) = (policy("Pods", 4), policy("Percent", 100));
    field_mut(autoscaler, "spec");
    for (path, defaults) in [
        (
            "spec",
            json!({"minReplicas": 1, "metrics": [v1::cpu_utilization_metric(&json!(v1::DEFAULT_CPU_UTILIZATION))]}),
        ),
        ("spec.behavior", json!({"scaleUp": {}, "scaleDown": {}})),
        ("spec.behavior.*", json!({"selectPolicy": "Max"})),
        (
            "spec.behavior.scaleUp",
            json!({"stabilizationWindowSeconds": 0, "policies": [four_pods, all_pods]}),
        ),
        ("spec.behavior.scaleDown", json!({"policies": [all_pods]})),
    ] {
        default_at(autoscaler, path, &defaults);
    }
}

fn drop_disabled_fields(autoscaler: &mut Value) {
    remove_fields_at(autoscaler, "spec.behavior.*", &["tolerance"]);
}

fn validate(spec: Field) {
    let (min_replicas, max_replicas) = (
        spec.at("minReplicas").at_least(1).int(),
        spec.at("maxReplicas").or_zero(),
    );
    max_replicas
        .must(max_replicas.int() > Some(0), "must be greater than 0")
        .must(
            max_replicas.int() >= min_replicas,
            "must be greater than or equal to `minReplicas`",
        );
    let target = spec.at("scaleTargetRef");
    validate_reference(target);
    let (kind, version) = (target.at("kind"), target.at("apiVersion"));
    if !spec.is_update() || kind.changed() || version.changed() {
        let (group, _) = version.text().rsplit_once('/').unwrap_or_default();
        version.or_empty().must(
            !group.is_empty() || kind.text() == "ReplicationController",
            "apiVersion must specify API group",
        );
    }
    let metrics = spec.at("metrics").each(validate_metric);
    let needs_no_pods = |metric: &Value| metric["type"] == "Object" || metric["type"] == "External";
    if min_replicas == Some(0) && !metrics.list().iter().any(needs_no_pods) {
        metrics.forbidden(
            "must specify at least one Object or External metric to support scaling to zero replicas",
        );
    }
    spec.at("behavior.scaleUp").then(validate_scaling_rules);
    spec.at("behavior.scaleDown").then(validate_scaling_rules);
}

fn validate_reference(reference: Field) {
    reference.at("kind").required().is(path_segment);
    reference.at("name").required().is(path_segment);
    let version = reference.at("apiVersion");
    version.must(
        version.text().matches('/').count() < 2,
        format_args!("unexpected GroupVersion string: {}", version.text()),
    );
}

/// The metric sources: type, field and rule. If several are set, only the first is validated.
const METRIC_SOURCES: [(&str, &str, Rule); 5] = [
    ("Object", "object", |source| {
        validate_reference(source.at("describedObject"));
        validate_custom_metric(
            source,
            &["value", "averageValue"],
            "must set either a target value or averageValue",
        );
    }),
    ("External", "external", |source| {
        validate_custom_metric(
            source,
            &["value", "averageValue"],
            "must set either a target value for metric or a per-pod target",
        );
        if source.has("target.averageValue") {
            source
                .at("target.value")
                .forbid_if_set("may not set both a target value for metric and a per-pod target");
        }
    }),
    ("Pods", "pods", |source| {
        validate_custom_metric(
            source,
            &["averageValue"],
            "must specify a positive target averageValue",
        )
    }),
    ("Resource", "resource", validate_resource_metric),
    ("ContainerResource", "containerResource", |source| {
        validate_resource_metric(source);
        source
            .at("name")
            .optional()
            .is(resources::container_resource_name_problems);
        source
            .at("container")
            .required_as("must specify a container")
            .is(dns_label);
    }),
];

fn validate_metric(metric: Field) {
    let metric_type = metric
        .at("type")
        .required_as("must specify a metric source type")
        .or_empty();
    metric_type.one_of(&["ContainerResource", "External", "Object", "Pods", "Resource"]);
    let mut present = METRIC_SOURCES.iter().filter(|(_, field, _)| metric.has(field));
    if let Some((_, field, rule)) = present.next() {
        rule(metric.at(field));
        validate_target(metric.at(field).at("target"));
    }
    let has_several = present.next().is_some();
    for (kind, field, _) in METRIC_SOURCES {
        if kind == metric_type.text() {
            metric
                .at(field)
                .required_as("must populate information for the given metric source");
        } else if has_several {
            metric
                .at(field)
                .forbid_if_set("must populate the given metric source only");
        }
    }
}

/// Validates a named metric, which must set one of `targets`.
fn validate_custom_metric(source: Field, targets: &[&str], why: &str) {
    source
        .at("metric.name")
        .required_as("must specify a metric name")
        .is(path_segment);
    if source.at("target").count_set_fields(targets) == 0 {
        source.at("target.averageValue").report_required(why);
    }
}

fn validate_resource_metric(source: Field) {
    source.at("name").required_as("must specify a resource name");
    let (utilization, amount) = (
        source.at("target.averageUtilization"),
        source.at("target.averageValue"),
    );
    if utilization.is_set() {
        amount.forbid_if_set("may not set both a target raw value and a target utilization");
    } else if !amount.is_set() {
        utilization.report_required("must set either a target raw value or a target utilization");
    }
}

fn validate_target(target: Field) {
    let kind = target
        .at("type")
        .required_as("must specify a metric target type")
        .or_empty();
    kind.must(
        ["Utilization", "Value", "AverageValue"].contains(&kind.text()),
        "must be either Utilization, Value, or AverageValue",
    );
    for (name, why) in [
        ("value", "must be positive"),
        ("averageValue", "must be positive"),
        ("averageUtilization", "must be greater than 0"),
    ] {
        let amount = target.at(name);
        amount.must(amount.quantity().is_none_or(|amount| amount.signum() > 0), why);
    }
}

fn validate_scaling_rules(rules: Field) {
    rules
        .at("stabilizationWindowSeconds")
        .not_negative()
        .at_most(3_600);
    rules.at("selectPolicy").one_of(&["Disabled", "Max", "Min"]);
    for policy in rules
        .at("policies")
        .required_as("must specify at least one Policy")
        .items()
    {
        policy.at("type").or_empty().one_of(&["Percent", "Pods"]);
        policy.at("value").or_zero().positive();
        policy.at("periodSeconds").or_zero().positive().at_most(1_800);
    }
}
