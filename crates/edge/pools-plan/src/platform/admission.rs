//! Defaults and validation of PlatformAdmins.

use edge_api::device::GROUP;
use edge_api::platform_admin::{PLATFORM_ADMINS, PlatformAdmin, SpecView};
use edge_api::{APPS_GROUP, NODE_POOLS, Rule};
use machinery::{Cause, meta};
use serde_json::{Value, json};

use super::catalog::VERSIONS;
use super::{app_set_name, component_names};
use crate::admission::{
    DisableFlag, FailurePolicy, Handler, Lookups, Operation, Request, Webhook, reject_if_invalid,
};

const PLATFORM: &str = "edgex";
/// The maximum length of a YurtAppSet's name.
const MAX_SET_NAME_LENGTH: usize = 63;

pub(crate) const MUTATE: Webhook = Webhook {
    name: "mplatformadmin.kb.io",
    resource: PLATFORM_ADMINS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("platformadmin"),
    match_condition: None,
    rules: &[],
    handler: Handler::Mutate(|_, _, admin| {
        let spec = meta::ensure_map(admin, "spec");
        for (field, default) in [("version", VERSIONS[0]), ("platform", PLATFORM)] {
            if spec.get(field).is_none_or(|it| it == "") {
                spec.insert(field.to_owned(), json!(default));
            }
        }
        Ok(())
    }),
};

pub(crate) const VALIDATE: Webhook = Webhook {
    name: "vplatformadmin.kb.io",
    resource: PLATFORM_ADMINS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("platformadmin"),
    match_condition: None,
    rules: &[
        Rule::new(APPS_GROUP, &["nodepools"], &["get"]),
        Rule::new(GROUP, &["platformadmins"], &["list"]),
    ],
    handler: Handler::Validate(|request, lookups| {
        reject_if_invalid(
            &PLATFORM_ADMINS,
            &request.object,
            validation_errors(request, lookups),
        )
    }),
};

/// Returns an error for each setting that the controller cannot deploy. Stored objects may have any of these settings,
/// because Yurt-Manager's own webhook for PlatformAdmins is never called.
pub(super) fn unsupported_settings(spec: SpecView<'_>) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (field, value, supported) in [
        ("spec.version", spec.version(), &VERSIONS[..]),
        ("spec.platform", spec.platform(), &[PLATFORM]),
    ] {
        if value.is_some_and(|it| !it.is_empty() && !supported.contains(&it)) {
            causes.push(Cause::not_supported(field, &json!(value), supported));
        }
    }
    if spec.security() == Some(true) {
        let why =
            "EdgeX's secure mode is not supported; deploy it yourself and run `tombolo iot --token-file`";
        causes.push(Cause::invalid("spec.security", &json!(true), why));
    }
    let registry = spec.image_registry().unwrap_or_default();
    if registry.contains("://") || registry.contains(char::is_whitespace) {
        causes.push(Cause::invalid(
            "spec.imageRegistry",
            &json!(registry),
            "must be HOST[:PORT][/PATH]",
        ));
    }
    causes
}

fn validation_errors(request: &Request, lookups: &Lookups) -> Vec<Cause> {
    let (admin, old) = (&request.object, &request.old_object);
    // Allow removing a finalizer from an invalid stored object.
    if meta::is_deleting(admin) || admin["spec"] == old["spec"] {
        return Vec::new();
    }
    let spec = PlatformAdmin::view(admin).spec();
    let mut causes = unsupported_settings(spec);
    let longest = component_names(admin)
        .into_iter()
        .max_by_key(|name| name.len())
        .unwrap_or_default();
    if app_set_name(admin, longest).len() > MAX_SET_NAME_LENGTH {
        let why = format!(
            "the name of the YurtAppSet NAME-{longest} may have at most {MAX_SET_NAME_LENGTH} characters"
        );
        causes.push(Cause::invalid("metadata.name", &json!(meta::name(admin)), &why));
    }
    let pools = spec.nodepools().as_slice();
    if pools.is_empty() {
        causes.push(Cause::required("spec.nodepools", "name at least one NodePool"));
    }
    let is_other =
        |it: &&Value| (meta::namespace(it), meta::name(it)) != (meta::namespace(admin), meta::name(admin));
    for (index, pool) in pools.iter().enumerate() {
        let (field, name) = (
            format!("spec.nodepools[{index}]"),
            pool.as_str().unwrap_or_default(),
        );
        if pools[..index].contains(pool) {
            causes.push(Cause::duplicate(&field, pool));
        } else if PlatformAdmin::view(old).spec().nodepools().contains(name) {
            // Do not validate a pool that was already listed. It may have been deleted since, and that must not block
            // other edits.
        } else if machinery::names::is_dns1123_subdomain(name).is_err()
            || lookups.get(&NODE_POOLS, "", name).is_none()
        {
            causes.push(Cause::not_found(&field, pool));
        } else if let Some(other) = lookups
            .list(&PLATFORM_ADMINS, "", "")
            .iter()
            .filter(is_other)
            .find(|it| PlatformAdmin::view(it).spec().nodepools().contains(name))
        {
            let why = format!(
                "already in PlatformAdmin {}/{}",
                meta::namespace(other),
                meta::name(other)
            );
            causes.push(Cause::invalid(&field, pool, &why));
        }
    }
    causes
}
