//! Schemas of custom kinds.

use serde_json::{Map, Value, json};

use super::{CustomKind, OpenApiVersion};

/// The name of `ObjectMeta` in OpenAPI.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
/// The name of `ListMeta` in OpenAPI.
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";
/// The maximum schema depth that is processed.
const MAX_DEPTH: usize = 128;

/// The name in OpenAPI of a kind of a custom group: `io.example.stable.v1.CronTab`.
pub(super) fn type_name(group: &str, version: &str, kind: &str) -> String {
    let mut words: Vec<&str> = group.split('.').rev().collect();
    words.push(version);
    words.push(kind);
    words.join(".")
}

/// Adds the schemas of a kind and of its list.
pub(super) fn add_schemas(
    kind: &CustomKind<'_>,
    openapi_version: OpenApiVersion,
    into: &mut Map<String, Value>,
) {
    let name = type_name(kind.group, kind.version, kind.kind);
    let mut schema = match kind.schema {
        Some(Value::Object(schema)) => schema.clone(),
        _ => Map::from_iter([
            (PRESERVE_UNKNOWN_FIELDS.to_owned(), json!(true)),
            ("type".to_owned(), json!("object")),
        ]),
    };
    if openapi_version == OpenApiVersion::V2 && is_true(&schema, PRESERVE_UNKNOWN_FIELDS) {
        // Publish no properties for a schema that preserves unknown fields. Once any property is declared, OpenAPI v2
        // clients reject unknown fields.
        schema.retain(|keyword, _| keyword == "x-kubernetes-selectable-fields");
        schema.insert("type".to_owned(), json!("object"));
    } else {
        expand_extensions(&mut schema, openapi_version, MAX_DEPTH);
        add_object_fields(&mut schema, openapi_version, OBJECT_META);
    }
    schema.insert("x-kubernetes-group-version-kind".to_owned(), gvk(kind, kind.kind));
    let mut list = Map::new();
    list.insert("type".to_owned(), json!("object"));
    list.insert("required".to_owned(), json!(["items"]));
    list.insert(
        "properties".to_owned(),
        json!({"items": {"type": "array", "items": openapi_version.reference(&name)}}),
    );
    add_object_fields(&mut list, openapi_version, LIST_META);
    list.insert(
        "description".to_owned(),
        json!(format!("{} is a list of {}", kind.list_kind, kind.kind)),
    );
    list.insert(
        "x-kubernetes-group-version-kind".to_owned(),
        gvk(kind, kind.list_kind),
    );
    into.insert(
        type_name(kind.group, kind.version, kind.list_kind),
        Value::Object(list),
    );
    into.insert(name, Value::Object(schema));
}

fn gvk(kind: &CustomKind<'_>, name: &str) -> Value {
    json!([{"group": kind.group, "version": kind.version, "kind": name}])
}

/// Adds the `apiVersion`, `kind` and `metadata` properties.
fn add_object_fields(schema: &mut Map<String, Value>, openapi_version: OpenApiVersion, meta: &str) {
    let properties = schema.entry("properties").or_insert_with(|| json!({}));
    let Some(properties) = properties.as_object_mut() else {
        return;
    };
    properties.insert(
        "apiVersion".to_owned(),
        json!({"type": "string", "description": "The group and version whose form the object has."}),
    );
    properties.insert(
        "kind".to_owned(),
        json!({"type": "string", "description": "The kind of the object. Cannot be updated."}),
    );
    let description = "Standard object's metadata.";
    let reference = openapi_version.reference(meta);
    let metadata = match openapi_version {
        OpenApiVersion::V3 => json!({"allOf": [reference], "description": description}),
        OpenApiVersion::V2 => json!({"$ref": reference["$ref"], "description": description}),
    };
    properties.insert("metadata".to_owned(), metadata);
}

