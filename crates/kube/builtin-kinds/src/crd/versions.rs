//! The versions of a CRD: schemas, subresources, printer columns and selectable fields.

use std::collections::BTreeSet;

use machinery::cel::Budget;
use machinery::json::list;
use machinery::schema::{Schema, structural_problems};
use machinery::{Cause, Gvk, builtin};
use serde_json::Value;

use super::dns_label_problems;
use crate::Field;

const MAX_SELECTABLE_FIELDS: usize = 8;
/// The maximum number of versions, which are compared pairwise and each served with their own schema.
const MAX_VERSIONS: usize = 100;

fn is_same_in_all_versions(versions: &[Value], field_name: &str) -> bool {
    versions
        .windows(2)
        .all(|pair| pair[0][field_name] == pair[1][field_name])
}

pub(super) fn validate(spec: Field<'_>) {
    let versions = spec.at("versions").max_items(MAX_VERSIONS);
    if versions.len() > MAX_VERSIONS {
        return;
    }
    versions.each(|version| {
        version.at("schema.openAPIV3Schema").required();
        version.at("name").or_empty().is(dns_label_problems);
        validate_deprecation(version);
    });
    let version_list = versions.list();
    let preserve_unknown_fields = spec.at("preserveUnknownFields");
    if preserve_unknown_fields.is_true() && schema_nodes(version_list).any(|node| !node["default"].is_null())
    {
        preserve_unknown_fields.invalid("must be false in order to use defaults in the schema");
    }
    let names: BTreeSet<_> = version_list
        .iter()
        .map(|version| version["name"].as_str())
        .collect();
    let storage_count = version_list
        .iter()
        .filter(|version| version["storage"] == true)
        .count();
    versions
        .must(
            names.len() == version_list.len(),
            "must contain unique version names",
        )
        .must(
            storage_count == 1,
            "must have exactly one version marked as storage version",
        );
    let first = &versions.value[0];
    spec.at("version")
        .with_value(&first["name"])
        .optional()
        .is(dns_label_problems);
    let mut budget = Budget::default();
    validate_per_version_field(spec, "schema", |field, versions| {
        validate_schema(field, versions, &mut budget)
    });
    validate_per_version_field(spec, "subresources", validate_subresources);
    validate_per_version_field(spec, "additionalPrinterColumns", validate_columns);
    validate_per_version_field(spec, "selectableFields", validate_selectable_fields);
}

/// Validates the field `field_name` of every version with `rule`, which receives the field and the versions that it
/// applies to. If the field is equal in all versions, `rule` runs only once, and its errors are reported under `spec`
/// instead of `spec.versions[i]`.
fn validate_per_version_field(spec: Field<'_>, field_name: &str, mut rule: impl FnMut(Field<'_>, &[Value])) {
    let versions = spec.at("versions");
    let all_versions = versions.list();
    if is_same_in_all_versions(all_versions, field_name) {
        let shared_name = if field_name == "schema" {
            "validation"
        } else {
            field_name
        };
        spec.at(shared_name)
            .with_value(&versions.value[0][field_name])
            .then(|field| rule(field, all_versions));
    } else {
        for version in versions.items() {
            version
                .at(field_name)
                .then(|field| rule(field, std::slice::from_ref(version.value)));
        }
    }
}

fn validate_deprecation(version: Field<'_>) {
    let Some(warning) = version.get("deprecationWarning") else {
        return;
    };
    if !version.at("deprecated").is_true() {
        return warning.invalid("can only be set for deprecated versions");
    }
    warning
        .must(warning.len() <= 256, "must be <= 256 characters long")
        .must(!warning.is_empty(), "must not be an empty string");
    if let Some(index) = warning
        .text()
        .find(|c: char| c.is_control() || (c.is_whitespace() && c != ' '))
    {
        warning.invalid(format_args!(
            "must only contain printable UTF-8 characters; non-printable character found at index {index}"
        ));
    }
}

fn validate_schema(validation: Field<'_>, versions: &[Value], budget: &mut Budget) {
    let Some(schema) = validation.get("openAPIV3Schema") else {
        return;
    };
    if versions
        .iter()
        .any(|version| !version["subresources"]["status"].is_null())
    {
        validate_root_with_status(schema);
    }
    // Check only a schema that the stored CRD does not have yet. That way, a CRD can still be updated after a new
    // release makes the checks stricter.
    let mut stored = list(&validation.root().old()["spec"]["versions"]).iter();
    if !stored.any(|old| old["schema"] == *validation.value) {
        schema.report(|problems| {
            problems.extend(structural_problems(schema.value, &schema.to_string(), budget))
        });
    }
}

