//! Validates LimitRanges and ResourceQuotas. Enforcing them is not part of this crate.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::formats::{problem_unless, qualified_name};
use crate::pod::resources::{
    container_resource_name_problems, is_extended_resource, resource_name_problems, validate_quantity,
};
use crate::{Field, Strategy, default_object, field_mut, items_mut, set_field};

pub(crate) static LIMIT_RANGE: Strategy = Strategy {
    default: Some(|range| items_mut(range, &["spec", "limits"]).for_each(default_limit)),
    create: Some(|range| {
        if let Some(metadata) = range
            .get_mut("metadata")
            .filter(|metadata| metadata["name"].is_null())
        {
            let uid = metadata["uid"].clone();
            set_field(metadata, "name", uid);
        }
    }),
    validate: Some(|range| {
        range
            .at("spec.limits")
            .unique_by_including_empty("type")
            .each(validate_limit);
    }),
    create_on_update: true,
    ..Strategy::PLAIN
};

pub(crate) static RESOURCE_QUOTA: Strategy = Strategy {
    validate: Some(validate_quota),
    validate_update: Some(|quota| {
        let scopes = quota.at("spec.scopes");
        scopes.must(
            string_set(scopes) == string_set(scopes.with_value(scopes.old())),
            "field is immutable",
        );
    }),
    validate_status: Some(|quota| {
        validate_quantities(quota.at("status.hard"));
        validate_quantities(quota.at("status.used"));
    }),
    returns_deleted: true,
    ..Strategy::PLAIN
};

/// The ordering constraints of a LimitRange item: the lower field, the upper field, and the field to report.
const ORDERING_CONSTRAINTS: [(&str, &str, &str); 6] = [
    ("min", "max", "min"),
    ("min", "defaultRequest", "defaultRequest"),
    ("defaultRequest", "max", "defaultRequest"),
    ("defaultRequest", "default", "defaultRequest"),
    ("min", "default", "default"),
    ("default", "max", "default"),
];

const POD_RESOURCES: &[&str] = &[
    "pods",
    "cpu",
    "memory",
    "requests.cpu",
    "requests.memory",
    "limits.cpu",
    "limits.memory",
];
const CLAIM_RESOURCES: &[&str] = &["persistentvolumeclaims", "requests.storage"];
const UNSCOPED_RESOURCES: &[&str] = &[
    "ephemeral-storage",
    "requests.ephemeral-storage",
    "limits.ephemeral-storage",
    "configmaps",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Each scope with the standard resources that it can be applied to.
const SCOPES: [(&str, &[&str]); 7] = [
    ("BestEffort", &["pods"]),
    ("NotBestEffort", POD_RESOURCES),
    ("Terminating", POD_RESOURCES),
    ("NotTerminating", POD_RESOURCES),
    ("CrossNamespacePodAffinity", POD_RESOURCES),
    ("PriorityClass", POD_RESOURCES),
    ("VolumeAttributesClass", CLAIM_RESOURCES),
];

fn is_standard_quota_resource(name: &str) -> bool {
    [POD_RESOURCES, CLAIM_RESOURCES, UNSCOPED_RESOURCES]
        .iter()
        .any(|names| names.contains(&name))
        || name
            .strip_prefix("requests.")
            .unwrap_or(name)
            .starts_with("hugepages-")
}

fn default_limit(limit: &mut Value) {
    if limit["type"] != "Container" {
        return;
    }
    for (from, to) in [
        ("max", "default"),
        ("default", "defaultRequest"),
        ("min", "defaultRequest"),
    ] {
        if let Some(values) = limit.get(from).cloned()
            && let Some(map) = field_mut(limit, to)
        {
            default_object(map, values);
        }
    }
}

fn validate_limit(limit: Field) {
    let kind = limit.text_at("type");
    limit.at("type").or_empty().is(qualified_name).must(
        kind.contains('/') || matches!(kind, "Pod" | "Container" | "PersistentVolumeClaim"),
        "must be a standard limit type or fully qualified",
    );
    if kind == "PersistentVolumeClaim" && limit.count_set_fields(&["min.storage", "max.storage"]) == 0 {
        limit
            .at("limits")
            .report_required("either minimum or maximum storage value is required, but neither was provided");
    }
    let applies = |map: &str| kind != "Pod" || !map.starts_with("default");
    let format = if matches!(kind, "Pod" | "Container") {
        container_resource_name_problems
    } else {
        resource_name_problems
    };
    for map in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
        if applies(map) {
            for (name, amount) in limit.at(map).entries() {
                amount.check_text(name, format);
            }
        } else {
            limit
                .at(map)
                .forbid_if_set("may not be specified when `type` is 'Pod'");
        }
    }
    for (low, high, reported_field) in ORDERING_CONSTRAINTS {
        if applies(low) && applies(high) {
            check_order(limit, low, high, reported_field);
        }
    }
    for (name, ratio) in limit.at("maxLimitRequestRatio").entries() {
        check_limit_request_ratio(limit, name, ratio);
    }
}

