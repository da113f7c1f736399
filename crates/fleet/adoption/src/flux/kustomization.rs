//! Builds a Kustomization as Flux's kustomize-controller does.

use std::sync::Arc;

use fleet_api::sources::FluxFlags;
use serde_json::Value;

use crate::scope::{Scope, Stop};
use crate::{Built, Request};

/// Returns the objects of a root's directory, without any setting. What the root's keys do not decrypt stays encrypted.
pub(super) fn bootstrap(directory: &str, scope: &Scope<'_>) -> Result<Arc<Built>, Stop> {
    scope.build(Request {
        path: directory.to_owned(),
    })
}

/// Returns a build, and in its order the objects that Flux would apply.
pub(super) fn build(
    definition: &Value,
    _flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<(Arc<Built>, Vec<Value>), Stop> {
    let built = bootstrap(machinery::json::text(&definition["spec"]["path"]), scope)?;
    Ok((
        Arc::clone(&built),
        built.objects.iter().map(|it| Value::clone(it)).collect(),
    ))
}

/// Translates the marks on one of those objects, and the Kustomization's settings for it. Returns whether it is applied.
pub(super) fn translate_marks(_definition: &Value, _object: &mut Value) -> Result<bool, String> {
    Ok(true)
}
