//! JSON, merge, strategic merge and apply patches.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use kube_http::body::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::resource::SchemaRef;
use kube_http::{canonical, identity};
use machinery::meta;
use machinery::patch::{json_patch, merge_patch, strategic_merge};
use machinery::schema::Schema;
use machinery::{ApiError, Reason};
use serde_json::Value;

use super::update::FieldTracking;
use super::{ApiCall, Part, create, managers, metadata, update};

/// The maximum number of operations in a JSON patch.
const OPERATIONS_LIMIT: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PatchType {
    Json,
    Merge,
    Strategic,
    Apply,
}

impl PatchType {
    pub(super) fn from_content_type(content_type: &str, is_custom: bool) -> Result<Self, ApiError> {
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        match media_type.to_ascii_lowercase().as_str() {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" if !is_custom => Ok(Self::Strategic),
            "application/apply-patch+yaml" => Ok(Self::Apply),
            _ => {
                let mut supported = vec!["application/json-patch+json", "application/merge-patch+json"];
                if !is_custom {
                    supported.push("application/strategic-merge-patch+json");
                }
                supported.push("application/apply-patch+yaml");
                Err(decode::unsupported(&supported))
            }
        }
    }
}

pub(super) async fn patch(
    call: &mut ApiCall<'_>,
    part: Part,
    body: Bytes,
) -> Result<Response<Body>, ApiError> {
    let patch_type =
        PatchType::from_content_type(call.header(header::CONTENT_TYPE), call.served.custom.is_some())?;
    if patch_type == PatchType::Apply {
        return Box::pin(apply(call, part, &body)).await;
    }
    let (patch, duplicates) = decode::json(&body)?;
    call.report_field_problems(duplicates)
        .map_err(|error| decode_error(patch_type, &call.served.kind, &call.info.name, &error))?;
    check_patch_shape(patch_type, &patch)?;
    let has_revision = match patch_type {
        PatchType::Json => false,
        PatchType::Merge | PatchType::Strategic | PatchType::Apply => patch["metadata"]["resourceVersion"]
            .as_str()
            .is_some_and(|revision| !revision.is_empty()),
    };
    let skips_spec =
        patch_type == PatchType::Merge && super::opaque_spec::can_skip_parsing(call, part, &patch).await?;
    let tracking = if skips_spec {
        FieldTracking::WithoutSpec
    } else {
        FieldTracking::ByDifference
    };
    let outcome = update::update_object(call, part, !has_revision, tracking, |call, old| {
        let served = &call.served;
        let schema = served.schema.as_ref().map(SchemaRef::get);
        let mut new = patch_object(patch_type, schema, old, &patch)?;
        check_patched(call, patch_type, &mut new)?;
        Ok(new)
    })
    .await?;
    outcome.respond(call, StatusCode::OK)
}

pub(super) fn check_patch_shape(patch_type: PatchType, patch: &Value) -> Result<(), ApiError> {
    match patch_type {
        PatchType::Json => match patch.as_array() {
            Some(operations) if operations.len() > OPERATIONS_LIMIT => Err(ApiError::new(
                Reason::RequestEntityTooLarge,
                format!(
                    "The allowed maximum operations in a JSON patch is {OPERATIONS_LIMIT}, got {}",
                    operations.len()
                ),
            )),
            Some(_) => Ok(()),
            None => Err(ApiError::bad_request(
                "error decoding patch: expected a list of operations",
            )),
        },
        PatchType::Merge | PatchType::Strategic | PatchType::Apply if patch.is_object() => Ok(()),
        PatchType::Merge | PatchType::Strategic | PatchType::Apply => {
            Err(ApiError::bad_request("error decoding patch: expected an object"))
        }
    }
}

/// The patched object, before defaults.
pub(super) fn patch_object(
    patch_type: PatchType,
    schema: Option<&Schema>,
    old: &Value,
    patch: &Value,
) -> Result<Value, ApiError> {
    match patch_type {
        // A malformed operation gets the same error as one that cannot be applied.
        PatchType::Json => {
            json_patch(old, patch).map_err(|error| ApiError::new(Reason::Invalid, error.to_string()))
        }
        PatchType::Strategic => match schema {
            Some(schema) => {
                let mut new = strategic_merge(old, patch, schema)?;
                // Kubernetes applies this patch to the typed object, which lacks these fields.
                for field in ["apiVersion", "kind"] {
                    new[field] = old[field].clone();
                }
                Ok(new)
            }
            None => Ok(apply_merge_patch(old, patch)),
        },
        PatchType::Merge | PatchType::Apply => Ok(apply_merge_patch(old, patch)),
    }
}

/// The error for a patch result that does not decode as its kind. kubectl prints only this error's causes.
fn invalid_result(object_kind: &str, name: &str, why: &dyn std::fmt::Display) -> ApiError {
    let cause = machinery::Cause {
        reason: "FieldValueInvalid".to_owned(),
        message: why.to_string(),
        field: "patch".to_owned(),
    };
    ApiError::invalid("", object_kind, name, vec![cause])
}

