//! A fast path for status patches: when nothing needs to read the stored spec, it is copied as text without
//! parsing.

use machinery::ApiError;
use machinery::raw::Fields;
use serde_json::Value;
use storage_api::{Draft, Object};

use super::{ApiCall, Part, admit};
use crate::object;
use crate::registry::ServedResource;

/// Returns whether a merge patch of `status` can be applied without parsing the stored spec. That is the case if no
/// admission step, schema rule, field selector or dry-run response needs the spec. The resource must also be
/// listed in `lazy_managed_fields`, which means that it has no `managedFields` until its first server-side apply.
pub(super) async fn can_skip_parsing(
    call: &ApiCall<'_>,
    part: Part,
    patch: &Value,
) -> Result<bool, ApiError> {
    let served = &call.served;
    let constraints = served
        .schema
        .as_ref()
        .and_then(|schema| schema.get().constraints.as_deref());
    let has_root_rules = constraints.is_some_and(|constraints| {
        !(constraints.validations.is_empty()
            && constraints.all_of.is_empty()
            && constraints.any_of.is_empty()
            && constraints.one_of.is_empty()
            && constraints.not.is_none())
    });
    Ok(part == Part::Status
        && call
            .server
            .config
            .lazy_managed_fields
            .contains(&served.storage.as_str())
        && served.api_version == served.storage_version
        && served.selectable.is_empty()
        && !has_root_rules
        && !call.options.dry_run
        && patch.get("spec").is_none()
        && !admit::applies_to_update(call).await?)
}

/// Splits a stored object into its parsed fields other than `spec`, and the unparsed text of `spec`. Returns `None` if
/// the object has field managers or is terminating.
pub(super) fn split(stored: &Object) -> Option<(Value, &str)> {
    let mut fields = Fields::from_json(&stored.json)
        .ok()
        .filter(|_| !stored.metadata.deleting)?;
    let spec = fields.0.remove("spec")?;
    let parsed = fields
        .0
        .into_iter()
        .map(|(name, text)| Some((name, serde_json::from_str(text).ok()?)));
    let object = Value::Object(parsed.collect::<Option<_>>()?);
    object["metadata"]
        .get("managedFields")
        .is_none()
        .then_some((object, spec))
}

/// Serializes an object from [`split`] for storage, with its unparsed spec put back.
pub(super) fn draft(served: &ServedResource, mut object: Value, spec: &str) -> Draft {
    let status = object.as_object_mut().and_then(|fields| fields.remove("status"));
    let draft = object::draft(served, &object);
    let mut json = [
        &draft.json[..draft.json.len() - 1],
        b",\"spec\":",
        spec.as_bytes(),
    ]
    .concat();
    if let Some(status) = &status {
        object::write_field(&mut json, "status", status);
    }
    json.push(b'}');
    Draft {
        json: json.into(),
        ..draft
    }
}
