//! Turns the JSON schema of a Rust type into a structural one. The public functions are for `#[schemars(schema_with)]`.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The pattern of a quantity string (`k8s.io/apimachinery`, `resource.Quantity`).
const QUANTITY_PATTERN: &str = "^(\\+|-)?(([0-9]+(\\.[0-9]*)?)|(\\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\\+|-)?(([0-9]+(\\.[0-9]*)?)|(\\.[0-9]+))))?$";

/// Lists of Kubernetes' own types that are replaced as a whole.
const ATOMIC_LISTS: &[&str] = &[
    "matchExpressions",
    "matchFields",
    "matchLabelKeys",
    "mismatchLabelKeys",
    "namespaces",
    "nodeSelectorTerms",
    "preferredDuringSchedulingIgnoredDuringExecution",
    "requiredDuringSchedulingIgnoredDuringExecution",
];

/// The structural `openAPIV3Schema` of a kind.
pub(crate) fn structural_schema(generate: fn(&mut SchemaGenerator) -> Schema) -> Value {
    let mut generator = SchemaSettings::draft07()
        .with(|settings| settings.inline_subschemas = true)
        .into_generator();
    let mut schema = generate(&mut generator).to_value();
    make_structural(&mut schema, "");
    // kube-apiserver accepts no other keyword for metadata, not even a description.
    schema["properties"]["metadata"] = json!({"type": "object"});
    schema
}

/// The schema of `metadata`, whose fields the API server supplies.
pub fn metadata(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "object"})
}

/// The schema of an object with arbitrary fields.
pub fn any_object(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// The schema of a byte string, which is base64 in JSON.
pub fn bytes(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "string", "format": "byte"})
}

/// The schema of a list of byte strings.
pub fn bytes_list(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "array", "items": {"type": "string", "format": "byte"}})
}

/// Turns a JSON schema into a structural one, as Kubernetes requires; `name` is the property that it describes.
fn make_structural(schema: &mut Value, name: &str) {
    let Some(map) = schema.as_object_mut() else {
        // `true` allows anything.
        *schema = json!({"x-kubernetes-preserve-unknown-fields": true});
        return;
    };
    drop_null(map);
    one_of_to_enum(map);
    for field in ["$schema", "title", "nullable", "definitions"] {
        map.remove(field);
    }
    if map.get("additionalProperties").is_some_and(Value::is_boolean) {
        map.remove("additionalProperties");
    }
    // Drop the floating-point formats, which Kubernetes does not use here.
    if map
        .get("format")
        .is_some_and(|format| format == "double" || format == "float")
    {
        map.remove("format");
    }
    let int_or_string = map.get("x-kubernetes-int-or-string") == Some(&json!(true));
    if int_or_string && !map.contains_key("pattern") {
        map.insert(
            "anyOf".to_owned(),
            json!([{"type": "integer"}, {"type": "string"}]),
        );
        map.insert("pattern".to_owned(), json!(QUANTITY_PATTERN));
        map.remove("description");
    }
    if let Some(properties) = map.get_mut("properties").and_then(Value::as_object_mut) {
        for (name, schema) in properties.iter_mut() {
            make_structural(schema, name);
        }
        let has = |name: &str| properties.contains_key(name);
        let is_selector =
            properties.len() == 2 && has("matchExpressions") && (has("matchLabels") || has("matchFields"));
        if is_selector || (properties.len() == 1 && has("nodeSelectorTerms")) {
            map.insert("x-kubernetes-map-type".to_owned(), json!("atomic"));
        }
    }
    for field in ["items", "additionalProperties"] {
        if let Some(inner) = map.get_mut(field) {
            make_structural(inner, "");
        }
    }
    let is_list = map.get("type").is_some_and(|kind| kind == "array");
    if is_list && ATOMIC_LISTS.contains(&name) {
        map.insert("x-kubernetes-list-type".to_owned(), json!("atomic"));
    }
    if name == "matchExpressions" || name == "matchFields" {
        map["items"]["properties"]["values"]["x-kubernetes-list-type"] = json!("atomic");
    }
    if let Some(required) = map.get_mut("required").and_then(Value::as_array_mut) {
        required.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
}

/// Removes `null` from a schema: an optional field is omitted, not nullable.
fn drop_null(map: &mut Map<String, Value>) {
    if let Some(Value::Array(types)) = map.get_mut("type") {
        types.retain(|kind| kind != "null");
        if let [only] = types.as_slice() {
            let only = only.clone();
            map.insert("type".to_owned(), only);
        }
    }
    if let Some(Value::Array(values)) = map.get_mut("enum") {
        values.retain(|value| !value.is_null());
    }
    if let Some(Value::Array(choices)) = map.get_mut("anyOf") {
        choices.retain(|choice| choice["type"] != "null");
        if let [Value::Object(only)] = choices.as_slice() {
            let only = only.clone();
            map.remove("anyOf");
            for (key, value) in only {
                // The field's keywords override those of its type.
                map.entry(key).or_insert(value);
            }
        }
    }
    if map.get("default").is_some_and(Value::is_null) {
        map.remove("default");
    }
}

/// `oneOf` constants (an enum with documented variants) become `enum`.
fn one_of_to_enum(map: &mut Map<String, Value>) {
    let Some(choices) = map.get("oneOf").and_then(Value::as_array) else {
        return;
    };
    let mut values = Vec::new();
    for choice in choices {
        match (&choice["const"], &choice["enum"]) {
            (Value::String(value), _) => values.push(json!(value)),
            (_, Value::Array(several)) => values.extend(several.iter().cloned()),
            _ => return,
        }
    }
    map.remove("oneOf");
    map.insert("type".to_owned(), json!("string"));
    map.insert("enum".to_owned(), Value::Array(values));
}
