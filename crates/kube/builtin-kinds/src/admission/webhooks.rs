//! MutatingWebhookConfigurations and ValidatingWebhookConfigurations.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::expressions::CelScope;
use super::{
    default_match_fields, validate_failure_policy, validate_match_policy, validate_rule, validate_selectors,
};
use crate::formats::{dns_subdomain, dns1035_label};
use crate::{Field, Generation, Strategy, at_mut, default_field, default_object, items_mut};

pub(crate) static VALIDATING: Strategy = Strategy {
    default: Some(|object| items_mut(object, &["webhooks"]).for_each(default_webhook)),
    ..WEBHOOK_CONFIGURATION_BASE
};

pub(crate) static MUTATING: Strategy = Strategy {
    default: Some(|object| {
        for webhook in items_mut(object, &["webhooks"]) {
            default_webhook(webhook);
            default_field(webhook, "reinvocationPolicy", "Never");
        }
    }),
    ..WEBHOOK_CONFIGURATION_BASE
};

const WEBHOOK_CONFIGURATION_BASE: Strategy = Strategy {
    validate: Some(|object| {
        object.at("webhooks").each(validate_webhook).unique_by("name");
    }),
    generation: Generation::Content,
    unconditional_update: false,
    ..Strategy::PLAIN
};

fn default_webhook(webhook: &mut Value) {
    default_match_fields(webhook);
    default_object(webhook, json!({"failurePolicy": "Fail", "timeoutSeconds": 10}));
    if let Some(service) = at_mut(webhook, &["clientConfig", "service"]) {
        default_field(service, "port", 443);
    }
}

fn validate_webhook(webhook: Field<'_>) {
    webhook.at("name").required().then(|name| {
        let problems = dns_subdomain(name.text());
        name.must(problems.is_empty(), problems.join(",")).must(
            !problems.is_empty() || name.text().split('.').count() >= 3,
            "should be a domain with at least three segments separated by dots",
        );
    });
    webhook.at("rules").each(validate_rule);
    validate_failure_policy(webhook);
    validate_match_policy(webhook);
    let side_effects = webhook.at("sideEffects").one_of(&["None", "NoneOnDryRun"]);
    if !side_effects.is_set() {
        side_effects.report_required("must specify one of None, NoneOnDryRun");
    }
    let timeout = webhook.at("timeoutSeconds");
    timeout.must(
        matches!(timeout.int(), Some(1..=30)),
        "the timeout value must be between 1 and 30 seconds",
    );
    validate_selectors(webhook);
    webhook.at("reinvocationPolicy").one_of(&["IfNeeded", "Never"]);
    validate_client_config(webhook.at("clientConfig"));
    CelScope::default().validate_match_conditions(webhook);
    webhook
        .at("admissionReviewVersions")
        .required_as("must specify one of v1, v1beta1")
        .then(validate_review_versions);
}

fn validate_review_versions(versions: Field<'_>) {
    let mut seen_versions = BTreeSet::new();
    for version in versions.items() {
        if seen_versions.insert(version.text()) {
            version.is(dns1035_label);
        } else {
            version.invalid("duplicate version");
        }
    }
    versions.must(
        seen_versions.contains("v1") || seen_versions.contains("v1beta1"),
        "must include at least one of v1, v1beta1",
    );
}

/// Validates a `WebhookClientConfig`.
pub(crate) fn validate_client_config(config: Field<'_>) {
    match (config.get("url"), config.get("service")) {
        (Some(url), None) => validate_url(url),
        (None, Some(service)) => {
            // Kubernetes swaps the paths of `name` and `namespace` in these errors.
            service.at("namespace").reported_as("name").required();
            service.at("name").reported_as("namespace").required();
            let port = service.at("port");
            port.must(
                matches!(port.int(), Some(1..=65_535)),
                "port is not valid: must be between 1 and 65535, inclusive",
            );
            service.at("path").optional().then(validate_path);
        }
        _ => config.report_required("exactly one of url or service is required"),
    }
}

fn validate_url(url: Field<'_>) {
    const FORMAT_HINT: &str = "; desired format: https://host[/path]";
    let (rest, fragment) = url.text().split_once('#').unwrap_or((url.text(), ""));
    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    let scheme_and_rest = address
        .split_once(':')
        .filter(|(scheme, _)| !scheme.contains('/'));
    let (scheme, rest) = scheme_and_rest.unwrap_or(("", address));
    let authority = rest
        .strip_prefix("//")
        .and_then(|rest| rest.split('/').next())
        .unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let port = host
        .rsplit_once(':')
        .filter(|_| !host.ends_with(']'))
        .unwrap_or_default()
        .1;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let errors = [
        (
            url.text().contains(|c: char| c.is_ascii_control()),
            "invalid control character in URL",
        ),
        (scheme_and_rest.is_some() && !is_scheme, "missing protocol scheme"),
        (
            !port.bytes().all(|byte| byte.is_ascii_digit()),
            "invalid port after host",
        ),
        (
            host.contains([' ', '\\', '^', '`', '{', '|', '}']),
            "invalid character in host name",
        ),
        (!address.split('%').skip(1).all(is_escape), "invalid URL escape"),
    ];
    if let Some((_, error)) = errors.iter().find(|(applies, _)| *applies) {
        return url.report_required(&format!(
            "url must be a valid URL: parse {}: {error}{FORMAT_HINT}",
            url.value
        ));
    }
    for (is_valid, part, why, format_hint) in [
        (
            scheme.eq_ignore_ascii_case("https"),
            scheme,
            "'https' is the only allowed URL scheme",
            FORMAT_HINT,
        ),
        (!host.is_empty(), host, "host must be specified", FORMAT_HINT),
        (
            host == authority,
            user,
            "user information is not permitted in the URL",
            "",
        ),
        (
            fragment.is_empty(),
            fragment,
            "fragments are not permitted in the URL",
            "",
        ),
        (
            query.is_empty(),
            query,
            "query parameters are not permitted in the URL",
            "",
        ),
    ] {
        url.with_value(&part.into())
            .must(is_valid, format_args!("{why}{format_hint}"));
    }
}

fn validate_path(path: Field<'_>) {
    // The first character is skipped as the leading slash, even if it is not one.
    let mut characters = path.text().chars();
    let is_absolute = characters.next() == Some('/');
    path.must(is_absolute, "must start with a '/'");
    let rest = characters.as_str();
    if is_absolute && rest.is_empty() {
        return;
    }
    for (index, segment) in rest.strip_suffix('/').unwrap_or(rest).split('/').enumerate() {
        if segment.is_empty() {
            path.invalid(format_args!("segment[{index}] may not be empty"));
            continue;
        }
        for problem in dns_subdomain(segment) {
            path.invalid(format_args!("segment[{index}]: {problem}"));
        }
    }
}
