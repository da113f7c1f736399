//! Checks that a CRD's `openAPIV3Schema` is structural: every field is declared outside `allOf`, `anyOf`, `oneOf` and
//! `not`, which may only restrict values.

use serde_json::{Map, Value, json};

use super::field_path::truncate;
use super::{MAX_CAUSES, Pattern, Schema, SchemaError, compile, keywords, rules};
use crate::Cause;
use crate::cel::Budget;

/// A node's position in the schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Validates a CRD schema with Kubernetes' messages, reporting under `path` (such as
/// `spec.versions[0].schema.openAPIV3Schema`). Keywords are always checked. Structure, defaults and CEL rules are each
/// checked only if the earlier stages pass. Patterns, and rules evaluated on defaults, are charged to the budget.
pub fn structural_problems(openapi: &Value, path: &str, budget: &mut Budget) -> Vec<Cause> {
    let parsed = Schema::from_new_openapi(openapi, &mut budget.pattern_bytes);
    let keywords = keywords::check(openapi, parsed.as_ref().ok(), path);
    let mut causes = Vec::new();
    if keywords.is_unsupported {
        return keywords.causes;
    }
    check_node(openapi, Level::Root, path, &mut causes);
    check_declared(openapi, Some(openapi), path, path, &mut causes);
    causes.sort_by_cached_key(|cause| format!("{}: {}", cause.field, cause.message));
    if let (Ok(parsed), []) = (&parsed, causes.as_slice()) {
        check_defaults(parsed, openapi, path, budget, &mut causes);
    }
    let is_valid = causes.is_empty();
    causes.extend(keywords.causes);
    match parsed {
        Ok(ref parsed) if is_valid => {
            causes.extend(compile::compile_rules(&keywords.nodes_with_rules, parsed, path))
        }
        Err(ref error) if causes.is_empty() => causes.push(parse_error_cause(error.clone(), path)),
        Ok(_) | Err(_) => {}
    }
    causes
}

fn parse_error_cause(error: SchemaError, path: &str) -> Cause {
    let field = if error.path.is_empty() {
        path.to_owned()
    } else {
        format!("{path}.{}", error.path)
    };
    Cause {
        reason: reason_of(&error.problem).to_owned(),
        message: error.problem,
        field,
    }
}

fn reason_of(problem: &str) -> &'static str {
    match problem.split(':').next() {
        Some("Forbidden") => "FieldValueForbidden",
        Some("Required value") => "FieldValueRequired",
        Some("Too long") => "FieldValueTooLong",
        Some("Too many") => "FieldValueTooMany",
        Some(_) | None => "FieldValueInvalid",
    }
}

pub(super) fn bool_field(node: &Value, key: &str) -> bool {
    node.get(key).and_then(Value::as_bool).unwrap_or_default()
}

pub(super) fn string_field<'a>(node: &'a Value, key: &str) -> &'a str {
    node.get(key).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn properties(node: &Value) -> Option<&Map<String, Value>> {
    node.get("properties").and_then(Value::as_object)
}

pub(super) fn array_field<'a>(node: &'a Value, keyword: &str) -> &'a [Value] {
    crate::json::list(&node[keyword])
}

/// Returns a node's `allOf`, `anyOf`, `oneOf` and `not` subschemas, with their paths.
pub(super) fn logical_subschemas<'a>(
    node: &'a Value,
    path: &str,
) -> impl Iterator<Item = (String, &'a Value)> {
    let listed = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(move |keyword| {
        let numbered = array_field(node, keyword).iter().enumerate();
        numbered.map(move |(index, branch)| (format!("{path}.{keyword}[{index}]"), branch))
    });
    let not = node.get("not").filter(|not| not.is_object());
    listed.chain(not.map(|not| (format!("{path}.not"), not)))
}

/// Detects `anyOf: [{type: integer}, {type: string}]`, the only case in which such subschemas may have types.
fn is_int_or_string(subschemas: &[Value]) -> bool {
    subschemas == [json!({"type": "integer"}), json!({"type": "string"})]
}

