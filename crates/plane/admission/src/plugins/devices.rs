//! Allows admin access to DRA devices only in namespaces that have the admin-access label. Admin access is restricted
//! because it exposes devices that others are using.

use builtin_kinds::{Problems, lookup};
use machinery::{ApiError, meta};
use serde_json::Value;

use crate::json::{items, text};
use crate::{EarlyExit, LookupResults, Request};

const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

/// Validates the device requests of a new ResourceClaim or template.
pub(super) fn check_admin_access_requests(
    request: &Request<'_>,
    object: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let spec = object["spec"].get("spec").unwrap_or(&object["spec"]);
    let admin_request = items(&spec["devices"]["requests"])
        .position(|device_request| device_request["exactly"]["adminAccess"] == true);
    admin_request.map_or(Ok(()), |index| {
        require_admin_access_label(
            request,
            object,
            lookups,
            &format!("spec.devices.requests[{index}]"),
        )
    })
}

/// Validates a ResourceClaim's allocation.
pub(super) fn check_admin_access_allocation(
    request: &Request<'_>,
    claim: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    const RESULTS_PATH: &str = "status.allocation.devices.results";
    let admin_result_index =
        |claim| items(lookup(claim, RESULTS_PATH)).position(|result| result["adminAccess"] == true);
    let newly_granted = admin_result_index(claim).filter(|_| admin_result_index(request.old).is_none());
    newly_granted.map_or(Ok(()), |index| {
        require_admin_access_label(request, claim, lookups, &format!("{RESULTS_PATH}[{index}]"))
    })
}

fn require_admin_access_label(
    request: &Request<'_>,
    object: &Value,
    lookups: &LookupResults,
    path: &str,
) -> Result<(), EarlyExit> {
    let namespace = lookups.object(("v1", "Namespace"), "", request.namespace)?;
    if namespace.is_some_and(|namespace| namespace["metadata"]["labels"][ADMIN_ACCESS_LABEL] == "true") {
        return Ok(());
    }
    let mut problems = Problems::default();
    let why = format!(
        "admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing namespace"
    );
    problems.forbidden(format!("{path}.adminAccess"), &why);
    Err(ApiError::invalid(
        request.group,
        text(&object["kind"]),
        meta::name(object),
        problems.into_causes(),
    )
    .into())
}
