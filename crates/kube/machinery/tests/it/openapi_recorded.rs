//! Compares our OpenAPI documents with those recorded from kube-apiserver v1.34.0, if the recording is present.

#![expect(
    clippy::disallowed_types,
    reason = "the test runs gzip to decompress the recording"
)]

use std::collections::BTreeMap;
use std::process::Command;

use machinery::json::entries;
use machinery::{builtin, openapi};
use serde_json::{Map, Value};

fn load_recording(name: &str) -> Option<Value> {
    let path = testkit::compat_data("openapi")?.join(name);
    let output = Command::new("gzip")
        .arg("-dc")
        .arg(path)
        .output()
        .expect("gzip runs");
    Some(serde_json::from_slice(&output.stdout).expect("the recording is JSON"))
}

/// Removes descriptions and empty defaults, and normalizes references.
fn normalize(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            if let (Some(Value::Array(all)), true) = (map.get("allOf"), map.contains_key("allOf")) {
                let mut merged = map.clone();
                merged.remove("allOf");
                merged.extend(
                    all.iter()
                        .flat_map(|part| part.as_object().cloned().unwrap_or_default()),
                );
                return normalize(&Value::Object(merged));
            }
            let mut normalized = Map::new();
            for (name, value) in map {
                let is_text = value.is_string();
                let empty = match value {
                    Value::String(text) => text.is_empty(),
                    Value::Object(map) => map.is_empty(),
                    Value::Number(number) => number.as_f64() == Some(0.0),
                    Value::Bool(flag) => !flag,
                    Value::Null | Value::Array(_) => false,
                };
                let is_omitted = match name.as_str() {
                    "description" => is_text,
                    "default" => empty,
                    "x-kubernetes-unions" => true,
                    // The default map type.
                    "x-kubernetes-map-type" => value == "granular",
                    _ => false,
                };
                let mut value = normalize(value);
                if let ("required", Value::Array(names)) = (name.as_str(), &mut value) {
                    names.sort_by_key(Value::to_string);
                }
                if !is_omitted {
                    normalized.insert(name.clone(), value);
                }
            }
            Value::Object(normalized)
        }
        Value::Array(items) => Value::Array(items.iter().map(normalize).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

/// Summarizes a path's operations: id, action, kind, tags and query parameters.
fn summarize_operations(path: &Value) -> BTreeMap<String, String> {
    let mut summaries = BTreeMap::new();
    for method in ["get", "put", "post", "patch", "delete"] {
        let operation = &path[method];
        if operation.is_null() {
            continue;
        }
        let all = [&operation["parameters"], &path["parameters"]];
        let mut parameters: Vec<String> = all
            .iter()
            .flat_map(|list| list.as_array().into_iter().flatten())
            .map(|p| format!("{}:{}:{}", p["name"], p["in"], p["schema"]["type"]))
            .collect();
        parameters.sort();
        if operation["x-kubernetes-action"] == "connect" || path.to_string().contains("PodLog") {
            // Do not compare the parameters of connect and log operations. Kubernetes lists the fields of their
            // options types as parameters.
            parameters.clear();
        }
        let mut types: Vec<&String> = entries(&operation["responses"]["200"]["content"])
            .map(|(name, _)| name)
            .collect();
        types.retain(|name| *name != "text/plain");
        types.sort();
        summaries.insert(
            method.to_owned(),
            format!(
                "{} {} {} {} {parameters:?} {types:?} {:?}",
                operation["operationId"],
                operation["x-kubernetes-action"],
                operation["x-kubernetes-group-version-kind"],
                operation["tags"],
                operation["responses"]
                    .as_object()
                    .map(|codes| codes.keys().cloned().collect::<Vec<_>>()),
            ),
        );
    }
    summaries
}

#[test]
fn v3_documents_are_as_recorded() {
    let Some(documents) = load_recording("kubernetes-1.34-openapi-v3.json.gz") else {
        return;
    };
    for (group, version) in builtin::group_versions() {
        let generated = openapi::v3(group, version, &[]);
        let recorded = &documents[openapi::path_of(group, version)];
        let recorded_paths = recorded["paths"].as_object().unwrap();
        let is_published = |path: &str| !path.contains("/watch/") && !path.ends_with("/{path}");
        let expected_paths: Vec<&String> = recorded_paths.keys().filter(|path| is_published(path)).collect();
        let generated_paths: Vec<&String> = generated["paths"].as_object().unwrap().keys().collect();
        assert_eq!(generated_paths, expected_paths, "{group}/{version}");
        for path in expected_paths {
            assert_eq!(
                summarize_operations(&generated["paths"][path]),
                summarize_operations(&recorded_paths[path]),
                "{path}"
            );
        }
        let schemas = generated["components"]["schemas"].as_object().unwrap();
        for (name, schema) in recorded["components"]["schemas"].as_object().unwrap() {
            let generated = schemas
                .get(name)
                .unwrap_or_else(|| panic!("{group}/{version} {name}"));
            assert_eq!(normalize(generated), normalize(schema), "{name}");
        }
    }
}

#[test]
fn v2_definitions_are_as_recorded() {
    let Some(recorded) = load_recording("kubernetes-1.34-openapi-v2.json.gz") else {
        return;
    };
    let generated = openapi::v2(&[]);
    let mut missing = Vec::new();
    for (name, schema) in recorded["definitions"].as_object().unwrap() {
        match generated["definitions"].get(name) {
            Some(definition) => assert_eq!(normalize(definition), normalize(schema), "{name}"),
            None => missing.push(name),
        }
    }
    // Only the types for discovery and for the server's version may be missing, because no resource refers to them.
    assert!(missing.len() < 12, "{missing:?}");
}