fn apply_merge_patch(old: &Value, patch: &Value) -> Value {
    let mut new = old.clone();
    merge_patch(&mut new, patch);
    drop_nulls(&mut new, patch);
    new
}

/// Removes the fields that a merge patch sets to null, including those inside list items. RFC 7386 keeps nulls inside
/// lists, but Kubernetes removes them.
fn drop_nulls(merged: &mut Value, patch: &Value) {
    if let Some((items, sent)) = merged.as_array_mut().zip(patch.as_array()) {
        for (item, sent) in items.iter_mut().zip(sent) {
            drop_nulls(item, sent);
        }
    }
    for (name, sent) in update::sorted_fields(patch) {
        if sent.is_null() {
            builtin_kinds::set_field(merged, name, Value::Null);
        } else if let Some(field) = merged.get_mut(name) {
            drop_nulls(field, sent);
        }
    }
}

/// Checks a patched object as if it had been sent whole.
fn check_patched(call: &mut ApiCall<'_>, patch_type: PatchType, new: &mut Value) -> Result<(), ApiError> {
    let name = call.info.name.clone();
    // Kubernetes decodes a body without `apiVersion` as an empty object of an unknown version.
    if call.served.custom.is_none() && meta::api_version(new).is_empty() {
        return Err(identity::missing_name_error(&name));
    }
    if let Err(error) = metadata::check_identity(&call.served, call.namespace(), new, Some(&name)) {
        // A type error is reported before a name or namespace mismatch.
        if !meta::name(new).is_empty() && patch_type != PatchType::Apply {
            canonical::normalize(new).map_err(|why| invalid_result(&call.served.kind, &name, &why))?;
        }
        return Err(error);
    }
    // Unlike a request body, an applied custom resource keeps its nulls, so that validation rejects them.
    if let (PatchType::Apply, Some(schema), Some(_)) = (patch_type, &call.served.schema, &call.served.custom)
    {
        schema.get().prune(new);
        kube_http::validation::custom::normalize_embedded(schema.get(), new)
            .map_err(|why| ApiError::new(Reason::Unknown, why))?;
        schema.get().add_defaults(new);
        return canonical::normalize(new).map_err(|error| ApiError::new(Reason::Unknown, error.to_string()));
    }
    let warnings = call.warnings.len();
    let checked = update::check_schema(call, new);
    // Skip duplicate warnings, because this check runs again when a write is retried.
    let mut new_warnings = call.warnings.split_off(warnings);
    new_warnings.retain(|warning| !call.warnings.contains(warning));
    call.warnings.extend(new_warnings);
    checked.map_err(|error| decode_error(patch_type, &call.served.kind, &name, &error))
}

/// The error for a patch result that would be rejected as a request body.
pub(super) fn decode_error(
    patch_type: PatchType,
    object_kind: &str,
    name: &str,
    error: &ApiError,
) -> ApiError {
    match patch_type {
        PatchType::Apply => ApiError::new(Reason::Unknown, &error.message),
        PatchType::Json | PatchType::Merge | PatchType::Strategic => {
            invalid_result(object_kind, name, &error.message)
        }
    }
}

async fn apply(call: &mut ApiCall<'_>, part: Part, body: &Bytes) -> Result<Response<Body>, ApiError> {
    let (config, duplicates) = decode::decode(BodyFormat::Yaml, body)?;
    call.report_field_problems(duplicates)?;
    if !config.is_object() {
        return Err(ApiError::bad_request("the body is not an object"));
    }
    let name = call.info.name.clone();
    identity::check_apply_kind(&config, |gvk| {
        gvk.api_version() == *call.served.api_version && gvk.kind == *call.served.kind
    })?;
    // An omitted name defaults to the target's, but an explicit null counts as empty.
    if config["metadata"].get("name").is_some_and(Value::is_null) {
        return Err(identity::missing_name_error(&name));
    }
    kube_http::validation::metadata::check_depth(&config)?;
    let may_create = create::allows_create_on_update(&call.served, part);
    loop {
        let (status, outcome) = if may_create && call.is_missing().await? {
            (StatusCode::CREATED, create_by_apply(call, part, &config).await)
        } else {
            let outcome =
                update::update_object(call, part, true, FieldTracking::AlreadyTracked, |call, old| {
                    let mut new = managers::apply(call, part, Some(old), &config)?;
                    check_patched(call, PatchType::Apply, &mut new)?;
                    Ok(new)
                });
            (StatusCode::OK, outcome.await)
        };
        if !(may_create && update::lost_race(call, status, &outcome).await?) {
            return outcome?.respond(call, status);
        }
    }
}

/// Creates a missing object through server-side apply.
async fn create_by_apply(
    call: &mut ApiCall<'_>,
    part: Part,
    config: &Value,
) -> Result<create::WriteOutcome, ApiError> {
    let mut object = managers::apply(call, part, None, config)?;
    check_patched(call, PatchType::Apply, &mut object)?;
    create::check_no_uid(call, &object)?;
    call.warnings.extend(metadata::dedup_owners(&mut object));
    create::create_object(call, part, object, FieldTracking::AlreadyTracked).await
}
