//! Validation of `metadata`, the same for all kinds.

use std::collections::BTreeSet;

use builtin_kinds::Field;
use machinery::{ApiError, names};
use serde_json::Value;

use super::Part;
use crate::resource::Descriptor;

/// The maximum nesting depth. Deeper objects could not be read back from storage.
const DEPTH_LIMIT: usize = 120;

fn is_deeper(value: &Value, levels: usize) -> bool {
    let Some(levels) = levels.checked_sub(1) else {
        return value.is_object() || value.is_array();
    };
    match (value.as_object(), value.as_array()) {
        (Some(map), _) => map.values().any(|value| is_deeper(value, levels)),
        (None, Some(list)) => list.iter().any(|value| is_deeper(value, levels)),
        (None, None) => false,
    }
}

/// Rejects an object that is nested too deeply to be read back.
///
/// # Errors
/// 400 if the nesting exceeds the limit.
pub fn check_depth(object: &Value) -> Result<(), ApiError> {
    if is_deeper(object, DEPTH_LIMIT) {
        return Err(ApiError::bad_request(format!(
            "the object nests deeper than {DEPTH_LIMIT} levels"
        )));
    }
    Ok(())
}

pub fn validate(descriptor: &Descriptor, part: Part, metadata: Field<'_>) {
    let (name, prefix) = (metadata.at("name"), metadata.at("generateName"));
    let checks = OptionalChecks::new(descriptor, part, metadata);
    if !metadata.is_update() {
        name.required_as("name or generateName is required")
            .is(descriptor.strategy.name);
    }
    if checks.prefix && prefix.is_set() {
        // The prefix may end in `-`, because a suffix follows.
        let completed = prefix.text().strip_suffix('-').map(|rest| format!("{rest}a"));
        for problem in (descriptor.strategy.name)(completed.as_deref().unwrap_or(prefix.text())) {
            prefix.invalid(problem);
        }
    }
    metadata.at("generation").not_negative();
    metadata.at("labels").labels();
    metadata.at("annotations").annotations();
    metadata.at("ownerReferences").then(validate_owner_references);
    let list = metadata.at("finalizers").then(validate_finalizers);
    for finalizer in list.items().filter(|_| checks.finalizer_domains) {
        finalizer.is(names::qualified_name_problems).must(
            finalizer.text().contains('/') || STANDARD_FINALIZERS.contains(&finalizer.text()),
            "name is neither a standard finalizer name nor is it fully qualified",
        );
    }
    if !metadata.old()["deletionTimestamp"].is_null() {
        check_no_new_finalizers(list);
    }
}

/// Returns whether, on create, a kind's metadata is checked only after the rest of the object is valid. This applies
/// to the kinds that have no metadata rules of their own.
pub fn is_checked_last(descriptor: &Descriptor) -> bool {
    matches!(
        (&*descriptor.group, &*descriptor.plural),
        ("", "events") | ("policy", _)
    )
}

/// The checks that kube-apiserver applies only to some writes of some kinds.
struct OptionalChecks {
    /// `generateName` must be a valid name prefix.
    prefix: bool,
    /// Finalizers must have a domain.
    finalizer_domains: bool,
}

impl OptionalChecks {
    fn new(descriptor: &Descriptor, part: Part, metadata: Field<'_>) -> Self {
        let (group, plural) = (&*descriptor.group, &*descriptor.plural);
        let is_custom_or_in =
            |names: &[&str]| descriptor.custom.is_some() || names.contains(&group) || names.contains(&plural);
        let checks_updates = match part {
            Part::Main => !is_custom_or_in(&PREFIX_CHECKED_ON_CREATE_ONLY),
            Part::Status => plural == "volumeattachments",
            Part::EphemeralContainers | Part::Resize => true,
            Part::Finalize | Part::Approval => false,
        };
        let skips_optional_checks =
            is_checked_last(descriptor) || (group, plural, part) == ("batch", "cronjobs", Part::Status);
        Self {
            prefix: !skips_optional_checks && (checks_updates || !metadata.is_update()),
            finalizer_domains: !skips_optional_checks && !is_custom_or_in(&FINALIZERS_WITHOUT_DOMAIN),
        }
    }
}

/// Resources, besides custom ones, whose `generateName` is not validated on update.
const PREFIX_CHECKED_ON_CREATE_ONLY: [&str; 16] = [
    "cronjobs",
    "csidrivers",
    "customresourcedefinitions",
    "daemonsets",
    "deployments",
    "events",
    "horizontalpodautoscalers",
    "leases",
    "podtemplates",
    "priorityclasses",
    "replicasets",
    "resourcequotas",
    "resourceslices",
    "servicecidrs",
    "services",
    "statefulsets",
];

/// Groups, besides custom ones, whose finalizers need no domain.
const FINALIZERS_WITHOUT_DOMAIN: [&str; 5] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
];

/// Kubernetes' own finalizers, which need no domain.
const STANDARD_FINALIZERS: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];

fn validate_finalizers(list: Field<'_>) {
    for finalizer in list.list() {
        list.with_value(finalizer).is(names::qualified_name_problems);
    }
    let has = |name: &str| list.list().iter().any(|finalizer| finalizer == name);
    list.must(
        !(has("orphan") && has("foregroundDeletion")),
        "finalizer orphan and foregroundDeletion cannot be both set",
    );
}

fn check_no_new_finalizers(list: Field<'_>) {
    let [new, old] =
        [list.value, list.old()].map(|list| machinery::json::strings(list).collect::<BTreeSet<_>>());
    let added: Vec<String> = new.difference(&old).map(|name| format!("{name:?}")).collect();
    if !added.is_empty() {
        list.forbidden(format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.join(", ")
        ));
    }
}

fn validate_owner_references(list: Field<'_>) {
    for owner in list.list() {
        let owner = list.with_value(owner);
        let version = owner.at("apiVersion");
        let parts: Vec<&str> = version.text().splitn(3, '/').collect();
        version.must(
            matches!(parts[..], [version] | [_, version] if !version.is_empty()),
            "version must not be empty",
        );
        for field in ["kind", "name", "uid"].map(|field| owner.at(field)) {
            field.must(!field.is_empty(), "must not be empty");
        }
        owner.must(
            version.text() != "v1" || owner.value["kind"] != "Event",
            "/v1, Kind=Event is disallowed from being an owner",
        );
    }
    let controllers = list.items().filter(|owner| owner.at("controller").is_true());
    let mut controllers =
        controllers.map(|owner| format!("{}/{}", owner.at("kind").text(), owner.at("name").text()));
    if let (Some(first), Some(second)) = (controllers.next(), controllers.next()) {
        list.invalid(format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        ));
    }
}
