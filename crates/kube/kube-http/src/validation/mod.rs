//! Defaulting and validation of a single object, without requests, admission or other objects.

pub mod custom;
pub mod metadata;

use builtin_kinds::Problems;
use machinery::ApiError;
use serde_json::{Value, json};

use crate::canonical;
use crate::resource::Descriptor;

/// The part of an object that a write changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// Everything except a status that has its own subresource.
    Main,
    Status,
    /// A namespace's finalizers.
    Finalize,
    /// A CertificateSigningRequest's approval.
    Approval,
    EphemeralContainers,
    /// A pod's container resources.
    Resize,
}

/// Prunes, normalizes and defaults an object. Returns the unknown fields that were pruned.
pub fn prune_and_default(descriptor: &Descriptor, object: &mut Value) -> Result<Vec<String>, ApiError> {
    let mut unknown = Vec::new();
    if let Some(schema) = &descriptor.schema {
        unknown = schema.get().prune(object);
        if descriptor.custom.is_some() {
            custom::normalize_embedded(schema.get(), object).map_err(|why| {
                ApiError::bad_request(format!("{}: {why}", decode_error_prefix(descriptor)))
            })?;
            if !schema.get().fill_defaults(object) {
                let message = "Request entity too large: the defaults of its schema add more than 3 MiB";
                return Err(ApiError::new(machinery::Reason::RequestEntityTooLarge, message));
            }
        }
    }
    let mut preserved_empty_lists = descriptor.strategy.empty_lists.to_vec();
    preserved_empty_lists.retain(|(parent, name)| {
        object
            .pointer(parent)
            .is_some_and(|parent| parent[name] == json!([]))
    });
    canonical::normalize(object)
        .map_err(|error| ApiError::bad_request(format!("{}: {error}", decode_error_prefix(descriptor))))?;
    for (parent, name) in preserved_empty_lists {
        if let Some(parent) = object.pointer_mut(parent) {
            builtin_kinds::set_field(parent, name, json!([]));
        }
    }
    if let Some(default) = descriptor.strategy.default {
        default(object);
    }
    Ok(unknown)
}

/// Sets the server-owned fields of a new object.
pub fn prepare_create(descriptor: &Descriptor, now: String, uid: String, object: &mut Value) {
    if descriptor.has_status
        && !descriptor.strategy.create_keeps_status
        && let Some(map) = object.as_object_mut()
    {
        map.remove("status");
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.insert("uid".to_owned(), Value::from(uid));
        metadata.insert("creationTimestamp".to_owned(), Value::from(now));
        if descriptor.strategy.generation.starts_at_one() {
            metadata.insert("generation".to_owned(), json!(1));
        }
    }
    if let Some(create) = descriptor.strategy.create {
        create(object);
    }
    if descriptor.custom.is_none() {
        canonical::normalize_stored(object);
    }
}

pub fn validate_create(descriptor: &Descriptor, object: &Value) -> Result<(), ApiError> {
    let (mut problems, mut rule) = (Problems::default(), descriptor.strategy.validate);
    if let Some(rule) = rule.take_if(|_| metadata::is_checked_last(descriptor)) {
        problems.check(object, None, rule);
        into_result(descriptor, object, std::mem::take(&mut problems))?;
    }
    problems.check(object, None, |object| {
        metadata::validate(descriptor, Part::Main, object.at("metadata"))
    });
    custom::validate(descriptor, Part::Main, object, None, &mut problems);
    if let Some(rule) = rule {
        problems.check(object, None, rule);
    }
    into_result(descriptor, object, problems)
}

/// Returns a 422 if there are problems.
pub fn into_result(descriptor: &Descriptor, object: &Value, problems: Problems) -> Result<(), ApiError> {
    let mut causes = problems.into_causes();
    if causes.is_empty() {
        return Ok(());
    }
    // Keep the response from being many times larger than a hostile body.
    if let Some(more) = causes.len().checked_sub(CAUSES_LIMIT).filter(|more| *more > 0) {
        causes.truncate(CAUSES_LIMIT);
        causes.push(machinery::Cause {
            reason: "FieldValueInvalid".to_owned(),
            message: format!("and {more} more"),
            field: "…".to_owned(),
        });
    }
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    Err(ApiError::invalid(
        &descriptor.group,
        &descriptor.kind,
        name,
        causes,
    ))
}

/// The maximum number of causes reported for one object.
const CAUSES_LIMIT: usize = 100;

/// Returns the message prefix for a body that cannot be decoded as its kind.
pub fn decode_error_prefix(descriptor: &Descriptor) -> String {
    format!(
        "{kind} in version \"{}\" cannot be handled as a {kind}",
        descriptor.version,
        kind = descriptor.kind
    )
}

/// Validates an object as on create and returns the warnings.
pub(crate) fn validate(descriptor: &Descriptor, mut object: Value) -> Result<Vec<String>, ApiError> {
    metadata::check_depth(&object)?;
    prune_and_default(descriptor, &mut object)?;
    let (now, uid) = ("1970-01-01T00:00:00Z", "00000000-0000-4000-8000-000000000000");
    prepare_create(descriptor, now.to_owned(), uid.to_owned(), &mut object);
    let mut problems = Problems::default();
    if descriptor.storage.as_str() == "services" {
        builtin_kinds::service::assume_allocated(&mut object, &mut problems);
        into_result(descriptor, &object, std::mem::take(&mut problems))?;
    }
    validate_create(descriptor, &object)?;
    if let Some(rule) = descriptor.strategy.warn {
        problems.check(&object, None, rule);
    }
    let deprecation = descriptor.deprecation().map(str::to_owned);
    Ok(deprecation.into_iter().chain(problems.take_warnings()).collect())
}

/// Returns the object with its defaults, or unchanged if it cannot be decoded.
pub(crate) fn defaulted(descriptor: &Descriptor, object: &Value) -> Value {
    let mut defaulted = object.clone();
    match prune_and_default(descriptor, &mut defaulted) {
        Ok(_) => defaulted,
        Err(_) => object.clone(),
    }
}
