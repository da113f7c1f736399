//! A pod's status, as kubelets and schedulers write it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{annotations, is_sidecar, item_names, items, security};
use crate::formats::{dns_subdomain, ip, parse_ip, qualified_name};
use crate::paths::{edit, remove};
use crate::{Field, default_field, field_mut};

const FEATURE_GATED_FIELDS: [&str; 4] = [
    "extendedResourceClaimStatus",
    "containerStatuses.*.allocatedResourcesStatus",
    "initContainerStatuses.*.allocatedResourcesStatus",
    "ephemeralContainerStatuses.*.allocatedResourcesStatus",
];

/// Preserves the status fields that older clients omit.
pub(super) fn prepare_update(pod: &mut Value, old: &Value) {
    let (Some(status), old) = (field_mut(pod, "status"), &old["status"]) else {
        return;
    };
    let preserve = |new: &mut Value, old: &Value, name: &str| {
        if let Some(value) = old.get(name) {
            default_field(new, name, value.clone());
        }
    };
    remove(status, &FEATURE_GATED_FIELDS);
    preserve(status, old, "qosClass");
    preserve(status, old, "observedGeneration");
    let mut old_conditions: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for condition in items(&old["conditions"]).rev() {
        old_conditions
            .entry(condition["type"].as_str().unwrap_or_default())
            .or_default()
            .push(condition);
    }
    edit(status, "conditions.*", |condition| {
        if let Some(old) = condition["type"]
            .as_str()
            .and_then(|kind| old_conditions.get_mut(kind)?.pop())
        {
            preserve(condition, old, "observedGeneration");
        }
    });
}

pub(super) fn validate(pod: Field) {
    let (spec, status) = (pod.at("spec"), pod.at("status"));
    annotations::validate_update(pod.at("metadata.annotations"));
    annotations::validate(pod.at("metadata.annotations"), spec);
    for condition in status.at("conditions").each(validate_observed_generation).items() {
        condition
            .at("type")
            .reported_as("Type")
            .or_empty()
            .is(qualified_name);
    }
    status.at("nominatedNodeName").is(dns_subdomain);
    validate_observed_generation(status);
    status.at("qosClass").immutable();
    let restart_policy = spec.text_at("restartPolicy");
    for (list, restart_policy) in [
        ("containerStatuses", restart_policy),
        ("initContainerStatuses", restart_policy),
        ("ephemeralContainerStatuses", "Never"),
    ] {
        check_stays_terminated(status.at(list), restart_policy, spec);
        status
            .at(list)
            .each(|container| validate_user(container.at("user.linux"), spec));
    }
    let claims: BTreeSet<&str> = item_names(&spec.value["resourceClaims"]).collect();
    for claim in status.at("resourceClaimStatuses").unique_by("name").items() {
        let name = claim.at("name").or_empty();
        name.must(
            claims.contains(name.text()),
            "must match the name of an entry in `spec.resourceClaims`",
        );
        claim
            .at("resourceClaimName")
            .reported_as("name")
            .is(dns_subdomain);
    }
    validate_addresses(status.at("podIPs"));
    validate_addresses(status.at("hostIPs"));
    for first in status.at("hostIPs").items().take(1) {
        first.at("ip").must(
            first.text_at("ip") == status.text_at("hostIP"),
            "must be equal to `hostIP`",
        );
    }
}

fn validate_observed_generation(parent: Field) {
    parent.at("observedGeneration").must(
        parent.int_at("observedGeneration") >= 0,
        "must be a non-negative integer",
    );
}

/// Checks that a terminated container stays terminated unless it may be restarted.
fn check_stays_terminated(statuses: Field, restart_policy: &str, spec: Field) {
    if restart_policy == "Always" {
        return;
    }
    let mut not_terminated: BTreeSet<&str> = statuses
        .items()
        .filter(|status| !status.has("state.terminated"))
        .map(|status| status.text_at("name"))
        .collect();
    for sidecar in items(&spec.value["initContainers"]).filter(|container| is_sidecar(container)) {
        not_terminated.remove(sidecar["name"].as_str().unwrap_or_default());
    }
    for old in statuses
        .with_value(statuses.old())
        .items()
        .filter(|old| old.has("state.terminated"))
    {
        let is_retried = restart_policy == "OnFailure" && old.int_at("state.terminated.exitCode") != 0;
        if !is_retried && not_terminated.contains(old.text_at("name")) {
            old.at("state")
                .forbidden("may not be transitioned to non-terminated state");
        }
    }
}

fn validate_user(linux: Field, spec: Field) {
    if spec.text_at("os.name") == "windows" {
        linux.forbid_if_set("cannot be set for a windows pod");
    } else {
        security::validate_user_or_group_id(linux.at("uid"));
        security::validate_user_or_group_id(linux.at("gid"));
        linux
            .at("supplementalGroups")
            .each(security::validate_user_or_group_id);
    }
}

fn validate_addresses(list: Field) {
    for entry in list.items() {
        entry.check_text(entry.text_at("ip"), ip);
    }
    let families: BTreeSet<bool> = list
        .items()
        .filter_map(|entry| Some(parse_ip(entry.text_at("ip"))?.is_ipv4()))
        .collect();
    if list.len() > 1
        && let Some(index) = list
            .items()
            .position(|entry| parse_ip(entry.text_at("ip")).is_none())
    {
        let cause = machinery::Cause {
            reason: "InternalError".to_owned(),
            message: format!("Internal error: failed to check for dual stack with error:invalid IP[{index}]"),
            field: list.to_string(),
        };
        list.report(|problems| problems.extend(vec![cause]));
    }
    list.must(
        list.len() <= families.len().max(1),
        "may specify no more than one IP for each IP family",
    );
}
