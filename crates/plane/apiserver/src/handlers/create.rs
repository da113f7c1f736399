//! The create handler.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::validation::{prepare_create, validate_create};
use machinery::{ApiError, Reason, meta};
use serde_json::Value;
use storage_api::{Change, Error, Expect, Key, Object, Write};

use super::update::FieldTracking;
use super::{ApiCall, Part, admit, managers, metadata, present, update};
use crate::authz::{Attributes, forbidden, require};
use crate::registry::ServedResource;
use crate::{allocator, error, object};

/// The maximum number of attempts to generate a unique name.
const NAME_ATTEMPTS: u32 = 8;
/// `generateName` is truncated to this length.
const MAX_GENERATED_PREFIX: usize = 58;

pub(super) async fn create(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let mut object = call.decode(&body)?;
    drop(body);
    metadata::check_identity(&call.served, call.namespace(), &mut object, None)?;
    update::check_body(call, &mut object)?;
    metadata::wipe_system_fields(&mut object);
    let outcome = create_object(call, Part::Main, object, FieldTracking::ByDifference).await?;
    outcome.respond(call, StatusCode::CREATED)
}

pub(super) enum WriteOutcome {
    Stored(Arc<Object>),
    /// The object is not stored: this was a dry run, or it was removed.
    Unstored(Value),
}

impl WriteOutcome {
    /// Converts the outcome to a response.
    pub(super) fn respond(self, call: &ApiCall<'_>, status: StatusCode) -> Result<Response<Body>, ApiError> {
        match self {
            Self::Stored(object) => present::stored_response(call, status, &object),
            Self::Unstored(value) => present::unstored_response(call, status, value),
        }
    }
}

/// Creates an object that is admitted and has its defaults.
pub(super) async fn create_object(
    call: &mut ApiCall<'_>,
    part: Part,
    mut object: Value,
    tracking: FieldTracking,
) -> Result<WriteOutcome, ApiError> {
    let served = call.served.clone();
    authorize_create(call).await?;
    let text =
        |object: &Value, field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    check_crd_active(call, &object)?;

    // Track fields first: those set by admission or the server have no manager.
    if tracking == FieldTracking::ByDifference {
        managers::track_fields(call, part, None, &mut object);
    }
    admit::mutate(call, None, &mut object).await?;
    metadata::drop_self_link(call, &mut object);
    let adds_default_on_read = served
        .strategy
        .adds_default_on_read
        .is_some_and(|applies_to| applies_to(&object));
    let prefix = text(&object, "generateName");
    let is_name_generated = text(&object, "name").is_empty() && !prefix.is_empty();
    // Each generated name starts from a fresh copy, because the kind's rules may depend on the name.
    let unnamed_object = is_name_generated.then(|| object.clone());
    for attempt in 1.. {
        if let Some(unnamed_object) = &unnamed_object {
            object = unnamed_object.clone();
            let base: String = prefix.chars().take(MAX_GENERATED_PREFIX).collect();
            let suffix = call.server.env().suffix(5);
            object["metadata"]["name"] = Value::from(format!("{base}{suffix}"));
            if let Some(default) = served.strategy.default {
                default(&mut object);
            }
        }
        prepare_create(&served, call.now(), call.server.env().uuid(), &mut object);
        // New objects of `uid_labelled_resources` get a label with their UID as the key and their kind as the value.
        if call
            .server
            .config
            .uid_labelled_resources
            .contains(&served.storage.as_str())
        {
            let uid = text(&object, "uid");
            meta::set_label(&mut object, &uid, &served.kind);
        }
        call.server
            .check_write_privileges(&served, call.user, &call.info.name, None, &mut object)
            .await?;
        let allocation = allocator::allocate(call, &mut object, None).await?;
        if let Err(invalid) = validate_create(&served, &object) {
            return Err(admit::with_plugin_causes(call, None, &object, invalid).await);
        }
        update::add_warnings(call, Part::Main, &object, None);
        admit::validate(call, None, &object).await?;
        check_crd_active(call, &object)?;
        let name = text(&object, "name");
        let key = Key::new(&served.storage, call.namespace(), &name);
        if call.options.dry_run {
            return dry_run_create(call, &name, object).await;
        }
        if call.info.verb == "create" && update::resource_version(&object).is_some() {
            return Err(ApiError::new(
                Reason::Unknown,
                "resourceVersion should not be set on objects to be created",
            ));
        }
        let mut draft = object::draft(&served, &update::to_storage(&served, &object));
        if adds_default_on_read {
            crate::crds::mark_outdated(&mut draft);
        }
        let write = Write {
            key,
            expect: Expect::Absent,
            change: Change::Put(draft),
        };
        let error = match call.write_allocated(write, allocation).await {
            Ok(stored) => return Ok(WriteOutcome::Stored(stored)),
            Err(error) => error,
        };
        let is_name_taken = is_name_generated && matches!(error, Error::AlreadyExists(_));
        if !is_name_taken {
            return Err(error::for_object(&served, &name, error));
        }
        if attempt >= NAME_ATTEMPTS {
            let mut error = ApiError::already_exists(&served.group, &served.plural, &name);
            error.message = format!(
                "{}, the server was not able to generate a unique name for the object",
                error.message
            );
            return Err(error);
        }
    }
    Err(ApiError::internal("cannot generate a name"))
}

