//! Applies schema defaults to missing fields.

use serde_json::Value;

use super::{Kind, Schema};

/// The depth limit, which stops the defaulting of recursive types.
const MAX_DEPTH: usize = 256;

/// The maximum bytes of JSON that defaults add to one object, because each item of a long list may get a large default.
const MAX_ADDED_BYTES: usize = 3 << 20;

impl Schema {
    /// Applies defaults as for a custom resource: a non-nullable `null` is dropped or replaced by its default, then
    /// missing fields are defaulted recursively. Returns `false` if it stopped at the limit of 3 MiB.
    pub fn fill_defaults(&self, value: &mut Value) -> bool {
        drop_nulls(value, self, 0);
        let mut added_bytes = 0;
        apply_defaults(value, self, 0, &mut added_bytes);
        added_bytes <= MAX_ADDED_BYTES
    }

    /// Like [`Self::fill_defaults`], without dropping any `null`.
    pub fn add_defaults(&self, value: &mut Value) {
        apply_defaults(value, self, 0, &mut 0);
    }

    /// Handles nulls as Go's decoder for built-in kinds does, ignoring `nullable`: a null field is removed, and a null
    /// list item or map value becomes the zero value. Values without a schema are unchanged.
    pub fn drop_nulls(&self, value: &mut Value) {
        replace_nulls(value, self, 0);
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

fn replace_nulls(value: &mut Value, schema: &Schema, depth: usize) {
    if depth > MAX_DEPTH {
        return;
    }
    match value {
        Value::Object(map) => map.retain(|key, value| {
            let is_declared = schema.properties.contains_key(key.as_str());
            let Some(node) = schema.property(key) else {
                return true;
            };
            if value.is_null() {
                let zero = if is_declared { None } else { zero_value(node) };
                let is_retained = zero.is_some();
                *value = zero.unwrap_or_default();
                return is_retained;
            }
            replace_nulls(value, node, depth + 1);
            true
        }),
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                for item in items {
                    match (item.is_null(), zero_value(node)) {
                        (true, Some(zero)) => *item = zero,
                        (true, None) => {}
                        (false, _) => replace_nulls(item, node, depth + 1),
                    }
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns Go's zero value for a schema, unless it serializes as null.
fn zero_value(node: &Schema) -> Option<Value> {
    match node.kind {
        Kind::String => Some(Value::from("")),
        Kind::Integer | Kind::Number | Kind::IntOrString => Some(Value::from(0)),
        Kind::Boolean => Some(Value::from(false)),
        Kind::Object => Some(Value::Object(serde_json::Map::new())),
        Kind::Any | Kind::Array => None,
    }
}

fn apply_defaults(value: &mut Value, schema: &Schema, depth: usize, added_bytes: &mut usize) {
    if depth > MAX_DEPTH || *added_bytes > MAX_ADDED_BYTES {
        return;
    }
    let default_child = |value: &mut Value, node: &Schema, added_bytes: &mut usize| {
        if value.is_null() && node.rejects_null() {
            *value = default_of(node, added_bytes).unwrap_or_default();
        }
        apply_defaults(value, node, depth + 1, added_bytes);
    };
    match value {
        Value::Object(map) => {
            for (key, node) in &schema.properties {
                let needs_default = node.default.is_some() && !map.contains_key(key.as_str());
                if needs_default && let Some(default) = default_of(node, added_bytes) {
                    *added_bytes += key.len();
                    map.insert(key.to_string(), default);
                }
            }
            for (key, value) in map {
                if let Some(node) = schema.property(key) {
                    default_child(value, node, added_bytes);
                }
            }
        }
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                items
                    .iter_mut()
                    .for_each(|item| default_child(item, node, added_bytes));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn default_of(node: &Schema, added_bytes: &mut usize) -> Option<Value> {
    let default = node
        .default
        .as_deref()
        .filter(|_| *added_bytes <= MAX_ADDED_BYTES)?;
    *added_bytes += default.to_string().len();
    Some(default.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_have_a_size_limit() {
        let text = json!({"type": "string", "default": "x".repeat(5_000)});
        let parent = json!({"type": "object", "properties": {"text": text}});
        for (items, item) in [(parent, json!({})), (text, Value::Null)] {
            let schema = json!({"type": "object", "properties": {"list": {"type": "array", "items": items}}});
            let mut object = json!({"list": vec![item; 20_000]});
            assert!(!Schema::from_openapi(&schema).unwrap().fill_defaults(&mut object));
            assert!(object.to_string().len() < 2 * MAX_ADDED_BYTES);
        }
    }
}
