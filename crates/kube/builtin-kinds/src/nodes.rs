//! Nodes. A create keeps the status, because a kubelet registers its Node together with the status.

use std::collections::BTreeSet;

use machinery::Cause;
use serde_json::{Value, json};

use crate::formats::{cidr, label_value, parse_cidr, qualified_name};
use crate::pod::resources::validate_quantity;
use crate::{Field, Strategy, default_field, ip, paths, set_field};

pub(crate) static NODE: Strategy = Strategy {
    default: Some(default),
    create: Some(drop_dynamic_config),
    update: Some(|new, _| drop_dynamic_config(new)),
    update_status: Some(|new, _, _| drop_dynamic_config(new)),
    validate: Some(validate),
    validate_update: Some(validate_update),
    validate_status: Some(validate_status_fields),
    warn: Some(warn),
    create_keeps_status: true,
    ..Strategy::PLAIN
};

fn default(node: &mut Value) {
    if let Some(status) = node.get_mut("status")
        && let Some(capacity) = status.get("capacity").cloned()
    {
        default_field(status, "allocatable", capacity);
    }
    // `podCIDR` wins over `podCIDRs`, because an older client may have changed only the former.
    if let Some(spec) = node.get_mut("spec") {
        let (pod_cidr, first) = (spec["podCIDR"].clone(), spec["podCIDRs"][0].clone());
        if pod_cidr.is_null() {
            set_field(spec, "podCIDR", first);
        } else if pod_cidr != first {
            set_field(spec, "podCIDRs", json!([pod_cidr]));
        }
    }
}

/// Drops the fields of dynamic kubelet configuration, which Kubernetes removed.
fn drop_dynamic_config(node: &mut Value) {
    paths::remove(node, &["spec.configSource", "status.config"]);
}

fn validate(node: Field) {
    validate_status_fields(node);
    validate_taints(node.at("spec.taints").reported_as("metadata.taints"));
    node.at("status.nodeInfo.swap.capacity")
        .reported_as("metadata.nodeSwapStatus.capacity")
        .positive();
    let pod_cidrs = node.at("spec.podCIDRs");
    let is_ipv4 = |network: Field| Some(parse_cidr(network.is(cidr).text())?.0.is_ipv4());
    let families: BTreeSet<_> = pod_cidrs.items().map(is_ipv4).collect();
    if pod_cidrs.len() < 2 {
        return;
    }
    let are_all_valid = !families.contains(&None);
    if !are_all_valid {
        let cause = Cause {
            reason: "InternalError".to_owned(),
            message: "Internal error: invalid PodCIDRs".to_owned(),
            field: pod_cidrs.to_string(),
        };
        pod_cidrs.report(|problems| problems.extend(vec![cause]));
    }
    pod_cidrs.must(
        are_all_valid && families.len() == pod_cidrs.len(),
        "may specify no more than one CIDR for each IP family",
    );
}

/// Validates the fields that a write to `status` can change.
fn validate_status_fields(node: Field) {
    validate_scheduler_annotations(node.at("metadata.annotations"));
    for list in [node.at("status.capacity"), node.at("status.allocatable")] {
        for (name, amount) in list.entries() {
            validate_quantity(name, amount.reported_as(name));
        }
    }
    let (addresses, mut seen) = (node.at("status.addresses"), BTreeSet::new());
    for address in addresses.items().filter(|_| node.is_update()) {
        if !seen.insert((address.text_at("type"), address.text_at("address"))) {
            address.duplicate();
        }
    }
}

fn validate_update(node: Field) {
    for (path, name) in [("spec.podCIDRs", "podCIDR"), ("spec.providerID", "providerID")] {
        let field = node.at(path);
        if field.changed() && !field.old().is_null() {
            field.forbidden(format_args!(
                "node updates may not change {name} except from \"\" to valid"
            ));
        }
    }
    let external_id = node.at("spec.externalID");
    if external_id.changed() {
        external_id.forbidden("may not be updated");
    }
}

fn validate_taints(taints: Field) {
    let mut seen = BTreeSet::new();
    for taint in taints.items() {
        taint.at("key").or_empty().is(qualified_name);
        taint.at("value").is(label_value);
        taint
            .at("effect")
            .required()
            .one_of(&["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        if !seen.insert((taint.text_at("key"), taint.text_at("effect"))) {
            taint.duplicate();
        }
    }
}

/// Validates two legacy scheduler annotations that hold JSON.
fn validate_scheduler_annotations(annotations: Field) {
    const TAINTS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/taints";
    const AVOID_PODS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
    let parse_annotation = |key: &str, has_expected_type: fn(&Value) -> bool, error_field: Field| {
        let text = annotations.value[key].as_str().filter(|text| !text.is_empty());
        let value = text.map_or(Some(Value::Null), |text| serde_json::from_str(text).ok());
        let value = value.filter(|value| value.is_null() || has_expected_type(value));
        error_field
            .with_value(&json!(key))
            .must(value.is_some(), "does not hold JSON of its type");
        value.unwrap_or_default()
    };
    validate_taints(annotations.at(TAINTS_ANNOTATION).with_value(&parse_annotation(
        TAINTS_ANNOTATION,
        Value::is_array,
        annotations,
    )));
    let avoid_pods = parse_annotation(
        AVOID_PODS_ANNOTATION,
        Value::is_object,
        annotations.at("AvoidPods"),
    );
    annotations
        .at(AVOID_PODS_ANNOTATION)
        .with_value(&avoid_pods["preferAvoidPods"])
        .each(|entry| {
            entry
                .at("podSignature.podController")
                .reported_as("PodSignature")
                .required()
                .then(|owner| {
                    let flag = owner.at("controller").reported_as("PodController.Controller");
                    flag.must(flag.is_true(), "must point to a controller");
                });
        });
}

fn warn(node: Field) {
    node.at("spec.externalID")
        .then(|id| id.warn("this field is deprecated, and is unused by Kubernetes"));
    node.at("spec.podCIDRs").each(ip::warn_cidr);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn assigned_fields_are_set_only_once() {
        let node = |network: &str| {
            let mut node = json!({"spec": {"podCIDR": network, "podCIDRs": ["10.0.0.0/24"]}});
            default(&mut node);
            node
        };
        let old = node("10.0.0.0/24");
        assert_eq!(rejections(validate_update, &old, Some(&json!({}))), "");
        assert_eq!(
            rejections(validate_update, &node("10.0.1.0/24"), Some(&old)),
            "Forbidden spec.podCIDRs"
        );
    }

    #[test]
    fn taints_differ_in_key_or_effect() {
        let taints =
            ["NoSchedule", "NoExecute", "NoSchedule"].map(|effect| json!({"key": "a", "effect": effect}));
        assert_eq!(
            rejections(validate, &json!({"spec": {"taints": taints}}), None),
            "Duplicate metadata.taints[2]"
        );
    }
}