/// Visits each direct child of a schema.
fn for_each_child(schema: &mut Map<String, Value>, mut visit: impl FnMut(&mut Map<String, Value>)) {
    for key in ["properties", "patternProperties", "definitions"] {
        if let Some(Value::Object(inner)) = schema.get_mut(key) {
            inner
                .values_mut()
                .filter_map(Value::as_object_mut)
                .for_each(&mut visit);
        }
    }
    for key in ["items", "additionalProperties", "not"] {
        match schema.get_mut(key) {
            Some(Value::Object(inner)) => visit(inner),
            Some(Value::Array(list)) => list
                .iter_mut()
                .filter_map(Value::as_object_mut)
                .for_each(&mut visit),
            _ => {}
        }
    }
    for key in ["allOf", "anyOf", "oneOf"] {
        if let Some(Value::Array(list)) = schema.get_mut(key) {
            list.iter_mut()
                .filter_map(Value::as_object_mut)
                .for_each(&mut visit);
        }
    }
}

fn is_true(schema: &Map<String, Value>, keyword: &str) -> bool {
    schema.get(keyword) == Some(&Value::Bool(true))
}

fn list_mut<'a>(schema: &'a mut Map<String, Value>, keyword: &str) -> Option<&'a mut Vec<Value>> {
    schema.entry(keyword).or_insert_with(|| json!([])).as_array_mut()
}

/// Expands Kubernetes' extensions into the standard keywords that the OpenAPI version supports.
fn expand_extensions(schema: &mut Map<String, Value>, openapi_version: OpenApiVersion, depth: usize) {
    let Some(depth) = depth.checked_sub(1) else {
        return schema.clear();
    };
    schema.retain(|keyword, _| !matches!(keyword.as_str(), "example" | "externalDocs"));
    if is_true(schema, "x-kubernetes-int-or-string") {
        expand_int_or_string(schema);
    }
    if openapi_version == OpenApiVersion::V2 {
        downgrade_to_v2(schema);
    }
    for_each_child(schema, |inner| expand_extensions(inner, openapi_version, depth));
    if is_true(schema, "x-kubernetes-embedded-resource")
        && !(openapi_version == OpenApiVersion::V2 && is_true(schema, PRESERVE_UNKNOWN_FIELDS))
    {
        add_object_fields(schema, openapi_version, OBJECT_META);
        for field in [json!("kind"), json!("apiVersion")] {
            if let Some(required) = list_mut(schema, "required").filter(|required| !required.contains(&field))
            {
                required.push(field);
            }
        }
    }
}

fn expand_int_or_string(schema: &mut Map<String, Value>) {
    let int_or_string = json!([{"type": "integer"}, {"type": "string"}]);
    if schema
        .get("allOf")
        .is_none_or(|all| all[0]["anyOf"] != int_or_string)
        && *schema.entry("anyOf").or_insert_with(|| int_or_string.clone()) != int_or_string
        && let Some(all) = list_mut(schema, "allOf")
    {
        all.insert(0, json!({"anyOf": int_or_string}));
    }
}

/// Removes keywords that OpenAPI v2 lacks, or that its clients would enforce too strictly.
fn downgrade_to_v2(schema: &mut Map<String, Value>) {
    let is_nullable = |name: &Value| {
        let field = schema
            .get("properties")
            .and_then(|fields| fields.get(name.as_str()?));
        field
            .or(schema.get("additionalProperties"))
            .is_some_and(|field| field["nullable"] == true)
    };
    let (nullable, preserves_unknown) = (
        is_true(schema, "nullable"),
        is_true(schema, PRESERVE_UNKNOWN_FIELDS),
    );
    let required = schema
        .get("required")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let required: Value = required
        .filter(|name| nullable || preserves_unknown || !is_nullable(name))
        .cloned()
        .collect();
    schema.insert("required".to_owned(), required);
    schema.retain(|keyword, value| match keyword.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
        "properties" | "items" => !nullable && !preserves_unknown,
        "type" => !(nullable || (preserves_unknown && matches!(value.as_str(), Some("object" | "array")))),
        "required" => value.get(0).is_some(),
        _ => true,
    });
}
