//! Validates `metadata` and sets its server-owned fields.

use std::collections::BTreeSet;

use builtin_kinds::Problems;
use kube_http::identity::{check_name, check_namespace, check_type};
use kube_http::validation::metadata::check_depth;
use machinery::ApiError;
use machinery::meta;
use serde_json::{Map, Value, json};

use super::ApiCall;
use crate::registry::ServedResource;

/// Checks that a body's kind, name and namespace match the request path. Only the namespace may be omitted.
pub(super) fn check_identity(
    served: &ServedResource,
    namespace: &str,
    object: &mut Value,
    name: Option<&str>,
) -> Result<(), ApiError> {
    check_depth(object)?;
    check_kind(served, object)?;
    let map = object.as_object_mut().expect("checked to be an object");
    let metadata = map.entry("metadata").or_insert(Value::Null);
    if metadata.is_null() {
        *metadata = Value::Object(Map::new());
    }
    let Some(metadata) = metadata.as_object_mut() else {
        return Err(ApiError::bad_request("metadata must be an object"));
    };
    // Replace `managedFields: []` with `[{}]`. Both ask to reset `managedFields`, but normalization would drop the
    // empty list and lose that request.
    if let Some(managers) = metadata
        .get_mut("managedFields")
        .filter(|managers| **managers == json!([]))
    {
        *managers = json!([{}]);
    }
    for field in ["name", "namespace"] {
        if metadata
            .get(field)
            .is_some_and(|value| !value.is_string() && !value.is_null())
        {
            return Err(ApiError::bad_request(format!(
                "metadata.{field} must be a string"
            )));
        }
    }
    fn text<'a>(metadata: &'a Map<String, Value>, field: &str) -> &'a str {
        metadata.get(field).and_then(Value::as_str).unwrap_or_default()
    }
    if let Some(name) = name {
        check_name(text(metadata, "name"), name)?;
    }
    let body_namespace = text(metadata, "namespace");
    if served.namespaced {
        check_namespace(body_namespace, namespace)?;
        if body_namespace.is_empty() {
            metadata.insert("namespace".to_owned(), Value::from(namespace));
        }
    } else {
        metadata.remove("namespace");
    }
    Ok(())
}

/// Like [`check_identity`], for a subresource body with its own kind and a single version. The caller checks the name.
pub(super) fn check_subresource_identity(
    call: &ApiCall<'_>,
    object: &mut Value,
    api_version: &str,
    kind: &str,
) -> Result<(), ApiError> {
    check_type(object, api_version, kind)?;
    let metadata = &object["metadata"];
    if !metadata.is_object() && !metadata.is_null() {
        return Err(ApiError::bad_request("metadata must be an object"));
    }
    if call.served.namespaced {
        check_namespace(meta::namespace(object), call.namespace())?;
    }
    Ok(())
}

fn check_kind(served: &ServedResource, object: &mut Value) -> Result<(), ApiError> {
    if served.custom.is_some()
        && let Some(map) = object.as_object()
    {
        let missing = ["kind", "apiVersion"].into_iter().find(|field| {
            let value = map.get(*field).unwrap_or(&Value::Null);
            value.is_null() || value == ""
        });
        if let Some(missing) = missing {
            let missing = if missing == "kind" { "Kind" } else { missing };
            return Err(ApiError::bad_request(format!(
                "Object '{missing}' is missing in '{object}'"
            )));
        }
    }
    check_type(object, &served.api_version, &served.kind)
}

/// Removes duplicate owner references, and returns a warning if there were any.
pub(super) fn dedup_owners(object: &mut Value) -> Option<String> {
    let owners = builtin_kinds::at_mut(object, &["metadata", "ownerReferences"])?
        .as_array_mut()
        .filter(|owners| owners.len() > 1)?;
    let mut seen = BTreeSet::new();
    let repeated: Vec<Value> = owners
        .extract_if(.., |owner| !seen.insert(owner.to_string()))
        .collect();
    let uids: Vec<&str> = repeated
        .iter()
        .filter_map(|owner| owner["uid"].as_str())
        .collect();
    (!uids.is_empty()).then(|| format!(
        ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
         reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        uids.join(", ")
    ))
}

/// Clears the server-owned fields of a new object.
pub(super) fn wipe_system_fields(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in [
            "uid",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
            "selfLink",
        ] {
            metadata.remove(field);
        }
    }
}

/// A `selfLink` is never stored, but a dry run shows it.
pub(super) fn drop_self_link(call: &ApiCall<'_>, object: &mut Value) {
    if !call.options.dry_run {
        builtin_kinds::set_field(&mut object["metadata"], "selfLink", Value::Null);
    }
}

/// Copies the server-owned metadata fields from the old object to the new one.
///
/// An attempt to change `uid` or `deletionGracePeriodSeconds`, or to add a `deletionTimestamp`, is reported as an
/// error instead. The requested value then stays in `new`, so that the kind's validation sees it too.
pub(super) fn keep_system_fields(new: &mut Value, old: &Value, problems: &mut Problems) {
    let Some(metadata) = new["metadata"].as_object_mut() else {
        return;
    };
    for field in [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "resourceVersion",
    ] {
        let (requested, current) = (
            metadata.get(field).unwrap_or(&Value::Null),
            &old["metadata"][field],
        );
        // Once an object is terminating, the server owns its `deletionTimestamp`.
        let is_checked = matches!(field, "uid" | "deletionGracePeriodSeconds")
            || field == "deletionTimestamp" && current.is_null();
        if is_checked && !(requested.is_null() || requested == "" || requested == current) {
            problems.invalid(format!("metadata.{field}"), requested, "field is immutable");
        } else if current.is_null() {
            metadata.remove(field);
        } else {
            metadata.insert(field.to_owned(), current.clone());
        }
    }
}

/// Whether finalizers still block an object's deletion.
pub(super) fn is_deletion_blocked(served: &ServedResource, object: &Value) -> bool {
    let is_non_empty = |value: &Value| value.as_array().is_some_and(|list| !list.is_empty());
    is_non_empty(&object["metadata"]["finalizers"])
        || (served.group.is_empty()
            && served.plural == "namespaces"
            && is_non_empty(&object["spec"]["finalizers"]))
}
