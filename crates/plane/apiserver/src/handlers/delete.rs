//! Deletes objects, immediately or after finalizers and grace periods.

use std::borrow::Cow;
use std::sync::Arc;

use builtin_kinds::{Dependents, Strategy};
use bytes::Bytes;
use http::{Response, StatusCode, header};
use jiff::{SignedDuration, Timestamp};
use kube_http::body::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::options::{DeleteOptions, ListOptions, Propagation};
use machinery::ApiError;
use machinery::json::items;
use serde_json::{Value, json};
use storage_api::{Change, Error, Expect, Object, Write};

use super::list::{self, PageResult};
use super::{ApiCall, admit, metadata, present, update};
use crate::selection::Selection;
use crate::{error, object};

/// The finalizer that keeps an object until its dependents are deleted.
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
/// The finalizer that keeps an object until its dependents are orphaned.
const ORPHAN_FINALIZER: &str = "orphan";

/// Reads `DeleteOptions` from the body, or from the query if there is no body.
fn parse_options(call: &ApiCall<'_>, body: &Bytes) -> Result<DeleteOptions, ApiError> {
    if body.is_empty() {
        return DeleteOptions::from_query(call.query);
    }
    let format = BodyFormat::from_content_type(call.header(header::CONTENT_TYPE))?;
    DeleteOptions::from_body(&decode::decode(format, body)?.0)
}

/// The outcome of a delete.
pub(super) enum DeleteOutcome {
    /// The object was removed, or would be in a dry run. Holds its last version.
    Removed(Arc<Object>),
    /// The object is waiting for finalizers or its grace period.
    Terminating(Arc<Object>),
    /// The object would be terminating (dry run).
    DryRun(Value),
}

pub(super) async fn delete(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let options = parse_options(call, &body)?;
    let name = call.info.name.clone();
    let terminating_status = if options.orphan_dependents == Some(false) {
        StatusCode::ACCEPTED
    } else {
        StatusCode::OK
    };
    match delete_object(call, &name, &options).await? {
        DeleteOutcome::Removed(object) if call.served.strategy.returns_deleted => {
            present::stored_response(call, StatusCode::OK, &object)
        }
        DeleteOutcome::Removed(object) => present::deleted_response(call, &name, object.metadata.uid()),
        DeleteOutcome::Terminating(object) => present::stored_response(call, terminating_status, &object),
        DeleteOutcome::DryRun(object) => present::unstored_response(call, StatusCode::OK, object),
    }
}

/// Handles `deletecollection`, and responds with the selected objects.
pub(super) async fn collection(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let requested = ListOptions::from_query(false, call.query)?;
    let selection = Selection::new(&call.served, &requested)?;
    let options = parse_options(call, &body)?;
    let (page, meta) = match list::read_page(call, &requested, &selection).await? {
        PageResult::Page(page, meta) => (page, meta),
        PageResult::Expired(response) => return Ok(response),
    };
    for object in &page.objects {
        match delete_object(call, &object.key.name, &options).await {
            Ok(_) => {}
            Err(error) if error.code == 404 => {}
            Err(error) => return Err(error),
        }
    }
    present::list(call, page.objects, &meta).await
}

