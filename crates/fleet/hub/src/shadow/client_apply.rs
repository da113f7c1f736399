//! Corrects the patches of client-side apply, using the configuration in the last-applied annotation.
//!
//! A strategic merge patch cannot tell apart list items that share a merge key (53/UDP and 53/TCP), and it cannot remove
//! a Secret key that was written as `stringData`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fleet_api::annotations::KUBECTL_LAST_APPLIED;
use kube_http::kinds::Kind;
use machinery::json::list;
use machinery::patch::{json_merge_diff, merge_patch};
use machinery::schema::Schema;
use machinery::{builtin, meta};
use serde_json::Value;

/// Applies to `object` the parts of a client-side apply that its patch would get wrong, and removes them from the
/// patch. Other patches are left unchanged.
pub(super) fn prepare(object: &mut Value, patch: &mut Value, schema: &Schema) {
    let Some(applied) = last_applied(patch) else {
        return;
    };
    if is_secret(object)
        && let Some(Value::Object(before)) = last_applied(object).map(|it| it["stringData"].clone())
        && let Some(data) = object.get_mut("data").and_then(Value::as_object_mut)
    {
        data.retain(|key, _| {
            !before.contains_key(key)
                || !applied["stringData"][key].is_null()
                || !applied["data"][key].is_null()
        });
    }
    replace_ambiguous_lists(object, patch, &applied, schema);
}

/// Returns the result of a client-side apply whose kind or fields are those of a newer Kubernetes. The merge keys of their
/// lists are unknown here, so the configuration is applied as that of a custom kind is.
pub(super) fn apply_newer(object: &Value, patch: &Value) -> Option<Value> {
    let (mut applied, gvk) = (last_applied(patch)?, meta::gvk(object));
    if !builtin::is_builtin_group(&gvk.group)
        || builtin::schema(&gvk).is_some_and(|it| it.unknown_fields(object).is_empty())
    {
        return None;
    }
    meta::set_annotation(
        &mut applied,
        KUBECTL_LAST_APPLIED,
        meta::annotation(patch, KUBECTL_LAST_APPLIED)?,
    );
    let mut merged = object.clone();
    merge_patch(
        &mut merged,
        &json_merge_diff(&last_applied(object).unwrap_or_default(), &applied, object),
    );
    Some(merged)
}

/// Returns whether a patch only reformats a template that an earlier release stored normalized and defaulted.
/// Reapplying the same file sends such a patch (`cpu: 0.5` for `500m`), which must not start a rollout.
pub(super) fn only_changes_formatting(kind: &Kind, object: &Value, patch: &Value, patched: &Value) -> bool {
    if patched == object || has_null(patch) {
        return false;
    }
    let mut normalized = kind.defaulted(patched);
    builtin_kinds::set_field(&mut normalized, "status", Value::Null);
    normalized == *object
        && kind
            .schema()
            .is_some_and(|it| it.unknown_fields(patched).is_empty())
}

fn has_null(value: &Value) -> bool {
    let mut fields = value.as_object().into_iter().flat_map(|it| it.values());
    value.is_null() || fields.any(has_null) || list(value).iter().any(has_null)
}

fn last_applied(object: &Value) -> Option<Value> {
    serde_json::from_str(meta::annotation(object, KUBECTL_LAST_APPLIED)?).ok()
}

fn replace_ambiguous_lists(object: &mut Value, patch: &mut Value, applied: &Value, schema: &Schema) {
    let (Some(fields), Some(patch)) = (object.as_object_mut(), patch.as_object_mut()) else {
        return;
    };
    for (name, field) in fields {
        let Some(node) = schema.property(name) else {
            continue;
        };
        let desired = &applied[name];
        let Some(key) = node.patch_merge_key.as_deref() else {
            if let Some(patch) = patch.get_mut(name) {
                replace_ambiguous_lists(field, patch, desired, node);
            }
            continue;
        };
        if desired.is_array() && (has_duplicate_key(field, key) || has_duplicate_key(desired, key)) {
            let removed = [
                patch.remove(name),
                patch.remove(&format!("$setElementOrder/{name}")),
            ];
            if removed.iter().any(Option::is_some) {
                *field = desired.clone();
            }
            continue;
        }
        let patches = patch.get_mut(name).and_then(Value::as_array_mut);
        for patch in patches.into_iter().flatten() {
            let item = field
                .as_array_mut()
                .into_iter()
                .flatten()
                .find(|it| it[key] == patch[key]);
            let desired = list(desired).iter().find(|it| it[key] == patch[key]);
            if let (Some(item), Some(desired), Some(node)) = (item, desired, node.item()) {
                replace_ambiguous_lists(item, patch, desired, node);
            }
        }
    }
}

fn has_duplicate_key(items: &Value, key: &str) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    !list(items).iter().all(|item| seen.insert(item[key].to_string()))
}

fn is_secret(object: &Value) -> bool {
    meta::api_version(object) == "v1" && meta::kind(object) == "Secret"
}

/// Moves a Secret's write-only `stringData` into `data`, as Kubernetes does. Malformed input is left for validation.
pub(super) fn fold_string_data(object: &mut Value) {
    let is_string = |value: &Value| value.is_string() || value.is_null();
    let entries = object["stringData"]
        .as_object()
        .filter(|it| it.values().all(is_string));
    let is_foldable = is_secret(object) && (object["data"].is_object() || object["data"].is_null());
    let Some(entries) = entries.filter(|_| is_foldable).cloned() else {
        return;
    };
    builtin_kinds::set_field(object, "stringData", Value::Null);
    for (key, text) in entries {
        object["data"][key] = STANDARD.encode(text.as_str().unwrap_or_default()).into();
    }
}