fn check_order(limit: Field, low: &str, high: &str, reported_field: &str) {
    let is_request_to_limit = (low, high) == ("defaultRequest", "default");
    let display_name = |map| match map {
        "defaultRequest" => "default request",
        "default" if is_request_to_limit => "default limit",
        other => other,
    };
    for (name, error_field) in limit.at(reported_field).entries() {
        let [Some(low_value), Some(high_value)] = [low, high].map(|map| limit.at(map).key(name).quantity())
        else {
            continue;
        };
        error_field.must(
            low_value <= high_value,
            format_args!(
                "{} value {low_value} is greater than {} value {high_value}",
                display_name(low),
                display_name(high)
            ),
        );
        if is_request_to_limit && (is_extended_resource(name) || name.starts_with("hugepages-")) {
            error_field.must(
                low_value == high_value,
                format_args!(
                    "default value {high_value} must equal to defaultRequest value {low_value} in {name}"
                ),
            );
        }
    }
}

fn check_limit_request_ratio(limit: Field, name: &str, error_field: Field) {
    let Some(ratio) = error_field.quantity() else {
        return;
    };
    error_field.must(
        ratio.milli() >= 1_000,
        format_args!("ratio {ratio} is less than 1"),
    );
    if let [Some(min), Some(max)] = ["min", "max"].map(|map| limit.at(map).key(name).quantity()) {
        let max_ratio = max.milli() as f64 / min.milli() as f64;
        if ratio.milli() as f64 / 1_000.0 > max_ratio {
            error_field.invalid(format_args!(
                "ratio {ratio} is greater than max/min = {max_ratio:.6}"
            ));
        }
    }
}

fn validate_quantities(map: Field) {
    for (name, amount) in map.entries() {
        amount
            .check_text(name, resource_name_problems)
            .check_text(name, |name| {
                problem_unless(
                    name.contains('/') || is_standard_quota_resource(name),
                    "must be a standard resource for quota",
                )
            });
        validate_quantity(name, amount);
    }
}

fn string_set(list: Field<'_>) -> BTreeSet<&str> {
    list.list().iter().filter_map(Value::as_str).collect()
}

fn is_known_scope(name: &str) -> bool {
    SCOPES.iter().any(|(scope, _)| *scope == name)
}

fn validate_quota(quota: Field) {
    let (hard, scopes) = (quota.at("spec.hard"), quota.at("spec.scopes"));
    validate_quantities(hard);
    scopes.must(
        string_set(scopes).into_iter().all(is_known_scope),
        "unsupported scope",
    );
    validate_scopes(scopes, &string_set(scopes), hard);
    let expressions = quota.at("spec.scopeSelector.matchExpressions");
    for expression in expressions.list() {
        validate_scope_expression(expressions.with_value(expression));
    }
    let scope_names = expressions
        .items()
        .map(|item| item.text_at("scopeName"))
        .collect();
    validate_scopes(expressions, &scope_names, hard);
}

/// Checks that quota scopes do not conflict, and that they apply to the resources in `hard`.
fn validate_scopes(error_field: Field, scopes: &BTreeSet<&str>, hard: Field) {
    for (scope, resources) in SCOPES.iter().filter(|(scope, _)| scopes.contains(scope)) {
        let is_applicable = hard
            .entries()
            .all(|(name, _)| resources.contains(&name) || !is_standard_quota_resource(name));
        let is_contradicted = scope
            .strip_prefix("Not")
            .is_some_and(|opposite| scopes.contains(opposite));
        error_field
            .must(is_applicable, "unsupported scope applied to resource")
            .must(!is_contradicted, "conflicting scopes");
    }
}

fn validate_scope_expression(expression: Field) {
    let scope = expression.text_at("scopeName");
    let (operator, values) = (expression.at("operator").or_empty(), expression.at("values"));
    expression
        .at("scopeName")
        .must(is_known_scope(scope), "unsupported scope");
    // Only the scopes that select a class, such as `PriorityClass`, have values to compare. All other scopes must use
    // `Exists`.
    operator.must(
        operator.text() == "Exists" || scope.ends_with("Class") || !is_known_scope(scope),
        format_args!("must be 'Exists' when scope is {scope}"),
    );
    match operator.text() {
        "In" | "NotIn" => {
            values.required_as(
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            );
        }
        "Exists" | "DoesNotExist" => {
            values.must(
                values.is_empty(),
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            );
        }
        _ => operator.invalid("not a valid selector operator"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn container_min_default_and_max_must_be_ordered() {
        for (map, cpu, rejected) in [
            ("default", "2", ""),
            (
                "default",
                "4",
                "Invalid defaultRequest[cpu], Invalid default[cpu]",
            ),
            ("defaultRequest", "1m", "Invalid defaultRequest[cpu]"),
            ("maxLimitRequestRatio", "30", ""),
            ("maxLimitRequestRatio", "31", "Invalid maxLimitRequestRatio[cpu]"),
        ] {
            let mut item =
                json!({"type": "Container", "min": {"cpu": "100m"}, "max": {"cpu": "3"}, map: {"cpu": cpu}});
            default_limit(&mut item);
            assert_eq!(rejections(validate_limit, &item, None), rejected, "{item}");
        }
    }

    #[test]
    fn rejects_inapplicable_and_conflicting_scopes() {
        for (resource, scopes, rejected) in [
            ("cpu", json!(["NotBestEffort"]), ""),
            ("count/jobs.batch", json!(["BestEffort"]), ""),
            ("cpu", json!(["BestEffort"]), "Invalid spec.scopes"),
            (
                "pods",
                json!(["Terminating", "NotTerminating"]),
                "Invalid spec.scopes",
            ),
            ("storage", json!([]), "Invalid spec.hard[storage]"),
        ] {
            let quota = json!({"spec": {"hard": {resource: "1"}, "scopes": scopes}});
            assert_eq!(rejections(validate_quota, &quota, None), rejected, "{quota}");
        }
    }
}
