//! Parses and validates request options.
//!
//! Values are parsed as in `k8s.io/apimachinery` 1.34 (`pkg/runtime/conversion.go`): the first value of a parameter
//! wins, and a boolean is true unless it is `0` or `false`. A malformed value is a 400. One that breaks a `metav1` rule
//! is a 422 that names each option.

mod delete;
mod list;
mod pods;
mod write;

pub use delete::{DeleteOptions, Propagation};
pub use list::{ListOptions, Match};
pub use pods::{LogOptions, PortForwardOptions};
pub use write::{FieldValidation, WriteOptions, WriteVerb};

use builtin_kinds::Problems;
use machinery::ApiError;
use serde_json::Value;

use crate::query::Query;

/// Returns the minimum resource version of a get request.
///
/// # Errors
/// 400 for the `export` option, which Kubernetes removed.
pub fn min_resource_version(query: &Query) -> Result<&str, ApiError> {
    if query.is_on("export") {
        return Err(ApiError::bad_request(
            "the export parameter, deprecated since v1.14, is no longer supported",
        ));
    }
    Ok(query.get("resourceVersion").unwrap_or_default())
}

fn parse_dry_run<'a>(values: impl Iterator<Item = &'a str>, problems: &mut Problems) -> bool {
    let values: Vec<&str> = values.collect();
    if values.iter().any(|value| *value != "All") {
        problems.unsupported("dryRun", &Value::from(values.as_slice()), &["All"]);
    }
    !values.is_empty()
}

/// Returns a 422 for the options `kind` if there are problems.
fn into_result(kind: &str, problems: Problems) -> Result<(), ApiError> {
    let causes = problems.into_causes();
    if causes.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid("meta.k8s.io", kind, "", causes))
}
