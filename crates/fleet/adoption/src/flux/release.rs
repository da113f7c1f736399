//! Translates a HelmRelease into a HelmChart.

use fleet_api::sources::FluxFlags;
use serde_json::Value;

use crate::Part;
use crate::scope::{Scope, Stop};

/// `is_kept` says that the release stays installed when its definition is removed.
pub(super) fn translate(
    _definition: &Value,
    _is_kept: bool,
    _flags: &FluxFlags,
    _scope: &Scope<'_>,
) -> Result<Part, Stop> {
    Err(Stop::Hold("spec: releases are not translated".to_owned()))
}
