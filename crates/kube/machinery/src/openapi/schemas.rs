//! OpenAPI schemas of built-in types and of all types that they reference.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::OpenApiVersion;
use crate::builtin::{BuiltinTypes, Field, FieldType, Primitive, TypeBody, TypeDef, default_value};

/// Collects the types that a document references.
pub(super) struct SchemaCollector {
    openapi_version: OpenApiVersion,
    pending: Vec<u32>,
    enqueued: BTreeSet<u32>,
}

impl SchemaCollector {
    pub(super) fn new(openapi_version: OpenApiVersion) -> Self {
        Self {
            openapi_version,
            pending: Vec::new(),
            enqueued: BTreeSet::new(),
        }
    }

    /// Adds a built-in type by name, ignoring unknown names.
    pub(super) fn add(&mut self, name: &str) {
        if let Some(index) = BuiltinTypes::get().index_by_name(name) {
            self.enqueue(index);
        }
    }

    fn enqueue(&mut self, index: u32) {
        if self.enqueued.insert(index) {
            self.pending.push(index);
        }
    }

    fn enqueue_named_types(&mut self, field_type: &FieldType) {
        match field_type {
            FieldType::Named(index) => self.enqueue(*index),
            FieldType::List(inner) | FieldType::Map(inner) => self.enqueue_named_types(inner),
            FieldType::Primitive(_) => {}
        }
    }

    /// The schemas of the types added and of those that they refer to.
    pub(super) fn finish(mut self) -> Map<String, Value> {
        let mut schemas = Map::new();
        while let Some(index) = self.pending.pop() {
            let type_def = BuiltinTypes::get().type_def(index);
            if let TypeBody::Fields(fields) = &type_def.body {
                for field in fields {
                    self.enqueue_named_types(&field.field_type);
                }
            }
            let schema = type_schema(&type_def, self.openapi_version);
            schemas.insert(type_def.full_name, schema);
        }
        schemas
    }
}

fn type_schema(type_def: &TypeDef, openapi_version: OpenApiVersion) -> Value {
    let mut schema = match &type_def.body {
        // `RawExtension` is published as an object, although it accepts any value.
        TypeBody::Primitive(Primitive::Any) if type_def.full_name.ends_with(".RawExtension") => {
            object([("type", json!("object"))])
        }
        TypeBody::Primitive(primitive) => primitive_schema(*primitive, openapi_version),
        TypeBody::Fields(fields) => {
            let properties: Map<String, Value> = fields
                .iter()
                .map(|field| (field.name.to_owned(), field_schema(field, openapi_version)))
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

fn primitive_schema(primitive: Primitive, openapi_version: OpenApiVersion) -> Map<String, Value> {
    let (kind, format) = match (primitive, openapi_version) {
        (Primitive::Text, _) => ("string", ""),
        (Primitive::Int32, _) => ("integer", "int32"),
        (Primitive::Int64, _) => ("integer", "int64"),
        (Primitive::Bool, _) => ("boolean", ""),
        (Primitive::Double, _) => ("number", "double"),
        (Primitive::Base64, _) => ("string", "byte"),
        (Primitive::Time, _) => ("string", "date-time"),
        (Primitive::Object, _) => ("object", ""),
        (Primitive::Any, _) => return Map::new(),
        (Primitive::Quantity, OpenApiVersion::V2) => ("string", ""),
        (Primitive::IntOrString, OpenApiVersion::V2) => ("string", "int-or-string"),
        (Primitive::Quantity, OpenApiVersion::V3) => {
            return object([("oneOf", json!([{"type": "string"}, {"type": "number"}]))]);
        }
        (Primitive::IntOrString, OpenApiVersion::V3) => {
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

fn field_type_schema(
    field_type: &FieldType,
    enum_values: &[String],
    openapi_version: OpenApiVersion,
) -> Map<String, Value> {
    match field_type {
        FieldType::Primitive(primitive) => {
            let mut schema = primitive_schema(*primitive, openapi_version);
            if !enum_values.is_empty() {
                schema.insert("enum".to_owned(), json!(enum_values));
            }
            schema
        }
        FieldType::List(inner) => {
            let items = Value::Object(field_type_schema(inner, enum_values, openapi_version));
            object([("type", json!("array")), ("items", items)])
        }
        FieldType::Map(inner) => {
            let values = Value::Object(field_type_schema(inner, enum_values, openapi_version));
            object([("type", json!("object")), ("additionalProperties", values)])
        }
        FieldType::Named(index) => {
            let name = BuiltinTypes::get().full_name(*index);
            let reference = openapi_version.reference(&name);
            object([("$ref", reference["$ref"].clone())])
        }
    }
}

fn field_schema(field: &Field, openapi_version: OpenApiVersion) -> Value {
    let mut schema = field_type_schema(&field.field_type, &field.enum_values, openapi_version);
    let mut attributes = Map::new();
    let mut attribute = |name: &str, value: Option<Value>| {
        if let Some(value) = value {
            attributes.insert(name.to_owned(), value);
        }
    };
    // Omit defaults from v2, because its clients would write them into objects.
    let default = field.default.filter(|_| openapi_version == OpenApiVersion::V3);
    attribute(
        "default",
        default.map(|text| default_value(&field.field_type, text)),
    );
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
    if openapi_version == OpenApiVersion::V3 && !attributes.is_empty() && schema.contains_key("$ref") {
        schema = object([("allOf", json!([schema]))]);
    }
    schema.extend(attributes);
    Value::Object(schema)
}
