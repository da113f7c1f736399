//! Computes a three-way strategic merge patch from the last-applied, desired and live objects.

use serde_json::{Map, Value, json};

use super::order::{identity, position};
use super::strategic::{DELETE_FROM_PRIMITIVE_LIST, PATCH_DIRECTIVE, RETAIN_KEYS, SET_ELEMENT_ORDER};
use super::{PatchError, TypeInfo};
use crate::schema::PatchStrategy;

/// Computes a three-way strategic merge patch from `current` to `modified`. It removes only fields that are in
/// `original` (the last applied version, or null), so fields that others added are kept. An empty object means no
/// change.
///
/// # Errors
/// [`PatchError::Malformed`] where a merged list's item lacks its merge key.
pub fn strategic_diff(
    original: &Value,
    modified: &Value,
    current: &Value,
    schema: &TypeInfo,
) -> Result<Value, PatchError> {
    let empty = Map::new();
    let (Value::Object(modified), Value::Object(current)) = (modified, current) else {
        return Err(PatchError::Malformed("invalid JSON document".to_owned()));
    };
    let original = original.as_object().unwrap_or(&empty);
    diff_maps(original, modified, current, Some(schema)).map(Value::Object)
}

fn diff_maps(
    original: &Map<String, Value>,
    modified: &Map<String, Value>,
    current: &Map<String, Value>,
    schema: Option<&TypeInfo>,
) -> Result<Map<String, Value>, PatchError> {
    let mut patch = Map::new();
    for key in original.keys() {
        if !modified.contains_key(key) && current.contains_key(key) {
            patch.insert(key.clone(), Value::Null);
        }
    }
    for (key, desired) in modified {
        let field_schema = schema.and_then(|schema| schema.property(key));
        let strategy = field_schema.map_or(PatchStrategy::Unset, |field_schema| field_schema.patch_strategy);
        let last_applied = original.get(key);
        match (desired, current.get(key)) {
            (Value::Null, None) => {}
            (desired, Some(live)) if desired == live && last_applied.is_none() => {}
            (Value::Object(desired), Some(Value::Object(live))) if strategy != PatchStrategy::Replace => {
                let empty = Map::new();
                let last_applied = last_applied.and_then(Value::as_object).unwrap_or(&empty);
                let mut change = diff_maps(last_applied, desired, live, field_schema)?;
                if !change.is_empty() {
                    if strategy.retains_keys() {
                        let keys: Vec<&String> = desired.keys().collect();
                        change.insert(RETAIN_KEYS.to_owned(), json!(keys));
                    }
                    patch.insert(key.clone(), Value::Object(change));
                }
            }
            (Value::Array(desired), Some(Value::Array(live))) if strategy.merges() => {
                let last_applied = last_applied.and_then(Value::as_array).map(Vec::as_slice);
                let lists = ListVersions {
                    last_applied: last_applied.unwrap_or_default(),
                    desired,
                    live,
                };
                diff_lists(key, &lists, field_schema, &mut patch)?;
            }
            (desired, Some(live)) if desired == live => {}
            (desired, _) => {
                patch.insert(key.clone(), desired.clone());
            }
        }
    }
    Ok(patch)
}

struct ListVersions<'a> {
    last_applied: &'a [Value],
    desired: &'a [Value],
    live: &'a [Value],
}

fn diff_lists(
    key: &str,
    lists: &ListVersions<'_>,
    field_schema: Option<&TypeInfo>,
    patch: &mut Map<String, Value>,
) -> Result<(), PatchError> {
    let ListVersions {
        last_applied,
        desired,
        live,
    } = lists;
    let has_maps = last_applied
        .iter()
        .chain(*desired)
        .chain(*live)
        .any(Value::is_object);
    let merge_key = if has_maps {
        field_schema.and_then(|field_schema| field_schema.patch_merge_key.as_deref())
    } else {
        None
    };
    let removed = || {
        last_applied.iter().filter(|item| {
            position(desired, item, merge_key).is_none() && position(live, item, merge_key).is_some()
        })
    };
    let mut changes = Vec::new();
    let mut deletions = Vec::new();
    match merge_key {
        None if has_maps => {
            // Without a merge key, the list is replaced as a whole.
            if desired != live {
                patch.insert(key.to_owned(), json!(desired));
            }
            return Ok(());
        }
        None => {
            changes.extend(desired.iter().filter(|item| !live.contains(item)).cloned());
            deletions.extend(removed().cloned());
        }
        Some(merge_key) => {
            for item in *desired {
                changes.extend(diff_item(item, merge_key, lists, field_schema)?);
            }
            for item in removed() {
                let value = identity(item, Some(merge_key)).cloned().unwrap_or_default();
                changes.push(json!({PATCH_DIRECTIVE: "delete", merge_key: value}));
            }
        }
    }
    let positions: Vec<usize> = desired
        .iter()
        .filter_map(|item| position(live, item, merge_key))
        .collect();
    let in_order = positions.windows(2).all(|pair| pair[0] <= pair[1]);
    if changes.is_empty() && deletions.is_empty() && in_order {
        return Ok(());
    }
    if !desired.is_empty() {
        let order: Vec<Value> = desired
            .iter()
            .map(|item| match (merge_key, identity(item, merge_key)) {
                (Some(merge_key), Some(value)) => json!({merge_key: value}),
                (_, _) => item.clone(),
            })
            .collect();
        patch.insert(format!("{SET_ELEMENT_ORDER}{key}"), Value::Array(order));
    }
    if !changes.is_empty() {
        patch.insert(key.to_owned(), Value::Array(changes));
    }
    if !deletions.is_empty() {
        patch.insert(
            format!("{DELETE_FROM_PRIMITIVE_LIST}{key}"),
            Value::Array(deletions),
        );
    }
    Ok(())
}

/// Computes the patch for one desired item of a merged list.
fn diff_item(
    item: &Value,
    merge_key: &str,
    lists: &ListVersions<'_>,
    field_schema: Option<&TypeInfo>,
) -> Result<Option<Value>, PatchError> {
    let (Value::Object(desired), Some(value)) = (item, identity(item, Some(merge_key))) else {
        let excerpt: String = item.to_string().chars().take(256).collect();
        return Err(PatchError::Malformed(format!(
            "map: {excerpt} does not contain declared merge key: {merge_key}"
        )));
    };
    let find = |list: &'_ [Value]| {
        position(list, item, Some(merge_key))
            .and_then(|at| list[at].as_object())
            .cloned()
    };
    let Some(live) = find(lists.live) else {
        return Ok(Some(item.clone()));
    };
    let last_applied = find(lists.last_applied).unwrap_or_default();
    let mut change = diff_maps(
        &last_applied,
        desired,
        &live,
        field_schema.and_then(TypeInfo::item),
    )?;
    if change.is_empty() {
        return Ok(None);
    }
    change.insert(merge_key.to_owned(), value.clone());
    if field_schema.is_some_and(|field_schema| field_schema.patch_strategy.retains_keys()) {
        let keys: Vec<&String> = desired.keys().collect();
        change.insert(RETAIN_KEYS.to_owned(), json!(keys));
    }
    Ok(Some(Value::Object(change)))
}
