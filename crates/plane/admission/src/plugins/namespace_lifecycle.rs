//! The `NamespaceLifecycle` plugin. It runs on nearly every create, so the caller passes in the namespace's phase.

use machinery::{ApiError, Cause};
use serde_json::Value;

use crate::{Operation, Request};

/// A namespace's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Missing,
    /// The namespace accepts new objects.
    Active,
    /// The namespace is being deleted.
    Terminating,
}

/// Returns whether [`check_create`] applies to a request. Access reviews are exempt, because the check would reveal
/// which namespaces exist.
pub fn is_namespaced_create(request: &Request<'_>) -> bool {
    request.operation == Operation::Create
        && !request.namespace.is_empty()
        && request.group != "authorization.k8s.io"
}

/// Requires that a new object's namespace exists and is not terminating.
///
/// # Errors
/// 404 about the namespace, or 403 with the cause `NamespaceTerminating`.
pub fn check_create(request: &Request<'_>, object: &Value, phase: Phase) -> Result<(), ApiError> {
    let namespace = request.namespace;
    match phase {
        Phase::Active => Ok(()),
        Phase::Missing => Err(ApiError::not_found("", "namespaces", namespace)),
        Phase::Terminating => {
            let why = format!(
                "unable to create new content in namespace {namespace} because it is being terminated"
            );
            let mut error = request.forbidden(object, &why);
            error.causes.push(Cause {
                reason: "NamespaceTerminating".to_owned(),
                message: format!("namespace {namespace} is being terminated"),
                field: "metadata.namespace".to_owned(),
            });
            Err(error)
        }
    }
}
