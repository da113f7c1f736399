//! Defaults and validation of YurtAppSets. Errors that depend on NodePool labels surface only during rendering.

use builtin_kinds::{Problems, default_field};
use edge_api::app_set::PoolTarget;
use edge_api::{APPS_GROUP, Rule, YURT_APP_SETS};
use machinery::{Cause, meta};
use serde_json::{Value, json};

use super::desired::ParsedSpec;
use super::revision::DEFAULT_HISTORY_LIMIT;
use crate::admission::{DisableFlag, FailurePolicy, Handler, Operation, Webhook, reject_if_invalid};

pub(super) const TWEAKS_PATH: &str = "spec.workload.workloadTweaks";
/// The placeholder name for a pool that is selected by labels.
pub(super) const PLACEHOLDER_POOL_NAME: &str = "pool";

pub(crate) const MUTATE: Webhook = Webhook {
    name: "myurtappset.kb.io",
    resource: YURT_APP_SETS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("yurtappset"),
    match_condition: None,
    rules: &[],
    handler: Handler::Mutate(|_, _, set| {
        if let Some(spec) = set.get_mut("spec") {
            default_field(spec, "revisionHistoryLimit", DEFAULT_HISTORY_LIMIT);
        }
        Ok(())
    }),
};

pub(crate) const VALIDATE: Webhook = Webhook {
    name: "vyurtappset.kb.io",
    resource: YURT_APP_SETS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("yurtappset"),
    match_condition: None,
    rules: &[Rule::new(APPS_GROUP, &["nodepools"], &["get"])],
    handler: Handler::ValidateAndWarn(
        |request, _| {
            reject_if_invalid(
                &YURT_APP_SETS,
                &request.object,
                validation_errors(&request.object, &request.old_object),
            )
        },
        super::warnings::warnings,
    ),
};

fn validation_errors(set: &Value, old: &Value) -> Vec<Cause> {
    // Allow removing a finalizer from an invalid stored set.
    if !old.is_null() && set["spec"] == old["spec"] {
        return Vec::new();
    }
    let parsed = match ParsedSpec::of(set) {
        Ok(parsed) => parsed,
        Err(cause) => return vec![cause],
    };
    let mut problems = Problems::default();
    problems.check(set, None, |set| {
        set.at("metadata.name").max_length(63);
        set.at("spec.revisionHistoryLimit").not_negative();
        set.at("spec.pools").all(builtin_kinds::formats::dns_subdomain);
        set.at(TWEAKS_PATH).each(|tweak| {
            tweak.at("pools").all(builtin_kinds::formats::dns_subdomain);
            tweak.at("tweaks.replicas").not_negative();
            tweak.at("tweaks.containerImages").each(|image| {
                image.at("targetImage").required();
            });
        });
    });
    if ParsedSpec::of(old).is_ok_and(|old| old.template.field != parsed.template.field) {
        problems.forbidden(
            "spec.workload.workloadTemplate",
            "the kind of the template cannot be changed",
        );
    }
    let causes = problems.into_causes();
    if causes.is_empty() {
        render_errors(set, &parsed)
    } else {
        causes
    }
}

/// Renders the template and each tweak, and returns the errors.
///
/// The template must be valid by itself, unless the tweaks supply what it lacks. Each tweak must be valid either alone
/// or together with the other tweaks that may apply to the same pool.
fn render_errors(set: &Value, parsed: &ParsedSpec) -> Vec<Cause> {
    let render = |pool: &str, indexes: &[usize]| {
        let rendered = parsed
            .template
            .render(meta::name(set), pool, &parsed.tweaks_at(indexes));
        rendered.err().unwrap_or_default()
    };
    let tweaks = &parsed.spec.workload.workload_tweaks;
    let template_errors = render(PLACEHOLDER_POOL_NAME, &[]);
    let mut reports_template_errors = tweaks.is_empty();
    let mut causes = Vec::new();
    for (index, tweak) in tweaks.iter().enumerate() {
        let pool = tweak
            .target
            .pools
            .first()
            .map_or(PLACEHOLDER_POOL_NAME, String::as_str);
        let errors_alone = render(pool, &[index]);
        if errors_alone.is_empty() {
            continue;
        }
        let overlapping = (0..tweaks.len()).filter(|other_index| {
            *other_index == index || may_overlap(&tweaks[*other_index].target, &tweak.target)
        });
        let errors_combined = render(pool, &overlapping.collect::<Vec<_>>());
        // Report only the errors that occur both alone and in the combination. An error that occurs only in the
        // combination is caused by another tweak.
        for cause in errors_alone
            .into_iter()
            .filter(|cause| errors_combined.iter().any(|it| it.field == cause.field))
        {
            if template_errors.iter().any(|it| it.field == cause.field) {
                reports_template_errors = true;
            } else if cause.field.starts_with(TWEAKS_PATH) {
                causes.push(cause);
            } else {
                let message = format!(
                    "the tweaked workload is invalid: {}: {}",
                    cause.field, cause.message
                );
                causes.push(Cause::invalid(
                    &format!("{TWEAKS_PATH}[{index}].tweaks"),
                    &json!(tweak.tweaks),
                    &message,
                ));
            }
        }
    }
    let in_template = template_errors
        .into_iter()
        .filter(|_| reports_template_errors)
        .map(|cause| Cause {
            field: format!(
                "spec.workload.workloadTemplate.{}.{}",
                parsed.template.field, cause.field
            ),
            ..cause
        });
    in_template.chain(causes).collect()
}

fn may_overlap(left: &PoolTarget, right: &PoolTarget) -> bool {
    !left.nodepool_selector.is_null()
        || !right.nodepool_selector.is_null()
        || left.pools.iter().any(|pool| right.pools.contains(pool))
}
