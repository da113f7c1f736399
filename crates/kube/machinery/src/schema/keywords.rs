//! Validates the keywords of an `openAPIV3Schema` and their combinations, and collects the nodes whose rules can be
//! compiled.

use serde_json::{Value, json};

use super::field_path::truncate;
use super::structural::{array_field, bool_field, logical_subschemas, properties, string_field};
use super::{Additional, MAX_CAUSES, Schema, rules};
use crate::Cause;

const TYPES: &[&str] = &["array", "boolean", "integer", "number", "object", "string"];

/// Returns a node's `type` if it is unsupported.
pub(super) fn unknown_type(node: &Value) -> Option<&str> {
    Some(string_field(node, "type")).filter(|name| !name.is_empty() && !TYPES.contains(name))
}

/// A schema node with the context inherited from its ancestors.
#[derive(Clone)]
pub(super) struct NodeContext<'a> {
    pub(super) raw: &'a Value,
    /// The parsed node, if the schema parses and the node describes a value.
    pub(super) parsed: Option<&'a Schema>,
    pub(super) path: String,
    /// How many times this node's value can occur in one object. `None` if an enclosing list or map has no size limit.
    pub(super) cardinality: Option<u64>,
    /// The outermost enclosing list whose items cannot be correlated on update.
    pub(super) uncorrelatable_list: Option<String>,
    /// Whether an ancestor has CEL rules.
    has_rules_above: bool,
    /// Whether an ancestor that CEL rules can access has an unknown type.
    pub(super) has_untyped_ancestor: bool,
    /// Whether it is in `apiVersion`, `kind` or `metadata` of a resource.
    is_in_resource_meta: bool,
    /// The reason why a default is forbidden here, if it is.
    default_forbidden_reason: Option<String>,
}

#[derive(Default)]
pub(super) struct KeywordReport<'a> {
    pub(super) causes: Vec<Cause>,
    /// Whether the schema uses keywords that structural schemas do not support.
    pub(super) is_unsupported: bool,
    /// The nodes that have CEL rules and no errors in their subtree.
    pub(super) nodes_with_rules: Vec<NodeContext<'a>>,
}

pub(super) fn check<'a>(raw: &'a Value, parsed: Option<&'a Schema>, path: &str) -> KeywordReport<'a> {
    let mut report = KeywordReport::default();
    if bool_field(raw, "nullable") {
        report.causes.push(Cause::forbidden(
            &format!("{path}.nullable"),
            "nullable cannot be true at the root",
        ));
    }
    let root = NodeContext {
        raw,
        parsed,
        path: path.to_owned(),
        cardinality: Some(1),
        uncorrelatable_list: None,
        has_rules_above: false,
        has_untyped_ancestor: false,
        is_in_resource_meta: false,
        default_forbidden_reason: None,
    };
    report.visit(root, raw);
    // `$schema` is the only unsupported keyword that is not reported at its own path.
    if report.is_unsupported && report.causes.is_empty() {
        report
            .causes
            .push(Cause::invalid(path, &json!(""), "$schema is not supported"));
    }
    report
}

impl<'a> NodeContext<'a> {
    fn keyword_path(&self, keyword: &str) -> String {
        format!("{}.{keyword}", self.path)
    }

    fn child(&self, raw: &'a Value, parsed: Option<&'a Schema>, path: String) -> Self {
        let limit = |keyword: &str| {
            self.raw[keyword]
                .as_i64()
                .map(|limit| limit.max(0).cast_unsigned())
        };
        let max_elements = match string_field(self.raw, "type") {
            "array" => limit("maxItems"),
            "object" if !self.raw["additionalProperties"].is_null() => limit("maxProperties"),
            _ => Some(1),
        };
        let cardinality = self
            .cardinality
            .zip(max_elements)
            .map(|(cardinality, max_elements)| cardinality.saturating_mul(max_elements));
        let has_rules_above =
            self.has_rules_above || !array_field(self.raw, "x-kubernetes-validations").is_empty();
        Self {
            raw,
            parsed,
            path,
            cardinality,
            has_rules_above,
            has_untyped_ancestor: self.has_untyped_ancestor
                || has_rules_above && unknown_type(self.raw).is_some(),
            ..self.clone()
        }
    }

