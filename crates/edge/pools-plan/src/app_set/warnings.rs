//! Admission warnings for the parts of a valid YurtAppSet that have no effect. They are not errors, because
//! Yurt-Manager accepts them, and a newer cluster may know a field that this release does not.

use edge_api::NODE_POOLS;
use edge_api::app_set::{PoolTarget, Tweaks, YurtAppSet};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::admission::{PLACEHOLDER_POOL_NAME, TWEAKS_PATH};
use super::desired::ParsedSpec;
use crate::admission::Lookups;
use crate::template::unknown_fields;

/// The workload paths that a patch can change.
const PATCHABLE_PATHS: [&str; 3] = ["/spec", "/metadata/labels", "/metadata/annotations"];

pub(super) fn warnings(set: &Value, lookups: &Lookups) -> Vec<String> {
    let Ok(parsed) = ParsedSpec::of(set) else {
        return Vec::new();
    };
    let (resource, field) = (&parsed.template.resource, parsed.template.field);
    let templates = YurtAppSet::view(set).spec().workload().workload_template();
    let unknown_in_template = unknown_fields(resource, &templates.json()[field]);
    let mut warnings: Vec<String> = unknown_in_template
        .iter()
        .map(|path| format!("unknown field \"spec.workload.workloadTemplate.{field}.{path}\""))
        .collect();
    for (index, tweak) in parsed.spec.workload.workload_tweaks.iter().enumerate() {
        let mut tweak_warnings = target_warnings(&parsed, &tweak.target, lookups);
        tweak_warnings.extend(no_effect_warnings(parsed.template.object(), &tweak.tweaks));
        if !tweak.tweaks.patches.is_empty()
            && let Ok(patched) = parsed.template.render(
                meta::name(set),
                PLACEHOLDER_POOL_NAME,
                &parsed.tweaks_at(&[index]),
            )
        {
            let added = unknown_fields(resource, &patched).into_iter();
            tweak_warnings.extend(
                added
                    .filter(|path| !unknown_in_template.contains(path))
                    .map(|path| format!(".tweaks.patches: unknown field {path:?}")),
            );
        }
        warnings.extend(
            tweak_warnings
                .iter()
                .map(|warning| format!("{TWEAKS_PATH}[{index}]{warning}")),
        );
    }
    warnings
}

/// Warns of a tweak without a target, and of targeted pools that get no workload.
fn target_warnings(parsed: &ParsedSpec, target: &PoolTarget, lookups: &Lookups) -> Vec<String> {
    if target.pools.is_empty() && target.nodepool_selector.is_null() {
        return vec![": has neither pools nor nodepoolSelector, so it applies to no pool".to_owned()];
    }
    let set_target = &parsed.spec.target;
    let is_selected = |name: &String| {
        set_target.pools.contains(name)
            || (!set_target.nodepool_selector.is_null()
                && lookups
                    .get(&NODE_POOLS, "", name)
                    .is_some_and(|pool| parsed.matcher.matches(pool)))
    };
    let names = target.pools.iter().filter(|name| !is_selected(name));
    names
        .map(|name| format!(".pools: the set selects no NodePool {name:?}"))
        .collect()
}

/// Warns of images for containers that the template lacks, and of patches outside [`PATCHABLE_PATHS`].
fn no_effect_warnings(template: &Value, tweaks: &Tweaks) -> Vec<String> {
    let pod = &template["spec"]["template"]["spec"];
    let has_container = |name: &str| {
        items(&pod["containers"])
            .chain(items(&pod["initContainers"]))
            .any(|it| it["name"] == name)
    };
    let is_patchable = |path: &str| {
        let mut suffixes = PATCHABLE_PATHS
            .iter()
            .filter_map(|prefix| path.strip_prefix(prefix));
        ["", "/metadata"].contains(&path)
            || suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('/'))
    };
    let images = tweaks
        .container_images
        .iter()
        .filter(|image| !has_container(&image.name));
    let patches = tweaks.patches.iter().filter(|patch| !is_patchable(&patch.path));
    images
        .map(|image| {
            format!(
                ".tweaks.containerImages: the template has no container {:?}",
                image.name
            )
        })
        .chain(patches.map(|patch| {
            format!(
                ".tweaks.patches: the path {:?} must begin with one of {}",
                patch.path,
                PATCHABLE_PATHS.join(", ")
            )
        }))
        .collect()
}
