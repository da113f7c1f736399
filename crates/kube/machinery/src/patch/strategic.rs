//! Applies strategic merge patches: merge patches that can also merge lists and have the directives `$patch`,
//! `$retainKeys`, `$setElementOrder/…` and `$deleteFromPrimitiveList/…`.

use serde_json::{Map, Value};

use super::order::{IndexByIdentity, identity, order_merged_list, position};
use super::{PatchError, TypeInfo};
use crate::schema::PatchStrategy;

pub(super) const PATCH_DIRECTIVE: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
pub(super) const SET_ELEMENT_ORDER: &str = "$setElementOrder/";
pub(super) const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";

/// Applies a strategic merge patch to an object of this type. Fields that the type does not know are treated as
/// JSON merge patch treats them.
///
/// # Errors
/// [`PatchError::Malformed`] for directives of the wrong form, [`PatchError::DoesNotApply`] for lists of lists and keys
/// that are not retained, [`PatchError::Unmergeable`] for unknown directives, items out of order or without their merge
/// key, lists of mixed types and nested values in embedded JSON.
pub fn strategic_merge(doc: &Value, patch: &Value, schema: &TypeInfo) -> Result<Value, PatchError> {
    let (Value::Object(doc), Value::Object(patch)) = (doc, patch) else {
        return Err(malformed("invalid JSON document"));
    };
    merge_map(doc.clone(), patch, Some(schema)).map(Value::Object)
}

fn malformed(text: impl Into<String>) -> PatchError {
    PatchError::Malformed(text.into())
}

fn is_directive(key: &str) -> bool {
    key == PATCH_DIRECTIVE
        || key == RETAIN_KEYS
        || key.starts_with(SET_ELEMENT_ORDER)
        || key.starts_with(DELETE_FROM_PRIMITIVE_LIST)
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    }
}

fn strategy(schema: Option<&TypeInfo>) -> PatchStrategy {
    schema.map_or(PatchStrategy::Unset, |schema| schema.patch_strategy)
}

fn merge_key(schema: Option<&TypeInfo>) -> Option<&str> {
    schema.and_then(|schema| schema.patch_merge_key.as_deref())
}

fn merge_map(
    mut original: Map<String, Value>,
    patch: &Map<String, Value>,
    schema: Option<&TypeInfo>,
) -> Result<Map<String, Value>, PatchError> {
    match patch.get(PATCH_DIRECTIVE) {
        None => {}
        Some(Value::String(directive)) => match directive.as_str() {
            "replace" => {
                let mut replacement = patch.clone();
                replacement.remove(PATCH_DIRECTIVE);
                return Ok(replacement);
            }
            "delete" => return Ok(Map::new()),
            "merge" => {}
            _ => {
                return Err(PatchError::Unmergeable(format!(
                    "unknown patch type: {directive} in map: {}",
                    format_map(patch)
                )));
            }
        },
        Some(other) => {
            return Err(PatchError::Unmergeable(format!(
                "unknown patch type: {other} in map: {}",
                format_map(patch)
            )));
        }
    }
    if let Some(keys) = patch.get(RETAIN_KEYS) {
        retain_keys(&mut original, patch, keys)?;
    }
    for (key, values) in patch {
        if let Some(field) = key.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
            let Value::Array(values) = values else {
                return Err(malformed("invalid patch format of primitive list"));
            };
            if let Some(Value::Array(items)) = original.get_mut(field) {
                items.retain(|item| !values.contains(item));
            }
        }
    }
    for (key, value) in patch {
        if is_directive(key) {
            continue;
        }
        if schema.is_some_and(|schema| schema.name.ends_with("runtime.RawExtension"))
            && (value.is_object() || value.is_array())
            && original.get(key).map(type_name) == Some(type_name(value))
        {
            return Err(PatchError::Unmergeable(format!(
                "{key:?} is in embedded JSON, which has no patch strategy: use a merge patch"
            )));
        }
        let field_schema = schema.and_then(|schema| schema.property(key));
        let order = patch.get(&format!("{SET_ELEMENT_ORDER}{key}"));
        merge_field(&mut original, key, value, field_schema, order)?;
    }
    // Lists that the patch only reorders.
    for (key, order) in patch {
        let Some(field) = key.strip_prefix(SET_ELEMENT_ORDER) else {
            continue;
        };
        let Value::Array(order) = order else {
            return Err(malformed("invalid patch format of setElementOrder list"));
        };
        if patch.contains_key(field) {
            continue;
        }
        let field_schema = schema.and_then(|schema| schema.property(field));
        if let Some(Value::Array(items)) = original.get_mut(field) {
            let before = items.clone();
            *items = order_merged_list(std::mem::take(items), order, &before, merge_key(field_schema));
        }
    }
    Ok(original)
}

