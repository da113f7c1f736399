//! Applies schema defaults to missing fields.

use serde_json::Value;

use super::{Kind, Schema};

/// Recursive types with defaults must end somewhere.
const MAX_DEPTH: usize = 256;

/// Bytes of JSON that defaults add to one object at most: each item of a long list may ask for a large one.
const MAX_ADDED: usize = 3 << 20;

impl Schema {
    /// Fills in defaults, as for a custom resource: a `null` that is not allowed is dropped, or replaced where there
    /// is a default; then missing fields get theirs, and theirs are filled in again. Says whether all did: it ends
    /// once 3 MiB are added.
    pub fn fill_defaults(&self, value: &mut Value) -> bool {
        drop_nulls(value, self, 0);
        let mut added = 0;
        fill(value, self, 0, &mut added);
        added <= MAX_ADDED
    }

    /// The same without dropping any `null`.
    pub fn add_defaults(&self, value: &mut Value) {
        fill(value, self, 0, &mut 0);
    }

    /// Reads nulls as the decoder of a built-in kind does, whatever is nullable: a known field that is null is not
    /// there; a null in a list or as a free key's value is the type's zero. What has no schema stays as it is.
    pub fn drop_nulls(&self, value: &mut Value) {
        forget_nulls(value, self, 0);
    }

    fn rejects_null(&self) -> bool {
        !self.nullable
    }
}

fn drop_nulls(value: &mut Value, schema: &Schema, depth: usize) {
    if depth > MAX_DEPTH {
        return;
    }
    match value {
        Value::Object(map) => map.retain(|key, value| {
            let Some(node) = schema.property(key) else {
                return true;
            };
            if value.is_null() {
                return !node.rejects_null() || node.default.is_some();
            }
            drop_nulls(value, node, depth + 1);
            true
        }),
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                for item in items {
                    drop_nulls(item, node, depth + 1);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn forget_nulls(value: &mut Value, schema: &Schema, depth: usize) {
    if depth > MAX_DEPTH {
        return;
    }
    match value {
        Value::Object(map) => map.retain(|key, value| {
            let known = schema.properties.contains_key(key.as_str());
            let Some(node) = schema.property(key) else {
                return true;
            };
            if value.is_null() {
                let zero = if known { None } else { zero(node) };
                let stays = zero.is_some();
                *value = zero.unwrap_or_default();
                return stays;
            }
            forget_nulls(value, node, depth + 1);
            true
        }),
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                for item in items {
                    match (item.is_null(), zero(node)) {
                        (true, Some(zero)) => *item = zero,
                        (true, None) => {}
                        (false, _) => forget_nulls(item, node, depth + 1),
                    }
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Go's zero value, where it has a JSON form of its own.
fn zero(node: &Schema) -> Option<Value> {
    match node.kind {
        Kind::String => Some(Value::from("")),
        Kind::Integer | Kind::Number | Kind::IntOrString => Some(Value::from(0)),
        Kind::Boolean => Some(Value::from(false)),
        Kind::Object => Some(Value::Object(serde_json::Map::new())),
        Kind::Any | Kind::Array => None,
    }
}

fn fill(value: &mut Value, schema: &Schema, depth: usize, added: &mut usize) {
    if depth > MAX_DEPTH || *added > MAX_ADDED {
        return;
    }
    let below = |value: &mut Value, node: &Schema, added: &mut usize| {
        if value.is_null() && node.rejects_null() {
            *value = default_of(node, added).unwrap_or_default();
        }
        fill(value, node, depth + 1, added);
    };
    match value {
        Value::Object(map) => {
            for (key, node) in &schema.properties {
                let lacks = node.default.is_some() && !map.contains_key(key.as_str());
                if lacks && let Some(default) = default_of(node, added) {
                    *added += key.len();
                    map.insert(key.to_string(), default);
                }
            }
            for (key, value) in map {
                if let Some(node) = schema.property(key) {
                    below(value, node, added);
                }
            }
        }
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                items.iter_mut().for_each(|item| below(item, node, added));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn default_of(node: &Schema, added: &mut usize) -> Option<Value> {
    let default = node.default.as_deref().filter(|_| *added <= MAX_ADDED)?;
    *added += default.to_string().len();
    Some(default.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_have_a_size_limit() {
        let text = json!({"type": "string", "default": "x".repeat(5_000)});
        let holder = json!({"type": "object", "properties": {"text": text}});
        for (items, item) in [(holder, json!({})), (text, Value::Null)] {
            let schema = json!({"type": "object", "properties": {"list": {"type": "array", "items": items}}});
            let mut object = json!({"list": vec![item; 20_000]});
            assert!(!Schema::from_openapi(&schema).unwrap().fill_defaults(&mut object));
            assert!(object.to_string().len() < 2 * MAX_ADDED);
        }
    }
}
