//! Defaults and validation of YurtStaticSets.

use builtin_kinds::{Problems, default_field, field_mut};
use edge_api::YURT_STATIC_SETS;
use edge_api::static_set::YurtStaticSet;
use machinery::{Cause, meta};
use serde_json::Value;

use crate::admission::{DisableFlag, FailurePolicy, Handler, Operation, Webhook, reject_if_invalid};
use crate::template;
use crate::upgrade::{Strategy, max_unavailable};

pub(crate) const MUTATE: Webhook = Webhook {
    name: "mutate.apps.v1alpha1.yurtstaticset.openyurt.io",
    resource: YURT_STATIC_SETS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("yurtstaticset"),
    match_condition: None,
    rules: &[],
    handler: Handler::Mutate(|_, _, set| {
        set_defaults(set);
        Ok(())
    }),
};

pub(crate) const VALIDATE: Webhook = Webhook {
    name: "validate.apps.v1alpha1.yurtstaticset.openyurt.io",
    resource: YURT_STATIC_SETS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("yurtstaticset"),
    match_condition: None,
    rules: &[],
    handler: Handler::ValidateAndWarn(
        |request, _| {
            let (set, old) = (&request.object, &request.old_object);
            // Allow removing a finalizer from an invalid stored set.
            let is_unchanged = !old.is_null() && set["spec"] == old["spec"];
            reject_if_invalid(
                &YURT_STATIC_SETS,
                set,
                if is_unchanged {
                    Vec::new()
                } else {
                    validation_errors(set)
                },
            )
        },
        |set, _| {
            let unknown = template::unknown_pod_fields(YurtStaticSet::view(set).spec().template());
            unknown
                .iter()
                .map(|path| format!("unknown field \"spec.{path}\""))
                .collect()
        },
    ),
};

/// Applies a set's defaults, except those of the pod template, which the kubelet applies to static pods.
pub(super) fn set_defaults(set: &mut Value) {
    let Some(spec) = set.get_mut("spec") else { return };
    default_field(spec, "revisionHistoryLimit", 10);
    if let Some(strategy) = field_mut(spec, "upgradeStrategy") {
        if strategy["type"].as_str().is_none_or(str::is_empty) {
            builtin_kinds::set_field(strategy, "type", "AdvancedRollingUpdate");
        }
        if strategy["type"].as_str().and_then(Strategy::parse) == Some(Strategy::Rolling) {
            default_field(strategy, "maxUnavailable", "10%");
        }
    }
}

pub(super) fn validation_errors(set: &Value) -> Vec<Cause> {
    let mut problems = Problems::default();
    problems.check(set, None, |set| {
        let manifest = set.at("spec.staticPodManifest");
        manifest.required().is(machinery::names::config_key_problems);
        manifest.must(
            !manifest.text().starts_with('.'),
            "the kubelet ignores files that begin with a dot",
        );
        manifest.must(
            [".yaml", ".yml", ".json"]
                .iter()
                .all(|suffix| !manifest.text().ends_with(suffix)),
            "must be the file's name without its extension; .yaml is appended",
        );
        let strategy = set.at("spec.upgradeStrategy");
        let max_unavailable_field = strategy.at("maxUnavailable");
        match Strategy::parse(strategy.text_at("type")) {
            None => strategy.at("type").unsupported(&Strategy::NAMES),
            Some(Strategy::Ota) => {}
            Some(Strategy::Rolling) => {
                let is_valid = max_unavailable(max_unavailable_field.value, 1).is_some();
                max_unavailable_field
                    .required()
                    .must(is_valid, "must be a number or a percentage of at most 100");
            }
        }
    });
    let in_template = template::pod_validation_errors(YurtStaticSet::view(set).spec().template()).into_iter();
    problems.extend(
        in_template
            .map(|cause| Cause {
                field: format!("spec.{}", cause.field),
                ..cause
            })
            .collect(),
    );
    if meta::name(set).len() > 200 {
        problems.too_long("metadata.name", "may not be more than 200 bytes");
    }
    problems.into_causes()
}