fn format_map(map: &Map<String, Value>) -> String {
    let text = serde_json::to_string(map).unwrap_or_default();
    text.chars().take(256).collect()
}

/// Applies `$retainKeys` by removing the keys that it does not list from the object. It is an error if the patch
/// itself sets an unlisted key.
fn retain_keys(
    original: &mut Map<String, Value>,
    patch: &Map<String, Value>,
    keys: &Value,
) -> Result<(), PatchError> {
    let Value::Array(keys) = keys else {
        return Err(malformed("invalid patch format of retainKeys"));
    };
    let is_retained = |key: &str| keys.iter().any(|listed| listed.as_str() == Some(key));
    let unretained = patch
        .iter()
        .any(|(key, value)| !is_directive(key) && !value.is_null() && !is_retained(key));
    if unretained {
        return Err(PatchError::DoesNotApply(
            "patch content doesn't match retainKeys list".into(),
        ));
    }
    original.retain(|key, _| is_retained(key));
    Ok(())
}

fn merge_field(
    original: &mut Map<String, Value>,
    key: &str,
    value: &Value,
    field_schema: Option<&TypeInfo>,
    order: Option<&Value>,
) -> Result<(), PatchError> {
    if value.is_null() {
        original.remove(key);
        return Ok(());
    }
    let order = match order {
        None => None,
        Some(Value::Array(order)) => Some(order.as_slice()),
        Some(_) => return Err(malformed("invalid patch format of setElementOrder list")),
    };
    let merged = match (original.remove(key), value) {
        (Some(Value::Object(existing)), Value::Object(patch)) => {
            if strategy(field_schema) == PatchStrategy::Replace {
                value.clone()
            } else {
                Value::Object(merge_map(existing, patch, field_schema)?)
            }
        }
        (Some(Value::Array(existing)), Value::Array(patch)) => {
            if strategy(field_schema).merges() {
                Value::Array(merge_list(existing, patch, field_schema, order)?)
            } else {
                value.clone()
            }
        }
        (existing, _) => {
            if let (Some(order), Value::Array(patch)) = (order, value) {
                check_order(patch, order, merge_key(field_schema))?;
            }
            let mut inserted = value.clone();
            if !strip_directives(&mut inserted) {
                // `$patch: delete` of a missing field.
                if let Some(existing) = existing.filter(|existing| type_name(existing) != "map") {
                    original.insert(key.to_owned(), existing);
                }
                return Ok(());
            }
            inserted
        }
    };
    original.insert(key.to_owned(), merged);
    Ok(())
}

/// Checks that the patch's items, except deletions, follow `$setElementOrder`.
fn check_order(patch: &[Value], order: &[Value], merge_key: Option<&str>) -> Result<(), PatchError> {
    let mut from = 0;
    for item in patch {
        if item.get(PATCH_DIRECTIVE).is_some() && item[PATCH_DIRECTIVE] == "delete" {
            continue;
        }
        match position(&order[from..], item, merge_key) {
            Some(at) => from += at + 1,
            None => {
                return Err(PatchError::Unmergeable(format!(
                    "The order in patch list:\n{}\n doesn't match {} list:\n{}\n",
                    Value::from(patch.to_vec()),
                    SET_ELEMENT_ORDER.trim_end_matches('/'),
                    Value::from(order.to_vec()),
                )));
            }
        }
    }
    Ok(())
}

