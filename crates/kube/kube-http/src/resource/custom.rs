//! Builds descriptors from CRDs.

use std::sync::Arc;

use builtin_kinds::{CUSTOM, crd};
use machinery::json::{items, list, text};
use machinery::jsonpath::JsonPath;
use machinery::resource::ALL_VERBS;
use machinery::schema::Schema;
use serde_json::Value;
use smol_str::SmolStr;

use super::{Custom, Descriptor, ScalePaths, SchemaRef, Subresource, api_version, version_rank};

/// An entry of `additionalPrinterColumns`.
#[derive(Debug, Clone)]
pub(crate) struct CustomColumn {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) format: String,
    pub(crate) description: String,
    pub(crate) priority: i64,
    /// `None` if the JSONPath is invalid.
    pub(crate) path: Option<JsonPath>,
}

fn strings(value: &Value) -> Vec<SmolStr> {
    list(value)
        .iter()
        .filter_map(|word| word.as_str().map(SmolStr::new))
        .collect()
}

/// Returns a descriptor for each version of an established CRD, served or not.
pub fn versions(crd: &Value) -> Vec<Descriptor> {
    if !crd::is_condition_true(crd, "Established") {
        return Vec::new();
    }
    let versions = items(&crd["spec"]["versions"]);
    versions.map(|version| descriptor(crd, version)).collect()
}

/// Returns a version's `deprecationWarning`, or a default that recommends a newer served version if there is one.
fn deprecation_warning(spec: &Value, version: &Value) -> String {
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return warning.to_owned();
    }
    let (group, kind) = (text(&spec["group"]), text(&spec["names"]["kind"]));
    let name = text(&version["name"]);
    let supported =
        items(&spec["versions"]).filter(|other| other["served"] == true && other["deprecated"] != true);
    let newest = supported
        .map(|other| text(&other["name"]))
        .max_by_key(|other| version_rank(other));
    let replacement = newest.filter(|newest| version_rank(newest) > version_rank(name));
    let advice = replacement.map(|replacement| format!("; use {group}/{replacement} {kind}"));
    format!(
        "{group}/{name} {kind} is deprecated{}",
        advice.unwrap_or_default()
    )
}

fn descriptor(crd: &Value, version: &Value) -> Descriptor {
    let spec = &crd["spec"];
    let group = text(&spec["group"]);
    let names = crd["status"].get("acceptedNames").unwrap_or(&spec["names"]);
    let storage_version_name = crd::storage_version(crd).unwrap_or_default();
    let (name, plural, kind) = (
        text(&version["name"]),
        text(&spec["names"]["plural"]),
        text(&names["kind"]),
    );
    let subresources = &version["subresources"];
    let has_status = !subresources["status"].is_null();
    let scale = Some(&subresources["scale"])
        .filter(|scale| !scale.is_null())
        .map(scale_paths);
    let mut served_subresources = Vec::new();
    if has_status {
        served_subresources.push(subresource("status", kind, None));
    }
    if scale.is_some() {
        served_subresources.push(subresource("scale", "Scale", Some(("autoscaling", "v1"))));
    }
    let mut selectable: Vec<SmolStr> = items(&version["selectableFields"])
        .map(|field| SmolStr::new(text(&field["jsonPath"]).trim_start_matches('.')))
        .collect();
    selectable.sort();
    let openapi = &version["schema"]["openAPIV3Schema"];
    Descriptor {
        group: SmolStr::new(group),
        version: SmolStr::new(name),
        plural: SmolStr::new(plural),
        singular: SmolStr::new(text(&names["singular"])),
        kind: SmolStr::new(kind),
        list_kind: SmolStr::new(text(&names["listKind"])),
        short_names: strings(&names["shortNames"]),
        categories: strings(&names["categories"]),
        namespaced: spec["scope"] == "Namespaced",
        verbs: &ALL_VERBS,
        subresources: served_subresources,
        api_version: api_version(group, name),
        storage_version: api_version(group, storage_version_name),
        storage: storage_api::Resource::new(group, plural),
        has_status,
        scale,
        schema: Some(openapi)
            .filter(|openapi| !openapi.is_null())
            .and_then(|openapi| {
                Schema::from_openapi(openapi)
                    .inspect_err(
                        |error| tracing::warn!(group, plural, %error, "invalid CRD schema, not enforcing it"),
                    )
                    .ok()
            })
            .map(|schema| SchemaRef::Shared(Arc::new(schema))),
        selectable,
        strategy: &CUSTOM,
        custom: Some(Custom {
            columns: items(&version["additionalPrinterColumns"])
                .map(parse_column)
                .collect(),
            deprecation: (version["deprecated"] == true).then(|| deprecation_warning(spec, version)),
            openapi: published_schema(version).map(Arc::new),
            served: version["served"] == true,
            uid: SmolStr::new(machinery::meta::uid(crd)),
            generation: Some(machinery::meta::generation(crd))
                .filter(|generation| *generation > 1 || list(&spec["versions"]).len() > 1),
            terminating: machinery::meta::is_deleting(crd),
        }),
    }
}

/// Returns a version's schema with its selectable fields.
fn published_schema(version: &Value) -> Option<Value> {
    let mut schema = version["schema"]["openAPIV3Schema"].as_object()?.clone();
    if let fields @ [_, ..] = list(&version["selectableFields"]) {
        let path = |field: &Value| serde_json::json!({"fieldPath": text(&field["jsonPath"]).trim_start_matches('.')});
        schema.insert(
            "x-kubernetes-selectable-fields".to_owned(),
            fields.iter().map(path).collect(),
        );
    }
    Some(schema.into())
}

fn subresource(
    name: &'static str,
    kind: &str,
    group_version: Option<(&'static str, &'static str)>,
) -> Subresource {
    Subresource {
        name: SmolStr::new_static(name),
        kind: SmolStr::new(kind),
        group_version: group_version
            .map(|(group, version)| (SmolStr::new_static(group), SmolStr::new_static(version))),
        verbs: &["get", "patch", "update"],
    }
}

fn scale_paths(scale: &Value) -> ScalePaths {
    let path = |value: &Value| -> Vec<String> {
        text(value)
            .trim_start_matches('.')
            .split('.')
            .map(str::to_owned)
            .collect()
    };
    ScalePaths {
        replicas: path(&scale["specReplicasPath"]),
        status_replicas: path(&scale["statusReplicasPath"]),
        selector: scale["labelSelectorPath"]
            .as_str()
            .filter(|path| !path.is_empty())
            .map(|_| path(&scale["labelSelectorPath"])),
    }
}

fn parse_column(column: &Value) -> CustomColumn {
    let owned = |value: &Value| text(value).to_owned();
    CustomColumn {
        name: owned(&column["name"]),
        kind: owned(&column["type"]),
        format: owned(&column["format"]),
        description: match text(&column["description"]) {
            "" => format!(
                "Custom resource definition column (in JSONPath format): {}",
                text(&column["jsonPath"])
            ),
            description => description.to_owned(),
        },
        priority: column["priority"].as_i64().unwrap_or(0),
        path: JsonPath::parse(text(&column["jsonPath"])).ok(),
    }
}
