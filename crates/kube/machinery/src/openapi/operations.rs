//! OpenAPI paths and their operations.

use serde_json::{Map, Value, json};

use super::{CustomKind, OpenApiVersion, custom, path_of};
use crate::builtin::{BuiltinTypes, Resource};
use crate::resource::ALL_VERBS;

/// Types that operations refer to, whatever the resource.
pub(super) const COMMON_TYPES: [&str; 7] = [
    "io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList",
    DELETE_OPTIONS,
    "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta",
    "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta",
    PATCH,
    STATUS,
    "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent",
];
const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";
const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

/// A query parameter and its type.
type Parameter = (&'static str, &'static str);

const LIST_PARAMETERS: [Parameter; 10] = [
    ("allowWatchBookmarks", "boolean"),
    ("continue", "string"),
    ("fieldSelector", "string"),
    ("labelSelector", "string"),
    ("limit", "integer"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("sendInitialEvents", "boolean"),
    ("timeoutSeconds", "integer"),
    ("watch", "boolean"),
];
const DELETE_PARAMETERS: [Parameter; 5] = [
    ("dryRun", "string"),
    ("gracePeriodSeconds", "integer"),
    ("ignoreStoreReadErrorWithClusterBreakingPotential", "boolean"),
    ("orphanDependents", "boolean"),
    ("propagationPolicy", "string"),
];
const WRITE_PARAMETERS: [Parameter; 3] = [
    ("dryRun", "string"),
    ("fieldManager", "string"),
    ("fieldValidation", "string"),
];
const FORCE_PARAMETER: Parameter = ("force", "boolean");

const TEXT_MEDIA_TYPES: [&str; 2] = ["application/json", "application/yaml"];
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const PATCH_MEDIA_TYPES: [&str; 3] = [
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
];
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";

/// A resource whose paths are published.
pub(super) struct ServedResource {
    group: String,
    version: String,
    /// Group and version of its URLs.
    url_group_version: (String, String),
    plural: String,
    kind: String,
    namespaced: bool,
    /// Whether it is custom: JSON only, no strategic patches.
    custom: bool,
    verbs: Vec<&'static str>,
    type_name: String,
    list_type_name: String,
    subresources: Vec<ServedSubresource>,
}

struct ServedSubresource {
    name: String,
    gvk: (String, String, String),
    verbs: Vec<&'static str>,
    /// The schema's name; `None` for connect subresources such as `exec`.
    type_name: Option<String>,
}

impl ServedResource {
    pub(super) fn builtin(resource: &Resource) -> Self {
        let type_of = |group: &str, version: &str, kind: &str| {
            let builtin_types = BuiltinTypes::get();
            builtin_types
                .index_by_kind(group, version, kind)
                .map(|index| builtin_types.full_name(index))
        };
        let type_in_group = |kind: &str| type_of(resource.group, resource.version, kind).unwrap_or_default();
        let subresources = resource.subresources.iter().map(|sub| ServedSubresource {
            name: sub.name.to_owned(),
            gvk: (sub.group.to_owned(), sub.version.to_owned(), sub.kind.to_owned()),
            verbs: sub.verbs.clone(),
            type_name: type_of(sub.group, sub.version, sub.kind),
        });
        Self {
            group: resource.group.to_owned(),
            version: resource.version.to_owned(),
            url_group_version: (resource.group.to_owned(), resource.version.to_owned()),
            plural: resource.plural.to_owned(),
            kind: resource.kind.to_owned(),
            namespaced: resource.namespaced,
            custom: false,
            verbs: resource.verbs.clone(),
            type_name: type_in_group(resource.kind),
            list_type_name: type_in_group(&format!("{}List", resource.kind)),
            subresources: subresources.collect(),
        }
    }

    pub(super) fn custom(kind: &CustomKind<'_>) -> Self {
        let type_name = custom::type_name(kind.group, kind.version, kind.kind);
        let gvk =
            |group: &str, version: &str, kind: &str| (group.to_owned(), version.to_owned(), kind.to_owned());
        let mut subresources = Vec::new();
        let verbs = vec!["get", "patch", "update"];
        if kind.scale {
            let name = "io.k8s.api.autoscaling.v1.Scale".to_owned();
            let gvk = gvk("autoscaling", "v1", "Scale");
            subresources.push(ServedSubresource {
                name: "scale".to_owned(),
                gvk,
                verbs: verbs.clone(),
                type_name: Some(name),
            });
        }
        if kind.status {
            let gvk = gvk(kind.group, kind.version, kind.kind);
            subresources.push(ServedSubresource {
                name: "status".to_owned(),
                gvk,
                verbs,
                type_name: Some(type_name.clone()),
            });
        }
        Self {
            group: kind.group.to_owned(),
            version: kind.version.to_owned(),
            url_group_version: (kind.group.to_owned(), kind.version.to_owned()),
            plural: kind.plural.to_owned(),
            kind: kind.kind.to_owned(),
            namespaced: kind.namespaced,
            custom: true,
            verbs: ALL_VERBS.to_vec(),
            type_name,
            list_type_name: custom::type_name(kind.group, kind.version, kind.list_kind),
            subresources,
        }
    }

    /// Returns this resource as mirrored under another group version.
    pub(super) fn mirrored_at(mut self, group: &str, version: &str) -> Self {
        self.url_group_version = (group.to_owned(), version.to_owned());
        self.verbs = ALL_VERBS.to_vec();
        self.subresources.retain(|sub| sub.name == "scale");
        self
    }

    /// The names of the types that its operations refer to.
    pub(super) fn type_names(&self) -> impl Iterator<Item = &str> {
        let main_types = [self.type_name.as_str(), self.list_type_name.as_str()];
        main_types.into_iter().chain(
            self.subresources
                .iter()
                .filter_map(|sub| sub.type_name.as_deref()),
        )
    }
}

/// Builds the group version's discovery path.
pub(super) fn discovery_path(group: &str, version: &str, openapi_version: OpenApiVersion) -> (String, Value) {
    let writer = OperationWriter {
        openapi_version,
        custom: false,
        tag: tag(group, version),
    };
    let name = camel_case_group_version(group, version);
    let list = "io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList";
    let mut operation = writer.operation(
        &format!("get{name}APIResources"),
        &[],
        None,
        &["200"],
        Some(list),
        &[],
    );
    operation.insert("description".to_owned(), json!("get available resources"));
    (
        format!("/{}/", path_of(group, version)),
        json!({"get": operation}),
    )
}

/// Adds all paths of a resource.
pub(super) fn add_paths(
    resource: &ServedResource,
    openapi_version: OpenApiVersion,
    into: &mut Map<String, Value>,
) {
    let builder = OperationBuilder {
        resource,
        writer: OperationWriter {
            openapi_version,
            custom: resource.custom,
            tag: tag(&resource.url_group_version.0, &resource.url_group_version.1),
        },
    };
    let base = format!(
        "/{}",
        path_of(&resource.url_group_version.0, &resource.url_group_version.1)
    );
    let prefix = if resource.namespaced {
        format!("{base}/namespaces/{{namespace}}")
    } else {
        base.clone()
    };
    let mut add = |path: String, mut operations: Map<String, Value>| {
        if !operations.is_empty() {
            operations.insert("parameters".to_owned(), builder.writer.path_parameters(&path));
            into.insert(path, Value::Object(operations));
        }
    };
    let plural = &resource.plural;
    if resource.namespaced && resource.verbs.contains(&"list") {
        let list = Map::from_iter([("get".to_owned(), builder.list(true))]);
        add(format!("{base}/{plural}"), list);
    }
    add(format!("{prefix}/{plural}"), builder.collection_operations());
    add(format!("{prefix}/{plural}/{{name}}"), builder.object_operations());
    for sub in &resource.subresources {
        add(
            format!("{prefix}/{plural}/{{name}}/{}", sub.name),
            builder.subresource_operations(sub),
        );
    }
}

struct OperationBuilder<'a> {
    resource: &'a ServedResource,
    writer: OperationWriter,
}

