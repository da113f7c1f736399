//! Merges an apply configuration into an object, and removes field sets from it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Map, Value};

use super::path::PathElement;
use super::set::FieldSet;
use super::shape::{ItemRelationship, ListShape, MapShape, MergeType};
use super::walk::items_of;

/// Merges a configuration into an object. No field is removed, and the configuration's leaves win.
///
/// # Errors
/// A list item has no valid key.
pub(super) fn merge(object: &Value, config: &Value, ty: MergeType<'_>) -> Result<Value, String> {
    let merged = merge_values(Some(object), Some(config), ty)?;
    Ok(merged.unwrap_or_else(|| Value::Object(Map::new())))
}

fn merge_values(
    left: Option<&Value>,
    right: Option<&Value>,
    ty: MergeType<'_>,
) -> Result<Option<Value>, String> {
    let leaf = || Ok(right.or(left).cloned());
    let forms = ty.allowed_forms().for_value(right.or(left));
    if let Some(shape) = forms.map {
        let empty = Map::new();
        let has_entries = |value: Option<&'_ Value>| {
            value
                .and_then(Value::as_object)
                .is_some_and(|map| !map.is_empty())
        };
        if shape.atomic || (!has_entries(left) && !has_entries(right)) {
            return leaf();
        }
        let left = left.and_then(Value::as_object).unwrap_or(&empty);
        let right = right.and_then(Value::as_object).unwrap_or(&empty);
        merge_maps(left, right, &shape)
    } else if forms.scalar.is_some() {
        leaf()
    } else if let Some(shape) = forms.list {
        let (before, after) = (items_of(left), items_of(right));
        if matches!(shape.item_relationship, ItemRelationship::Atomic)
            || (before.is_empty() && after.is_empty())
        {
            return leaf();
        }
        merge_lists(before, after, &shape)
    } else {
        leaf()
    }
}

fn merge_maps(
    left: &Map<String, Value>,
    right: &Map<String, Value>,
    shape: &MapShape<'_>,
) -> Result<Option<Value>, String> {
    let keys: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
    let mut out = Map::new();
    for key in keys {
        let ty = shape.field(key).unwrap_or(MergeType::Deduced);
        if let Some(value) = merge_values(left.get(key), right.get(key), ty)? {
            out.insert(key.clone(), value);
        }
    }
    Ok((!out.is_empty()).then_some(Value::Object(out)))
}