/// Validates a node and its descendants.
fn check_node(schema: &Value, level: Level, path: &str, causes: &mut Vec<Cause>) {
    if causes.len() >= MAX_CAUSES {
        return;
    }
    let at = |key: &str| format!("{path}.{key}");
    check_type(schema, level, path, causes);
    check_embedded(schema, level, path, causes);
    check_pattern(schema, path, causes);
    for (key, field) in properties(schema).into_iter().flatten() {
        let child_path = format!("{path}.properties[{}]", truncate(key));
        if key == "metadata" && level == Level::Root {
            check_metadata(field, &child_path, causes);
        }
        check_node(field, Level::Field, &child_path, causes);
    }
    if level == Level::Root && !schema["additionalProperties"].is_null() {
        causes.push(Cause::forbidden(
            &at("additionalProperties"),
            "must not be used at the root",
        ));
    }
    for (key, level) in [("additionalProperties", Level::Field), ("items", Level::Item)] {
        if schema[key].is_object() {
            check_node(&schema[key], level, &at(key), causes);
        }
    }
    let skip_any_of = is_int_or_string(array_field(schema, "anyOf"));
    let skip_first_all_of = array_field(schema, "allOf")
        .first()
        .is_some_and(|first| is_int_or_string(array_field(first, "anyOf")));
    for (child_path, branch) in logical_subschemas(schema, path) {
        if skip_any_of && child_path.starts_with(&at("anyOf")) {
            continue;
        }
        let skip = skip_first_all_of && child_path == at("allOf[0]");
        check_value_validation(branch, skip, &child_path, causes);
    }
}

fn check_pattern(schema: &Value, path: &str, causes: &mut Vec<Cause>) {
    if let Some(error) = schema["pattern"].as_str().and_then(Pattern::syntax_error) {
        let why = format!("must be a valid regular expression, but isn't: {error}");
        causes.push(Cause::invalid(
            &format!("{path}.pattern"),
            &schema["pattern"],
            &why,
        ));
    }
}

fn check_type(schema: &Value, level: Level, path: &str, causes: &mut Vec<Cause>) {
    let field = format!("{path}.type");
    let kind = string_field(schema, "type");
    let (int_or_string, preserves_unknown) = (
        bool_field(schema, "x-kubernetes-int-or-string"),
        bool_field(schema, "x-kubernetes-preserve-unknown-fields"),
    );
    if kind.is_empty()
        && !int_or_string
        && !preserves_unknown
        && !bool_field(schema, "x-kubernetes-embedded-resource")
    {
        let why = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        causes.push(Cause::required(&field, why));
    }
    if level == Level::Root && !kind.is_empty() && kind != "object" {
        causes.push(Cause::invalid(&field, &json!(kind), "must be object at the root"));
    }
    if kind == "array" && !schema.get("items").is_some_and(Value::is_object) {
        causes.push(Cause::required(&format!("{path}.items"), "must be specified"));
    }
    for (keyword, set) in [
        ("x-kubernetes-preserve-unknown-fields", preserves_unknown),
        (
            "x-kubernetes-embedded-resource",
            bool_field(schema, "x-kubernetes-embedded-resource"),
        ),
    ] {
        if int_or_string && set {
            let why = "must be false if x-kubernetes-int-or-string is true";
            causes.push(Cause::invalid(&format!("{path}.{keyword}"), &json!(true), why));
        }
    }
}

fn check_embedded(schema: &Value, level: Level, path: &str, causes: &mut Vec<Cause>) {
    let embedded = bool_field(schema, "x-kubernetes-embedded-resource");
    if embedded {
        let kind = string_field(schema, "type");
        let why = "must be object if x-kubernetes-embedded-resource is true";
        if kind.is_empty() {
            causes.push(Cause::required(&format!("{path}.type"), why));
        } else if kind != "object" {
            causes.push(Cause::invalid(&format!("{path}.type"), &json!(kind), why));
        }
        if schema.get("additionalProperties").is_some() {
            let why = "must not be used if x-kubernetes-embedded-resource is set";
            causes.push(Cause::forbidden(&format!("{path}.additionalProperties"), why));
        }
        let preserves_unknown = bool_field(schema, "x-kubernetes-preserve-unknown-fields");
        if !preserves_unknown && properties(schema).is_none_or(Map::is_empty) {
            let why = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
            causes.push(Cause::required(&format!("{path}.properties"), why));
        }
    }
    if embedded || level == Level::Root {
        for (key, want) in [
            ("kind", "string"),
            ("apiVersion", "string"),
            ("metadata", "object"),
        ] {
            let declared = properties(schema).and_then(|fields| fields.get(key));
            if let Some(field) = declared.filter(|field| string_field(field, "type") != want) {
                let at = format!("{path}.properties[{key}].type");
                causes.push(Cause::invalid(
                    &at,
                    &string_field(field, "type").into(),
                    &format!("must be {want}"),
                ));
            }
        }
    }
}