/// Rejects the create of a custom resource if its CRD is terminating or gone. The CRD may have been deleted while the
/// request waited for its body or for a webhook. The object would then be left behind, and reappear under a later CRD
/// of the same name.
fn check_crd_active(call: &ApiCall<'_>, object: &Value) -> Result<(), ApiError> {
    let served = &call.served;
    let Some(custom) = &served.custom else {
        return Ok(());
    };
    let snapshot = call.server.registry.snapshot();
    let current = snapshot
        .find(&served.group, &served.version, &served.plural)
        .and_then(|current| current.custom.as_ref())
        .filter(|current| current.uid == custom.uid)
        .ok_or_else(error::no_such_path)?;
    if current.terminating {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(forbidden(&served.group, &served.plural, meta::name(object), why));
    }
    Ok(())
}

/// Whether an update of this resource or subresource can create a missing object.
pub(super) fn allows_create_on_update(served: &ServedResource, part: Part) -> bool {
    part == Part::Main || part == Part::Status && served.strategy.create_on_status_update
}

/// 409 for an update or an apply that names the UID of an object that does not exist.
pub(super) fn check_no_uid(call: &ApiCall<'_>, object: &Value) -> Result<(), ApiError> {
    let Some(uid) = object["metadata"]["uid"].as_str() else {
        return Ok(());
    };
    let why =
        format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
    Err(ApiError::conflict(
        &call.served.group,
        &call.served.plural,
        &call.info.name,
        &why,
    ))
}

/// An update or apply that creates an object also needs the `create` permission.
async fn authorize_create(call: &ApiCall<'_>) -> Result<(), ApiError> {
    if call.info.verb == "create" {
        return Ok(());
    }
    let (served, info) = (&call.served, call.info);
    let attributes = Attributes::resource(
        "create",
        &served.group,
        &served.plural,
        &info.namespace,
        &info.name,
    );
    require(call.server.auth.authorizer(), call.user, &attributes).await
}

async fn dry_run_create(call: &ApiCall<'_>, name: &str, object: Value) -> Result<WriteOutcome, ApiError> {
    let existing = call.server.config.source.get(&call.key_of(name)).await;
    if existing.map_err(error::from_source)?.is_some() {
        return Err(ApiError::already_exists(
            &call.served.group,
            &call.served.plural,
            name,
        ));
    }
    call.dry_run(object)
        .await
        .map(WriteOutcome::Unstored)
        .map_err(error::from_source)
}