impl OperationBuilder<'_> {
    fn operation_id(&self, verb: &str, infix: &str, suffix: &str) -> String {
        let ServedResource {
            url_group_version: (group, version),
            kind,
            namespaced,
            ..
        } = self.resource;
        let namespaced = if *namespaced { "Namespaced" } else { "" };
        format!(
            "{verb}{}{infix}{namespaced}{kind}{suffix}",
            camel_case_group_version(group, version)
        )
    }

    fn gvk(&self) -> (&str, &str, &str) {
        (&self.resource.group, &self.resource.version, &self.resource.kind)
    }

    fn with_action_and_gvk(
        mut operation: Map<String, Value>,
        action: &str,
        gvk: (&str, &str, &str),
    ) -> Value {
        operation.insert("x-kubernetes-action".to_owned(), json!(action));
        let gvk = json!({"group": gvk.0, "version": gvk.1, "kind": gvk.2});
        operation.insert("x-kubernetes-group-version-kind".to_owned(), gvk);
        Value::Object(operation)
    }

    fn list(&self, all_namespaces: bool) -> Value {
        let ServedResource {
            url_group_version: (group, version),
            kind,
            ..
        } = self.resource;
        let id = if all_namespaces {
            format!(
                "list{}{kind}ForAllNamespaces",
                camel_case_group_version(group, version)
            )
        } else {
            self.operation_id("list", "", "")
        };
        let list_type = Some(self.resource.list_type_name.as_str());
        let operation = self.writer.operation(
            &id,
            &LIST_PARAMETERS,
            None,
            &["200"],
            list_type,
            &self.writer.watch_media_types(),
        );
        Self::with_action_and_gvk(operation, "list", self.gvk())
    }

    fn collection_operations(&self) -> Map<String, Value> {
        let has_verb = |verb: &str| self.resource.verbs.contains(&verb);
        let type_name = self.resource.type_name.as_str();
        let mut operations = Map::new();
        if has_verb("list") {
            operations.insert("get".to_owned(), self.list(false));
        }
        if has_verb("create") {
            operations.insert(
                "post".to_owned(),
                self.create(&self.operation_id("create", "", ""), type_name, self.gvk()),
            );
        }
        if has_verb("deletecollection") {
            let mut parameters: Vec<Parameter> = LIST_PARAMETERS
                .into_iter()
                .filter(|(name, _)| !matches!(*name, "watch" | "allowWatchBookmarks"))
                .collect();
            parameters.extend(DELETE_PARAMETERS);
            parameters.sort_unstable();
            let id = self.operation_id("delete", "Collection", "");
            let body = Some((DELETE_OPTIONS, false));
            let operation = self.writer.operation(
                &id,
                &parameters,
                body,
                &["200"],
                Some(STATUS),
                &self.writer.media_types(),
            );
            operations.insert(
                "delete".to_owned(),
                Self::with_action_and_gvk(operation, "deletecollection", self.gvk()),
            );
        }
        operations
    }

    fn object_operations(&self) -> Map<String, Value> {
        let has_verb = |verb: &str| self.resource.verbs.contains(&verb);
        let type_name = self.resource.type_name.as_str();
        let mut operations = Map::new();
        if has_verb("get") {
            operations.insert(
                "get".to_owned(),
                self.get(&self.operation_id("read", "", ""), type_name, self.gvk()),
            );
        }
        if has_verb("update") {
            operations.insert(
                "put".to_owned(),
                self.update(&self.operation_id("replace", "", ""), type_name, self.gvk()),
            );
        }
        if has_verb("patch") {
            operations.insert(
                "patch".to_owned(),
                self.patch(&self.operation_id("patch", "", ""), type_name, self.gvk()),
            );
        }
        if has_verb("delete") {
            let id = self.operation_id("delete", "", "");
            // Some kinds, such as pods, return the deleted object.
            let body = Some((DELETE_OPTIONS, false));
            let codes = ["200", "202"];
            let operation = self.writer.operation(
                &id,
                &DELETE_PARAMETERS,
                body,
                &codes,
                Some(STATUS),
                &self.writer.media_types(),
            );
            operations.insert(
                "delete".to_owned(),
                Self::with_action_and_gvk(operation, "delete", self.gvk()),
            );
        }
        operations
    }

    fn create(&self, id: &str, type_name: &str, gvk: (&str, &str, &str)) -> Value {
        let codes = ["200", "201", "202"];
        let media_types = self.writer.media_types();
        let body = Some((type_name, true));
        Self::with_action_and_gvk(
            self.writer
                .operation(id, &WRITE_PARAMETERS, body, &codes, Some(type_name), &media_types),
            "post",
            gvk,
        )
    }

    fn get(&self, id: &str, type_name: &str, gvk: (&str, &str, &str)) -> Value {
        let media_types = self.writer.media_types();
        Self::with_action_and_gvk(
            self.writer
                .operation(id, &[], None, &["200"], Some(type_name), &media_types),
            "get",
            gvk,
        )
    }

    fn update(&self, id: &str, type_name: &str, gvk: (&str, &str, &str)) -> Value {
        let media_types = self.writer.media_types();
        let body = Some((type_name, true));
        Self::with_action_and_gvk(
            self.writer.operation(
                id,
                &WRITE_PARAMETERS,
                body,
                &["200", "201"],
                Some(type_name),
                &media_types,
            ),
            "put",
            gvk,
        )
    }

    fn patch(&self, id: &str, type_name: &str, gvk: (&str, &str, &str)) -> Value {
        let [dry_run, manager, validation] = WRITE_PARAMETERS;
        let parameters = [dry_run, manager, validation, FORCE_PARAMETER];
        let media_types = self.writer.media_types();
        let body = Some((PATCH, true));
        let operation = self.writer.operation(
            id,
            &parameters,
            body,
            &["200", "201"],
            Some(type_name),
            &media_types,
        );
        Self::with_action_and_gvk(operation, "patch", gvk)
    }

    fn subresource_operations(&self, sub: &ServedSubresource) -> Map<String, Value> {
        let gvk = (sub.gvk.0.as_str(), sub.gvk.1.as_str(), sub.gvk.2.as_str());
        let suffix = capitalize(&sub.name);
        let mut operations = Map::new();
        for verb in &sub.verbs {
            let (method, id_verb) = match *verb {
                "create" => ("post", "create"),
                "get" => ("get", "read"),
                "update" => ("put", "replace"),
                "patch" => ("patch", "patch"),
                "delete" => ("delete", "delete"),
                _ => continue,
            };
            let operation = match &sub.type_name {
                None => {
                    let id = self.operation_id("connect", &capitalize(method), &suffix);
                    Self::with_action_and_gvk(
                        self.writer.operation(&id, &[], None, &["200"], None, &["*/*"]),
                        "connect",
                        gvk,
                    )
                }
                Some(name) => {
                    let id = self.operation_id(id_verb, "", &suffix);
                    match *verb {
                        "create" => self.create(&id, name, gvk),
                        "get" => self.get(&id, name, gvk),
                        "update" => self.update(&id, name, gvk),
                        _ => self.patch(&id, name, gvk),
                    }
                }
            };
            operations.insert(method.to_owned(), operation);
        }
        operations
    }
}

