//! FlowSchemas and PriorityLevelConfigurations.

use serde_json::{Value, json};

use crate::formats::{Format, dns_label, dns_subdomain, problem_unless};
use crate::paths::{default_at, edit};
use crate::{Field, Generation, Strategy, field_mut, set_field};

const FLOW_CONTROL_BASE: Strategy = Strategy {
    validate_status: Some(|object| {
        for condition in object
            .at("status.conditions")
            .unique_by_including_empty("type")
            .items()
        {
            condition.at("type").required();
        }
    }),
    status_preserves: crate::Preserved::All,
    status_resets: &["spec", "metadata"],
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

pub(crate) static FLOW_SCHEMA: Strategy = Strategy {
    default: Some(|schema| {
        if let Some(spec) = field_mut(schema, "spec") {
            default_zero_fields(spec, &[("matchingPrecedence", 1_000)]);
        }
    }),
    validate: Some(validate_flow_schema),
    ..FLOW_CONTROL_BASE
};

pub(crate) static PRIORITY_LEVEL: Strategy = Strategy {
    default: Some(|level| {
        for (parent, shares) in [("spec.exempt", 0), ("spec.limited", 30)] {
            default_at(
                level,
                parent,
                &json!({"nominalConcurrencyShares": shares, "lendablePercent": 0}),
            );
        }
        edit(level, "spec.limited.limitResponse.queuing", |queuing| {
            default_zero_fields(
                queuing,
                &[("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)],
            );
        });
    }),
    validate: Some(validate_priority_level),
    ..FLOW_CONTROL_BASE
};

/// Defaults numeric fields for which zero means unset.
fn default_zero_fields(parent: &mut Value, defaults: &[(&str, i64)]) {
    for &(name, default) in defaults {
        if parent[name].is_null() || parent[name] == 0 {
            set_field(parent, name, default);
        }
    }
}

/// Returns the fixed spec of a mandatory FlowSchema.
fn mandatory_flow_schema_spec(name: &str) -> Option<Value> {
    let (mut spec, groups) = match name {
        "exempt" => (json!({"matchingPrecedence": 1}), &["system:masters"][..]),
        "catch-all" => (
            json!({"matchingPrecedence": 10_000, "distinguisherMethod": {"type": "ByUser"}}),
            &["system:unauthenticated", "system:authenticated"][..],
        ),
        _ => return None,
    };
    let subjects: Value = groups
        .iter()
        .map(|name| json!({"kind": "Group", "group": {"name": name}}))
        .collect();
    let all = ["*"];
    spec["priorityLevelConfiguration"] = json!({ "name": name });
    spec["rules"] = json!([{
        "subjects": subjects,
        "resourceRules": [{"verbs": all, "apiGroups": all, "resources": all, "namespaces": all, "clusterScope": true}],
        "nonResourceRules": [{"verbs": all, "nonResourceURLs": all}],
    }]);
    Some(spec)
}

fn validate_flow_schema(schema: Field) {
    let (name, spec) = (schema.at("metadata.name").text(), schema.at("spec"));
    let precedence = spec.at("matchingPrecedence");
    let number = precedence.int().unwrap_or_default();
    precedence
        .must(number > 0, "must be a positive value")
        .must(number <= 10_000, "must not be greater than 10000")
        .must(
            number != 1 || name == "exempt",
            "only the schema named 'exempt' may have matchingPrecedence 1",
        );
    if spec.has("distinguisherMethod") {
        spec.at("distinguisherMethod.type")
            .or_empty()
            .one_of(&["ByNamespace", "ByUser"]);
    }
    spec.at("priorityLevelConfiguration.name")
        .required_as("must reference a priority level")
        .is(dns_subdomain);
    for rule in spec.at("rules").items() {
        rule.at("subjects")
            .required_as("subjects must contain at least one value")
            .each(validate_subject);
        let rules = rule.at("resourceRules").each(validate_resource_rule).len()
            + rule.at("nonResourceRules").each(validate_non_resource_rule).len();
        if rules == 0 {
            rule.report_required("at least one of resourceRules and nonResourceRules has to be non-empty");
        }
    }
    spec.must(
        mandatory_flow_schema_spec(name).is_none_or(|fixed| fixed == *spec.value),
        format_args!("spec of '{name}' must equal the fixed value"),
    );
}

fn validate_subject(subject: Field) {
    const KINDS: [&str; 3] = ["Group", "ServiceAccount", "User"];
    let subject_kind = subject.at("kind").or_empty().one_of(&KINDS).text();
    if !KINDS.contains(&subject_kind) {
        return;
    }
    for (kind, name) in KINDS.into_iter().zip(["group", "serviceAccount", "user"]) {
        let member = subject.at(name);
        if kind != subject_kind {
            member.forbid_if_set(format_args!(
                "{name} is forbidden when subject kind is not '{kind}'"
            ));
        } else if !member.is_set() {
            member.report_required(&format!("{name} is required when subject kind is '{kind}'"));
        } else if kind == "ServiceAccount" {
            member.at("name").required().is(|name| {
                if name == "*" {
                    Vec::new()
                } else {
                    dns_subdomain(name)
                }
            });
            member
                .at("namespace")
                .required_as("must specify namespace for service account")
                .is(dns_label);
        } else {
            member.at("name").required();
        }
    }
}

/// Checks that a list with `*` has no other item. Returns the list if it has no `*`, so that the caller can validate
/// its items.
fn validate_wildcard_list<'a>(list: Field<'a>, noun: &str) -> Option<Field<'a>> {
    let has_wildcard = list.list().iter().any(|item| item == "*");
    list.must(
        !has_wildcard || list.len() == 1,
        format_args!("if '*' is present, must not specify other {noun}"),
    );
    (!has_wildcard).then_some(list)
}

fn validate_wildcard_or_names(list: Field, noun: &str, format: Format) {
    for item in validate_wildcard_list(list, noun).iter().flat_map(Field::items) {
        item.is(format);
    }
}

fn validate_verbs(rule: Field) {
    const VERBS: [&str; 9] = [
        "create",
        "delete",
        "deletecollection",
        "get",
        "list",
        "patch",
        "proxy",
        "update",
        "watch",
    ];
    if let Some(verbs) = validate_wildcard_list(
        rule.at("verbs")
            .required_as("verbs must contain at least one value"),
        "verbs",
    ) && verbs.items().any(|verb| !VERBS.contains(&verb.text()))
    {
        verbs.unsupported(&VERBS);
    }
}

fn validate_resource_rule(rule: Field) {
    validate_verbs(rule);
    validate_wildcard_list(
        rule.at("apiGroups")
            .required_as("resource rules must supply at least one api group"),
        "api groups",
    );
    validate_wildcard_list(
        rule.at("resources")
            .required_as("resource rules must supply at least one resource"),
        "resources",
    );
    if !rule.at("clusterScope").is_true() {
        rule.at("namespaces")
            .required_as("resource rules that are not cluster scoped must supply at least one namespace");
    }
    validate_wildcard_or_names(rule.at("namespaces"), "namespaces", dns_label);
}

fn validate_non_resource_rule(rule: Field) {
    validate_verbs(rule);
    let paths = rule
        .at("nonResourceURLs")
        .required_as("nonResourceURLs must contain at least one value");
    validate_wildcard_or_names(paths, "non-resource URLs", |path| {
        let constraints = [
            (!path.is_empty(), "must not be empty"),
            (path.starts_with('/'), "must start with slash"),
            (!path.contains(' '), "must not contain white-space"),
            (!path.contains("//"), "must not contain double slash"),
            (
                !path.strip_suffix("/*").unwrap_or(path).contains('*'),
                "wildcard can only do suffix matching",
            ),
        ];
        constraints
            .into_iter()
            .flat_map(|(is_valid, why)| problem_unless(is_valid, why))
            .take(1)
            .collect()
    });
}

fn validate_priority_level(level: Field) {
    const RESERVED_ANNOTATION: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
    let annotations = level.at("metadata.annotations");
    if annotations.key(RESERVED_ANNOTATION).is_set() {
        annotations.forbidden(format_args!("annotation '{RESERVED_ANNOTATION}' is forbidden"));
    }
    let (name, spec) = (level.at("metadata.name").text(), level.at("spec"));
    let kind = spec.at("type").or_empty().one_of(&["Exempt", "Limited"]);
    let is_exempt = kind.text() == "Exempt";
    kind.must(
        is_exempt == (name == "exempt"),
        "must be 'Exempt' if and only if `name` is 'exempt'",
    );
    if is_exempt {
        spec.at("limited")
            .forbid_if_set("must be nil if the type is not Limited");
        validate_shares(spec.at("exempt"));
    } else if kind.text() == "Limited" {
        spec.at("exempt")
            .forbid_if_set("must be nil if the type is Limited");
        spec.at("limited")
            .required_as("must not be empty when type is Limited")
            .then(validate_shares)
            .then(validate_limit_response);
    }
    if name == "exempt" {
        spec.must(
            is_exempt && !spec.has("limited"),
            "spec of 'exempt' except the 'spec.exempt' field must equal the fixed value",
        );
    } else if name == "catch-all" {
        let limited =
            json!({"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}});
        spec.must(
            *spec.value == json!({"type": "Limited", "limited": limited}),
            "spec of 'catch-all' must equal the fixed value",
        );
    }
}

fn validate_shares(level: Field) {
    level.at("nominalConcurrencyShares").not_negative();
    level.at("lendablePercent").between(0, 100);
    level.at("borrowingLimitPercent").not_negative();
}

fn validate_limit_response(limited: Field) {
    let queuing = limited.at("limitResponse.queuing");
    let kind = limited
        .at("limitResponse.type")
        .or_empty()
        .one_of(&["Queue", "Reject"])
        .text();
    if kind == "Reject" {
        queuing.forbid_if_set("must be nil if limited.limitResponse.type is not Limited");
    } else if kind == "Queue" {
        queuing
            .required_as("must not be empty if limited.limitResponse.type is Limited")
            .then(validate_queuing);
    }
}

fn validate_queuing(queuing: Field) {
    let [_, queues, hand] = ["queueLengthLimit", "queues", "handSize"].map(|name| {
        let number = queuing.at(name).int().unwrap_or_default();
        queuing.at(name).must(number > 0, "must be positive");
        number
    });
    queuing
        .at("queues")
        .must(queues <= 10_000_000, "must not be greater than 10000000");
    let Ok(hand_size) = u32::try_from(hand) else {
        return;
    };
    // The number of queues to the power of the hand size must fit in 60 bits, because shuffle sharding picks a hand of
    // queues from 60 bits of a hash.
    let fits_hash = queues
        .checked_pow(hand_size)
        .is_some_and(|hands| hands <= 1 << 60);
    queuing
        .at("handSize")
        .must(
            hand <= queues,
            format_args!("should not be greater than queues ({queues})"),
        )
        .must(
            hand > queues || fits_hash,
            format_args!(
                "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than 60"
            ),
        );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn a_mandatory_schema_is_immutable() {
        let mut schema =
            json!({"metadata": {"name": "exempt"}, "spec": mandatory_flow_schema_spec("exempt")});
        assert_eq!(rejections(validate_flow_schema, &schema, None), "");
        schema["spec"]["matchingPrecedence"] = json!(2);
        assert_eq!(rejections(validate_flow_schema, &schema, None), "Invalid spec");
    }

    #[test]
    fn hand_size_must_fit_the_queues() {
        for (deck, hand, rejected) in [
            (64, 10, ""),
            (65, 10, "Invalid handSize"),
            (2, 3, "Invalid handSize"),
        ] {
            let queuing = json!({"queues": deck, "handSize": hand, "queueLengthLimit": 1});
            assert_eq!(
                rejections(validate_queuing, &queuing, None),
                rejected,
                "{queuing}"
            );
        }
    }
}
