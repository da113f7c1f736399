//! Defaulting and validation of an object on its own: no request, no admission, no other objects.

pub mod custom;
pub mod metadata;

use machinery::ApiError;
use serde_json::{Value, json};
use strategy::Problems;

use crate::canonical;
use crate::resource::Descriptor;

/// Which part of an object a write is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// Everything but the status, where that has its own subresource.
    Main,
    /// The status alone.
    Status,
    /// A namespace's finalizers.
    Finalize,
    /// A signing request's verdict.
    Approval,
    /// A pod's ephemeral containers.
    EphemeralContainers,
    /// What a pod's containers may use.
    Resize,
}

/// The same without judging what was not known; says what that was.
pub fn fill(served: &Descriptor, object: &mut Value) -> Result<Vec<String>, ApiError> {
    let mut unknown = Vec::new();
    if let Some(schema) = &served.schema {
        unknown = schema.get().prune(object);
        if served.custom.is_some() {
            custom::settle_embedded(schema.get(), object)
                .map_err(|why| ApiError::bad_request(format!("{}: {why}", unfit(served))))?;
            if !schema.get().fill_defaults(object) {
                let message = "Request entity too large: the defaults of its schema add more than 3 MiB";
                return Err(ApiError::new(machinery::Reason::RequestEntityTooLarge, message));
            }
        }
    }
    let mut empty = served.strategy.empty_lists.to_vec();
    empty.retain(|(parent, name)| {
        object
            .pointer(parent)
            .is_some_and(|parent| parent[name] == json!([]))
    });
    canonical::settle(object)
        .map_err(|error| ApiError::bad_request(format!("{}: {error}", unfit(served))))?;
    for (parent, name) in empty {
        if let Some(parent) = object.pointer_mut(parent) {
            strategy::set_field(parent, name, json!([]));
        }
    }
    if let Some(default) = served.strategy.default {
        default(object);
    }
    Ok(unknown)
}

/// Sets what the server decides about a new object.
pub fn prepare_create(served: &Descriptor, now: String, uid: String, object: &mut Value) {
    if served.has_status
        && !served.strategy.create_keeps_status
        && let Some(map) = object.as_object_mut()
    {
        map.remove("status");
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.insert("uid".to_owned(), Value::from(uid));
        metadata.insert("creationTimestamp".to_owned(), Value::from(now));
        if served.strategy.generation.begins_at_one() {
            metadata.insert("generation".to_owned(), json!(1));
        }
    }
    if let Some(create) = served.strategy.create {
        create(object);
    }
    if served.custom.is_none() {
        canonical::restore(object);
    }
}

/// Refuses a new object that breaks its kind's rules.
pub fn validate_create(served: &Descriptor, object: &Value) -> Result<(), ApiError> {
    let (mut problems, mut rule) = (Problems::default(), served.strategy.validate);
    if let Some(rule) = rule.take_if(|_| metadata::is_checked_last(served)) {
        problems.check(object, None, rule);
        verdict(served, object, std::mem::take(&mut problems))?;
    }
    problems.check(object, None, |object| {
        metadata::validate(served, Part::Main, object.at("metadata"))
    });
    custom::validate(served, Part::Main, object, None, &mut problems);
    if let Some(rule) = rule {
        problems.check(object, None, rule);
    }
    verdict(served, object, problems)
}

/// 422 if there are problems.
pub fn verdict(served: &Descriptor, object: &Value, problems: Problems) -> Result<(), ApiError> {
    let mut causes = problems.into_causes();
    if causes.is_empty() {
        return Ok(());
    }
    // A hostile body is not answered with a multiple of itself.
    if let Some(more) = causes.len().checked_sub(CAUSES_LIMIT).filter(|more| *more > 0) {
        causes.truncate(CAUSES_LIMIT);
        causes.push(machinery::Cause {
            reason: "FieldValueInvalid".to_owned(),
            message: format!("and {more} more"),
            field: "…".to_owned(),
        });
    }
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    Err(ApiError::invalid(&served.group, &served.kind, name, causes))
}

/// So many problems of one object are told.
const CAUSES_LIMIT: usize = 100;

/// How messages about bodies begin that are no objects of their kind.
pub fn unfit(served: &Descriptor) -> String {
    format!(
        "{kind} in version \"{}\" cannot be handled as a {kind}",
        served.version,
        kind = served.kind
    )
}

/// Validates an object as a new one; returns the warnings.
pub(crate) fn validate(served: &Descriptor, mut object: Value) -> Result<Vec<String>, ApiError> {
    metadata::check_depth(&object)?;
    fill(served, &mut object)?;
    let (now, uid) = ("1970-01-01T00:00:00Z", "00000000-0000-4000-8000-000000000000");
    prepare_create(served, now.to_owned(), uid.to_owned(), &mut object);
    let mut problems = Problems::default();
    if served.storage.as_str() == "services" {
        strategy::service::assume_allocated(&mut object, &mut problems);
        verdict(served, &object, std::mem::take(&mut problems))?;
    }
    validate_create(served, &object)?;
    if let Some(rule) = served.strategy.warn {
        problems.check(&object, None, rule);
    }
    let deprecation = served.deprecation().map(str::to_owned);
    Ok(deprecation.into_iter().chain(problems.take_warnings()).collect())
}

/// An object with its defaults; as it is if it cannot be decoded.
pub(crate) fn defaulted(served: &Descriptor, object: &Value) -> Value {
    let mut defaulted = object.clone();
    match fill(served, &mut defaulted) {
        Ok(_) => defaulted,
        Err(_) => object.clone(),
    }
}