pub(super) async fn delete_object(
    call: &mut ApiCall<'_>,
    name: &str,
    options: &DeleteOptions,
) -> Result<DeleteOutcome, ApiError> {
    let served = &call.served.clone();
    if let Some(why) = served
        .strategy
        .undeletable
        .and_then(|reason_for| reason_for(name))
    {
        return Err(crate::authz::forbidden(&served.group, &served.plural, name, why));
    }
    let key = call.key_of(name);
    loop {
        let stored = call
            .source()
            .get(&key)
            .await
            .map_err(error::from_source)?
            .ok_or_else(|| call.not_found(name))?;
        check_preconditions(call, name, &stored, options)?;
        admit::delete(call, &stored, options).await?;
        let (mut marked, mut stays_terminating) = (None, false);
        let is_graceful = served.strategy.grace_period.is_some();
        // The first delete of a namespace only marks it as terminating, even if it has no finalizers.
        let is_first_namespace_delete = served.storage.as_str() == "namespaces" && !stored.metadata.deleting;
        if served.storage.as_str() == crate::crds::CRDS && !stored.metadata.deleting {
            let crd = marked.insert(object::parse(served, &stored.json)?);
            builtin_kinds::crd::begin_deletion(crd, &call.now());
            stays_terminating = true;
        } else if is_graceful
            || is_first_namespace_delete
            || may_have_finalizers(served.strategy, &stored, options)
        {
            let object = object::parse(served, &stored.json)?;
            let now = call.server.env().now();
            let Some(deadline) =
                GraceDeadline::for_delete(served.strategy, &object, options.grace_period_seconds, now)
            else {
                return Ok(DeleteOutcome::Terminating(stored));
            };
            let terminating = mark_deleted(call, &object, options, deadline);
            stays_terminating = is_first_namespace_delete
                || deadline.seconds > 0
                || metadata::is_deletion_blocked(served, &terminating);
            // Mark a pod as terminating even if it can be removed at once, so that watchers see that state before the
            // deletion.
            let emit_terminating = is_graceful
                && (!stored.metadata.deleting
                    || object["metadata"]["deletionGracePeriodSeconds"].as_i64() > Some(0));
            marked = Some(terminating)
                .filter(|terminating| (stays_terminating || emit_terminating) && *terminating != object);
        }
        if let Some(marked) = marked.take_if(|_| options.dry_run) {
            return Ok(DeleteOutcome::DryRun(marked));
        }
        if stays_terminating && marked.is_none() {
            return Ok(DeleteOutcome::Terminating(stored));
        }
        if options.dry_run {
            return Ok(DeleteOutcome::Removed(stored));
        }
        let is_marking = marked.is_some();
        let change = match marked {
            Some(marked) => {
                let storage_object = update::merge_with_stored(served, &marked, &stored, &["spec", "status"])
                    .map_or_else(|| update::to_storage(served, &marked), Cow::Owned);
                Change::Put(object::draft(served, &storage_object))
            }
            None => Change::Delete,
        };
        let write = Write {
            key: key.clone(),
            expect: Expect::Revision(stored.revision),
            change,
        };
        match call.write(write).await {
            Ok(object) if stays_terminating => return Ok(DeleteOutcome::Terminating(object)),
            Ok(object) if is_marking => return finish_deletion(call, object).await,
            Ok(object) => return Ok(DeleteOutcome::Removed(object)),
            Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error::for_object(served, name, error)),
        }
    }
}

/// Removes an object that was just marked as terminating and has no finalizers or grace period. A conflict counts as
/// success, because any concurrent write to such an object removes it. If the request is interrupted before this step,
/// the garbage collector removes the object.
async fn finish_deletion(call: &ApiCall<'_>, marked: Arc<Object>) -> Result<DeleteOutcome, ApiError> {
    let write = Write {
        key: marked.key.clone(),
        expect: Expect::Revision(marked.revision),
        change: Change::Delete,
    };
    match call.write(write).await {
        Ok(object) => Ok(DeleteOutcome::Removed(object)),
        Err(Error::Conflict { .. } | Error::NotFound(_)) => Ok(DeleteOutcome::Removed(marked)),
        Err(error) => Err(error::for_object(&call.served, &marked.key.name, error)),
    }
}

/// Whether an object must be parsed to check for finalizers. Most objects have none.
fn may_have_finalizers(strategy: &Strategy, stored: &Object, options: &DeleteOptions) -> bool {
    let adds_finalizer = match options.propagation {
        Some(Propagation::Foreground | Propagation::Orphan) => true,
        Some(Propagation::Background) => false,
        None => strategy.dependents == Dependents::Orphaned,
    };
    adds_finalizer || memchr::memmem::find(&stored.json, b"\"finalizers\":").is_some()
}

/// Returns 409 if the object fails the delete's preconditions.
pub(super) fn check_preconditions(
    call: &ApiCall<'_>,
    name: &str,
    stored: &Object,
    options: &DeleteOptions,
) -> Result<(), ApiError> {
    let conflict = |why: String| {
        Err(ApiError::conflict(
            &call.served.group,
            &call.served.kind,
            name,
            &why,
        ))
    };
    if let Some(uid) = &options.uid
        && *uid != stored.metadata.uid()
    {
        return conflict(format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been \
             deleted and then recreated",
            stored.metadata.uid()
        ));
    }
    if let Some(revision) = &options.revision
        && *revision != stored.revision.to_string()
    {
        return conflict(format!(
            "the ResourceVersion in the precondition ({revision}) does not match the ResourceVersion in record ({}). \
             The object might have been modified",
            stored.revision
        ));
    }
    Ok(())
}

