//! A static pod's manifest, its hash, and the ConfigMap that carries both to the nodes.

use builtin_kinds::{default_field, items_mut};
use edge_api::builtin::CONFIG_MAPS;
use edge_api::keys::STATIC_POD_HASH_ANNOTATION;
use edge_api::static_set::YurtStaticSet;
use machinery::json::list;
use machinery::meta::{self, OwnerReference};
use machinery::patch::merge_diff;
use machinery::reconcile::Action;
use serde_json::{Value, json};

use crate::template;
use crate::upgrade::owner_references_with;

pub fn config_map_name(set: &str) -> String {
    format!("yurt-static-set-{set}")
}

/// Returns the fields by which pods and templates are compared: labels, annotations except the hash, and the defaulted
/// spec.
fn comparable_fields(pod: &Value) -> Value {
    let metadata = &pod["metadata"];
    let mut fields = json!({"metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]}, "spec": pod["spec"]});
    meta::ensure_annotations(&mut fields).remove(STATIC_POD_HASH_ANNOTATION);
    template::canonical_pod(&fields)
}

/// Returns `template` with each missing `imagePullPolicy` copied from the `saved` manifest.
///
/// Yurt-Manager's webhook defaults that field to `Always`. Reapplying the same file without that webhook drops the
/// value, and this must not count as a template change.
fn with_pull_policies_of(saved: &Value, template: &Value) -> Value {
    let mut template = template.clone();
    for field in ["containers", "initContainers"] {
        for (container, saved) in items_mut(&mut template, &["spec", field]).zip(list(&saved["spec"][field]))
        {
            default_field(container, "imagePullPolicy", saved["imagePullPolicy"].clone());
        }
    }
    template
}

/// Returns the hash of a set's template, and the write that brings the set's ConfigMap up to date, if any.
///
/// If the ConfigMap already holds the same pod, its hash is reused, even if Yurt-Manager computed it. A migration from
/// Yurt-Manager therefore triggers no upgrade.
pub(super) fn plan(set: &Value, config_map: Option<&Value>) -> (String, Option<Action>) {
    let spec = YurtStaticSet::view(set).spec();
    let pod = spec.template();
    let desired = comparable_fields(pod);
    let saved = config_map.and_then(|config_map| {
        let hash = meta::annotation(config_map, STATIC_POD_HASH_ANNOTATION)?;
        let mut texts = config_map["data"].as_object()?.values().filter_map(Value::as_str);
        let is_same = |saved: Value| {
            let saved_fields = comparable_fields(&saved);
            meta::annotation(&saved, STATIC_POD_HASH_ANNOTATION) == Some(hash)
                && (saved_fields == desired
                    || (hash != template::digest(&saved_fields)
                        && saved_fields == comparable_fields(&with_pull_policies_of(&saved, pod))))
        };
        let text = texts.find(|text| codec::yaml::parse_one(text).is_ok_and(is_same))?;
        Some((hash.to_owned(), text.to_owned()))
    });
    let (hash, text) = saved.unwrap_or_else(|| {
        let hash = template::digest(&desired);
        let mut manifest =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": pod["metadata"], "spec": pod["spec"]});
        meta::set_text(&mut manifest, "name", meta::name(set));
        meta::set_text(&mut manifest, "namespace", meta::namespace(set));
        meta::set_annotation(&mut manifest, STATIC_POD_HASH_ANNOTATION, &hash);
        (hash, codec::yaml::to_string(&manifest))
    });
    let data = json!({spec.static_pod_manifest(): text});
    let action = match config_map {
        None => Some(Action::Create {
            resource: CONFIG_MAPS,
            object: json!({
                "apiVersion": "v1", "kind": "ConfigMap", "data": data,
                "metadata": {
                    "name": config_map_name(meta::name(set)), "namespace": meta::namespace(set),
                    "annotations": {STATIC_POD_HASH_ANNOTATION: hash},
                    "ownerReferences": [OwnerReference::controller_of(set).to_value()],
                },
            }),
        }),
        Some(live) => {
            let mut desired = live.clone();
            desired["data"] = data;
            meta::set_annotation(&mut desired, STATIC_POD_HASH_ANNOTATION, &hash);
            if meta::controller(live).is_none() {
                desired["metadata"]["ownerReferences"] = owner_references_with(live, set);
            }
            (desired != *live).then(|| {
                let mut patch = merge_diff(live, &desired);
                patch["metadata"]["resourceVersion"] = json!(meta::resource_version(live));
                Action::patch(&CONFIG_MAPS, live, patch)
            })
        }
    };
    (hash, action)
}

/// Returns whether a mirror pod matches the set's template. A pod without a hash matches if it has all the template's
/// fields.
pub(super) fn is_current(mirror: &Value, set: &Value, hash: &str) -> bool {
    match meta::annotation(mirror, STATIC_POD_HASH_ANNOTATION) {
        Some(pod_hash) => pod_hash == hash,
        // For a pod without a hash, the informer projection keeps the fields to compare under the key `unhashed`.
        None => is_subset(
            &comparable_fields(YurtStaticSet::view(set).spec().template()),
            &comparable_fields(&mirror["unhashed"]),
        ),
    }
}

fn is_subset(desired: &Value, actual: &Value) -> bool {
    match desired {
        Value::Null => true,
        Value::Object(fields) => fields.iter().all(|(key, desired)| match key.as_str() {
            // The kubelet adds a toleration of its own.
            "tolerations" => list(desired).iter().all(|it| list(&actual[key]).contains(it)),
            _ => is_subset(desired, &actual[key]),
        }),
        Value::Array(desired) => {
            desired.len() == list(actual).len()
                && desired
                    .iter()
                    .zip(list(actual))
                    .all(|(desired, actual)| is_subset(desired, actual))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => desired == actual,
    }
}
