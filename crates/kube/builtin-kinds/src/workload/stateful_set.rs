//! StatefulSets.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    WORKLOAD_BASE, check_long_running_template, default_spec, validate_replica_counts,
    validate_selector_and_template,
};
use crate::formats::dns_label;
use crate::paths::Literal::{Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, differ_except, edit, remove};
use crate::{Field, Strategy, claim, list_mut, pod, set_field};

const SPEC_DEFAULTS: &Defaults = &[
    ("persistentVolumeClaimRetentionPolicy", Object),
    ("persistentVolumeClaimRetentionPolicy.whenDeleted", Text("Retain")),
    ("persistentVolumeClaimRetentionPolicy.whenScaled", Text("Retain")),
    ("podManagementPolicy", Text("OrderedReady")),
    ("replicas", Int(1)),
    ("revisionHistoryLimit", Int(10)),
    ("updateStrategy", Object),
];
const CLAIM_TEMPLATE_DEFAULTS: &Defaults = &[
    ("spec", Object),
    ("status", Object),
    ("status.phase", Text("Pending")),
];
const MUTABLE_SPEC_FIELDS: [&str; 7] = [
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

pub(crate) static STATEFUL_SET: Strategy = Strategy {
    name: dns_label,
    default: Some(default),
    create: Some(drop_disabled_fields),
    update: Some(|stateful_set, _| drop_disabled_fields(stateful_set)),
    validate: Some(validate),
    validate_update: Some(validate_update),
    validate_status: Some(|stateful_set| {
        validate_replica_counts(stateful_set.at("status"), &["currentReplicas", "updatedReplicas"])
    }),
    ..WORKLOAD_BASE
};

fn default(stateful_set: &mut Value) {
    default_spec(stateful_set, SPEC_DEFAULTS);
    edit(stateful_set, "spec.updateStrategy", |strategy| {
        if strategy["type"].is_null() {
            apply_defaults(
                strategy,
                &[("type", Text("RollingUpdate")), ("rollingUpdate", Object)],
            );
        }
        if strategy["type"] == "RollingUpdate" {
            apply_defaults(strategy, &[("rollingUpdate.partition", Int(0))]);
        }
    });
    edit(stateful_set, "spec.volumeClaimTemplates.*", |template| {
        set_field(template, "apiVersion", "v1");
        set_field(template, "kind", "PersistentVolumeClaim");
        apply_defaults(template, CLAIM_TEMPLATE_DEFAULTS);
        edit(template, "spec", claim::default_spec);
    });
}

fn drop_disabled_fields(stateful_set: &mut Value) {
    super::drop_disabled_fields(stateful_set);
    remove(
        stateful_set,
        &["spec.updateStrategy.rollingUpdate.maxUnavailable"],
    );
}

fn validate(stateful_set: Field) {
    let spec =
        stateful_set
            .at("spec")
            .not_negative_fields(&["replicas", "minReadySeconds", "ordinals.start"]);
    let policy = spec.at("podManagementPolicy");
    policy.must(
        matches!(policy.text(), "OrderedReady" | "Parallel"),
        "must be 'OrderedReady' or 'Parallel'",
    );
    validate_strategy(spec.at("updateStrategy"));
    for when in ["whenDeleted", "whenScaled"] {
        spec.at("persistentVolumeClaimRetentionPolicy")
            .at(when)
            .one_of(&["Retain", "Delete"]);
    }
    if !stateful_set.is_update() {
        spec.at("volumeClaimTemplates")
            .each(|template| claim::validate_spec(template.at("spec")));
        spec.at("serviceName").optional().is(dns_label);
    }
    validate_selector_and_template(spec, "statefulset", validate_effective_template);
    check_long_running_template(spec, "StatefulSet");
}

fn validate_strategy(strategy: Field) {
    let rolling_update = strategy.at("rollingUpdate");
    match strategy.text_at("type") {
        "OnDelete" if rolling_update.is_set() => {
            rolling_update.invalid("only allowed for updateStrategy 'RollingUpdate'")
        }
        "OnDelete" | "RollingUpdate" => {
            rolling_update.at("partition").not_negative();
        }
        _ => strategy.invalid("must be 'RollingUpdate' or 'OnDelete'"),
    }
}

/// Validates the template as the controller uses it: with a volume for each claim template, and generated host names.
fn validate_effective_template(spec: Field) {
    let (template, claims) = (spec.at("template"), spec.at("volumeClaimTemplates"));
    if !template.changed() && !claims.changed() {
        return;
    }
    let names: BTreeSet<&str> = claims
        .items()
        .map(|claim| claim.text_at("metadata.name"))
        .collect();
    let mut effective = template.value.clone();
    remove(&mut effective, &["spec.hostname", "spec.subdomain"]);
    if let Some(volumes) = effective
        .get_mut("spec")
        .and_then(|spec| list_mut(spec, "volumes"))
    {
        volumes.retain(|volume| !names.contains(volume["name"].as_str().unwrap_or_default()));
        volumes.splice(
            ..0,
            names
                .iter()
                .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})),
        );
    }
    pod::validate_new_template(template.with_value(&effective));
}

fn validate_update(stateful_set: Field) {
    let spec = stateful_set.at("spec");
    if differ_except(spec.value, spec.old(), &MUTABLE_SPEC_FIELDS) {
        let [all_but_last @ .., last] = MUTABLE_SPEC_FIELDS;
        spec.forbidden(format_args!(
            "updates to statefulset spec for fields other than '{}' and '{last}' are forbidden",
            all_but_last.join("', '")
        ));
    }
}
