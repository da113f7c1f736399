//! Converts YurtAppSets between `v1alpha1`, which lists pools with their differences, and `v1beta1`, which has tweaks.
//!
//! Fields that the other version cannot express are stashed in an annotation, and restored unless an edit overrides
//! them.

use builtin_kinds::{list_mut, set_field};
use edge_api::app_set::{AppSetSpec, WorkloadTweak, v1alpha1};
use edge_api::keys::NODE_POOL_LABEL;
use machinery::json::{items, list};
use machinery::{Gvk, builtin, meta, patch};
use serde_json::{Value, json};

use super::render::ensure_object_at;
use crate::conversion::{stash, take_stash};

const TEMPLATE_FIELDS_AND_KINDS: [(&str, &str); 2] = [
    ("deploymentTemplate", "Deployment"),
    ("statefulSetTemplate", "StatefulSet"),
];

pub(crate) fn convert(mut set: Value, version: &str) -> Result<Value, String> {
    let stashed = take_stash(&mut set).filter(Value::is_object).unwrap_or_default();
    let spec = set["spec"].clone();
    let (converted, to_stash) = match (meta::api_version(&set).rsplit('/').next(), version) {
        (Some("v1alpha1"), "v1beta1") => {
            convert_status(
                &mut set,
                ["templateType", "overriderRef", "workloadSummary"],
                json!({"totalWorkloads": 0, "readyWorkloads": 0}),
            );
            let (alpha, beta) = (v1alpha1::Spec::view(&spec), to_beta(&spec, &stashed));
            // `lendsSelector` records that the template had no selector, and that the conversion gave it the set's
            // selector.
            let to_stash = json!({
                "selector": alpha.selector(), "topology": alpha.topology().json(),
                "lendsSelector": template(alpha.workload_template().json())["spec"]["selector"].is_null(),
            });
            let is_lossless = to_alpha(&beta, &Value::Null) == spec;
            (beta, (!is_lossless).then_some(to_stash))
        }
        (Some("v1beta1"), "v1alpha1") => {
            let beta = AppSetSpec::view(&spec);
            let (target, workload) = (beta.target(), beta.workload());
            let kind =
                template_field_and_kind(workload.workload_template().json()).map_or("", |(_, kind)| kind);
            convert_status(&mut set, [], json!({"templateType": kind, "replicas": 0}));
            let alpha = to_alpha(&spec, &stashed);
            let to_stash = json!({
                "pools": target.pools().json(), "nodepoolSelector": target.nodepool_selector(),
                "rollout": beta.rollout().json(), "tweaks": workload.workload_tweaks().json(),
            });
            let is_lossless = to_beta(&alpha, &Value::Null) == spec;
            (alpha, (!is_lossless).then_some(to_stash))
        }
        _ => return Err("the versions are v1alpha1 and v1beta1".to_owned()),
    };
    if spec.is_object() {
        set["spec"] = converted;
        if let Some(to_stash) = to_stash {
            stash(&mut set, to_stash);
        }
    }
    Ok(set)
}

/// Removes the `dropped` status fields, and defaults the fields that the target version requires.
fn convert_status<const N: usize>(set: &mut Value, dropped: [&str; N], required: Value) {
    if let Some(status) = set.get_mut("status") {
        for field in dropped {
            set_field(status, field, Value::Null);
        }
        builtin_kinds::default_object(status, required);
    }
}

/// The field and the kind of the template that is set.
fn template_field_and_kind(templates: &Value) -> Option<(&'static str, &'static str)> {
    TEMPLATE_FIELDS_AND_KINDS
        .into_iter()
        .find(|(field, _)| templates[*field].is_object())
}

fn template(templates: &Value) -> &Value {
    template_field_and_kind(templates).map_or(&Value::Null, |(field, _)| &templates[field])
}

/// An object without its null entries.
fn without_nulls(mut object: Value) -> Value {
    if let Some(entries) = object.as_object_mut() {
        entries.retain(|_, value| !value.is_null());
    }
    object
}

fn null_if_empty(items: Vec<Value>) -> Value {
    if items.is_empty() {
        Value::Null
    } else {
        items.into()
    }
}

/// Builds the v1alpha1 topology entry for a pool in `spec.pools`.
fn topology_entry(pool: &Value, templates: &Value, tweaks: &Value) -> Value {
    let mut matching_tweaks = items(tweaks)
        .map(WorkloadTweak::view)
        .filter(|tweak| tweak.target().pools().as_slice().contains(pool));
    let tweaked_replicas = matching_tweaks
        .by_ref()
        .rev()
        .find_map(|tweak| tweak.tweaks().replicas());
    let replicas = tweaked_replicas
        .or(template(templates)["spec"]["replicas"].as_i64())
        .unwrap_or(1);
    let expression = json!({"key": NODE_POOL_LABEL, "operator": "In", "values": [pool]});
    json!({"name": pool, "replicas": replicas, "nodeSelectorTerm": {"matchExpressions": [expression]}})
}

