//! OpenAPI documents as kube-apiserver publishes them, for built-in and custom resources.
//!
//! [`v3`] builds the document of one group version (`/openapi/v3/apis/GROUP/VERSION`), [`v3_mirrored`] that of a group
//! version that mirrors other groups' resources, [`v3_index`] their index (`/openapi/v3`), and [`v2`] the single
//! `/openapi/v2` document. They have paths, kinds, query parameters and schemas with merge rules, but no descriptions
//! of built-in fields. Each call builds a new document, so cache it until a CRD changes.

mod custom;
mod operations;
mod schemas;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value, json};

use crate::builtin;
use operations::ServedResource;

/// A custom resource of one version, as its CustomResourceDefinition states it.
#[derive(Debug, Clone, Copy)]
pub struct CustomKind<'a> {
    pub group: &'a str,
    pub version: &'a str,
    /// The name in URLs.
    pub plural: &'a str,
    pub kind: &'a str,
    pub list_kind: &'a str,
    pub namespaced: bool,
    /// The `openAPIV3Schema` as it was written.
    pub schema: Option<&'a Value>,
    /// Whether it has the subresource `status`.
    pub status: bool,
    /// Whether it has the subresource `scale`.
    pub scale: bool,
}

/// The OpenAPI version to generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OpenApiVersion {
    V2,
    V3,
}

impl OpenApiVersion {
    /// A reference to a schema.
    fn reference(self, name: &str) -> Value {
        match self {
            Self::V2 => json!({"$ref": format!("#/definitions/{name}")}),
            Self::V3 => json!({"$ref": format!("#/components/schemas/{name}")}),
        }
    }
}

/// The path of a group version's document and of its URLs: `api/v1`, `apis/apps/v1`.
#[must_use]
pub fn path_of(group: &str, version: &str) -> String {
    if group.is_empty() {
        format!("api/{version}")
    } else {
        format!("apis/{group}/{version}")
    }
}

/// Builds the index at `/openapi/v3`: for each document its path (see [`path_of`]) and a hash that changes with it.
#[must_use]
pub fn v3_index<'a>(documents: impl IntoIterator<Item = (&'a str, &'a str)>) -> Value {
    let mut paths = Map::new();
    for (path, hash) in documents {
        paths.insert(
            path.to_owned(),
            json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")}),
        );
    }
    json!({ "paths": paths })
}

/// Builds the OpenAPI v3 document for the built-in and `custom` resources of a group version.
#[must_use]
pub fn v3(group: &str, version: &str, custom: &[CustomKind<'_>]) -> Value {
    let is_target = |g: &str, v: &str| g == group && v == version;
    let custom = custom.iter().filter(|kind| is_target(kind.group, kind.version));
    let custom: Vec<CustomKind<'_>> = custom.copied().collect();
    let served = served_resources(&custom, is_target);
    v3_document(paths_and_schemas(
        &served,
        &custom,
        &[(group, version)],
        OpenApiVersion::V3,
    ))
}

/// Builds the OpenAPI v3 document of a group version that mirrors other groups' resources under its own paths, with
/// their original kinds. They support every verb, and only the `scale` subresource.
#[must_use]
pub fn v3_mirrored(
    group: &str,
    version: &str,
    builtin: &[&builtin::Resource],
    custom: &[CustomKind<'_>],
) -> Value {
    let builtin = builtin.iter().map(|resource| ServedResource::builtin(resource));
    let served = builtin.chain(custom.iter().map(ServedResource::custom));
    let served: Vec<ServedResource> = served.map(|it| it.mirrored_at(group, version)).collect();
    v3_document(paths_and_schemas(
        &served,
        custom,
        &[(group, version)],
        OpenApiVersion::V3,
    ))
}

/// Assembles an OpenAPI v3 document.
fn v3_document((paths, schemas): (Map<String, Value>, Map<String, Value>)) -> Value {
    json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": "1.34"},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"BearerToken": {"type": "apiKey", "in": "header", "name": "authorization"}},
        },
    })
}

/// The OpenAPI v2 document: all built-in resources, and the custom kinds given.
#[must_use]
pub fn v2(custom: &[CustomKind<'_>]) -> Value {
    let served = served_resources(custom, |_, _| true);
    let mut versions: Vec<(&str, &str)> = builtin::group_versions();
    versions.extend(custom.iter().map(|kind| (kind.group, kind.version)));
    let (paths, definitions) = paths_and_schemas(&served, custom, &versions, OpenApiVersion::V2);
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": "1.34"},
        "paths": paths,
        "definitions": definitions,
        "securityDefinitions": {"BearerToken": {"type": "apiKey", "in": "header", "name": "authorization"}},
        "security": [{"BearerToken": []}],
    })
}

/// Returns the built-in resources of the selected group versions, and the custom ones.
fn served_resources(
    custom: &[CustomKind<'_>],
    is_selected: impl Fn(&str, &str) -> bool,
) -> Vec<ServedResource> {
    let builtin = builtin::resources()
        .iter()
        .filter(|resource| is_selected(resource.group, resource.version))
        .map(ServedResource::builtin);
    builtin.chain(custom.iter().map(ServedResource::custom)).collect()
}

/// Builds the paths and the schemas that they reference.
fn paths_and_schemas(
    served: &[ServedResource],
    custom: &[CustomKind<'_>],
    versions: &[(&str, &str)],
    openapi_version: OpenApiVersion,
) -> (Map<String, Value>, Map<String, Value>) {
    let mut paths = Map::new();
    for (group, version) in versions {
        let (path, item) = operations::discovery_path(group, version, openapi_version);
        paths.insert(path, item);
    }
    let mut schemas = schemas::SchemaCollector::new(openapi_version);
    for resource in served {
        for name in resource.type_names() {
            schemas.add(name);
        }
        operations::add_paths(resource, openapi_version, &mut paths);
    }
    for name in operations::COMMON_TYPES {
        schemas.add(name);
    }
    let mut schemas = schemas.finish();
    for kind in custom {
        custom::add_schemas(kind, openapi_version, &mut schemas);
    }
    (paths, schemas)
}
