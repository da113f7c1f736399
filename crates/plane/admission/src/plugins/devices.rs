//! Restricts admin access to namespaces with the admin-access label, because it exposes devices that are in use.

use builtin_kinds::{Problems, lookup};
use machinery::{ApiError, meta};
use serde_json::Value;

use crate::json::{items, text};
use crate::{Facts, Request, Stop};

const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

/// Validates the device requests of a new ResourceClaim or template.
pub(super) fn check_requests(request: &Request<'_>, object: &Value, facts: &Facts) -> Result<(), Stop> {
    let spec = object["spec"].get("spec").unwrap_or(&object["spec"]);
    let admin_request = items(&spec["devices"]["requests"])
        .position(|device_request| device_request["exactly"]["adminAccess"] == true);
    admin_request.map_or(Ok(()), |index| {
        require_label(request, object, facts, &format!("spec.devices.requests[{index}]"))
    })
}

/// Validates a ResourceClaim's allocation.
pub(super) fn check_allocation(request: &Request<'_>, claim: &Value, facts: &Facts) -> Result<(), Stop> {
    const RESULTS: &str = "status.allocation.devices.results";
    let granted = |claim| items(lookup(claim, RESULTS)).position(|result| result["adminAccess"] == true);
    let newly_granted = granted(claim).filter(|_| granted(request.old).is_none());
    newly_granted.map_or(Ok(()), |index| {
        require_label(request, claim, facts, &format!("{RESULTS}[{index}]"))
    })
}

fn require_label(request: &Request<'_>, object: &Value, facts: &Facts, path: &str) -> Result<(), Stop> {
    let namespace = facts.object(("v1", "Namespace"), "", request.namespace)?;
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
