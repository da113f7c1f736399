//! Validates an update of a pod's spec, most of which is immutable.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{annotations, item_names, items};
use crate::Field;
use crate::paths::{differ_except, remove};

const MUTABLE_SPEC_FIELDS: [&str; 5] = [
    "containers.*.image",
    "initContainers.*.image",
    "activeDeadlineSeconds",
    "tolerations",
    "schedulingGates",
];
const NODE_SELECTOR_TERMS_PATH: &str =
    "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

pub(super) fn validate(pod: Field) {
    annotations::validate_update(pod.at("metadata.annotations"));
    let spec = pod.at("spec");
    if !spec.changed() {
        return;
    }
    for list in ["containers", "initContainers"].map(|list| spec.at(list)) {
        if list.len() != items(list.old()).len() {
            return list.forbidden("pod updates may not add or remove containers");
        }
    }
    let deadline = spec.at("activeDeadlineSeconds");
    match (deadline.int(), deadline.old().as_i64()) {
        (Some(new), _) if new < 0 || new > i32::MAX.into() => return,
        (Some(new), Some(old)) if new > old => {
            return deadline.invalid("must be less than or equal to previous value");
        }
        (None, Some(_)) => deadline.invalid("must not update from a positive integer to nil value"),
        _ => {}
    }
    check_no_toleration_removed(spec.at("tolerations"));
    let gates = spec.at("schedulingGates");
    check_no_gate_added(gates);
    let differs = if gates.old().is_null() {
        differ_except(spec.value, spec.old(), &MUTABLE_SPEC_FIELDS)
    } else {
        check_node_selection_narrows(spec);
        differ_except(
            &without_node_selection(spec.value),
            &without_node_selection(spec.old()),
            &MUTABLE_SPEC_FIELDS,
        )
    };
    if differs {
        spec.forbidden(
            "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,\
             `spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),\
             `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)",
        );
    }
}

/// A pod's spec without its node selector and node affinity.
pub(crate) fn without_node_selection(spec: &Value) -> Value {
    let mut spec = spec.clone();
    remove(&mut spec, &["nodeSelector", "affinity.nodeAffinity"]);
    if spec["affinity"]
        .as_object()
        .is_some_and(serde_json::Map::is_empty)
    {
        remove(&mut spec, &["affinity"]);
    }
    spec
}

fn check_no_toleration_removed(tolerations: Field) {
    let [new, old] = [tolerations.value, tolerations.old()].map(|list| {
        items(list)
            .map(|toleration| ["key", "operator", "value", "effect"].map(|name| toleration[name].as_str()))
            .collect::<BTreeSet<_>>()
    });
    if !old.is_subset(&new) {
        tolerations.forbidden("existing toleration can not be modified except its tolerationSeconds");
    }
}

fn check_no_gate_added(gates: Field) {
    let mut gate_names: BTreeSet<&str> = item_names(gates.old()).collect();
    for gate in (0..gates.list().len()).rev().map(|index| gates.item(index)) {
        let name = gate.text_at("name");
        if gate_names.insert(name) {
            gate.at("name").forbidden(format_args!(
                "only deletion is allowed, but found new scheduling gate '{name}'"
            ));
        }
    }
}

/// Checks that an update only narrows the node selection of a pod with scheduling gates.
fn check_node_selection_narrows(spec: Field) {
    let selector = spec.at("nodeSelector");
    let keeps_old_entries =
        machinery::json::entries(selector.old()).all(|(key, old)| selector.value[key] == *old);
    selector.must(
        keeps_old_entries,
        "only additions to spec.nodeSelector are allowed (no mutations or deletions)",
    );
    let terms = spec.at(NODE_SELECTOR_TERMS_PATH);
    if terms.old().is_null() {
        return;
    }
    if terms.len() != items(terms.old()).len() {
        return terms.invalid("no additions/deletions to non-empty NodeSelectorTerms list are allowed");
    }
    for term in terms.items() {
        let lists = ["matchExpressions", "matchFields"].map(|name| term.at(name));
        let only_appends = lists
            .iter()
            .all(|list| list.list().starts_with(items(list.old()).as_slice()));
        // An empty term may not change. It matches no node, so adding a requirement to it would select more nodes, not
        // fewer.
        let widens = term.changed() && term.with_value(term.old()).is_empty();
        term.must(
            only_appends && !widens,
            "only additions are allowed (no mutations or deletions)",
        );
    }
}
