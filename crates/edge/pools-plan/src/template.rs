//! Templates of built-in kinds embedded in custom resources: their canonical form, defaults, validation and digests.

use builtin_kinds::Problems;
use codec::protobuf::{self, QuantityFormatters, Stage};
use data_encoding::HEXLOWER;
use machinery::quantity::Quantity;
use machinery::{ApiResource, Cause, Gvk};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const POD_TEMPLATES: ApiResource = ApiResource::namespaced("", "v1", "podtemplates", "PodTemplate");

const QUANTITY_FORMATTERS: QuantityFormatters = QuantityFormatters {
    single: |value| Some(Quantity::from_json(value).ok()?.to_string()),
    in_resource_list: |value| Some(Quantity::from_json(value).ok()?.rounded_to_milli().to_string()),
};

/// Normalizes an object as a round trip through Go's types would, so that equal objects compare equal whoever wrote
/// them. Unknown fields stay. Fails for a value of the wrong type.
pub(crate) fn normalize(object: &mut Value) -> Result<(), Cause> {
    protobuf::normalize(object, QUANTITY_FORMATTERS, Stage::Stored).map_err(|error| {
        if let protobuf::Error::Field { path, expected } = &error {
            let pointer = format!("/{}", path.replace(['.', '['], "/").replace(']', ""));
            match object.pointer(&pointer) {
                Some(value) => Cause::invalid(path, value, expected),
                None => Cause::forbidden(path, expected),
            }
        } else {
            Cause::forbidden("spec", &error.to_string())
        }
    })
}

/// An object as the API server would store it. An object that cannot be normalized is returned as it is.
pub(crate) fn with_defaults(resource: &ApiResource, mut object: Value) -> Value {
    if normalize(&mut object).is_ok()
        && let Some(default) = builtin_kinds::for_resource(&resource.group, &resource.plural).default
    {
        default(&mut object);
    }
    object
}

/// Returns the API server's validation errors for a new, normalized object.
pub(crate) fn validation_errors(resource: &ApiResource, object: &Value) -> Vec<Cause> {
    let mut problems = Problems::default();
    problems.check(&with_defaults(resource, object.clone()), None, |object| {
        object.at("metadata.labels").labels();
        object.at("metadata.annotations").annotations();
        if let Some(validate) = builtin_kinds::for_resource(&resource.group, &resource.plural).validate {
            validate(object);
        }
    });
    problems.into_causes()
}

/// The paths of the fields that the API server would drop from an object.
pub(crate) fn unknown_fields(resource: &ApiResource, object: &Value) -> Vec<String> {
    let schema = machinery::builtin::schema(&Gvk::new(&resource.api_version(), &resource.kind));
    schema
        .map(|schema| schema.unknown_fields(object))
        .unwrap_or_default()
}

/// Returns the unknown fields of a pod template, as paths that begin with `template`.
pub(crate) fn unknown_pod_fields(template: &Value) -> Vec<String> {
    unknown_fields(&POD_TEMPLATES, &to_pod_template_object(template))
}

fn to_pod_template_object(template: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PodTemplate", "template": template})
}

/// A pod template in its canonical form, with defaults.
pub(crate) fn canonical_pod(template: &Value) -> Value {
    with_defaults(&POD_TEMPLATES, to_pod_template_object(template))["template"].take()
}

/// Returns the validation errors of a pod template, with paths that begin with `template`.
pub(crate) fn pod_validation_errors(template: &Value) -> Vec<Cause> {
    let mut object = to_pod_template_object(template);
    match normalize(&mut object) {
        Ok(()) => validation_errors(&POD_TEMPLATES, &object),
        Err(cause) => vec![cause],
    }
}

/// Returns a hash of a value as ten hexadecimal digits.
pub(crate) fn digest(value: &Value) -> String {
    let hash = Sha256::digest(value.to_string());
    HEXLOWER.encode(&hash[..5])
}

/// `STEM-SUFFIX`, with the stem cut so that the name has at most `limit` characters.
pub(crate) fn truncated_name(limit: usize, stem: &str, suffix: &str) -> String {
    let stem: String = stem
        .chars()
        .take(limit.saturating_sub(suffix.len() + 1))
        .collect();
    format!("{}-{suffix}", stem.trim_end_matches(['-', '.']))
}

/// Formats validation errors as a one-line condition message.
pub(crate) fn format_causes(causes: &[Cause]) -> String {
    let messages = causes
        .iter()
        .map(|cause| format!("{}: {}", cause.field, cause.message));
    join_truncated(messages)
}

/// Joins the first few items, followed by the count of the rest.
pub(crate) fn join_truncated(items: impl IntoIterator<Item = impl Into<String>>) -> String {
    let mut items = items.into_iter();
    let mut text = items
        .by_ref()
        .take(5)
        .map(Into::into)
        .collect::<Vec<_>>()
        .join(", ");
    let more = items.count();
    if more > 0 {
        text += &format!(" and {more} more");
    }
    text
}
