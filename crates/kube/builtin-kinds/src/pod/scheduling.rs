//! Pod scheduling constraints: node selectors, affinities, topology spread, tolerations and scheduling gates.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::items;
use crate::formats::{dns_label, dns_subdomain, label_value, qualified_name};
use crate::paths::edit;
use crate::{Field, list_mut};

pub(super) const REQUIRED_TERMS: &str = "requiredDuringSchedulingIgnoredDuringExecution";
pub(super) const PREFERRED_TERMS: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const POD_AFFINITIES: [&str; 2] = ["affinity.podAffinity", "affinity.podAntiAffinity"];
/// The label key lists, each with the selector operator that its keys are merged with.
const LABEL_KEY_FIELDS: [(&str, &str); 2] = [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")];
/// The maximum number of label keys that are merged into one pod's selectors. It bounds memory use: each key becomes a
/// selector requirement, which is a hundred times as large as the key.
const MAX_MERGED_LABEL_KEYS: usize = 10_000;

pub(super) fn validate(spec: Field) {
    spec.at("nodeSelector").labels();
    let node_affinity = spec.at("affinity.nodeAffinity");
    node_affinity.at(REQUIRED_TERMS).then(validate_node_selector);
    for preferred in node_affinity.at(PREFERRED_TERMS).each(validate_weight).items() {
        validate_preference(preferred.at("preference"));
    }
    for affinity in POD_AFFINITIES {
        spec.at(affinity).at(PREFERRED_TERMS).each(validate_weight);
    }
    each_affinity_term(spec, validate_affinity_term);
    validate_scheduling_gates(spec.at("schedulingGates"));
    validate_topology_spread(spec.at("topologySpreadConstraints"));
    validate_tolerations(spec.at("tolerations"));
    if let Some(policy) = spec.get("preemptionPolicy") {
        policy.required().one_of(&["PreemptLowerPriority", "Never"]);
    }
}

pub(super) fn each_affinity_term(spec: Field, rule: crate::Rule) {
    for affinity in POD_AFFINITIES.map(|path| spec.at(path)) {
        affinity.at(REQUIRED_TERMS).each(rule);
        affinity
            .at(PREFERRED_TERMS)
            .each(|preferred| rule(preferred.at("podAffinityTerm")));
    }
}

fn validate_weight(preferred: Field) {
    preferred.at("weight").or_zero().must(
        (1..=100).contains(&preferred.int_at("weight")),
        "must be in the range 1-100",
    );
}

pub(crate) fn validate_node_selector(selector: Field) {
    selector
        .at("nodeSelectorTerms")
        .required_as("must have at least one node selector term")
        .each(validate_node_selector_term);
}

pub(crate) fn validate_node_selector_term(term: Field) {
    validate_preference(term);
    for requirement in term.at("matchExpressions").items() {
        requirement.at("values").all(label_value);
    }
}

/// Validates a preferred node selector term, whose values need not be valid label values.
fn validate_preference(term: Field) {
    term.at("matchExpressions").each(validate_label_requirement);
    term.at("matchFields").each(validate_field_requirement);
}

fn validate_label_requirement(requirement: Field) {
    let (operator, values) = (requirement.at("operator").or_empty(), requirement.at("values"));
    match (operator.text(), values.len()) {
        ("In" | "NotIn", 1..) | ("Exists" | "DoesNotExist", 0) | ("Gt" | "Lt", 1) => {}
        ("In" | "NotIn", _) => values.report_required("must be specified when `operator` is 'In' or 'NotIn'"),
        ("Exists" | "DoesNotExist", _) => {
            values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
        }
        ("Gt" | "Lt", _) => {
            values.report_required("must be specified single value when `operator` is 'Lt' or 'Gt'")
        }
        _ => operator.invalid("not a valid selector operator"),
    }
    requirement.at("key").or_empty().is(qualified_name);
}

fn validate_field_requirement(requirement: Field) {
    let (operator, values) = (requirement.at("operator").or_empty(), requirement.at("values"));
    match (operator.text(), values.len()) {
        ("In" | "NotIn", 1) => {}
        ("In" | "NotIn", _) => values.report_required(
            "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
        ),
        _ => operator.invalid("not a valid selector operator"),
    }
    if requirement.text_at("key") == "metadata.name" {
        values.all(dns_subdomain);
    } else {
        requirement
            .at("key")
            .or_empty()
            .invalid("not a valid field selector key");
    }
}

fn validate_affinity_term(term: Field) {
    validate_selector_with_keys(term);
    term.at("namespaceSelector").validate_label_selector();
    for namespace in term.at("namespaces").list() {
        term.at("namespace").with_value(namespace).is(dns_label);
    }
    term.at("topologyKey")
        .required_as("can not be empty")
        .or_empty()
        .is(qualified_name);
}

fn validate_selector_with_keys(term: Field) {
    let selector = term.at("labelSelector").validate_label_selector();
    let [match_label_keys, mismatch_label_keys] = LABEL_KEY_FIELDS.map(|(name, _)| term.at(name));
    for keys in [match_label_keys, mismatch_label_keys] {
        if selector.is_set() {
            keys.all(qualified_name);
        } else {
            keys.forbid_if_set("must not be specified when labelSelector is not set");
        }
    }
    // A key of `matchLabelKeys` may appear in the selector only once. `merge_label_keys` has already added it once, so
    // a second occurrence means that the client put it in the selector too.
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    let (labels, expressions) = (selector.at("matchLabels"), selector.at("matchExpressions"));
    for key in labels
        .entries()
        .map(|(key, _)| key)
        .chain(expressions.items().map(|item| item.text_at("key")))
    {
        *occurrences.entry(key).or_default() += 1;
    }
    let mismatch_keys: BTreeSet<&str> = mismatch_label_keys.items().map(|key| key.text()).collect();
    for index in (0..match_label_keys.list().len()).rev() {
        let key = match_label_keys.item(index);
        term.item(index).with_value(key.value).must(
            occurrences.remove(key.text()) < Some(2),
            "exists in both matchLabelKeys and labelSelector",
        );
        key.must(
            !mismatch_keys.contains(key.text()),
            "exists in both matchLabelKeys and mismatchLabelKeys",
        );
    }
}

/// Merges a new pod's `matchLabelKeys` and `mismatchLabelKeys` into their label selectors.
pub(super) fn merge_label_keys(pod: &mut Value) {
    let labels = pod["metadata"]["labels"].clone();
    let mut remaining = MAX_MERGED_LABEL_KEYS;
    let mut merge = |term: &mut Value| {
        for (list, operator) in LABEL_KEY_FIELDS {
            // Skip very long label values instead of copying them. Label validation rejects the pod anyway.
            let value = |key| labels.get(key)?.as_str().filter(|value| value.len() < 300);
            let mut added: Vec<Value> = items(&term[list])
                .filter_map(Value::as_str)
                .filter_map(|key| Some(json!({"key": key, "operator": operator, "values": [value(key)?]})))
                .take(remaining)
                .collect();
            remaining -= added.len();
            let selector = term.get_mut("labelSelector").filter(|_| !added.is_empty());
            if let Some(expressions) = selector.and_then(|selector| list_mut(selector, "matchExpressions")) {
                expressions.append(&mut added);
            }
        }
    };
    edit(pod, "spec", |spec| {
        edit(spec, "topologySpreadConstraints.*", &mut merge);
        for path in POD_AFFINITIES {
            edit(spec, path, |affinity| {
                edit(affinity, &format!("{REQUIRED_TERMS}.*"), &mut merge);
                edit(
                    affinity,
                    &format!("{PREFERRED_TERMS}.*.podAffinityTerm"),
                    &mut merge,
                );
            });
        }
    });
}

fn validate_scheduling_gates(gates: Field) {
    let mut seen = BTreeSet::new();
    for name in gates
        .items()
        .map(|gate| gate.with_value(&gate.value["name"]).or_empty())
    {
        if !seen.insert(name.is(qualified_name).text()) {
            name.duplicate();
        }
    }
}

fn validate_topology_spread(constraints: Field) {
    let mut seen = BTreeMap::new();
    for constraint in constraints.items() {
        constraint.at("maxSkew").or_zero().positive();
        constraint.at("topologyKey").required_as("can not be empty");
        constraint
            .at("whenUnsatisfiable")
            .or_empty()
            .one_of(&["DoNotSchedule", "ScheduleAnyway"]);
        let (key, action) = (
            constraint.text_at("topologyKey"),
            constraint.text_at("whenUnsatisfiable"),
        );
        if let Some(earlier) = seen.insert((key, action), constraint) {
            earlier
                .at("{topologyKey, whenUnsatisfiable}")
                .with_value(&Value::from(format!("{{{key}, {action}}}")))
                .duplicate();
        }
        if let Some(min_domains) = constraint.get("minDomains") {
            min_domains.positive().must(
                action == "DoNotSchedule",
                format_args!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"),
            );
        }
        constraint.at("nodeAffinityPolicy").one_of(&["Honor", "Ignore"]);
        constraint.at("nodeTaintsPolicy").one_of(&["Honor", "Ignore"]);
        validate_selector_with_keys(constraint);
    }
}

pub(crate) fn validate_tolerations(tolerations: Field) {
    for toleration in tolerations.items() {
        let [key, operator, effect, value] =
            ["key", "operator", "effect", "value"].map(|name| toleration.at(name).optional());
        key.is(qualified_name);
        operator.or_empty().must(
            key.is_set() || operator.text() == "Exists",
            "operator must be Exists when `key` is empty, which means \"match all values and all keys\"",
        );
        effect.or_empty().must(
            effect.text() == "NoExecute" || !toleration.has("tolerationSeconds"),
            "effect must be 'NoExecute' when `tolerationSeconds` is set",
        );
        let value = value.reported_as("operator");
        match operator.text() {
            "" | "Equal" => value.is(label_value),
            "Exists" => value.must(!value.is_set(), "value must be empty when `operator` is 'Exists'"),
            _ => operator.one_of(&["Equal", "Exists"]),
        };
        effect.one_of(&["NoSchedule", "PreferNoSchedule", "NoExecute"]);
    }
}
