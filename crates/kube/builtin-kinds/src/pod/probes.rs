//! A container's probes and lifecycle hooks.

use crate::formats::problem_unless;
use crate::{Field, Rule};

/// The handler types. The schema excludes `sleep` from probes and `grpc` from hooks.
const HANDLERS: [(&str, Rule); 5] = [
    ("exec", validate_exec),
    ("httpGet", validate_http_get),
    ("tcpSocket", validate_port),
    ("grpc", validate_port),
    ("sleep", |_| {}),
];
const NON_NEGATIVE_FIELDS: [&str; 5] = [
    "initialDelaySeconds",
    "timeoutSeconds",
    "periodSeconds",
    "successThreshold",
    "failureThreshold",
];

pub(super) fn validate(container: Field, spec: Field) {
    for hook in ["lifecycle.postStart", "lifecycle.preStop"]
        .into_iter()
        .filter_map(|name| container.get(name))
    {
        hook.exactly_one_of("handler type", &HANDLERS);
        let (seconds, grace_period) = (
            hook.at("sleep.seconds").reported_as("sleep"),
            spec.int_at("terminationGracePeriodSeconds"),
        );
        if hook.has("sleep") && hook.len() == 1 && !(0..=grace_period).contains(&seconds.int().unwrap_or(0)) {
            seconds.invalid(format_args!(
                "must be non-negative and less than terminationGracePeriodSeconds ({grace_period})"
            ));
        }
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = container.get(name) else {
            continue;
        };
        probe
            .exactly_one_of("handler type", &HANDLERS)
            .not_negative_fields(&NON_NEGATIVE_FIELDS);
        let grace_period = probe.at("terminationGracePeriodSeconds");
        grace_period.must(
            grace_period.int().is_none_or(i64::is_positive),
            "must be greater than 0",
        );
        if name == "readinessProbe" {
            grace_period.must(!grace_period.is_set(), "must not be set for readinessProbes");
        } else {
            probe
                .at("successThreshold")
                .must(probe.int_at("successThreshold") == 1, "must be 1");
        }
    }
}

fn validate_exec(action: Field) {
    action.at("command").required();
}

fn validate_port(action: Field) {
    action.at("port").or_zero().validate_port();
}

fn validate_http_get(action: Field) {
    validate_port(action);
    action.at("scheme").one_of(&["HTTP", "HTTPS"]);
    let headers = action.at("httpHeaders");
    for name in super::item_names(headers.value) {
        headers.check_text(name, header_name_problems);
    }
}

fn header_name_problems(text: &str) -> Vec<String> {
    problem_unless(
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'),
        "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for \
         validation is '[-A-Za-z0-9]+')",
    )
}