/// Merges two lists. Items that are in the configuration follow the configuration's order. Items that are only in the
/// object keep their relative positions.
fn merge_lists(left: &[Value], right: &[Value], shape: &ListShape<'_>) -> Result<Option<Value>, String> {
    let mut right_items = BTreeMap::new();
    let mut right_elements = Vec::with_capacity(right.len());
    for (index, item) in right.iter().enumerate() {
        let element = shape
            .path_element(item)
            .map_err(|problem| format!("element {index}: {problem}"))?;
        if right_items.insert(element.clone(), item).is_some() {
            return Err(format!("duplicate entries for key {element}"));
        }
        right_elements.push(element);
    }
    // Duplicate items are not merged.
    let mut left_items: BTreeMap<PathElement, &Value> = BTreeMap::new();
    let mut left_elements = Vec::with_capacity(left.len());
    for (index, item) in left.iter().enumerate() {
        let element = shape
            .path_element(item)
            .map_err(|problem| format!("element {index}: {problem}"))?;
        left_items
            .entry(element.clone())
            .and_modify(|value| *value = &Value::Null)
            .or_insert(item);
        left_elements.push(element);
    }
    let mut shared: VecDeque<&PathElement> = right_elements
        .iter()
        .filter(|element| left_items.contains_key(element))
        .collect();
    let mut next_shared = shared.pop_front();
    let mut merged_elements: BTreeSet<&PathElement> = BTreeSet::new();
    let mut out = Vec::with_capacity(left.len().max(right.len()));
    let (mut left_index, mut right_index) = (0, 0);
    let push_merged =
        |out: &mut Vec<Value>, left: Option<&Value>, right: Option<&Value>| -> Result<(), String> {
            out.extend(merge_values(left, right, shape.item)?);
            Ok(())
        };
    while left_index < left_elements.len() || right_index < right_elements.len() {
        if let (Some(left_element), Some(right_element)) =
            (left_elements.get(left_index), right_elements.get(right_index))
        {
            if left_element == right_element {
                merged_elements.insert(right_element);
                push_merged(
                    &mut out,
                    left_items.get(right_element).copied(),
                    right_items.get(right_element).copied(),
                )?;
                left_index += 1;
                right_index += 1;
                next_shared = shared.pop_front();
                continue;
            }
            if right_items.contains_key(left_element) && next_shared.is_some_and(|next| next != left_element)
            {
                // Both lists have this item, but it is not next in the configuration's order.
                left_index += 1;
                continue;
            }
        }
        if let Some(left_element) = left_elements.get(left_index) {
            if !right_items.contains_key(left_element) {
                push_merged(&mut out, Some(&left[left_index]), None)?;
                left_index += 1;
                continue;
            }
            if merged_elements.contains(left_element) {
                left_index += 1;
            }
        }
        if let Some(right_element) = right_elements.get(right_index) {
            merged_elements.insert(right_element);
            push_merged(
                &mut out,
                left_items.get(right_element).copied(),
                right_items.get(right_element).copied(),
            )?;
            right_index += 1;
            if next_shared == Some(right_element) {
                next_shared = shared.pop_front();
            }
        }
    }
    Ok((!out.is_empty()).then_some(Value::Array(out)))
}

/// Removes a field set from a value. A map or list that this empties becomes null.
pub(super) fn remove(value: &Value, set: &FieldSet, ty: MergeType<'_>) -> Value {
    let forms = ty.allowed_forms().for_value(Some(value));
    if let Some(shape) = forms.map {
        let Value::Object(map) = value else {
            return Value::Null;
        };
        if map.is_empty() || shape.atomic {
            return Value::Null;
        }
        let mut out = Map::new();
        for (key, value) in map {
            let element = PathElement::field(key);
            if set.members.contains(&element) {
                continue;
            }
            let pruned = match set.child(&element) {
                Some(child_set) => remove(value, child_set, shape.field(key).unwrap_or(MergeType::Deduced)),
                None => value.clone(),
            };
            out.insert(key.clone(), pruned);
        }
        if out.is_empty() {
            Value::Null
        } else {
            Value::Object(out)
        }
    } else if forms.scalar.is_some() {
        value.clone()
    } else if let Some(shape) = forms.list {
        let Value::Array(items) = value else {
            return Value::Null;
        };
        if items.is_empty() || matches!(shape.item_relationship, ItemRelationship::Atomic) {
            return Value::Null;
        }
        let mut out = Vec::new();
        for item in items {
            let Ok(element) = shape.path_element(item) else {
                out.push(item.clone());
                continue;
            };
            if set.members.contains(&element) {
                continue;
            }
            out.push(match set.child(&element) {
                Some(child_set) => remove(item, child_set, shape.item),
                None => item.clone(),
            });
        }
        if out.is_empty() {
            Value::Null
        } else {
            Value::Array(out)
        }
    } else {
        value.clone()
    }
}

/// Drops the nulls that removing fields has introduced.
pub fn drop_new_nulls(value: &mut Value, before: &Value) {
    match (value, before) {
        (Value::Object(map), Value::Object(before)) => {
            map.retain(|key, value| {
                let previous = before.get(key).unwrap_or(&Value::Null);
                if value.is_null() {
                    return previous.is_null();
                }
                drop_new_nulls(value, previous);
                true
            });
        }
        (Value::Array(items), Value::Array(before)) if items.len() == before.len() => {
            for (value, previous) in items.iter_mut().zip(before) {
                drop_new_nulls(value, previous);
            }
        }
        (_, _) => {}
    }
}
