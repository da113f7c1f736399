//! The built-in admission plugins, and the requests that each applies to.

mod certificates;
mod classes;
mod devices;
pub mod namespace_lifecycle;
mod parameters;
mod scheduling;
mod service_account;

use serde_json::Value;

use crate::Operation::{Create, Update};
use crate::{EarlyExit, LookupResults, Request};

/// Mutates a request's object. Must be idempotent.
pub type Mutator = fn(&Request<'_>, &mut Value, &LookupResults) -> Result<(), EarlyExit>;

/// Validates a request's object as it would be stored.
pub type Validator = fn(&Request<'_>, &Value, &LookupResults) -> Result<(), EarlyExit>;

/// The mutating plugins for a request, in order.
pub fn mutators(request: &Request<'_>) -> &'static [Mutator] {
    match (
        request.group,
        request.resource,
        request.subresource,
        request.operation,
    ) {
        ("", "pods", "", Create) => &[
            service_account::apply_defaults,
            scheduling::resolve_priority,
            scheduling::add_default_tolerations,
            scheduling::apply_runtime_class,
        ],
        ("", "pods", "", Update) => &[scheduling::keep_priority, scheduling::add_default_tolerations],
        ("", "persistentvolumeclaims", "", Create) => &[classes::default_storage_class],
        ("networking.k8s.io", "ingresses", "", Create) => &[classes::default_ingress_class],
        _ => &[],
    }
}

/// The validating plugins for a request, in order.
pub fn validators(request: &Request<'_>) -> &'static [Validator] {
    const CERTIFICATES: &str = "certificates.k8s.io";
    const CSRS: &str = "certificatesigningrequests";
    match (
        request.group,
        request.resource,
        request.subresource,
        request.operation,
    ) {
        ("", "pods", "", Create) => &[service_account::check_pod, scheduling::check_overhead],
        ("", "pods", "ephemeralcontainers", Update) => &[service_account::check_ephemeral_containers],
        ("", "persistentvolumeclaims", "", Update) => &[classes::check_resize],
        ("scheduling.k8s.io", "priorityclasses", "", Create | Update) => {
            &[scheduling::check_single_default_priority_class]
        }
        ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates", "", Create) => {
            &[devices::check_admin_access_requests]
        }
        ("resource.k8s.io", "resourceclaims", "status", Update) => &[devices::check_admin_access_allocation],
        (CERTIFICATES, CSRS, "", Create) => &[certificates::check_subject],
        (CERTIFICATES, CSRS, "approval", Update) => &[certificates::check_approver],
        (CERTIFICATES, CSRS, "status", Update) => &[certificates::check_signer],
        (crate::GROUP, "validatingadmissionpolicies", "", Create | Update) => &[parameters::check_policy],
        (crate::GROUP, "validatingadmissionpolicybindings", "", Create | Update) => {
            &[parameters::check_binding]
        }
        _ => &[],
    }
}
