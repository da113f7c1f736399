//! The admission configuration kinds and their shared matching rules.

mod expressions;
mod policy;
#[cfg(test)]
mod tests;
mod webhooks;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::formats::path_segment;
use crate::{Field, Strategy, default_field, default_object, items_mut};

pub(crate) use webhooks::validate_client_config;

/// The fields that hold lists of rules in webhooks and `MatchResources`.
const RULE_LIST_FIELDS: [&str; 3] = ["rules", "resourceRules", "excludeResourceRules"];

/// Returns the strategy of a resource in this group.
pub(crate) fn for_resource(plural: &str) -> &'static Strategy {
    match plural {
        "mutatingwebhookconfigurations" => &webhooks::MUTATING,
        "validatingwebhookconfigurations" => &webhooks::VALIDATING,
        "validatingadmissionpolicies" => &policy::POLICY,
        "validatingadmissionpolicybindings" => &policy::BINDING,
        _ => &Strategy::PLAIN,
    }
}

/// Defaults the fields that webhooks and `MatchResources` share.
fn default_match_fields(matching: &mut Value) {
    default_object(
        matching,
        json!({"matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {}}),
    );
    for list in RULE_LIST_FIELDS {
        items_mut(matching, &[list]).for_each(|rule| default_field(rule, "scope", "*"));
    }
}

fn validate_match_policy(parent: Field<'_>) {
    parent.at("matchPolicy").one_of(&["Equivalent", "Exact"]);
}

fn validate_failure_policy(parent: Field<'_>) {
    parent.at("failurePolicy").one_of(&["Fail", "Ignore"]);
}

fn validate_selectors(parent: Field<'_>) {
    parent.at("namespaceSelector").validate_label_selector();
    parent.at("objectSelector").validate_label_selector();
}

/// Validates a `RuleWithOperations` or `NamedRuleWithOperations`.
fn validate_rule(rule: Field<'_>) {
    rule.at("resourceNames")
        .each(|name| {
            name.is(path_segment);
        })
        .unique();
    validate_wildcard_list(rule.at("operations"), "*", "operations").each(|operation| {
        operation.one_of(&["*", "CONNECT", "CREATE", "DELETE", "UPDATE"]);
    });
    validate_wildcard_list(rule.at("apiGroups"), "*", "API groups");
    validate_wildcard_list(rule.at("apiVersions"), "*", "API versions").each(|version| {
        version.required();
    });
    validate_resources(rule.at("resources"));
    rule.at("scope").one_of(&["*", "Cluster", "Namespaced"]);
}

/// Checks that a list is not empty, and that a wildcard is its only item if present.
fn validate_wildcard_list<'a>(list: Field<'a>, wildcard: &str, noun: &str) -> Field<'a> {
    let is_alone = list.len() == 1 || list.items().all(|item| item.text() != wildcard);
    list.required().must(
        is_alone,
        format_args!("if '{wildcard}' is present, must not specify other {noun}"),
    )
}

/// Checks that no resource follows a wildcard that covers it.
fn validate_resources(list: Field<'_>) {
    let mut earlier_names = BTreeSet::new();
    for item in list.items() {
        let name = item.required().text();
        if let Some((resource, subresource)) = name.split_once('/') {
            for wildcard in [format!("{resource}/*"), format!("*/{subresource}")] {
                item.must(
                    !earlier_names.contains(wildcard.as_str()),
                    format_args!("if '{wildcard}' is present, must not specify {name}"),
                );
            }
        }
        earlier_names.insert(name);
    }
    let top_level_resources = list
        .items()
        .map(|item| item.text())
        .filter(|name| !name.is_empty() && !name.contains('/'));
    validate_wildcard_list(list, "*/*", "resources").must(
        !earlier_names.contains("*") || top_level_resources.last() == Some("*"),
        "if '*' is present, must not specify other resources without subresources",
    );
}