/// Returns the object marked as terminating.
fn mark_deleted(
    call: &ApiCall<'_>,
    object: &Value,
    options: &DeleteOptions,
    deadline: GraceDeadline,
) -> Value {
    let mut marked = object.clone();
    // Further deletes do not change a terminating namespace.
    if call.served.storage.as_str() == "namespaces"
        && object["metadata"]["deletionTimestamp"].is_string()
        && object["spec"]["finalizers"][0].is_string()
    {
        return marked;
    }
    let finalizers: Vec<String> = items(&object["metadata"]["finalizers"])
        .filter_map(|finalizer| finalizer.as_str().map(str::to_owned))
        .collect();
    let propagation = match call.served.strategy.dependents {
        Dependents::None => Some(Propagation::Background),
        // `orphanDependents: false` means background deletion, except for a namespace's first delete.
        Dependents::Deleted
            if options.orphan_dependents == Some(false)
                && call.served.storage.as_str() == "namespaces"
                && object["metadata"]["deletionTimestamp"].is_null() =>
        {
            Some(Propagation::Foreground)
        }
        Dependents::Orphaned
            if !finalizers
                .iter()
                .any(|name| name == FOREGROUND_FINALIZER || name == ORPHAN_FINALIZER) =>
        {
            options.propagation.or(Some(Propagation::Orphan))
        }
        Dependents::Orphaned | Dependents::Deleted => options.propagation,
    };
    let mut new_finalizers: Vec<String> = match propagation {
        None => finalizers.clone(),
        Some(_) => finalizers
            .iter()
            .filter(|finalizer| *finalizer != FOREGROUND_FINALIZER && *finalizer != ORPHAN_FINALIZER)
            .cloned()
            .collect(),
    };
    match propagation {
        Some(Propagation::Foreground) => new_finalizers.push(FOREGROUND_FINALIZER.to_owned()),
        Some(Propagation::Orphan) => new_finalizers.push(ORPHAN_FINALIZER.to_owned()),
        Some(Propagation::Background) | None => {}
    }
    let Some(metadata) = marked["metadata"].as_object_mut() else {
        return marked;
    };
    if new_finalizers.is_empty() {
        metadata.remove("finalizers");
    } else if new_finalizers.len() != finalizers.len()
        || new_finalizers
            .last()
            .is_some_and(|last| !finalizers.contains(last))
    {
        metadata.insert("finalizers".to_owned(), json!(new_finalizers));
    }
    if call.served.storage.as_str() != "namespaces" {
        metadata.insert("deletionGracePeriodSeconds".to_owned(), json!(deadline.seconds));
    }
    let at = Value::from(super::timestamp(deadline.at));
    if metadata.insert("deletionTimestamp".to_owned(), at).is_none() {
        if call.served.storage.as_str() != "namespaces"
            && let Some(generation) = metadata.get("generation").and_then(Value::as_i64)
        {
            metadata.insert("generation".to_owned(), json!(generation + 1));
        }
        if call.served.group.is_empty() && call.served.plural == "namespaces" {
            marked["status"]["phase"] = Value::from("Terminating");
        }
    }
    marked
}

/// An object's deletion timestamp and grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GraceDeadline {
    at: Timestamp,
    seconds: i64,
}

impl GraceDeadline {
    /// Computes the deletion deadline for a delete with the `requested` grace period. Returns `None` if the object is
    /// already within a grace period and the request does not shorten it.
    fn for_delete(
        strategy: &Strategy,
        object: &Value,
        requested: Option<i64>,
        now: Timestamp,
    ) -> Option<Self> {
        let requested = requested.map(|seconds| if seconds < 0 { 1 } else { seconds });
        let after = |time: Timestamp, seconds| {
            time.saturating_add(SignedDuration::from_secs(seconds))
                .unwrap_or(time)
        };
        let metadata = &object["metadata"];
        let Some(at) = metadata["deletionTimestamp"]
            .as_str()
            .and_then(|at| at.parse().ok())
        else {
            let seconds = strategy
                .grace_period
                .map_or(0, |period| period(object, requested));
            return Some(Self {
                at: after(now, seconds),
                seconds,
            });
        };
        let current_grace = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
        if current_grace == 0 {
            return Some(Self { at, seconds: 0 });
        }
        let seconds = requested.filter(|seconds| *seconds < current_grace)?;
        let at = after(at, seconds - current_grace);
        Some(if at < now {
            Self {
                at: now,
                seconds: seconds.min(1),
            }
        } else {
            Self { at, seconds }
        })
    }
}