/// Checks that the root schema uses only the keywords that are allowed with the `status` subresource. `status` is
/// written and validated separately, so no keyword may make its validity depend on other fields.
fn validate_root_with_status(schema: Field<'_>) {
    const ALLOWED_KEYWORDS: &str = "Description Type Format Title Maximum ExclusiveMaximum Minimum \
        ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items \
        Properties ExternalDocs Example XPreserveUnknownFields XValidations";
    const LOCATION: &str = "at the root of the schema if the status subresource is enabled";
    let is_allowed = |keyword: &str| {
        let name = keyword.replace("-kubernetes-", "").replace('-', "");
        ALLOWED_KEYWORDS
            .split(' ')
            .any(|allowed| allowed.eq_ignore_ascii_case(&name))
    };
    let kind = schema.at("type");
    if !matches!(kind.text(), "" | "object") {
        kind.invalid(format_args!("only \"object\" is allowed as the type {LOCATION}"));
    } else if !schema.entries().all(|(keyword, _)| is_allowed(keyword)) {
        schema.invalid(format_args!(
            "only [{ALLOWED_KEYWORDS}] fields are allowed {LOCATION}"
        ));
    }
}

/// Validates a JSONPath from the object's root. It must be under one of the `parents` fields, if any are given.
fn validate_json_path(path: Field<'_>, parents: &[&str]) {
    if !path.is_set() {
        return;
    }
    let is_under = |field: &&str| {
        path.text()
            .strip_prefix(field)
            .is_some_and(|rest| rest.starts_with('.'))
    };
    if !path.text().starts_with('.') {
        path.invalid("must be a simple json path starting with .");
    } else if !parents.is_empty() && !parents.iter().any(is_under) {
        let either = if parents.len() > 1 { "either " } else { "" };
        path.invalid(format_args!(
            "should be a json path under {either}{}",
            parents.join(" or ")
        ));
    }
}

fn validate_subresources(subresources: Field<'_>, _: &[Value]) {
    let Some(scale) = subresources.get("scale") else {
        return;
    };
    validate_json_path(scale.at("specReplicasPath").required(), &[".spec"]);
    validate_json_path(scale.at("statusReplicasPath").required(), &[".status"]);
    validate_json_path(scale.at("labelSelectorPath").optional(), &[".spec", ".status"]);
}

fn validate_columns(columns: Field<'_>, _: &[Value]) {
    const TYPES: &str = "boolean,date,integer,number,string";
    const FORMATS: &str = "byte,date,date-time,double,float,int32,int64,password";
    columns.each(|column| {
        column.at("name").required();
        column.at("type").required_as(&format!("must be one of {TYPES}"));
        for (field, allowed_values) in [(column.at("type"), TYPES), (column.at("format"), FORMATS)] {
            let is_valid = field.is_empty() || allowed_values.split(',').any(|word| word == field.text());
            field.must(is_valid, format_args!("must be one of {allowed_values}"));
        }
        validate_json_path(column.at("jsonPath").reported_as("JSONPath").required(), &[]);
    });
}

fn validate_selectable_fields(fields: Field<'_>, versions: &[Value]) {
    // The schema and the selectable fields must either both be equal in all versions, or both differ between versions.
    // Otherwise Kubernetes does not find the schema, and reports it as missing.
    let all_versions = list(&fields.root().value["spec"]["versions"]);
    let is_shared = versions.len() == all_versions.len();
    let schema = &versions[0]["schema"]["openAPIV3Schema"];
    if schema.is_null() || is_shared != is_same_in_all_versions(all_versions, "schema") {
        return fields.with_value(&Value::from("")).invalid(if is_shared {
            "may only be set when validations.schema is included"
        } else {
            "may only be set when `version.schema.openAPIV3Schema` is not included"
        });
    }
    let mut paths = BTreeSet::new();
    for field in fields.items() {
        field.at("jsonPath").required().then(|path| match schema_at_path(schema, path.text()) {
            Err(why) => path.invalid(format_args!("is an invalid path: {why}")),
            Ok(node) => {
                path.must(path.text().split('.').nth(1) != Some("metadata"), "must not point to fields in metadata");
                path.must(
                    matches!(node["type"].as_str(), Some("string" | "boolean" | "integer")),
                    "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                     formats are allowed.",
                );
                if !paths.insert(path.text().to_owned()) {
                    path.duplicate();
                }
            }
        });
    }
    if paths.len() > MAX_SELECTABLE_FIELDS {
        let cause = Cause::too_many(
            &fields.to_string(),
            paths.len() as u64,
            MAX_SELECTABLE_FIELDS as u64,
        );
        fields.report(|problems| problems.extend(vec![cause]));
    }
}