fn to_alpha(beta: &Value, stashed: &Value) -> Value {
    let spec = AppSetSpec::view(beta);
    let templates = spec.workload().workload_template().json();
    let build_spec = |selector: &Value, topology: &Value| {
        without_nulls(json!({
            "selector": selector, "topology": topology, "workloadTemplate": templates,
            "revisionHistoryLimit": spec.revision_history_limit(),
        }))
    };
    let mut restored = build_spec(&stashed["selector"], &stashed["topology"]);
    if let Some((field, _)) = template_field_and_kind(templates).filter(|_| stashed["lendsSelector"] == true)
    {
        set_field(
            ensure_object_at(&mut restored, &["workloadTemplate", field, "spec"]),
            "selector",
            Value::Null,
        );
    }
    if stashed["selector"].is_object() && to_beta(&restored, &Value::Null) == *beta {
        return restored;
    }
    let tweaks = spec.workload().workload_tweaks().json();
    let pools = items(spec.target().pools().json()).map(|pool| topology_entry(pool, templates, tweaks));
    let selector = template(templates)["spec"]["selector"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    build_spec(
        &selector.into(),
        &without_nulls(json!({"pools": null_if_empty(pools.collect())})),
    )
}

fn to_beta(alpha: &Value, stashed: &Value) -> Value {
    let alpha = v1alpha1::Spec::view(alpha);
    let mut templates = json!(
        alpha
            .workload_template()
            .json()
            .as_object()
            .cloned()
            .unwrap_or_default()
    );
    if let Some((field, _)) = template_field_and_kind(&templates)
        && templates[field]["spec"]["selector"].is_null()
        && *alpha.selector() != json!({})
        && let Some(spec) = templates[field].get_mut("spec")
    {
        set_field(spec, "selector", alpha.selector().clone());
    }
    let (mut pools, mut tweaks) = (Vec::new(), list(&stashed["tweaks"]).to_vec());
    for pool in alpha.topology().pools() {
        let name = json!(pool.name());
        let mut expressions = items(&pool.node_selector_term()["matchExpressions"]);
        let by_label = expressions.find(|it| it["key"] == NODE_POOL_LABEL && it["operator"] == "In");
        let names = by_label.map_or_else(|| vec![name.clone()], |it| list(&it["values"]).to_vec());
        let is_unchanged = list(&stashed["pools"]).contains(&name)
            && topology_entry(&name, &templates, &stashed["tweaks"]) == *pool.json();
        if !is_unchanged {
            // Drop the tweak left by an earlier edit of this entry's replicas.
            tweaks.retain(|tweak| {
                let replicas = WorkloadTweak::view(tweak).tweaks().replicas();
                *tweak != json!({"pools": names, "tweaks": {"replicas": replicas}})
            });
            let patches = null_if_empty(tweak_patches(pool, &templates));
            let changes = json!({"replicas": pool.json()["replicas"], "patches": patches});
            tweaks.push(json!({"pools": names, "tweaks": without_nulls(changes)}));
        }
        pools.extend(names);
    }
    without_nulls(json!({
        "workload": without_nulls(json!({"workloadTemplate": templates, "workloadTweaks": null_if_empty(tweaks)})),
        "pools": null_if_empty(pools), "nodepoolSelector": stashed["nodepoolSelector"], "rollout": stashed["rollout"],
        "revisionHistoryLimit": alpha.revision_history_limit(),
    }))
}

/// Converts a topology entry's tolerations and strategic merge patch into the patches of a tweak.
fn tweak_patches(pool: v1alpha1::PoolView<'_>, templates: &Value) -> Vec<Value> {
    let Some((field, kind)) = template_field_and_kind(templates) else {
        return Vec::new();
    };
    let mut before = templates[field].clone();
    // Make sure that these maps exist, so that the patches add single entries rather than replace a whole map.
    // Replacing a map would lose the entries that rendering adds to it.
    for path in [
        &["metadata", "labels"][..],
        &["metadata", "annotations"],
        &["spec", "template", "metadata", "labels"],
        &["spec", "template", "spec", "nodeSelector"],
    ] {
        ensure_object_at(&mut before, path);
    }
    let mut after = before.clone();
    if !pool.tolerations().is_empty()
        && let Some(tolerations) = list_mut(
            ensure_object_at(&mut after, &["spec", "template", "spec"]),
            "tolerations",
        )
    {
        tolerations.extend(pool.tolerations().iter().cloned());
    }
    let mut operations = Vec::new();
    if let (true, Some(schema)) = (
        pool.patch().is_object(),
        builtin::schema(&Gvk::new("apps/v1", kind)),
    ) {
        match patch::strategic_merge(&after, pool.patch(), schema) {
            Ok(merged) => after = merged,
            // Fall back to a JSON merge patch. A conversion must not fail, or the set could not be read at all.
            // Validation rejects the result later.
            Err(_) => patch::merge_patch(&mut after, pool.patch()),
        }
    }
    append_patch_operations("", &before, &after, &mut operations);
    operations
}

fn append_patch_operations(path: &str, before: &Value, after: &Value, operations: &mut Vec<Value>) {
    match (before, after) {
        _ if before == after => {}
        (Value::Object(before), Value::Object(after)) => {
            let child_path = |key: &str| format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"));
            for key in before.keys().filter(|key| !after.contains_key(*key)) {
                operations.push(json!({"operation": "remove", "path": child_path(key)}));
            }
            for (key, value) in after {
                match before.get(key) {
                    Some(old) => append_patch_operations(&child_path(key), old, value, operations),
                    None => {
                        operations.push(json!({"operation": "add", "path": child_path(key), "value": value}))
                    }
                }
            }
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            for (index, (old, new)) in before.iter().zip(after).enumerate() {
                append_patch_operations(&format!("{path}/{index}"), old, new, operations);
            }
        }
        _ => operations.push(json!({"operation": "replace", "path": path, "value": after})),
    }
}
