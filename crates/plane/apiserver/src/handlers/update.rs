//! The update path that replace, patch and scale share.

use std::borrow::Cow;
use std::sync::Arc;

use builtin_kinds::{Generation, pod_subresources};
use builtin_kinds::{Preserved, Problems};
use bytes::Bytes;
use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::canonical;
use kube_http::validation::{decode_error_prefix, into_result, prune_and_default};
use machinery::ApiError;
use serde_json::{Value, json};
use storage_api::{Change, Error, Expect, Object, Write};

use super::create::{self, WriteOutcome};
use super::{
    ApiCall, Part, STRICT_ERROR_PREFIX, admit, managers, metadata, opaque_spec, unknown_field_messages,
};
use crate::registry::ServedResource;
use crate::{allocator, error, object};

pub(super) async fn replace(
    call: &mut ApiCall<'_>,
    part: Part,
    body: Bytes,
) -> Result<Response<Body>, ApiError> {
    let mut requested = call.decode(&body)?;
    drop(body);
    let name = call.info.name.clone();
    metadata::check_identity(&call.served, call.namespace(), &mut requested, Some(&name))?;
    check_body(call, &mut requested)?;
    let may_create =
        call.served.strategy.create_on_update && create::allows_create_on_update(&call.served, part);
    let has_revision = resource_version(&requested).is_some();
    loop {
        let (status, outcome) = if may_create && call.is_missing().await? {
            create::check_no_uid(call, &requested)?;
            let outcome = create::create_object(call, part, requested.clone(), FieldTracking::ByDifference);
            (StatusCode::CREATED, outcome.await)
        } else {
            let outcome = update_object(
                call,
                part,
                !has_revision,
                FieldTracking::ByDifference,
                |call, _| {
                    // Avoid the clone if this closure runs only once. That is the case for an update with a
                    // resourceVersion, which is not retried, unless webhook conversions have to be fetched.
                    Ok(if has_revision && !call.served.converts_by_webhook() {
                        requested.take()
                    } else {
                        requested.clone()
                    })
                },
            );
            (StatusCode::OK, outcome.await)
        };
        if !(may_create && !requested.is_null() && lost_race(call, status, &outcome).await?) {
            return outcome?.respond(call, status);
        }
    }
}

/// Returns whether a write failed because another client created or deleted the object at the same time. `status` is
/// the code that the write would have returned on success, which tells a create from an update.
///
/// The object is read again because the error alone is ambiguous. For example, a binding to a missing role fails with
/// the same 404 as a missing object.
pub(super) async fn lost_race(
    call: &ApiCall<'_>,
    status: StatusCode,
    outcome: &Result<WriteOutcome, ApiError>,
) -> Result<bool, ApiError> {
    let creates = status == StatusCode::CREATED;
    match outcome.as_ref().err().map(|error| error.code) {
        Some(409) if creates => Ok(!call.is_missing().await?),
        Some(404) if !creates => call.is_missing().await,
        Some(_) | None => Ok(false),
    }
}

