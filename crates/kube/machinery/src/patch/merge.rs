//! JSON merge patch (RFC 7386): applying one, and two-way and three-way diffs.

use serde_json::{Map, Value};

/// Applies a merge patch: maps are merged, `null` removes, anything else replaces.
pub fn merge_patch(doc: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *doc = patch.clone();
        return;
    };
    if !doc.is_object() {
        *doc = Value::Object(Map::new());
    }
    let Value::Object(map) = doc else { return };
    for (key, change) in changes {
        if change.is_null() {
            map.remove(key);
        } else {
            merge_patch(map.entry(key.clone()).or_insert(Value::Null), change);
        }
    }
}

/// The smallest merge patch that turns one value into another; an empty object if they are equal objects. (A `null` in
/// `desired` cannot be expressed: in a patch it means removal.)
pub fn merge_diff(from: &Value, desired: &Value) -> Value {
    match (from, desired) {
        (Value::Object(from), Value::Object(desired)) => {
            let mut patch = Map::new();
            for key in from.keys().filter(|key| !desired.contains_key(*key)) {
                patch.insert(key.clone(), Value::Null);
            }
            for (key, value) in desired {
                match from.get(key) {
                    Some(existing) if existing == value => {}
                    Some(existing @ Value::Object(_)) if value.is_object() => {
                        patch.insert(key.clone(), merge_diff(existing, value));
                    }
                    Some(_) | None => {
                        patch.insert(key.clone(), value.clone());
                    }
                }
            }
            Value::Object(patch)
        }
        (_, desired) => desired.clone(),
    }
}

/// Computes a three-way merge patch from `current` to `modified`. It removes only fields that are in `original` (the
/// last applied version), so fields that others added are kept. An empty object means no change.
pub fn json_merge_diff(original: &Value, modified: &Value, current: &Value) -> Value {
    let empty = Map::new();
    let map = |value: &'_ Value| value.as_object().cloned();
    let (Some(modified), Some(current)) = (map(modified), map(current)) else {
        return modified.clone();
    };
    let original = original.as_object().unwrap_or(&empty);
    Value::Object(three_way(original, &modified, &current))
}

fn three_way(
    original: &Map<String, Value>,
    modified: &Map<String, Value>,
    current: &Map<String, Value>,
) -> Map<String, Value> {
    let empty = Map::new();
    let mut patch = Map::new();
    for key in original.keys() {
        if !modified.contains_key(key) && current.contains_key(key) {
            patch.insert(key.clone(), Value::Null);
        }
    }
    for (key, desired) in modified {
        match (desired, current.get(key)) {
            (Value::Null, None) => {}
            (Value::Object(desired), Some(Value::Object(existing))) => {
                let before = original.get(key).and_then(Value::as_object).unwrap_or(&empty);
                let change = three_way(before, desired, existing);
                if !change.is_empty() {
                    patch.insert(key.clone(), Value::Object(change));
                }
            }
            (desired, Some(existing)) if desired == existing => {}
            (desired, _) => {
                patch.insert(key.clone(), desired.clone());
            }
        }
    }
    patch
}
