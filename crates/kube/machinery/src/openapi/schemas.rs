//! OpenAPI schemas of built-in types and of all types that they reference.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::Dialect;
use crate::builtin::{Body, Field, Library, Plain, Shape, TypeDef, default_value};

/// Collects the types that a document references.
pub(super) struct Schemas {
    dialect: Dialect,
    pending: Vec<u32>,
    seen: BTreeSet<u32>,
}

impl Schemas {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            pending: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    /// Adds a built-in type by name, ignoring unknown names.
    pub(super) fn add(&mut self, name: &str) {
        if let Some(index) = Library::get().index_by_name(name) {
            self.enqueue(index);
        }
    }

    fn enqueue(&mut self, index: u32) {
        if self.seen.insert(index) {
            self.pending.push(index);
        }
    }

    fn enqueue_shape(&mut self, shape: &Shape) {
        match shape {
            Shape::Type(index) => self.enqueue(*index),
            Shape::List(inner) | Shape::Map(inner) => self.enqueue_shape(inner),
            Shape::Plain(_) => {}
        }
    }

    /// The schemas of the types added and of those that they refer to.
    pub(super) fn finish(mut self) -> Map<String, Value> {
        let mut schemas = Map::new();
        while let Some(index) = self.pending.pop() {
            let type_def = Library::get().type_def(index);
            if let Body::Fields(fields) = &type_def.body {
                for field in fields {
                    self.enqueue_shape(&field.shape);
                }
            }
            let schema = type_schema(&type_def, self.dialect);
            schemas.insert(type_def.full_name, schema);
        }
        schemas
    }
}

fn type_schema(type_def: &TypeDef, dialect: Dialect) -> Value {
    let mut schema = match &type_def.body {
        // `RawExtension` is published as an object, although it accepts any value.
        Body::Plain(Plain::Any) if type_def.full_name.ends_with(".RawExtension") => {
            object([("type", json!("object"))])
        }
        Body::Plain(plain) => plain_schema(*plain, dialect),
        Body::Fields(fields) => {
            let properties: Map<String, Value> = fields
                .iter()
                .map(|field| (field.name.to_owned(), field_schema(field, dialect)))
                .collect();
            let required: Vec<&str> = fields
                .iter()
                .filter(|field| field.required)
                .map(|field| field.name)
                .collect();
            let mut schema = object([
                ("type", json!("object")),
                ("properties", Value::Object(properties)),
            ]);
            if !required.is_empty() {
                schema.insert("required".to_owned(), json!(required));
            }
            schema
        }
    };
    if type_def.atomic {
        schema.insert("x-kubernetes-map-type".to_owned(), json!("atomic"));
    }
    if !type_def.kinds.is_empty() {
        let kinds: Vec<Value> = type_def
            .kinds
            .iter()
            .map(|(group, version, kind)| json!({"group": group, "version": version, "kind": kind}))
            .collect();
        schema.insert("x-kubernetes-group-version-kind".to_owned(), Value::Array(kinds));
    }
    Value::Object(schema)
}

fn object<const N: usize>(entries: [(&str, Value); N]) -> Map<String, Value> {
    entries
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

fn plain_schema(plain: Plain, dialect: Dialect) -> Map<String, Value> {
    let (kind, format) = match (plain, dialect) {
        (Plain::Text, _) => ("string", ""),
        (Plain::Int32, _) => ("integer", "int32"),
        (Plain::Int64, _) => ("integer", "int64"),
        (Plain::Bool, _) => ("boolean", ""),
        (Plain::Double, _) => ("number", "double"),
        (Plain::Base64, _) => ("string", "byte"),
        (Plain::Time, _) => ("string", "date-time"),
        (Plain::Object, _) => ("object", ""),
        (Plain::Any, _) => return Map::new(),
        (Plain::Quantity, Dialect::V2) => ("string", ""),
        (Plain::IntOrString, Dialect::V2) => ("string", "int-or-string"),
        (Plain::Quantity, Dialect::V3) => {
            return object([("oneOf", json!([{"type": "string"}, {"type": "number"}]))]);
        }
        (Plain::IntOrString, Dialect::V3) => {
            let one_of = json!([{"type": "integer"}, {"type": "string"}]);
            return object([("format", json!("int-or-string")), ("oneOf", one_of)]);
        }
    };
    let mut schema = object([("type", json!(kind))]);
    if !format.is_empty() {
        schema.insert("format".to_owned(), json!(format));
    }
    schema
}

fn shape_schema(shape: &Shape, allowed: &[String], dialect: Dialect) -> Map<String, Value> {
    match shape {
        Shape::Plain(plain) => {
            let mut schema = plain_schema(*plain, dialect);
            if !allowed.is_empty() {
                schema.insert("enum".to_owned(), json!(allowed));
            }
            schema
        }
        Shape::List(inner) => {
            let items = Value::Object(shape_schema(inner, allowed, dialect));
            object([("type", json!("array")), ("items", items)])
        }
        Shape::Map(inner) => {
            let values = Value::Object(shape_schema(inner, allowed, dialect));
            object([("type", json!("object")), ("additionalProperties", values)])
        }
        Shape::Type(index) => {
            let name = Library::get().full_name(*index);
            let reference = dialect.reference(&name);
            object([("$ref", reference["$ref"].clone())])
        }
    }
}

fn field_schema(field: &Field, dialect: Dialect) -> Value {
    let mut schema = shape_schema(&field.shape, &field.allowed, dialect);
    let mut attributes = Map::new();
    let mut attribute = |name: &str, value: Option<Value>| {
        if let Some(value) = value {
            attributes.insert(name.to_owned(), value);
        }
    };
    // Omit defaults from v2, because its clients would write them into objects.
    let default = field.default.filter(|_| dialect == Dialect::V3);
    attribute("default", default.map(|text| default_value(&field.shape, text)));
    attribute("x-kubernetes-list-type", field.list_type.map(Value::from));
    let keys = &field.list_map_keys;
    attribute(
        "x-kubernetes-list-map-keys",
        (!keys.is_empty()).then(|| json!(keys)),
    );
    attribute("x-kubernetes-map-type", field.atomic_map.then(|| json!("atomic")));
    attribute(
        "x-kubernetes-patch-strategy",
        field.patch_strategy.map(Value::from),
    );
    attribute(
        "x-kubernetes-patch-merge-key",
        field.patch_merge_key.map(Value::from),
    );
    // In v3, `$ref` may have no sibling keywords.
    if dialect == Dialect::V3 && !attributes.is_empty() && schema.contains_key("$ref") {
        schema = object([("allOf", json!([schema]))]);
    }
    schema.extend(attributes);
    Value::Object(schema)
}