/// Runs a read-modify-write of the requested object. With `retry`, conflicts are retried until the request's deadline,
/// as in Kubernetes.
pub(super) async fn update_object(
    call: &mut ApiCall<'_>,
    part: Part,
    retry: bool,
    tracking: FieldTracking,
    mut build_new: impl FnMut(&mut ApiCall<'_>, &Value) -> Result<Value, ApiError> + Send,
) -> Result<WriteOutcome, ApiError> {
    let served = call.served.clone();
    let name = call.info.name.clone();
    loop {
        let stored = call.read_existing().await?;
        let (mut old, spec) = match (tracking == FieldTracking::WithoutSpec)
            .then(|| opaque_spec::split(&stored))
            .flatten()
        {
            Some((old, spec)) => (old, Some(spec)),
            None => (object::parse(&served, &stored.json)?, None),
        };
        // Normalize objects that an earlier release stored.
        canonical::normalize_stored(&mut old);
        let mut new = loop {
            let mut updated = build_new(call, &old);
            if let (Ok(new), FieldTracking::ByDifference | FieldTracking::WithoutSpec) =
                (&mut updated, tracking)
            {
                managers::track_fields(call, part, Some(&old), new);
            }
            match (call.conversions.fetch_missed(served.view()).await, tracking) {
                (Ok(true), _) => {}
                // A failed conversion is an error only for an apply, which depends on field ownership. Other writes go
                // ahead, so that a finalizer can be removed while the conversion webhook is down.
                (Ok(false), _) | (Err(_), FieldTracking::ByDifference | FieldTracking::WithoutSpec) => {
                    break updated?;
                }
                (Err(error), FieldTracking::AlreadyTracked) => return Err(error::from_source(error)),
            }
        };
        check_preconditions(call, &new, &old)?;
        let is_noop = managers::is_unchanged(&new, &old);
        if is_noop {
            copy_field(&mut new["metadata"], &old["metadata"], "managedFields");
        }
        admit::mutate(call, Some(&old), &mut new).await?;
        metadata::drop_self_link(call, &mut new);
        call.warnings.extend(metadata::dedup_owners(&mut new));
        let problems = prepare_update(&served, part, &mut new, &old, call.server.env().now());
        call.server
            .check_write_privileges(&served, call.user, &call.info.name, Some(&old), &mut new)
            .await?;
        let allocation = allocator::allocate(call, &mut new, Some(&old)).await?;
        // Choose the fields to copy from the stored object, so that a lossy conversion cannot change them. A no-op
        // apply keeps both `spec` and `status`.
        let preserved: &[&str] =
            if is_noop && tracking == FieldTracking::AlreadyTracked && managers::is_unchanged(&new, &old) {
                &["spec", "status"]
            } else if part == Part::Status {
                &["spec"]
            } else {
                &["status"]
            };
        let storage_object = merge_with_stored(&served, &new, &stored, preserved);
        if let Some(storage_object) = &storage_object {
            new = from_storage(&served, storage_object.clone());
        }
        match validate(&served, part, &new, &old, problems) {
            Ok(warnings) => call.warnings.extend(warnings),
            Err(invalid) => return Err(admit::with_plugin_causes(call, Some(&old), &new, invalid).await),
        }
        add_warnings(call, part, &new, Some(&old));
        admit::validate(call, Some(&old), &new).await?;
        if managers::is_unchanged(&new, &old)
            && storage_object
                .as_ref()
                .is_none_or(|storage_object| has_same_content(storage_object, &stored))
            && !crate::crds::is_outdated(&stored)
            && !is_ready_for_removal(&served, &new)
        {
            return Ok(WriteOutcome::Stored(stored));
        }
        match store_or_remove(call, &stored, new, storage_object, spec, allocation).await {
            Err(Error::Conflict { .. }) if retry => {}
            Err(error) => return Err(error::for_object(&served, &name, error)),
            Ok(outcome) => return Ok(outcome),
        }
    }
}

/// How a write updates `managedFields`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldTracking {
    /// Changed fields are assigned to the request's manager.
    ByDifference,
    /// Like `ByDifference`, for a patch that may treat the spec as [opaque](opaque_spec).
    WithoutSpec,
    /// Server-side apply has already updated `managedFields`.
    AlreadyTracked,
}

/// Stores a new version, or removes the object if nothing blocks its deletion any longer.
async fn store_or_remove(
    call: &ApiCall<'_>,
    stored: &Arc<Object>,
    mut new: Value,
    merged: Option<Value>,
    opaque_spec: Option<&str>,
    allocation: Option<allocator::Allocation>,
) -> Result<WriteOutcome, Error> {
    let served = &call.served;
    let should_remove = is_ready_for_removal(served, &new);
    if call.options.dry_run {
        return call.dry_run(new).await.map(WriteOutcome::Unstored);
    }
    let write = Write {
        key: stored.key.clone(),
        expect: Expect::Revision(stored.revision),
        change: if should_remove {
            Change::Delete
        } else if let Some(spec) = opaque_spec {
            Change::Put(opaque_spec::draft(served, new.take(), spec))
        } else {
            let storage_object = merged.map_or_else(|| to_storage(served, &new), Cow::Owned);
            Change::Put(object::draft(served, &storage_object))
        },
    };
    let written = call.write_allocated(write, allocation).await?;
    Ok(if should_remove {
        WriteOutcome::Unstored(new)
    } else {
        WriteOutcome::Stored(written)
    })
}

/// Returns whether converting to and from this API version can lose data. That is true of an older version that keeps
/// parts of the spec and status in annotations, such as `autoscaling/v1`.
pub(super) fn is_lossy(served: &ServedResource) -> bool {
    served.strategy.convert.is_some() && served.has_status && served.api_version != served.storage_version
}

/// Converts `new` to the storage version, and copies the `preserved` fields into it from the stored object, so that a
/// lossy conversion cannot change them. Returns `None` if the request's version is not lossy.
pub(super) fn merge_with_stored(
    served: &ServedResource,
    new: &Value,
    stored: &Object,
    preserved: &[&str],
) -> Option<Value> {
    let mut storage_object = is_lossy(served).then(|| to_storage(served, new).into_owned())?;
    let stored = serde_json::from_slice(&stored.json).ok()?;
    for field in preserved {
        copy_field(&mut storage_object, &stored, field);
    }
    Some(storage_object)
}

/// Whether an object in the storage version has the same spec and status as the stored one.
fn has_same_content(storage_object: &Value, stored: &Object) -> bool {
    serde_json::from_slice::<Value>(&stored.json).is_ok_and(|stored| {
        storage_object["spec"] == stored["spec"] && storage_object["status"] == stored["status"]
    })
}

