//! Validates values against Kubernetes' schema extensions: embedded resources, and set and map lists.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::field_path::FieldPath;
use super::{Additional, ListType, MAX_CAUSES, Schema, check};
use crate::{Cause, names};

/// Visits each child value that has a schema.
fn for_each_child(
    value: &Value,
    schema: &Schema,
    path: &FieldPath<'_>,
    mut run: impl FnMut(&Value, &Schema, &FieldPath<'_>),
) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                match (schema.properties.get(key.as_str()), &schema.additional) {
                    (Some(subschema), _) => run(value, subschema, &FieldPath::Field(path, key)),
                    (None, Additional::Values(subschema)) => {
                        run(value, subschema, &FieldPath::Key(path, key))
                    }
                    (None, Additional::Unset | Additional::Any | Additional::Forbidden) => {}
                }
            }
        }
        Value::Array(items) => {
            if let Some(node) = schema.item() {
                for (index, item) in items.iter().enumerate() {
                    run(item, node, &FieldPath::Index(path, index));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

impl Schema {
    /// Calls `edit` with each embedded resource and its path.
    ///
    /// # Errors
    /// The first error from `edit`.
    pub fn edit_embedded<E>(
        &self,
        value: &mut Value,
        edit: &mut impl FnMut(&mut Value, &str) -> Result<(), E>,
    ) -> Result<(), E> {
        edit_embedded_in_subtree(value, Some(self), &FieldPath::Root, edit)
    }
}

fn edit_embedded_in_subtree<E>(
    value: &mut Value,
    schema: Option<&Schema>,
    path: &FieldPath<'_>,
    edit: &mut impl FnMut(&mut Value, &str) -> Result<(), E>,
) -> Result<(), E> {
    let Some(schema) = schema.filter(|schema| schema.features().embedded) else {
        return Ok(());
    };
    if schema.embedded_resource && value.is_object() {
        edit(value, &path.to_string())?;
    }
    for (key, field) in value.as_object_mut().into_iter().flatten() {
        edit_embedded_in_subtree(field, schema.property(key), &FieldPath::Field(path, key), edit)?;
    }
    let mut items = value.as_array_mut().into_iter().flatten().enumerate();
    items.try_for_each(|(index, item)| {
        edit_embedded_in_subtree(item, schema.item(), &FieldPath::Index(path, index), edit)
    })
}

/// Checks `apiVersion`, `kind` and `metadata` of embedded resources.
pub(super) fn check_embedded(value: &Value, schema: &Schema, path: &FieldPath<'_>, causes: &mut Vec<Cause>) {
    if !schema.features().embedded || causes.len() >= MAX_CAUSES {
        return;
    }
    if let (true, Value::Object(map)) = (schema.embedded_resource, value) {
        check_embedded_resource(map, path, causes);
    }
    for_each_child(value, schema, path, |value, node, path| {
        check_embedded(value, node, path, causes);
    });
}

fn check_embedded_resource(map: &Map<String, Value>, path: &FieldPath<'_>, causes: &mut Vec<Cause>) {
    for key in ["apiVersion", "kind"] {
        let at = FieldPath::Field(path, key).to_string();
        match map.get(key) {
            None => causes.push(Cause::required(&at, "")),
            Some(Value::String(text)) if text.is_empty() => {
                causes.push(Cause::invalid(&at, &json!(""), "must not be empty"));
            }
            Some(Value::String(text)) if key == "apiVersion" && text.matches('/').count() > 1 => {
                let detail = format!("unexpected GroupVersion string: {text}");
                causes.push(Cause::invalid(&at, &json!(text), &detail));
            }
            Some(Value::String(text)) if key == "kind" => {
                if let Err(problem) = names::is_dns1035_label(&text.to_lowercase()) {
                    let detail = format!("may have mixed case, but should otherwise match: {problem}");
                    causes.push(Cause::invalid(&at, &json!(text), &detail));
                }
            }
            Some(Value::String(_)) => {}
            Some(other) => causes.push(Cause::invalid(&at, other, "must be a string")),
        }
    }
    let Some(metadata) = map.get("metadata") else {
        return;
    };
    let child_path = FieldPath::Field(path, "metadata");
    let at = child_path.to_string();
    let mut copy = metadata.clone();
    super::prune::object_meta().drop_nulls(&mut copy);
    causes.extend(check::violations(&copy, super::prune::object_meta(), &child_path));
    let mut check = |field: &str, text: Option<&str>, problems: fn(&str) -> Vec<String>| {
        let invalid = |problem: String| Cause::invalid(&format!("{at}.{field}"), &json!(text), &problem);
        if causes.len() < MAX_CAUSES {
            causes.extend(text.map(problems).into_iter().flatten().map(invalid));
        }
    };
    let non_empty = |field: &str| metadata[field].as_str().filter(|text| !text.is_empty());
    check("generateName", non_empty("generateName"), |prefix| {
        names::path_segment_problems(&format!("{prefix}a"))
    });
    check("name", non_empty("name"), names::path_segment_problems);
    check("namespace", non_empty("namespace"), names::dns1123_label_problems);
    for (key, value) in metadata["labels"].as_object().into_iter().flatten() {
        check("labels", Some(key), names::qualified_name_problems);
        check("labels", value.as_str(), names::label_value_problems);
    }
    for key in metadata["annotations"]
        .as_object()
        .into_iter()
        .flat_map(Map::keys)
    {
        check("annotations", Some(key), |key| {
            names::qualified_name_problems(&key.to_lowercase())
        });
    }
    for finalizer in metadata["finalizers"].as_array().into_iter().flatten() {
        check("finalizers", finalizer.as_str(), names::qualified_name_problems);
    }
}

/// Checks that items of sets and map lists are unique.
pub(super) fn check_list_types(
    value: &Value,
    schema: &Schema,
    path: &FieldPath<'_>,
    causes: &mut Vec<Cause>,
) {
    if !schema.features().list_types || causes.len() >= MAX_CAUSES {
        return;
    }
    if let Value::Array(items) = value {
        match schema.list_type {
            Some(ListType::Set) => report_duplicates(items, path, causes, Value::clone),
            Some(ListType::Map) => {
                let is_non_object = |item: &Value| !item.is_object() && !item.is_null();
                match items.iter().position(is_non_object) {
                    Some(index) => {
                        let detail = "must be an object for an array of list-type map";
                        causes.push(Cause::invalid(
                            &FieldPath::Index(path, index).to_string(),
                            &items[index],
                            detail,
                        ));
                    }
                    None => report_duplicates(items, path, causes, |item| list_map_key(item, schema)),
                }
            }
            Some(ListType::Atomic) | None => {}
        }
    }
    for_each_child(value, schema, path, |value, node, path| {
        check_list_types(value, node, path, causes);
    });
}

/// The key fields of a list's item, defaults filled in.
fn list_map_key(item: &Value, schema: &Schema) -> Value {
    if item.is_null() {
        return Value::Object(Map::new());
    }
    let node = schema.item();
    schema
        .list_map_keys
        .iter()
        .filter_map(|key| {
            let default = || node?.property(key)?.default.as_deref();
            let value = item.get(key.as_str()).or_else(default)?;
            Some((key.to_string(), value.clone()))
        })
        .collect::<Map<String, Value>>()
        .into()
}

/// Reports each duplicated value once.
fn report_duplicates(
    items: &[Value],
    path: &FieldPath<'_>,
    causes: &mut Vec<Cause>,
    key: impl Fn(&Value) -> Value,
) {
    if items.len() < 2 {
        return;
    }
    let mut occurrences: BTreeMap<String, usize> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let key = key(item);
        let count = occurrences.entry(key.to_string()).or_default();
        *count += 1;
        if *count == 2 && causes.len() < MAX_CAUSES {
            causes.push(Cause::duplicate(&FieldPath::Index(path, index).to_string(), &key));
        }
    }
}