/// Validates the root's `metadata` schema, which may only restrict the name.
fn check_metadata(schema: &Value, path: &str, causes: &mut Vec<Cause>) {
    let only_names = properties(schema)
        .is_none_or(|fields| fields.keys().all(|key| key == "name" || key == "generateName"));
    let has_other_keywords = schema.as_object().is_some_and(|map| {
        map.keys().any(|key| {
            !matches!(
                key.as_str(),
                "type" | "properties" | "default" | "example" | "externalDocs"
            )
        })
    });
    if !only_names || has_other_keywords {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        causes.push(Cause::forbidden(path, why));
    }
}

/// Checks that a subschema of `allOf`, `anyOf`, `oneOf` or `not` has only value constraints.
fn check_value_validation(schema: &Value, skip_any_of: bool, path: &str, causes: &mut Vec<Cause>) {
    if causes.len() >= MAX_CAUSES {
        return;
    }
    check_pattern(schema, path, causes);
    for (keyword, why) in [
        ("type", "must be empty to be structural"),
        ("additionalProperties", "must be undefined to be structural"),
        ("default", "must be undefined to be structural"),
        ("title", "must be empty to be structural"),
        ("description", "must be empty to be structural"),
        ("nullable", "must be false to be structural"),
        (
            "x-kubernetes-preserve-unknown-fields",
            "must be false to be structural",
        ),
        ("x-kubernetes-embedded-resource", "must be false to be structural"),
        ("x-kubernetes-int-or-string", "must be false to be structural"),
        ("x-kubernetes-list-map-keys", "must be empty to be structural"),
        ("x-kubernetes-list-type", "must be undefined to be structural"),
        ("x-kubernetes-map-type", "must be undefined to be structural"),
        ("x-kubernetes-validations", "must be empty to be structural"),
    ] {
        let set = match schema.get(keyword) {
            None | Some(Value::Null | Value::Bool(false)) => false,
            Some(Value::String(text)) => !text.is_empty(),
            Some(Value::Array(list)) => !list.is_empty(),
            Some(Value::Bool(true) | Value::Number(_) | Value::Object(_)) => true,
        };
        if set {
            causes.push(Cause::forbidden(&format!("{path}.{keyword}"), why));
        }
    }
    if let Some(fields) = properties(schema) {
        for (key, field) in fields {
            let child_path = format!("{path}.properties[{}]", truncate(key));
            if key == "metadata" {
                causes.push(Cause::forbidden(
                    &child_path,
                    "must not be specified in a nested context",
                ));
            }
            check_value_validation(field, false, &child_path, causes);
        }
    }
    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        check_value_validation(items, false, &format!("{path}.items"), causes);
    }
    for (child_path, branch) in logical_subschemas(schema, path) {
        if !(skip_any_of && child_path.starts_with(&format!("{path}.anyOf"))) {
            check_value_validation(branch, false, &child_path, causes);
        }
    }
}

/// Checks that each field constrained by `allOf`, `anyOf`, `oneOf` or `not` is also in the `declared` schema.
fn check_declared(
    schema: &Value,
    declared: Option<&Value>,
    path: &str,
    subschema_path: &str,
    causes: &mut Vec<Cause>,
) {
    for (child_path, branch) in logical_subschemas(schema, subschema_path) {
        check_branch_declared(branch, declared, path, &child_path, causes);
    }
}

fn check_branch_declared(
    branch: &Value,
    declared: Option<&Value>,
    path: &str,
    child_path: &str,
    causes: &mut Vec<Cause>,
) {
    if causes.len() >= MAX_CAUSES {
        return;
    }
    let Some(declared) = declared else {
        causes.push(Cause::required(
            path,
            &format!("because it is defined in {child_path}"),
        ));
        return;
    };
    check_declared(branch, Some(declared), path, child_path, causes);
    if let Some(items) = branch.get("items").filter(|items| items.is_object()) {
        let inner = declared.get("items").filter(|items| items.is_object());
        check_branch_declared(
            items,
            inner,
            &format!("{path}.items"),
            &format!("{child_path}.items"),
            causes,
        );
    }
    if let Some(fields) = properties(branch) {
        for (key, field) in fields {
            let inner = properties(declared).and_then(|fields| fields.get(key));
            let step = format!("properties[{}]", truncate(key));
            check_branch_declared(
                field,
                inner,
                &format!("{path}.{step}"),
                &format!("{child_path}.{step}"),
                causes,
            );
        }
    }
}

