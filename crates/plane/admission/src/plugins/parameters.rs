//! Checks that the author of a policy or binding may read the parameter objects that it references. A policy can leak
//! the content of its parameters.

use machinery::resource::split_api_version;
use machinery::{ApiError, Cause, meta};
use serde_json::Value;

use crate::json::text;
use crate::{AccessCheck, EarlyExit, LookupResults, Request};

/// Setting `paramKind` requires permission to get all objects of that kind.
pub(super) fn check_policy(
    request: &Request<'_>,
    policy: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let kind = &policy["spec"]["paramKind"];
    if kind.is_null() || *kind == request.old["spec"]["paramKind"] || can_get_params(kind, "*", "*", lookups)?
    {
        return Ok(());
    }
    let why = format!(
        "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        request.user,
        text(&kind["kind"]),
        text(&kind["apiVersion"])
    );
    Err(invalid_error(request, policy, "spec.paramKind", &why))
}

/// Setting `paramRef` requires permission to get the referenced objects.
pub(super) fn check_binding(
    request: &Request<'_>,
    binding: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    const POLICY: (&str, &str) = ("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy");
    let (spec, old) = (&binding["spec"], &request.old["spec"]);
    let param_ref = &spec["paramRef"];
    if param_ref.is_null() || (*param_ref == old["paramRef"] && spec["policyName"] == old["policyName"]) {
        return Ok(());
    }
    let policy = lookups.object(POLICY, "", text(&spec["policyName"]))?;
    let kind = &policy.unwrap_or(&Value::Null)["spec"]["paramKind"];
    if can_get_params(
        kind,
        text(&param_ref["namespace"]),
        text(&param_ref["name"]),
        lookups,
    )? {
        return Ok(());
    }
    let scope = if lookups.resource(kind)?.is_null() {
        "for all resources, which is required while the policy's paramKind is unknown"
    } else {
        "on the object referenced by paramRef"
    };
    let why = format!("user {} does not have \"get\" permission {scope}", request.user);
    Err(invalid_error(request, binding, "spec.paramRef", &why))
}

/// Returns whether the user may get the parameter objects. If their kind is not served yet, the user needs that
/// permission for all resources (`*`) of the group.
fn can_get_params(
    kind: &Value,
    namespace: &str,
    name: &str,
    lookups: &LookupResults,
) -> Result<bool, EarlyExit> {
    let group = kind["apiVersion"]
        .as_str()
        .map_or("*", |api_version| split_api_version(api_version).0);
    lookups.is_authorized(AccessCheck {
        verb: "get".into(),
        group: group.into(),
        resource: lookups.resource(kind)?["resource"].as_str().unwrap_or("*").into(),
        namespace: namespace.into(),
        name: name.into(),
        ..AccessCheck::default()
    })
}

fn invalid_error(request: &Request<'_>, object: &Value, field: &str, why: &str) -> EarlyExit {
    let causes = vec![Cause::forbidden(field, why)];
    ApiError::invalid(request.group, meta::kind(object), request.name, causes).into()
}
