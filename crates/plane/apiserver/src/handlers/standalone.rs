//! Defaulting and validation of an object on its own: no request, no admission, no other objects.

use machinery::ApiError;
use serde_json::Value;
use strategy::Problems;

use super::{create, metadata, update};
use crate::registry::Served;

/// Prunes unknown fields, normalizes the rest and fills in defaults.
pub(crate) fn default(served: &Served, object: &mut Value) -> Result<(), ApiError> {
    update::fill(served, object).map(drop)
}

/// Validates an object as a new one; returns the warnings.
pub(crate) fn validate(served: &Served, mut object: Value) -> Result<Vec<String>, ApiError> {
    metadata::check_depth(&object)?;
    default(served, &mut object)?;
    let (now, uid) = ("1970-01-01T00:00:00Z", "00000000-0000-4000-8000-000000000000");
    create::prepare(served, now.to_owned(), uid.to_owned(), &mut object);
    let mut problems = Problems::default();
    if served.storage.as_str() == "services" {
        strategy::service::assume_allocated(&mut object, &mut problems);
        update::verdict(served, &object, std::mem::take(&mut problems))?;
    }
    create::validate(served, &object)?;
    if let Some(rule) = served.strategy.warn {
        problems.check(&object, None, rule);
    }
    let deprecation = served.deprecation().map(str::to_owned);
    Ok(deprecation.into_iter().chain(problems.take_warnings()).collect())
}