/// Writes the parts of an operation for one OpenAPI version.
struct OperationWriter {
    openapi_version: OpenApiVersion,
    custom: bool,
    tag: String,
}

impl OperationWriter {
    fn media_types(&self) -> Vec<&'static str> {
        let mut media_types = TEXT_MEDIA_TYPES.to_vec();
        if !self.custom {
            media_types.push(PROTOBUF);
        }
        media_types
    }

    /// The media types of lists that can be watched.
    fn watch_media_types(&self) -> Vec<&'static str> {
        let mut media_types = self.media_types();
        media_types.push("application/json;stream=watch");
        if !self.custom {
            media_types.push("application/vnd.kubernetes.protobuf;stream=watch");
        }
        media_types
    }

    fn query_parameter(&self, (name, kind): Parameter) -> Value {
        match self.openapi_version {
            OpenApiVersion::V2 => json!({"in": "query", "name": name, "type": kind, "uniqueItems": true}),
            OpenApiVersion::V3 => {
                json!({"in": "query", "name": name, "schema": {"type": kind, "uniqueItems": true}})
            }
        }
    }

    fn path_parameters(&self, path: &str) -> Value {
        let mut parameters = Vec::new();
        for name in ["name", "namespace"] {
            if path.contains(&format!("{{{name}}}")) {
                let mut parameter = self.query_parameter((name, "string"));
                parameter["in"] = json!("path");
                parameter["required"] = json!(true);
                parameters.push(parameter);
            }
        }
        parameters.push(self.query_parameter(("pretty", "string")));
        Value::Array(parameters)
    }

    /// Builds one operation. `body` is the request body's type name, and whether the body is required.
    fn operation(
        &self,
        id: &str,
        parameters: &[Parameter],
        body: Option<(&str, bool)>,
        codes: &[&str],
        response_type: Option<&str>,
        media_types: &[&'static str],
    ) -> Map<String, Value> {
        let mut operation = Map::new();
        operation.insert("operationId".to_owned(), json!(id));
        operation.insert("tags".to_owned(), json!([self.tag]));
        let mut parameters: Vec<Value> = parameters
            .iter()
            .map(|parameter| self.query_parameter(*parameter))
            .collect();
        let media_types = if media_types.is_empty() {
            self.media_types()
        } else {
            media_types.to_vec()
        };
        let schema = response_type.map(|name| self.openapi_version.reference(name));
        let is_patch = body.is_some_and(|(name, _)| name == PATCH);
        match self.openapi_version {
            OpenApiVersion::V2 => {
                if let Some((name, required)) = body {
                    let mut parameter =
                        json!({"in": "body", "name": "body", "schema": self.openapi_version.reference(name)});
                    if required {
                        parameter["required"] = json!(true);
                    }
                    parameters.insert(0, parameter);
                }
                let consumes = if is_patch {
                    self.patch_media_types()
                } else {
                    vec!["*/*"]
                };
                operation.insert("consumes".to_owned(), json!(consumes));
                operation.insert("produces".to_owned(), json!(media_types));
                operation.insert("schemes".to_owned(), json!(["https"]));
            }
            OpenApiVersion::V3 => {
                if let Some((name, required)) = body {
                    let consumed = if is_patch {
                        self.patch_media_types()
                    } else {
                        vec!["*/*"]
                    };
                    let body_schema = self.openapi_version.reference(name);
                    let mut request = json!({"content": self.content(&consumed, Some(&body_schema))});
                    if required {
                        request["required"] = json!(true);
                    }
                    operation.insert("requestBody".to_owned(), request);
                }
            }
        }
        if !parameters.is_empty() {
            operation.insert("parameters".to_owned(), Value::Array(parameters));
        }
        let mut responses = Map::new();
        for code in codes {
            let text = match *code {
                "200" => "OK",
                "201" => "Created",
                _ => "Accepted",
            };
            let mut response = json!({"description": text});
            match (self.openapi_version, &schema) {
                (OpenApiVersion::V2, Some(schema)) => response["schema"] = schema.clone(),
                (OpenApiVersion::V2, None) => response["schema"] = json!({"type": "string"}),
                (OpenApiVersion::V3, schema) => {
                    response["content"] = self.content(&media_types, schema.as_ref())
                }
            }
            responses.insert((*code).to_owned(), response);
        }
        responses.insert("401".to_owned(), json!({"description": "Unauthorized"}));
        operation.insert("responses".to_owned(), Value::Object(responses));
        operation
    }

    fn patch_media_types(&self) -> Vec<&'static str> {
        let mut media_types = PATCH_MEDIA_TYPES.to_vec();
        if !self.custom {
            media_types.push(STRATEGIC_MERGE_PATCH);
        }
        media_types
    }

    fn content(&self, media_types: &[&str], schema: Option<&Value>) -> Value {
        let schema = schema.cloned().unwrap_or_else(|| json!({"type": "string"}));
        let content = media_types
            .iter()
            .map(|name| ((*name).to_owned(), json!({"schema": schema})));
        Value::Object(content.collect())
    }
}

/// Formats `rbac.authorization.k8s.io`, `v1` as `RbacAuthorizationV1`.
fn camel_case_group_version(group: &str, version: &str) -> String {
    let group = if group.is_empty() {
        "core"
    } else {
        group.trim_end_matches(".k8s.io")
    };
    group
        .split(['.', '-'])
        .map(capitalize)
        .chain([capitalize(version)])
        .collect()
}

/// Formats `rbac.authorization.k8s.io`, `v1` as `rbacAuthorization_v1`.
fn tag(group: &str, version: &str) -> String {
    let name = camel_case_group_version(group, "");
    let mut chars = name.chars();
    let first = chars.next().map(|c| c.to_ascii_lowercase());
    format!(
        "{}{}_{version}",
        first.map(String::from).unwrap_or_default(),
        chars.as_str()
    )
}

fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    match chars.next() {
        Some(first) => first.to_ascii_uppercase().to_string() + chars.as_str(),
        None => String::new(),
    }
}
