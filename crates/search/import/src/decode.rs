//! Reads a rendered template as a PediaCluster. Errors name fields and positions, never values.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use codec::yaml::{self, Duplicates};
use machinery::patch::merge_patch;
use machinery::{ApiResource, meta};
use search_api::PEDIA_CLUSTERS;
use serde_json::{Map, Value, json};

static CLUSTER_SPEC: LazyLock<Value> = LazyLock::new(|| spec_schema(&PEDIA_CLUSTERS));

/// Returns the spec schema of one of the search CRDs.
pub(crate) fn spec_schema(resource: &ApiResource) -> Value {
    let mut crds = search_api::crds().into_iter();
    let crd = crds
        .find(|crd| crd["spec"]["names"]["kind"] == *resource.kind)
        .unwrap_or_default();
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"].clone()
}

/// The first document of a rendered text; null if there is none.
pub(crate) fn first_document(text: &str) -> Result<Value, String> {
    let documents =
        yaml::parse_with(text, Duplicates::LastWins, &codec::MemoryBudget::default()).map_err(|error| {
            format!(
                "the rendered text is not valid YAML at its line {}, column {}",
                error.line, error.column
            )
        })?;
    Ok(documents.into_iter().next().unwrap_or_default())
}

/// Converts a rendered PediaCluster to a merge patch of its labels, annotations and spec. Unknown fields are dropped,
/// and empty optional fields become null. This makes the object that the API server stores equal to what was sent.
pub(crate) fn cluster_patch(path: &str, text: &str) -> Result<Value, String> {
    let decode = || {
        let document = first_document(text)?;
        if !document.is_object() && !document.is_null() {
            return Err("the rendered text is not an object".to_owned());
        }
        if !["", &*PEDIA_CLUSTERS.kind].contains(&meta::kind(&document)) {
            return Err("kind must be PediaCluster".to_owned());
        }
        let mut patch = json!({});
        for field in ["labels", "annotations"] {
            let map = &document["metadata"][field];
            let is_text = |value: &Value| value.is_string() || value.is_null();
            if map.as_object().is_some_and(|map| map.values().all(is_text)) {
                patch["metadata"][field] = map.clone();
            } else if !map.is_null() {
                return Err(format!("metadata.{field} must be a map of strings"));
            }
        }
        if !document["spec"].is_null() {
            patch["spec"] = validate_and_prune(&document["spec"], &CLUSTER_SPEC, "spec")?;
        }
        Ok(patch)
    };
    decode().map_err(|problem: String| format!("spec.{path}: {problem}"))
}

/// The paths of the fields in a rendered PediaCluster's spec that [`cluster_patch`] drops.
pub(crate) fn dropped_fields(text: &str) -> Vec<String> {
    unknown_fields(
        &first_document(text).unwrap_or_default()["spec"],
        &CLUSTER_SPEC,
        "spec",
    )
}

/// The paths of the fields that a schema does not have.
pub(crate) fn unknown_fields(value: &Value, schema: &Value, path: &str) -> Vec<String> {
    let items = value.as_array().into_iter().flatten().enumerate();
    let items =
        items.flat_map(|(index, item)| unknown_fields(item, &schema["items"], &format!("{path}[{index}]")));
    let fields = value.as_object().filter(|_| schema["properties"].is_object());
    let fields = fields.into_iter().flatten().flat_map(|(name, value)| {
        let path = format!("{path}.{name}");
        match schema["properties"].get(name) {
            Some(inner) => unknown_fields(value, inner, &path),
            None => vec![path],
        }
    });
    items.chain(fields).collect()
}

/// A value with a merge patch applied.
pub(crate) fn with_merge_patch(value: &Value, patch: &Value) -> Value {
    let mut value = value.clone();
    merge_patch(&mut value, patch);
    value
}

/// Checks a value against a schema and prunes it.
fn validate_and_prune(value: &Value, schema: &Value, path: &str) -> Result<Value, String> {
    match (schema["type"].as_str().unwrap_or_default(), value) {
        ("string", Value::Null) => Ok(json!("")),
        ("array", Value::Null) => Ok(json!([])),
        ("boolean" | "object", Value::Null) | ("boolean", Value::Bool(_)) => Ok(value.clone()),
        ("string", Value::String(text)) if schema["format"] == "byte" => {
            let text = text.replace(['\r', '\n'], "");
            let decoded = STANDARD.decode(&text);
            decoded
                .map(|_| json!(text))
                .map_err(|_| format!("{path} is not valid base64"))
        }
        ("string", Value::String(_)) => Ok(value.clone()),
        ("array", Value::Array(items)) => {
            let item = |(index, item): (usize, &Value)| {
                let mut item = validate_and_prune(item, &schema["items"], &format!("{path}[{index}]"))?;
                // A merge patch replaces a list whole, so nulls inside an item must be removed here. A missing `group`
                // defaults to the core group.
                if item.is_object() {
                    item = with_merge_patch(&json!({"group": ""}), &item);
                }
                Ok(item)
            };
            items.iter().enumerate().map(item).collect()
        }
        ("object", Value::Object(fields)) => {
            let mut pruned = Map::new();
            for (name, value) in fields {
                let Some(inner) = schema["properties"].get(name) else {
                    continue;
                };
                let value = validate_and_prune(value, inner, &format!("{path}.{name}"))?;
                let required = schema["required"]
                    .as_array()
                    .is_some_and(|required_fields| required_fields.contains(&json!(name)));
                let is_empty = value == "" || value == json!(false) || value == json!([]);
                pruned.insert(
                    name.clone(),
                    if is_empty && !required { Value::Null } else { value },
                );
            }
            Ok(Value::Object(pruned))
        }
        (expected, _) => Err(format!("{path} must be of type {expected}")),
    }
}