/// Returns the schema node at a path such as `.spec.color`.
fn schema_at_path<'a>(schema: &'a Value, path: &str) -> Result<&'a Value, String> {
    if path.contains('[') {
        return Err("array notation is not allowed".to_owned());
    }
    let mut names = path.split('.');
    if let Some(prefix) = names.next().filter(|first| !first.is_empty()) {
        return Err(format!("expected [ or . but got: {prefix}"));
    }
    names.try_fold(schema, |node, name| {
        let mut children = [&node["properties"][name], &node["additionalProperties"]].into_iter();
        children
            .find(|node| node.is_object())
            .ok_or_else(|| "does not refer to a valid field".to_owned())
    })
}

/// Removes unknown keywords from the schemas of a CRD's versions. Ordinary pruning misses those under union-typed
/// keywords such as `items`, because the built-in schema of CRDs cannot describe a union.
pub(super) fn prune_schemas(spec: &mut Value) {
    fn prune_subschemas(node: &mut Value, keyword_schema: &Schema) {
        for (keyword, inner) in node.as_object_mut().into_iter().flatten() {
            match (keyword.as_str(), inner) {
                ("items" | "additionalProperties" | "not", inner @ Value::Object(_)) => {
                    keyword_schema.prune_value(inner);
                    prune_subschemas(inner, keyword_schema);
                }
                ("properties", Value::Object(fields)) => fields
                    .values_mut()
                    .for_each(|field| prune_subschemas(field, keyword_schema)),
                ("allOf" | "anyOf" | "oneOf", Value::Array(subschemas)) => subschemas
                    .iter_mut()
                    .for_each(|subschema| prune_subschemas(subschema, keyword_schema)),
                _ => {}
            }
        }
    }
    let kind = builtin::schema(&Gvk::new("apiextensions.k8s.io/v1", "CustomResourceDefinition"));
    let keyword_schema = kind.and_then(|kind| {
        kind.at(["spec", "versions"])?
            .item()?
            .at(["schema", "openAPIV3Schema"])
    });
    for version in spec
        .get_mut("versions")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if let (Some(root), Some(keyword_schema)) =
            (version.pointer_mut("/schema/openAPIV3Schema"), keyword_schema)
        {
            prune_subschemas(root, keyword_schema);
        }
    }
}

/// Returns the schema nodes that describe fields in these versions.
fn schema_nodes(versions: &[Value]) -> impl Iterator<Item = &Value> {
    let mut pending: Vec<&Value> = versions
        .iter()
        .map(|version| &version["schema"]["openAPIV3Schema"])
        .collect();
    std::iter::from_fn(move || {
        let node = pending.pop()?;
        pending.extend(
            node["properties"]
                .as_object()
                .into_iter()
                .flat_map(|fields| fields.values()),
        );
        pending.extend(
            node.get("items")
                .into_iter()
                .chain(node.get("additionalProperties")),
        );
        Some(node)
    })
}

/// Warns about unrecognized string formats that a write adds to the CRD.
pub(super) fn warn_formats(crd: Field<'_>) {
    fn formats(crd: &Value) -> BTreeSet<&str> {
        let strings = schema_nodes(list(&crd["spec"]["versions"])).filter(|node| node["type"] == "string");
        strings.filter_map(|node| node["format"].as_str()).collect()
    }
    for format in formats(crd.value).difference(&formats(crd.old())) {
        if !machinery::schema::is_known_format(format) {
            crd.warn(format_args!("unrecognized format {format:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn many_versions_do_not_multiply_the_work() {
        // Validating this field's default has a CEL cost of 810,000.
        let field = json!({"type": "string", "maxLength": 9_000, "default": "x".repeat(9_000),
            "x-kubernetes-validations": [{"rule": format!("self.contains('{}')", "x".repeat(9_000))}]});
        let version = |index: usize| {
            let root = json!({"type": "object", "title": index.to_string(), "properties": {"f": field}});
            json!({"name": format!("v{index}"), "storage": index == 0, "schema": {"openAPIV3Schema": root}})
        };
        for (count, expected) in [
            (
                13,
                "Invalid versions[12].schema.openAPIV3Schema.properties[f].default",
            ),
            (MAX_VERSIONS + 1, "TooMany versions"),
        ] {
            let versions: Value = (0..count).map(version).collect();
            assert_eq!(
                rejections(validate, &json!({"versions": versions}), None),
                expected
            );
        }
    }
}