fn merge_list(
    original: Vec<Value>,
    patch: &[Value],
    field_schema: Option<&TypeInfo>,
    order: Option<&[Value]>,
) -> Result<Vec<Value>, PatchError> {
    if original.is_empty() && patch.is_empty() {
        return Ok(original);
    }
    let map_count = original
        .iter()
        .chain(patch)
        .filter(|item| item.is_object())
        .count();
    if map_count > 0 && map_count < original.len() + patch.len() {
        return Err(PatchError::Unmergeable(
            "list element types are not identical".into(),
        ));
    }
    if original.iter().chain(patch).any(Value::is_array) {
        return Err(PatchError::DoesNotApply(
            "lists of lists are not supported".into(),
        ));
    }
    let key = if map_count > 0 {
        merge_key(field_schema)
    } else {
        None
    };
    if let Some(order) = order {
        check_order(patch, order, key)?;
    }
    let mut server_order = original.clone();
    let (merged, patch_items) = if map_count == 0 {
        let mut merged: Vec<Value> = Vec::with_capacity(original.len() + patch.len());
        let mut positions = IndexByIdentity::new(&[], None);
        for item in original.into_iter().chain(patch.iter().cloned()) {
            if positions.add(&item, merged.len()) {
                merged.push(item);
            }
        }
        (merged, patch.to_vec())
    } else {
        let Some(key) = key else {
            let name = field_schema.map_or("", |field_schema| field_schema.name.as_str());
            return Err(PatchError::Unmergeable(format!(
                "cannot merge lists without merge key for {name}"
            )));
        };
        merge_list_of_maps(original, patch, key, field_schema.and_then(TypeInfo::item))?
    };
    // With `$setElementOrder`, Kubernetes appends one new item to the server order for each deleted item.
    if order.is_some() && map_count > 0 {
        server_order = merged.iter().take(server_order.len()).cloned().collect();
    }
    Ok(order_merged_list(
        merged,
        order.unwrap_or(&patch_items),
        &server_order,
        key,
    ))
}

/// Merges a list of maps. Also returns the patch items that are not directives.
fn merge_list_of_maps(
    mut original: Vec<Value>,
    patch: &[Value],
    key: &str,
    item_schema: Option<&TypeInfo>,
) -> Result<(Vec<Value>, Vec<Value>), PatchError> {
    let mut patch_items = Vec::new();
    let mut replace = false;
    let mut deleted = IndexByIdentity::new(&[], Some(key));
    for item in patch {
        match item
            .get(PATCH_DIRECTIVE)
            .map(|directive| directive.as_str().unwrap_or_default())
        {
            None => patch_items.push(item.clone()),
            Some("delete") => {
                if identity(item, Some(key)).is_none() {
                    return Err(no_merge_key(item, key));
                }
                deleted.add(item, 0);
            }
            Some("replace") => replace = true,
            Some("merge") => {
                return Err(PatchError::Unmergeable(
                    "merging lists cannot yet be specified in the patch".into(),
                ));
            }
            Some(directive) => {
                return Err(PatchError::Unmergeable(format!(
                    "unknown patch type: {directive} in map: {item}"
                )));
            }
        }
    }
    original.retain(|existing| deleted.find(existing).is_none());
    if replace {
        original.clear();
    }
    let mut positions = IndexByIdentity::new(&original, Some(key));
    for item in &patch_items {
        if identity(item, Some(key)).is_none() {
            return Err(no_merge_key(item, key));
        }
        match positions.find(item) {
            Some(at) => {
                if let (Value::Object(existing), Value::Object(patch)) = (original[at].take(), item) {
                    original[at] = Value::Object(merge_map(existing, patch, item_schema)?);
                }
            }
            None => {
                let mut item = item.clone();
                if strip_directives(&mut item) {
                    positions.add(&item, original.len());
                    original.push(item);
                }
            }
        }
    }
    Ok((original, patch_items))
}

fn no_merge_key(item: &Value, key: &str) -> PatchError {
    let excerpt: String = item.to_string().chars().take(256).collect();
    PatchError::Unmergeable(format!(
        "map: {excerpt} does not contain declared merge key: {key}"
    ))
}

/// Strips directives and nulls from a value that is inserted without merging. Returns `false` if the whole value is a
/// delete directive.
fn strip_directives(value: &mut Value) -> bool {
    match value {
        Value::Object(map) => {
            if map
                .get(PATCH_DIRECTIVE)
                .is_some_and(|directive| directive == "delete")
            {
                return false;
            }
            map.retain(|key, value| !is_directive(key) && !value.is_null() && strip_directives(value));
            true
        }
        Value::Array(items) => {
            items.retain_mut(|item| {
                // `- $patch: replace` is a list item of its own.
                let is_directive_only = item
                    .as_object()
                    .is_some_and(|map| map.len() == 1 && map.contains_key(PATCH_DIRECTIVE));
                !is_directive_only && strip_directives(item)
            });
            true
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}
