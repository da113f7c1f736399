//! ValidatingAdmissionPolicies and their bindings.

use machinery::jsonpath;
use machinery::names::c_identifier_problems;
use serde_json::json;

use super::expressions::{CelScope, ExpressionKind};
use super::{
    default_match_fields, validate_failure_policy, validate_match_policy, validate_rule, validate_selectors,
};
use crate::formats::{Format, dns_subdomain, dns1035_label, path_segment, qualified_name};
use crate::{Field, Generation, Strategy, at_mut, default_field, field_mut, set_field};

/// CEL's reserved words.
const CEL_RESERVED_WORDS: &str = "as break const continue else false for function if import in let loop \
                        namespace null package return true var void while";

pub(crate) static POLICY: Strategy = Strategy {
    default: Some(|policy| {
        if let Some(spec) = field_mut(policy, "spec") {
            default_field(spec, "failurePolicy", "Fail");
            spec.get_mut("matchConstraints")
                .into_iter()
                .for_each(default_match_fields);
        }
    }),
    create: Some(|policy| set_field(policy, "status", json!({}))),
    validate: Some(|policy| validate_policy_spec(policy.at("spec"))),
    validate_status: Some(|policy| validate_status(policy.at("status"))),
    create_on_status_update: true,
    status_preserves: crate::Preserved::DEFAULT,
    status_resets: &["spec", "metadata"],
    generation: Generation::Spec,
    unconditional_update: false,
    ..Strategy::PLAIN
};

pub(crate) static BINDING: Strategy = Strategy {
    default: Some(|binding| {
        at_mut(binding, &["spec", "matchResources"])
            .into_iter()
            .for_each(default_match_fields)
    }),
    validate: Some(|binding| {
        binding.at("spec.policyName").required().is(dns_subdomain);
        binding.at("spec.paramRef").then(validate_param_ref);
        binding.at("spec.matchResources").then(validate_match_resources);
        validate_actions(binding.at("spec.validationActions"));
    }),
    generation: Generation::Spec,
    unconditional_update: false,
    ..Strategy::PLAIN
};

fn validate_policy_spec(spec: Field<'_>) {
    validate_failure_policy(spec);
    spec.at("paramKind").then(validate_param_kind);
    spec.at("matchConstraints").required().then(|constraints| {
        validate_match_resources(constraints);
        constraints.at("resourceRules").required();
    });
    let mut scope = CelScope::for_policy(spec);
    scope.validate_match_conditions(spec);
    spec.at("variables").each(|variable| {
        let name = variable.at("name");
        if name.text().trim().is_empty() {
            name.report_required("name is not specified");
        } else if !c_identifier_problems(name.text()).is_empty()
            || CEL_RESERVED_WORDS.split(' ').any(|word| word == name.text())
        {
            name.invalid("must be a valid CEL identifier");
        }
        scope.declare_variable(name.text(), variable.at("expression"));
    });
    let (validations, annotations) = (spec.at("validations"), spec.at("auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        for list in [validations, annotations] {
            list.report_required("validations or auditAnnotations must contain at least one item");
        }
    }
    validations.each(|validation| validate_validation_rule(validation, &scope));
    annotations
        .must(
            annotations.len() <= 20,
            "must not have more than 20 auditAnnotations",
        )
        .each(|annotation| validate_audit_annotation(annotation, &scope))
        .unique_by("key");
}

fn validate_match_resources(resources: Field<'_>) {
    validate_match_policy(resources);
    validate_selectors(resources);
    resources.at("resourceRules").each(validate_rule);
    resources.at("excludeResourceRules").each(validate_rule);
}

fn validate_param_kind(kind: Field<'_>) {
    kind.at("apiVersion").required().then(|api_version| {
        let (group, version) = api_version
            .text()
            .split_once('/')
            .unwrap_or(("", api_version.text()));
        if version.contains('/') {
            return api_version.invalid(format_args!(
                "unexpected GroupVersion string: {}",
                api_version.text()
            ));
        }
        for (part, format) in [(group, dns_subdomain as Format), (version, dns1035_label)] {
            let problems = format(part);
            api_version
                .with_value(&part.into())
                .must(part.is_empty() || problems.is_empty(), problems.join(","));
        }
        api_version.must(!version.is_empty(), "version must be specified");
    });
    kind.at("kind").required().then(|kind| {
        let problems = dns1035_label(&kind.text().to_lowercase()).join(",");
        kind.must(
            problems.is_empty(),
            format_args!("may have mixed case, but should otherwise match: {problems}"),
        );
    });
}

fn validate_validation_rule(validation: Field<'_>, scope: &CelScope) {
    let is_specified = |text: &Field<'_>| {
        let is_blank = text.text().trim().is_empty();
        text.must(text.is_empty() || !is_blank, "must be non-empty if specified");
        !is_blank
    };
    scope.validate_expression(
        validation.at("expression"),
        ExpressionKind::Condition,
        "expression is not specified",
    );
    if let Some(expression) = validation.get("messageExpression").filter(is_specified) {
        scope.validate_expression(expression, ExpressionKind::Message, "");
    }
    if let Some(message) = validation.get("message").filter(is_specified) {
        message.must(
            !message.text().trim().contains(['\n', '\r']),
            "must not contain line breaks",
        );
    }
    validation
        .at("reason")
        .one_of(&["Forbidden", "Invalid", "RequestEntityTooLarge"]);
}

fn validate_audit_annotation(annotation: Field<'_>, scope: &CelScope) {
    const MAX_LENGTH: usize = 5 * 1_024;
    let key = annotation.at("key").or_empty();
    match annotation.root().at("metadata.name").text() {
        "" => key.invalid("requires metadata.name be non-empty"),
        policy => {
            key.check_text(&format!("{policy}/{}", key.text()), qualified_name);
        }
    }
    let value = annotation.at("valueExpression");
    if value.text().trim().len() > MAX_LENGTH {
        value.report_required(&format!("must not exceed {MAX_LENGTH} bytes in length"));
    } else {
        scope.validate_expression(
            value,
            ExpressionKind::Annotation,
            "valueExpression is not specified",
        );
    }
}

fn validate_status(status: Field<'_>) {
    status.at("typeChecking.expressionWarnings").each(|warning| {
        warning.at("warning").required();
        let reference = warning.at("fieldRef");
        match reference.text().trim() {
            "" => reference.report_required(""),
            path => {
                if let Err(error) = jsonpath::check_action(path) {
                    reference.invalid(format_args!("invalid JSONPath: {error}"));
                }
            }
        }
    });
    status.at("conditions").validate_conditions();
}

fn validate_param_ref(reference: Field<'_>) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = reference.at("name").optional().is(path_segment);
    let selector = reference.at("selector").validate_label_selector();
    match (name.is_set(), selector.is_set()) {
        (true, true) => {
            name.forbidden(EXCLUSIVE);
            selector.forbidden(EXCLUSIVE);
        }
        (false, false) => reference.report_required("one of name or selector must be specified"),
        _ => {}
    }
    reference
        .at("parameterNotFoundAction")
        .required()
        .one_of(&["Deny", "Allow"]);
}

fn validate_actions(actions: Field<'_>) {
    let has = |action: &str| actions.list().iter().any(|listed| listed == action);
    actions
        .required_as("at least one validation action is required")
        .each(|action| {
            action.one_of(&["Audit", "Deny", "Warn"]);
        })
        .unique()
        .must(
            !(has("Deny") && has("Warn")),
            "must not contain both Deny and Warn (repeating the same validation failure information in the API \
             response and headers serves no purpose)",
        );
}