    fn field(&self, name: &str, raw: &'a Value, root: &Value) -> Self {
        let parsed = self.parsed.and_then(|parsed| parsed.property(name));
        let mut field = self.child(
            raw,
            parsed,
            self.keyword_path(&format!("properties[{}]", truncate(name))),
        );
        if !matches!(
            self.raw["x-kubernetes-map-type"].as_str(),
            None | Some("atomic" | "granular")
        ) {
            field.uncorrelatable_list.get_or_insert_with(|| self.path.clone());
        }
        if matches!(name, "apiVersion" | "kind" | "metadata") {
            field.is_in_resource_meta |= bool_field(self.raw, "x-kubernetes-embedded-resource");
            if std::ptr::eq(self.raw, root) {
                (field.is_in_resource_meta, field.default_forbidden_reason) =
                    (true, Some(format!("in top-level {name}")));
            }
        }
        field
    }

    fn values(&self) -> Option<Self> {
        let raw = self
            .raw
            .get("additionalProperties")
            .filter(|raw| raw.is_object())?;
        let parsed = if let Some(Schema {
            additional: Additional::Values(parsed),
            ..
        }) = self.parsed
        {
            Some(&**parsed)
        } else {
            None
        };
        let mut values = self.child(raw, parsed, self.keyword_path("additionalProperties"));
        if self.is_in_resource_meta {
            values.default_forbidden_reason =
                Some("inside additionalProperties applying to object metadata".to_owned());
        }
        Some(values)
    }

    fn items(&self) -> Option<Self> {
        let raw = self.raw.get("items").filter(|raw| raw.is_object())?;
        let mut items = self.child(
            raw,
            self.parsed.and_then(Schema::item),
            self.keyword_path("items"),
        );
        if string_field(self.raw, "x-kubernetes-list-type") != "map" {
            items.uncorrelatable_list.get_or_insert_with(|| self.path.clone());
        }
        Some(items)
    }
}

impl<'a> KeywordReport<'a> {
    fn visit(&mut self, context: NodeContext<'a>, root: &Value) {
        let before = self.causes.len();
        if before >= MAX_CAUSES {
            return;
        }
        check_unsupported(&context, &mut self.causes);
        self.is_unsupported |= self.causes.len() > before || !context.raw["$schema"].is_null();
        check_misplaced(&context, &mut self.causes);
        let fields = properties(context.raw)
            .into_iter()
            .flatten()
            .map(|(name, raw)| context.field(name, raw, root));
        let subschemas =
            logical_subschemas(context.raw, &context.path).map(|(path, raw)| context.child(raw, None, path));
        for child in context
            .values()
            .into_iter()
            .chain(fields)
            .chain(subschemas)
            .chain(context.items())
        {
            self.visit(child, root);
        }
        check_lists(context.raw, &context.path, &mut self.causes);
        let rules = array_field(context.raw, "x-kubernetes-validations");
        for (index, rule) in rules.iter().enumerate() {
            if self.causes.len() < MAX_CAUSES {
                check_rule(
                    rule,
                    context.parsed,
                    &context.keyword_path(&format!("x-kubernetes-validations[{index}]")),
                    &mut self.causes,
                );
            }
        }
        if !rules.is_empty() && self.causes.len() == before {
            self.nodes_with_rules.push(context);
        }
    }
}

fn check_unsupported(context: &NodeContext<'_>, causes: &mut Vec<Cause>) {
    const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";
    for keyword in [
        "id",
        "additionalItems",
        "patternProperties",
        "definitions",
        "dependencies",
        "$ref",
    ] {
        if !context.raw[keyword].is_null() {
            causes.push(Cause::forbidden(
                &context.keyword_path(keyword),
                &format!("{keyword} is not supported"),
            ));
        }
    }
    if !array_field(context.raw, "items").is_empty() {
        causes.push(Cause::forbidden(
            &context.keyword_path("items"),
            "items must be a schema object and not an array",
        ));
    }
    if context.raw[PRESERVE_UNKNOWN_FIELDS] == false {
        causes.push(Cause::invalid(
            &context.keyword_path(PRESERVE_UNKNOWN_FIELDS),
            &json!(false),
            "must be true or undefined",
        ));
    }
}