/// Validates the default values in a schema. All CEL rules that run on them share one budget, because the cost of
/// those rules has not been estimated yet.
fn check_defaults(node: &Schema, raw: &Value, path: &str, budget: &mut Budget, causes: &mut Vec<Cause>) {
    if let Some(default) = node.default.as_deref().filter(|default| !default.is_null()) {
        let path = format!("{path}.default");
        match keywords::unknown_type(raw) {
            Some(name) => causes.push(Cause::type_invalid(
                &path,
                default,
                &format!("must be of type {name}"),
            )),
            None => check_default(node, default, &path, budget, causes),
        }
    }
    if let Some(item) = node.item() {
        check_defaults(item, &raw["items"], &format!("{path}.items"), budget, causes);
    }
    // `metadata` has implicit fields that the schema need not declare.
    for (key, field) in node
        .properties
        .iter()
        .filter(|(key, _)| !node.embedded_resource || *key != "metadata")
    {
        if causes.len() < MAX_CAUSES {
            check_defaults(
                field,
                &raw["properties"][key.as_str()],
                &format!("{path}.properties[{}]", truncate(key)),
                budget,
                causes,
            );
        }
    }
}

/// Checks that a default has no unknown fields and is valid.
fn check_default(node: &Schema, default: &Value, path: &str, budget: &mut Budget, causes: &mut Vec<Cause>) {
    if !node.prune_value(&mut default.clone()).is_empty() {
        causes.push(Cause::invalid(path, default, "must not have unknown fields"));
    }
    let mut problems = node.validate_values(default, None);
    // Duplicate items in a default are only rejected once an object uses it.
    problems.retain(|problem| problem.reason != "FieldValueDuplicate");
    if problems.is_empty() {
        let ratcheted = rules::check(default, Some(default), node, budget, &mut problems);
        problems.extend(ratcheted);
    }
    for problem in problems {
        let field = match problem.field.as_str() {
            "" | "<nil>" => path.to_owned(),
            subpath => format!("{path}.{subpath}"),
        };
        causes.push(Cause { field, ..problem });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_a_typical_schema() {
        let schema = json!({"type": "object", "properties": {
            "apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"},
            "spec": {"type": "object", "oneOf": [{"required": ["a"]}, {"properties": {"b": {"minimum": 1}}}], "properties": {
                "a": {"type": "string", "default": "x"}, "b": {"type": "integer"},
                "port": {"anyOf": [{"type": "integer"}, {"type": "string"}], "x-kubernetes-int-or-string": true},
                "list": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                    "items": {"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}}},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
                "map": {"type": "object", "additionalProperties": {"type": "string"}}
            }}
        }});
        assert_eq!(structural_problems(&schema, "s", &mut Budget::default()), []);
    }

    #[test]
    fn reports_non_structural_schemas() {
        for (schema, field, message) in [
            (
                json!({}),
                "s.type",
                "Required value: must not be empty at the root",
            ),
            (
                json!({"type": "array", "items": {"type": "string"}}),
                "s.type",
                "Invalid value: \"array\": must be object at the root",
            ),
            (
                json!({"type": "object", "properties": {"a": {}}}),
                "s.properties[a].type",
                "Required value: must not be empty for specified object fields",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "array"}}}),
                "s.properties[a].items",
                "Required value: must be specified",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "string"}}, "anyOf": [{"properties": {"a": {"type": "string"}}}]}),
                "s.anyOf[0].properties[a].type",
                "Forbidden: must be empty to be structural",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "not": {"properties": {"b": {}}}}}}),
                "",
                "",
            ),
            (
                json!({"type": "object", "not": {"properties": {"b": {}}}}),
                "s.properties[b]",
                "Required value: because it is defined in s.not.properties[b]",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "properties": {"b": {"type": "string"}}, "additionalProperties": false}}}),
                "s.properties[a].additionalProperties",
                "Forbidden: additionalProperties and properties are mutual exclusive",
            ),
            (
                json!({"type": "object", "properties": {"metadata": {"type": "object", "properties": {"labels": {"type": "object"}}}}}),
                "s.properties[metadata]",
                "Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "array", "items": {"type": "string"}, "uniqueItems": true}}}),
                "s.properties[a].uniqueItems",
                "Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "integer", "default": "x"}}}),
                "s.properties[a].default",
                "Invalid value: \"string\":  in body must be of type integer: \"string\"",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "x"}}}),
                "s.properties[a].type",
                "Unsupported value: \"x\": supported values: \"array\", \"boolean\", \"integer\", \"number\", \"object\", \"string\"",
            ),
        ] {
            let causes = structural_problems(&schema, "s", &mut Budget::default());
            let actual: Vec<(&str, &str)> = causes
                .iter()
                .map(|cause| (cause.field.as_str(), cause.message.as_str()))
                .collect();
            if field.is_empty() {
                // Kubernetes checks this only for the root's subschemas.
                assert_eq!(actual, []);
            } else {
                assert_eq!(actual, [(field, message)], "{schema}");
            }
        }
    }
}
