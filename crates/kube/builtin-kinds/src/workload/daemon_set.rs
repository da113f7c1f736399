//! DaemonSets.

use serde_json::Value;

use super::{
    WORKLOAD_BASE, check_long_running_template, check_selector_matches_template, check_selector_not_empty,
    check_selector_unchanged, default_rolling_update, default_spec, drop_disabled_fields, is_zero,
    validate_collision_count,
};
use crate::paths::Literal::{Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, edit};
use crate::{Field, Strategy, field_mut, pod, set_field};

/// The annotation that counts a DaemonSet's template changes. The controller labels pods with its value.
const TEMPLATE_GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
const SPEC_DEFAULTS: &Defaults = &[
    ("revisionHistoryLimit", Int(10)),
    ("updateStrategy", Object),
    ("updateStrategy.type", Text("RollingUpdate")),
];
const ROLLING_UPDATE_DEFAULTS: &Defaults = &[("maxSurge", Int(0)), ("maxUnavailable", Int(1))];
/// The defaults of `rollingUpdate` when the strategy has another type.
const INACTIVE_ROLLING_UPDATE_DEFAULTS: &Defaults = &[
    ("rollingUpdate.maxSurge", Int(0)),
    ("rollingUpdate.maxUnavailable", Int(0)),
];
const NON_NEGATIVE_FIELDS: [&str; 8] = [
    "currentNumberScheduled",
    "numberMisscheduled",
    "desiredNumberScheduled",
    "numberReady",
    "observedGeneration",
    "updatedNumberScheduled",
    "numberAvailable",
    "numberUnavailable",
];

pub(crate) static DAEMON_SET: Strategy = Strategy {
    default: Some(default),
    create: Some(|daemon_set| {
        drop_disabled_fields(daemon_set);
        set_template_generation(daemon_set, template_generation(daemon_set).max(1));
    }),
    update: Some(|daemon_set, old| {
        drop_disabled_fields(daemon_set);
        let template_changed = daemon_set["spec"]["template"] != old["spec"]["template"];
        set_template_generation(
            daemon_set,
            template_generation(old).saturating_add(template_changed.into()),
        );
    }),
    update_status: Some(|daemon_set, old, _| set_template_generation(daemon_set, template_generation(old))),
    validate: Some(validate),
    validate_update: Some(check_selector_unchanged),
    validate_status: Some(|daemon_set| {
        validate_collision_count(daemon_set.at("status").not_negative_fields(&NON_NEGATIVE_FIELDS))
    }),
    warn: Some(|daemon_set| pod::warnings::warn_template(daemon_set.at("spec.template"))),
    ..WORKLOAD_BASE
};

fn default(daemon_set: &mut Value) {
    default_spec(daemon_set, SPEC_DEFAULTS);
    set_template_generation(daemon_set, template_generation(daemon_set));
    edit(daemon_set, "spec.updateStrategy", |strategy| {
        default_rolling_update(strategy, ROLLING_UPDATE_DEFAULTS);
        apply_defaults(strategy, INACTIVE_ROLLING_UPDATE_DEFAULTS);
    });
}

fn template_generation(daemon_set: &Value) -> i64 {
    let text = daemon_set["metadata"]["annotations"][TEMPLATE_GENERATION_ANNOTATION].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn set_template_generation(daemon_set: &mut Value, generation: i64) {
    if let Some(annotations) =
        field_mut(daemon_set, "metadata").and_then(|metadata| field_mut(metadata, "annotations"))
    {
        set_field(
            annotations,
            TEMPLATE_GENERATION_ANNOTATION,
            generation.to_string(),
        );
    }
}

fn validate(daemon_set: Field) {
    let spec = daemon_set.at("spec");
    let selector = spec.at("selector").validate_label_selector();
    check_selector_matches_template(selector.value, spec);
    check_selector_not_empty(selector, "daemonset");
    pod::validate_template(spec.at("template"));
    check_long_running_template(spec, "DaemonSet");
    spec.not_negative_fields(&["minReadySeconds", "revisionHistoryLimit"]);
    let strategy = spec.at("updateStrategy");
    match strategy.text_at("type") {
        "OnDelete" => {}
        "RollingUpdate" => validate_rolling_update(strategy.at("rollingUpdate")),
        _ => strategy.unsupported(&["RollingUpdate", "OnDelete"]),
    }
}

fn validate_rolling_update(rolling_update: Field) {
    let [unavailable, surge] =
        ["maxUnavailable", "maxSurge"].map(|name| rolling_update.at(name).validate_count_or_percent());
    match (is_zero(unavailable), is_zero(surge)) {
        (false, false) => surge.invalid("may not be set when maxUnavailable is non-zero"),
        (true, true) => unavailable.report_required("cannot be 0 when maxSurge is 0"),
        (true, false) | (false, true) => {}
    }
}
