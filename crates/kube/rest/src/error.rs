//! Errors that every server answers in the same words.

use machinery::{ApiError, Reason};

/// Nothing is served at this path.
pub fn no_such_path() -> ApiError {
    ApiError::new(
        Reason::NotFound,
        "the server could not find the requested resource",
    )
}

/// The resource does not do that.
pub fn no_such_verb() -> ApiError {
    ApiError::new(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    )
}
