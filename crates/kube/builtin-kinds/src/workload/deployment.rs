//! Deployments.

use serde_json::Value;

use super::{
    WORKLOAD_BASE, check_selector_unchanged, default_rolling_update, default_spec,
    drop_disabled_status_fields, is_zero, replica_set, validate_replica_counts,
};
use crate::formats::percent;
use crate::paths::Literal::{Int, Object, Text};
use crate::paths::{Defaults, edit};
use crate::{Field, Generation, Strategy};

const SPEC_DEFAULTS: &Defaults = &[
    ("progressDeadlineSeconds", Int(600)),
    ("replicas", Int(1)),
    ("revisionHistoryLimit", Int(10)),
    ("strategy", Object),
    ("strategy.type", Text("RollingUpdate")),
];
const ROLLING_UPDATE_DEFAULTS: &Defaults = &[("maxSurge", Text("25%")), ("maxUnavailable", Text("25%"))];

pub(crate) static DEPLOYMENT: Strategy = Strategy {
    default: Some(default),
    update_status: Some(drop_disabled_status_fields),
    validate: Some(validate),
    validate_update: Some(check_selector_unchanged),
    validate_status: Some(|deployment| {
        validate_replica_counts(deployment.at("status"), &["updatedReplicas"])
    }),
    status_preserves: crate::Preserved::Fields(&["labels"]),
    status_resets: &["spec", "metadata.labels"],
    // Annotation changes also increment the generation, because a Deployment's annotations are copied to its
    // ReplicaSets.
    generation: Generation::When(|new, old| {
        new["spec"] != old["spec"] || new["metadata"]["annotations"] != old["metadata"]["annotations"]
    }),
    ..WORKLOAD_BASE
};

fn default(deployment: &mut Value) {
    default_spec(deployment, SPEC_DEFAULTS);
    edit(deployment, "spec.strategy", |strategy| {
        default_rolling_update(strategy, ROLLING_UPDATE_DEFAULTS)
    });
}

fn validate(deployment: Field) {
    let spec = deployment.at("spec");
    replica_set::validate_replicated_spec(spec);
    validate_strategy(spec.at("strategy"));
    spec.at("revisionHistoryLimit").not_negative();
    let deadline = spec.at("progressDeadlineSeconds").not_negative();
    deadline.must(
        deadline.int() > Some(spec.int_at("minReadySeconds")),
        "must be greater than minReadySeconds",
    );
}

fn validate_strategy(strategy: Field) {
    let rolling_update = strategy.at("rollingUpdate");
    match strategy.text_at("type") {
        "Recreate" => {
            rolling_update.forbid_if_set("may not be specified when strategy `type` is 'Recreate'");
        }
        "RollingUpdate" => {
            let unavailable = rolling_update.at("maxUnavailable").validate_count_or_percent();
            let surge = rolling_update.at("maxSurge").at_least(0).is(percent);
            unavailable.must(
                !is_zero(unavailable) || !is_zero(surge),
                "may not be 0 when `maxSurge` is 0",
            );
        }
        _ => strategy.unsupported(&["Recreate", "RollingUpdate"]),
    }
}