fn check_supported_value(node: &Value, keyword: &str, supported: &[&str], path: &str) -> Option<Cause> {
    node[keyword].as_str().filter(|word| !supported.contains(word))?;
    Some(Cause::not_supported(
        &format!("{path}.{keyword}"),
        &node[keyword],
        supported,
    ))
}

fn check_misplaced(context: &NodeContext<'_>, causes: &mut Vec<Cause>) {
    let raw = context.raw;
    for (keyword, supported) in [
        ("type", TYPES),
        ("x-kubernetes-map-type", &["atomic", "granular"]),
        ("x-kubernetes-list-type", &["atomic", "set", "map"]),
    ] {
        causes.extend(check_supported_value(raw, keyword, supported, &context.path));
    }
    let mut forbid =
        |keyword: &str, why: &str| causes.push(Cause::forbidden(&context.keyword_path(keyword), why));
    if let Some(why) = context
        .default_forbidden_reason
        .as_ref()
        .filter(|_| !raw["default"].is_null())
    {
        forbid("default", &format!("must not be set {why}"));
    }
    if raw["type"] == "null" {
        forbid(
            "type",
            "type cannot be set to null, use nullable as an alternative",
        );
    }
    if context.is_in_resource_meta && bool_field(raw, "x-kubernetes-embedded-resource") {
        forbid(
            "x-kubernetes-embedded-resource",
            "must not be used inside of resource meta",
        );
    }
    if bool_field(raw, "uniqueItems") {
        forbid(
            "uniqueItems",
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        );
    }
    let has_fields = properties(raw).is_some_and(|fields| !fields.is_empty());
    if has_fields && !matches!(raw["additionalProperties"], Value::Null | Value::Bool(true)) {
        forbid(
            "additionalProperties",
            "additionalProperties and properties are mutual exclusive",
        );
    }
}

/// Validates an entry of `x-kubernetes-validations`, without compiling its expressions.
fn check_rule(rule: &Value, node: Option<&Schema>, path: &str, causes: &mut Vec<Cause>) {
    const REASONS: [&str; 4] = [
        "FieldValueDuplicate",
        "FieldValueForbidden",
        "FieldValueInvalid",
        "FieldValueRequired",
    ];
    let trimmed = |field: &str| string_field(rule, field).trim();
    let is_blank = |field: &str| trimmed(field).is_empty() && !string_field(rule, field).is_empty();
    let has_line_breaks = |field: &str| trimmed(field).contains(['\n', '\r']);
    let required = |field: &str, why| Cause::required(&format!("{path}.{field}"), why);
    let invalid = |field: &str, why| Cause::invalid(&format!("{path}.{field}"), &rule[field], why);
    let check_single_line = |field| {
        let blank = is_blank(field).then(|| invalid(field, "must be non-empty if specified"));
        blank.or_else(|| has_line_breaks(field).then(|| invalid(field, "must not contain line breaks")))
    };
    causes.extend(if trimmed("rule").is_empty() {
        Some(required("rule", "rule is not specified"))
    } else if has_line_breaks("rule") && string_field(rule, "message").is_empty() {
        Some(required(
            "message",
            "message must be specified if rule contains line breaks",
        ))
    } else {
        check_single_line("message")
    });
    if is_blank("messageExpression") {
        causes.push(required(
            "messageExpression",
            "messageExpression must be non-empty if specified",
        ));
    }
    causes.extend(check_supported_value(rule, "reason", &REASONS, path));
    causes.extend(check_single_line("fieldPath"));
    if node.is_some_and(|node| rules::field_path(string_field(rule, "fieldPath"), node).is_none()) {
        causes.push(invalid("fieldPath", "must be a valid path"));
    }
}