/// Whether an object is being deleted, and neither a finalizer nor a grace period blocks it.
fn is_ready_for_removal(served: &ServedResource, object: &Value) -> bool {
    let metadata = &object["metadata"];
    !metadata["deletionTimestamp"].is_null()
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !metadata::is_deletion_blocked(served, object)
}

fn check_preconditions(call: &ApiCall<'_>, new: &Value, old: &Value) -> Result<(), ApiError> {
    let (served, name) = (&call.served, &call.info.name);
    let text =
        |object: &Value, field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    let (requested, current) = (text(new, "uid"), text(old, "uid"));
    // In a patch, a different UID is an attempted change, not a precondition.
    if !requested.is_empty() && requested != current && call.info.verb != "patch" {
        return Err(ApiError::conflict(
            &served.group,
            &served.plural,
            name,
            &format!("Precondition failed: UID in precondition: {requested}, UID in object meta: {current}"),
        ));
    }
    match resource_version(new) {
        Some(requested) if Some(requested) != resource_version(old) => Err(ApiError::conflict(
            &served.group,
            &served.plural,
            name,
            error::CONFLICT_MESSAGE,
        )),
        None if !served.strategy.unconditional_update => {
            let mut problems = Problems::default();
            problems.invalid(
                "metadata.resourceVersion",
                &json!(0),
                "must be specified for an update",
            );
            Err(ApiError::invalid(
                &served.group,
                &served.plural,
                name,
                problems.into_causes(),
            ))
        }
        Some(_) | None => Ok(()),
    }
}

/// An object's resourceVersion, if set.
pub(super) fn resource_version(object: &Value) -> Option<&str> {
    object["metadata"]["resourceVersion"]
        .as_str()
        .filter(|revision| !matches!(*revision, "" | "0"))
}

/// Like [`check_schema`], for a complete request body.
pub(super) fn check_body(call: &mut ApiCall<'_>, object: &mut Value) -> Result<(), ApiError> {
    check_schema(call, object).map_err(|error| field_decode_error(&call.served, error))?;
    call.warnings.extend(metadata::dedup_owners(object));
    Ok(())
}

/// Prefixes a strict decoding error with the kind that failed to decode. Other errors are unchanged.
pub(super) fn field_decode_error(served: &ServedResource, mut error: ApiError) -> ApiError {
    if error.message.starts_with(STRICT_ERROR_PREFIX) {
        error.message = format!("{}: {}", decode_error_prefix(served), error.message);
    }
    error
}

/// Prunes unknown fields, and applies the schema's and the kind's defaults.
pub(super) fn check_schema(call: &mut ApiCall<'_>, object: &mut Value) -> Result<(), ApiError> {
    let unknown = prune_and_default(&call.served, object)?;
    call.report_field_problems(unknown_field_messages(unknown))
}

