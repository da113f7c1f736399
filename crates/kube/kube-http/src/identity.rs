//! Checks that a body's name, namespace, version and kind match the request path. A body without them is probably
//! missing its other fields too, and would empty the object that it overwrites.

use machinery::{ApiError, Gvk, meta};
use serde_json::Value;

/// Checks that an updated object has the name in the path.
///
/// # Errors
/// 400 if the name differs or is missing.
pub fn check_name(actual: &str, name: &str) -> Result<(), ApiError> {
    if actual == name {
        return Ok(());
    }
    Err(if actual.is_empty() {
        missing_name_error(name)
    } else {
        ApiError::bad_request(format!(
            "the name of the object ({actual}) does not match the name on the URL ({name})"
        ))
    })
}

/// Returns the 400 for a body without a name.
pub fn missing_name_error(name: &str) -> ApiError {
    ApiError::bad_request(format!(
        "the name of the object ({name} based on URL) was undeterminable: name must be provided"
    ))
}

/// Checks that an object's namespace, if set, is the one in the path.
///
/// # Errors
/// 400 if it differs.
pub fn check_namespace(actual: &str, namespace: &str) -> Result<(), ApiError> {
    if actual.is_empty() || actual == namespace {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    ))
}

/// Checks that an apply configuration has the kind of the path. Unlike other bodies, it must state its kind.
///
/// # Errors
/// 400 if the kind differs or is missing.
pub fn check_apply_kind(config: &Value, is_expected: impl FnOnce(&Gvk) -> bool) -> Result<(), ApiError> {
    let gvk = meta::gvk(config);
    if is_expected(&gvk) {
        return Ok(());
    }
    let Gvk { group, version, kind } = gvk;
    Err(ApiError::bad_request(format!(
        "invalid object type: {group}/{version}, Kind={kind}"
    )))
}

/// Checks a body's `apiVersion` and `kind`, and fills in missing ones.
///
/// # Errors
/// 400 if either differs, or if the body is not an object.
pub fn check_type(object: &mut Value, expected_version: &str, expected_kind: &str) -> Result<(), ApiError> {
    let Some(map) = object.as_object_mut() else {
        return Err(ApiError::bad_request("the body is not an object"));
    };
    for (field, expected, what) in [
        ("apiVersion", expected_version, "API version"),
        ("kind", expected_kind, "kind"),
    ] {
        let actual = match map.get(field) {
            None | Some(Value::Null) => "",
            Some(Value::String(text)) => text,
            Some(_) => return Err(ApiError::bad_request(format!("{field} must be a string"))),
        };
        if actual.is_empty() {
            map.insert(field.to_owned(), Value::from(expected));
        } else if actual != expected {
            return Err(ApiError::bad_request(format!(
                "the {what} in the data ({actual}) does not match the expected {what} ({expected})"
            )));
        }
    }
    Ok(())
}