fn check_lists(schema: &Value, path: &str, causes: &mut Vec<Cause>) {
    let at = |key: &str| format!("{path}.{key}");
    let kind = string_field(schema, "type");
    let list_type = string_field(schema, "x-kubernetes-list-type");
    let keys = array_field(schema, "x-kubernetes-list-map-keys");
    for (keyword, want) in [
        ("x-kubernetes-map-type", "object"),
        ("x-kubernetes-list-type", "array"),
    ] {
        if !schema[keyword].is_null() && kind != want {
            let why = format!("must be {want} if {keyword} is specified");
            causes.push(if kind.is_empty() {
                Cause::required(&at("type"), &why)
            } else {
                Cause::invalid(&at("type"), &json!(kind), &why)
            });
        }
    }
    if !keys.is_empty() && list_type != "map" {
        let why = "must be map if x-kubernetes-list-map-keys is non-empty";
        let field = at("x-kubernetes-list-type");
        causes.push(if schema["x-kubernetes-list-type"].is_null() {
            Cause::required(&field, why)
        } else {
            Cause::invalid(&field, &json!(list_type), why)
        });
    }
    let items = &schema["items"];
    if matches!(list_type, "set" | "map") && bool_field(items, "nullable") {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        causes.push(Cause::forbidden(&at("items.nullable"), &why));
    }
    if list_type == "set" && kind == "array" {
        for (kind, keyword) in [
            ("array", "x-kubernetes-list-type"),
            ("object", "x-kubernetes-map-type"),
        ] {
            // Lists are atomic by default, and maps are not.
            let is_atomic = items[keyword]
                .as_str()
                .map_or(kind == "array", |declared| declared == "atomic");
            if string_field(items, "type") == kind && !is_atomic {
                let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
                causes.push(Cause::invalid(
                    &at(&format!("items.{keyword}")),
                    &items[keyword],
                    why,
                ));
            }
        }
    }
    if list_type == "map" {
        check_list_map_keys(schema, keys, path, causes);
    }
}

fn check_list_map_keys(schema: &Value, keys: &[Value], path: &str, causes: &mut Vec<Cause>) {
    let at = |key: &str| format!("{path}.{key}");
    let items = &schema["items"];
    if keys.is_empty() {
        let why = "must not be empty if x-kubernetes-list-type is map";
        causes.push(Cause::required(&at("x-kubernetes-list-map-keys"), why));
    }
    if !items.is_object() {
        let why = "must have a schema if x-kubernetes-list-type is map";
        causes.push(Cause::required(&at("items"), why));
        return;
    }
    if string_field(items, "type") != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        causes.push(Cause::invalid(
            &at("items.type"),
            &string_field(items, "type").into(),
            why,
        ));
        return;
    }
    let listed = schema["x-kubernetes-list-map-keys"].clone();
    for (index, key) in keys.iter().enumerate().take(100) {
        let name = key.as_str().unwrap_or_default();
        if keys[..index].contains(key) {
            let why = "must not contain duplicate entries";
            causes.push(Cause::invalid(&at("x-kubernetes-list-map-keys"), &listed, why));
        }
        let Some(field) = properties(items).and_then(|fields| fields.get(name)) else {
            let why = "entries must all be names of item properties";
            causes.push(Cause::invalid(&at("x-kubernetes-list-map-keys"), &listed, why));
            continue;
        };
        let property_path = at(&format!("items.properties[{name}]"));
        if matches!(string_field(field, "type"), "array" | "object") {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            causes.push(Cause::invalid(
                &format!("{property_path}.type"),
                &items["type"],
                why,
            ));
        }
        if !array_field(items, "required").contains(key) && field.get("default").is_none() {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            causes.push(Cause::required(&format!("{property_path}.default"), why));
        }
        if bool_field(field, "nullable") {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            causes.push(Cause::forbidden(&format!("{property_path}.nullable"), why));
        }
    }
}