/// Copies the fields that this request may not change from the old version, and reports forbidden changes.
pub(super) fn prepare_update(
    served: &ServedResource,
    part: Part,
    new: &mut Value,
    old: &Value,
    now: jiff::Timestamp,
) -> Problems {
    match part {
        Part::Main => {
            for field in served.strategy.resets.iter().filter(|_| served.has_status) {
                copy_field(new, old, field);
            }
        }
        Part::Status => {
            let status = new.get_mut("status").map(Value::take);
            let metadata = take_metadata(new, old, served.strategy.status_preserves);
            *new = without_fields(old, &["status", "metadata"]);
            set_or_remove(new, "metadata", Some(metadata));
            // A null status left by an apply is kept for schema validation.
            if let Some(status) = status {
                new["status"] = status;
            }
        }
        Part::Finalize => {
            let finalizers = new["spec"].get("finalizers").cloned();
            let status = old.get("status").cloned();
            set_or_remove(new, "status", status);
            let mut spec = old["spec"].clone();
            set_or_remove(&mut spec, "finalizers", finalizers);
            set_or_remove(new, "spec", Some(spec));
        }
        Part::Approval => builtin_kinds::certificates::prepare_approval(new, old, now),
        Part::EphemeralContainers | Part::Resize => {
            let metadata = take_metadata(new, old, Preserved::DEFAULT);
            *new = if part == Part::Resize {
                pod_subresources::with_resources(new, old)
            } else {
                pod_subresources::with_ephemeral(new, old)
            };
            set_or_remove(new, "metadata", Some(metadata));
        }
    }
    let mut problems = Problems::default();
    metadata::keep_system_fields(new, old, &mut problems);
    if part == Part::Main
        && let Some(update) = served.strategy.update
    {
        update(new, old);
    }
    if part == Part::Status
        && let Some(update) = served.strategy.update_status
    {
        update(new, old, now);
    }
    if served.custom.is_none() {
        canonical::normalize_stored(new);
    }
    if matches!(part, Part::Main | Part::EphemeralContainers | Part::Resize) {
        let changed = match served.strategy.generation {
            Generation::None => false,
            Generation::Spec | Generation::SpecFromZero => new.get("spec") != old.get("spec"),
            Generation::Content => content_differs(served, new, old),
            Generation::When(differs) => differs(new, old),
        };
        if changed {
            let generation = old["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            new["metadata"]["generation"] = json!(generation);
        }
    }
    problems
}

/// Extracts the metadata sent to a subresource, restoring the fields that the subresource cannot change.
fn take_metadata(new: &mut Value, old: &Value, preserved: Preserved) -> Value {
    let mut sent = new.get_mut("metadata").map(Value::take).unwrap_or_default();
    match preserved {
        Preserved::Fields(fields) => {
            for field in fields {
                copy_field(&mut sent, &old["metadata"], field);
            }
            sent
        }
        Preserved::All => {
            let mut metadata = without_fields(&old["metadata"], &["managedFields"]);
            set_or_remove(
                &mut metadata,
                "managedFields",
                sent.get_mut("managedFields").map(Value::take),
            );
            metadata
        }
    }
}

fn content_differs(served: &ServedResource, new: &Value, old: &Value) -> bool {
    let has_status = served.has_status || served.custom.is_none();
    let is_content = |field: &str| field != "metadata" && !(has_status && field == "status");
    let content = |object| sorted_fields(object).filter(|(field, _)| is_content(field));
    content(new).ne(content(old))
}

/// An object's fields, in the order of their names.
pub(super) fn sorted_fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// A copy of an object without some of its fields.
fn without_fields(object: &Value, without: &[&str]) -> Value {
    sorted_fields(object)
        .filter(|(field, _)| !without.contains(&field.as_str()))
        .map(|(field, value)| (field.clone(), value.clone()))
        .collect()
}

pub(super) fn copy_field(to: &mut Value, from: &Value, field: &str) {
    let value = from.get(field).cloned();
    set_or_remove(to, field, value);
}

fn set_or_remove(object: &mut Value, field: &str, value: Option<Value>) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    match value {
        None | Some(Value::Null) => {
            map.remove(field);
        }
        Some(value) => {
            map.insert(field.to_owned(), value);
        }
    }
}

/// Validates a new version against its kind's rules, and adds their warnings.
pub(super) fn validate(
    served: &ServedResource,
    part: Part,
    new: &Value,
    old: &Value,
    mut problems: Problems,
) -> Result<Vec<String>, ApiError> {
    problems.check(new, Some(old), |object| {
        kube_http::validation::metadata::validate(served, part, object.at("metadata"))
    });
    kube_http::validation::custom::validate(served, part, new, Some(old), &mut problems);
    let rules: [Option<builtin_kinds::Rule>; 2] = match part {
        Part::Main => [served.strategy.validate, served.strategy.validate_update],
        Part::EphemeralContainers => [Some(pod_subresources::validate_ephemeral), None],
        Part::Resize => [Some(pod_subresources::validate_resize), None],
        Part::Finalize => [served.strategy.validate, None],
        Part::Status => [served.strategy.validate_status, None],
        Part::Approval => [Some(builtin_kinds::certificates::validate_approval), None],
    };
    for rule in rules.into_iter().flatten() {
        problems.check(new, Some(old), rule);
    }
    let warnings = problems.take_warnings();
    into_result(served, new, problems).map(|()| warnings)
}

/// Adds the warnings for a valid object, without duplicates across retries.
pub(super) fn add_warnings(call: &mut ApiCall<'_>, part: Part, object: &Value, old: Option<&Value>) {
    let rule = match part {
        Part::Main => call.served.strategy.warn,
        Part::Status => call.served.strategy.warn_status,
        Part::Finalize | Part::Approval | Part::EphemeralContainers | Part::Resize => None,
    };
    let Some(rule) = rule else { return };
    let mut problems = Problems::default();
    problems.check(object, old, rule);
    for warning in problems.take_warnings() {
        if !call.warnings.contains(&warning) {
            call.warnings.push(warning);
        }
    }
}

/// Converts an object from the storage version to the requested one.
pub(super) fn from_storage(served: &ServedResource, mut object: Value) -> Value {
    if let Some(convert) = served.strategy.convert {
        convert(&mut object, &served.api_version);
    }
    object
}

/// Converts an object to the storage version.
pub(super) fn to_storage<'a>(served: &ServedResource, object: &'a Value) -> Cow<'a, Value> {
    match served.strategy.convert {
        Some(convert) if served.api_version != served.storage_version => {
            let mut object = object.clone();
            convert(&mut object, &served.storage_version);
            Cow::Owned(object)
        }
        _ => Cow::Borrowed(object),
    }
}
