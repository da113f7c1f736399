//! Maps source errors to Kubernetes API errors.

use machinery::{ApiError, Cause, Reason};
use storage_api::Error;

use crate::registry::ServedResource;

pub(crate) use kube_http::error::{no_such_path, no_such_verb};

/// The message of a resourceVersion conflict.
pub(crate) const CONFLICT_MESSAGE: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// Converts a source's error about one object of a resource.
pub(crate) fn for_object(served: &ServedResource, name: &str, error: Error) -> ApiError {
    match error {
        Error::AlreadyExists(_) => ApiError::already_exists(&served.group, &served.plural, name),
        Error::NotFound(_) => ApiError::not_found(&served.group, &served.plural, name),
        Error::Conflict { .. } => ApiError::conflict(&served.group, &served.plural, name, CONFLICT_MESSAGE),
        other @ (Error::Expired { .. }
        | Error::Future { .. }
        | Error::Full
        | Error::TooLarge { .. }
        | Error::Unconvertible(_)
        | Error::Closed(_)) => from_source(other),
    }
}

/// Converts a source error that does not concern a specific object.
pub(crate) fn from_source(error: Error) -> ApiError {
    match error {
        Error::Expired { requested, oldest } => ApiError::new(
            Reason::Expired,
            format!("too old resource version: {requested} ({oldest})"),
        ),
        Error::Future { requested, newest } => {
            let mut error = ApiError::new(
                Reason::Timeout,
                format!("Timeout: Too large resource version: {requested}, current: {newest}"),
            );
            error.retry_after_seconds = 1;
            error.causes.push(Cause {
                reason: "ResourceVersionTooLarge".to_owned(),
                message: "Too large resource version".to_owned(),
                field: String::new(),
            });
            error
        }
        Error::Full => ApiError::new(Reason::InsufficientStorage, error.to_string()),
        Error::TooLarge { size, limit, .. } => ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("Request entity too large: limit is {limit}, the object has {size} bytes"),
        ),
        Error::Closed(why) => ApiError::new(
            Reason::ServiceUnavailable,
            format!("the object store is closed: {why}"),
        ),
        Error::AlreadyExists(_) | Error::NotFound(_) | Error::Conflict { .. } | Error::Unconvertible(_) => {
            ApiError::internal(error.to_string())
        }
    }
}
