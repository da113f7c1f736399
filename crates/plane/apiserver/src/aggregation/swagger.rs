//! A backend's part of the merged OpenAPI v2 document.
//!
//! A backend may add only valid entries for its own group version, and may not replace existing entries. Clients
//! reject the whole document if a single schema in it is unreadable.

use kube_http::document::etag;
use serde_json::{Map, Value, json};

const GVK_EXTENSION: &str = "x-kubernetes-group-version-kind";
const SECTIONS: [&str; 3] = ["paths", "definitions", "parameters"];

/// A backend's OpenAPI v2 entries. They are rarely requested, so they are kept as text.
#[derive(Debug)]
pub(crate) struct SwaggerFragment {
    json: String,
    /// A hash of the content.
    pub(crate) content_hash: String,
}

impl SwaggerFragment {
    /// Extracts the fragment from a backend's document; `None` if it is invalid.
    pub(super) fn from_document(mut document: Value, group: &str, version: &str) -> Option<Self> {
        let [mut paths, mut definitions, parameters] = SECTIONS.map(|section| {
            let section = document.get_mut(section).and_then(Value::as_object_mut);
            section.map(std::mem::take).unwrap_or_default()
        });
        if !definitions
            .values()
            .all(|schema| is_valid_schema(schema, &definitions))
        {
            return None;
        }
        let path_prefix = format!("/apis/{group}/{version}/");
        paths.retain(|path, item| path.starts_with(&path_prefix) && item.is_object());
        for schema in definitions.values_mut().filter_map(Value::as_object_mut) {
            if let Some(Value::Array(mut kinds)) = schema.remove(GVK_EXTENSION) {
                kinds.retain(|kind| kind["group"] == group);
                schema.insert(GVK_EXTENSION.to_owned(), kinds.into());
            }
        }
        let json = json!({"paths": paths, "definitions": definitions, "parameters": parameters}).to_string();
        Some(Self {
            content_hash: etag(&json),
            json,
        })
    }

    /// Merges the fragment into the server's own document.
    pub(crate) fn add_to(&self, document: &mut Value) {
        let mut fragment: Map<String, Value> = serde_json::from_str(&self.json).unwrap_or_default();
        for section in SECTIONS {
            let Some(Value::Object(entries)) = fragment.remove(section) else {
                continue;
            };
            for (name, entry) in entries {
                let slot = &mut document[section][name];
                if slot.is_null() {
                    *slot = entry;
                }
            }
        }
    }
}

fn is_valid_schema(schema: &Value, definitions: &Map<String, Value>) -> bool {
    let is_valid = |schema: &Value| is_valid_schema(schema, definitions);
    if let Some(reference) = schema.get("$ref") {
        let name = reference
            .as_str()
            .and_then(|text| text.strip_prefix("#/definitions/"));
        return name.is_some_and(|name| definitions.contains_key(name))
            && schema["type"].is_null()
            && schema["properties"].is_null();
    }
    match schema.get("type").map_or(Some("object"), Value::as_str) {
        Some("object") => {
            let mut properties = schema["properties"].as_object().into_iter().flat_map(Map::values);
            let additional = schema.get("additionalProperties");
            schema.is_object()
                && properties.all(is_valid)
                && additional.is_none_or(|additional| additional.is_boolean() || is_valid(additional))
        }
        Some("array") => is_valid(&schema["items"]),
        Some("string" | "integer" | "number" | "boolean") => true,
        Some(_) | None => false,
    }
}
