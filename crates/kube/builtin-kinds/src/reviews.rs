//! Access reviews and TokenRequests, which are never stored.

use serde_json::{Value, json};

use crate::formats::{label_value, qualified_name};
use crate::{Field, Rule, Strategy, default_field};

pub(crate) static ACCESS_REVIEW: Strategy = Strategy {
    validate: Some(validate_access_review),
    ..Strategy::PLAIN
};

pub(crate) static TOKEN_REQUEST: Strategy = Strategy {
    default: Some(default_lifetime),
    validate: Some(validate_token_request),
    ..Strategy::PLAIN
};

fn default_lifetime(request: &mut Value) {
    default_field(request, "spec", json!({}));
    if let Some(spec) = request.get_mut("spec") {
        default_field(spec, "expirationSeconds", json!(3_600));
    }
}

fn validate_token_request(request: Field) {
    let lifetime = request.at("spec.expirationSeconds");
    lifetime
        .must(
            lifetime.int() >= Some(600),
            "may not specify a duration less than 10 minutes",
        )
        .must(
            lifetime.int() <= Some(1 << 32),
            "may not specify a duration larger than 2^32 seconds",
        );
}

fn validate_access_review(review: Field) {
    let (kind, spec, metadata) = (review.at("kind"), review.at("spec"), review.at("metadata"));
    let (resource_attributes, non_resource_attributes) =
        (spec.at("resourceAttributes"), spec.at("nonResourceAttributes"));
    non_resource_attributes.must(
        !(non_resource_attributes.is_set() && resource_attributes.is_set()),
        "cannot be specified in combination with resourceAttributes",
    );
    resource_attributes.must(
        non_resource_attributes.is_set() || resource_attributes.is_set(),
        "exactly one of nonResourceAttributes or resourceAttributes must be specified",
    );
    if kind.text() != "SelfSubjectAccessReview" && spec.at("user").is_empty() && spec.at("groups").is_empty()
    {
        spec.at("user")
            .or_empty()
            .invalid("at least one of user or group must be specified");
    }
    validate_selector(resource_attributes, "fieldSelector", |requirement| {
        requirement.at("key").required_as("must be specified");
        validate_requirement_values(requirement);
    });
    validate_selector(resource_attributes, "labelSelector", |requirement| {
        validate_requirement_values(requirement);
        requirement.at("key").or_empty().is(qualified_name);
        requirement.at("values").each(|value| {
            value.is(label_value);
        });
    });
    let is_metadata_empty = metadata
        .entries()
        .all(|(name, field)| field.is_empty() || matches!(name, "namespace" | "managedFields"));
    if kind.text() != "LocalSubjectAccessReview" {
        metadata.must(is_metadata_empty, "must be empty");
        return;
    }
    metadata.must(is_metadata_empty, "must be empty except for namespace");
    let namespace = resource_attributes.at("namespace").or_empty();
    namespace.must(
        !resource_attributes.is_set() || namespace.text() == metadata.at("namespace").text(),
        "must match metadata.namespace",
    );
    non_resource_attributes.must(
        !non_resource_attributes.is_set(),
        "disallowed on this kind of request",
    );
}

fn validate_selector(attributes: Field, name: &str, requirement: Rule) {
    let Some(selector) = attributes.get(name) else {
        return;
    };
    let (raw, requirements) = (selector.at("rawSelector"), selector.at("requirements"));
    if raw.is_empty() {
        requirements.required_as(&format!(
            "when spec.resourceAttributes.{name} is specified, requirements or rawSelector is required"
        ));
    } else {
        raw.must(
            requirements.is_empty(),
            "may not specified at the same time as requirements",
        );
    }
    requirements.each(requirement);
}

/// Validates a selector requirement's values. A requirement with an unknown operator is skipped.
fn validate_requirement_values(requirement: Field) {
    let values = requirement.at("values");
    match (requirement.at("operator").text(), values.is_empty()) {
        ("In" | "NotIn", true) => {
            values.report_required("must be specified when `operator` is 'In' or 'NotIn'")
        }
        ("Exists" | "DoesNotExist", false) => {
            values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
        }
        _ => {}
    }
}
