//! `metadata`: what the server decides, what it refuses.

use std::collections::BTreeSet;

use machinery::ApiError;
use machinery::{meta, names};
use serde_json::{Map, Value, json};

use super::{Call, Part};
use crate::identity::{check_name, check_namespace, check_type};
use crate::registry::Served;
use strategy::{Field, Problems};

/// Objects may not nest deeper: what is stored must be readable again.
const DEPTH_LIMIT: usize = 120;

/// Whether a value nests deeper than so many levels.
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

/// Refuses what could not be read again.
pub(super) fn check_depth(object: &Value) -> Result<(), ApiError> {
    if is_deeper(object, DEPTH_LIMIT) {
        return Err(ApiError::bad_request(format!(
            "the object nests deeper than {DEPTH_LIMIT} levels"
        )));
    }
    Ok(())
}

/// A body's object: checks that it is one of the resource, of the `name` that the path has and of its namespace, which
/// alone may be left out.
pub(super) fn admit(
    served: &Served,
    namespace: &str,
    object: &mut Value,
    name: Option<&str>,
) -> Result<(), ApiError> {
    check_depth(object)?;
    check_kind(served, object)?;
    let map = object.as_object_mut().expect("checked to be an object");
    let metadata = map.entry("metadata").or_insert(Value::Null);
    if metadata.is_null() {
        *metadata = Value::Object(Map::new());
    }
    let Some(metadata) = metadata.as_object_mut() else {
        return Err(ApiError::bad_request("metadata must be an object"));
    };
    // Both ask to forget all managers, but an empty list does not outlast the normal form.
    if let Some(managers) = metadata
        .get_mut("managedFields")
        .filter(|managers| **managers == json!([]))
    {
        *managers = json!([{}]);
    }
    for field in ["name", "namespace"] {
        if metadata
            .get(field)
            .is_some_and(|value| !value.is_string() && !value.is_null())
        {
            return Err(ApiError::bad_request(format!(
                "metadata.{field} must be a string"
            )));
        }
    }
    fn text<'a>(metadata: &'a Map<String, Value>, field: &str) -> &'a str {
        metadata.get(field).and_then(Value::as_str).unwrap_or_default()
    }
    if let Some(name) = name {
        check_name(text(metadata, "name"), name)?;
    }
    let found = text(metadata, "namespace");
    if served.namespaced {
        check_namespace(found, namespace)?;
        if found.is_empty() {
            metadata.insert("namespace".to_owned(), Value::from(namespace));
        }
    } else {
        metadata.remove("namespace");
    }
    Ok(())
}

/// The same as [`admit`] for a body of another kind than the resource's, of which one version is taken. Whether its
/// name has to be the path's is its own matter.
pub(super) fn admit_other(
    call: &Call<'_>,
    object: &mut Value,
    api_version: &str,
    kind: &str,
) -> Result<(), ApiError> {
    check_type(object, api_version, kind)?;
    let metadata = &object["metadata"];
    if !metadata.is_object() && !metadata.is_null() {
        return Err(ApiError::bad_request("metadata must be an object"));
    }
    if call.served.namespaced {
        check_namespace(meta::namespace(object), call.namespace())?;
    }
    Ok(())
}

fn check_kind(served: &Served, object: &mut Value) -> Result<(), ApiError> {
    if served.custom.is_some()
        && let Some(map) = object.as_object()
    {
        let missing = ["kind", "apiVersion"].into_iter().find(|field| {
            let value = map.get(*field).unwrap_or(&Value::Null);
            value.is_null() || value == ""
        });
        if let Some(missing) = missing {
            let missing = if missing == "kind" { "Kind" } else { missing };
            return Err(ApiError::bad_request(format!(
                "Object '{missing}' is missing in '{object}'"
            )));
        }
    }
    check_type(object, &served.api_version, &served.kind)
}

/// Checks a new or changed object's metadata.
pub(super) fn validate(served: &Served, part: Part, metadata: Field<'_>) {
    let (name, prefix) = (metadata.at("name"), metadata.at("generateName"));
    let checks = Checks::of(served, part, metadata);
    if !metadata.is_update() {
        name.required_as("name or generateName is required")
            .is(served.strategy.name);
    }
    if checks.prefix && prefix.is_set() {
        // A name goes on behind its prefix.
        let longer = prefix.text().strip_suffix('-').map(|rest| format!("{rest}a"));
        for problem in (served.strategy.name)(longer.as_deref().unwrap_or(prefix.text())) {
            prefix.invalid(problem);
        }
    }
    metadata.at("generation").not_negative();
    metadata.at("labels").labels();
    metadata.at("annotations").annotations();
    metadata.at("ownerReferences").then(owners);
    let list = metadata.at("finalizers").then(finalizers);
    for finalizer in list.items().filter(|_| checks.domains) {
        finalizer.is(names::qualified_name_problems).must(
            finalizer.text().contains('/') || STANDARD_FINALIZERS.contains(&finalizer.text()),
            "name is neither a standard finalizer name nor is it fully qualified",
        );
    }
    if !metadata.old()["deletionTimestamp"].is_null() {
        no_new_finalizers(list);
    }
}

/// Whether a kind has no rules of its own about metadata: faults in that of a new object are told once the rest is valid.
pub(super) fn is_checked_last(served: &Served) -> bool {
    matches!((&*served.group, &*served.plural), ("", "events") | ("policy", _))
}

/// What Kubernetes asks of some writes of some kinds only.
struct Checks {
    /// `generateName` begins a name of the kind.
    prefix: bool,
    /// Finalizers have a domain.
    domains: bool,
}

impl Checks {
    fn of(served: &Served, part: Part, metadata: Field<'_>) -> Self {
        let (group, plural) = (&*served.group, &*served.plural);
        let is_among =
            |names: &[&str]| served.custom.is_some() || names.contains(&group) || names.contains(&plural);
        let checks_updates = match part {
            Part::Main => !is_among(&PREFIX_OF_NEW_ALONE),
            Part::Status => plural == "volumeattachments",
            Part::EphemeralContainers | Part::Resize => true,
            Part::Finalize | Part::Approval => false,
        };
        let is_lax = is_checked_last(served) || (group, plural, part) == ("batch", "cronjobs", Part::Status);
        Self {
            prefix: !is_lax && (checks_updates || !metadata.is_update()),
            domains: !is_lax && !is_among(&FINALIZERS_WITHOUT_DOMAIN),
        }
    }
}

/// Resources, besides custom ones, whose `generateName` is not looked at again once they exist.
const PREFIX_OF_NEW_ALONE: [&str; 16] = [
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

/// What only Kubernetes itself means, and may leave without a domain.
const STANDARD_FINALIZERS: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];

fn finalizers(list: Field<'_>) {
    for finalizer in list.list() {
        list.holding(finalizer).is(names::qualified_name_problems);
    }
    let has = |name: &str| list.list().iter().any(|finalizer| finalizer == name);
    list.must(
        !(has("orphan") && has("foregroundDeletion")),
        "finalizer orphan and foregroundDeletion cannot be both set",
    );
}

fn no_new_finalizers(list: Field<'_>) {
    let [now, before] = [list.value, list.old()].map(|list| {
        list.as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect::<BTreeSet<_>>()
    });
    let added: Vec<String> = now.difference(&before).map(|name| format!("{name:?}")).collect();
    if !added.is_empty() {
        list.forbidden(format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.join(", ")
        ));
    }
}

fn owners(list: Field<'_>) {
    for owner in list.list() {
        let owner = list.holding(owner);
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

/// Keeps one of owner references that are the same in all; the warning, if there were such.
pub(super) fn drop_repeated_owners(object: &mut Value) -> Option<String> {
    let owners = strategy::at_mut(object, &["metadata", "ownerReferences"])?
        .as_array_mut()
        .filter(|owners| owners.len() > 1)?;
    let mut seen = BTreeSet::new();
    let repeated: Vec<Value> = owners
        .extract_if(.., |owner| !seen.insert(owner.to_string()))
        .collect();
    let uids: Vec<&str> = repeated
        .iter()
        .filter_map(|owner| owner["uid"].as_str())
        .collect();
    (!uids.is_empty()).then(|| format!(
        ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
         reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        uids.join(", ")
    ))
}

/// Removes from a new object what only the server may say.
pub(super) fn wipe_system_fields(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in [
            "uid",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
            "selfLink",
        ] {
            metadata.remove(field);
        }
    }
}

/// A `selfLink` is never stored, but a dry run shows it.
pub(super) fn drop_self_link(call: &Call<'_>, object: &mut Value) {
    if !call.options.dry_run {
        strategy::set_field(&mut object["metadata"], "selfLink", Value::Null);
    }
}

/// Takes over from the old version what no client may change. Another identity or end of life is refused instead, and
/// stays for the kind's rules to see.
pub(super) fn keep_system_fields(new: &mut Value, old: &Value, problems: &mut Problems) {
    let Some(metadata) = new["metadata"].as_object_mut() else {
        return;
    };
    for field in [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "resourceVersion",
    ] {
        let (wanted, found) = (
            metadata.get(field).unwrap_or(&Value::Null),
            &old["metadata"][field],
        );
        // Once it is deleted, the time of that is the server's own.
        let is_checked = matches!(field, "uid" | "deletionGracePeriodSeconds")
            || field == "deletionTimestamp" && found.is_null();
        if is_checked && !(wanted.is_null() || wanted == "" || wanted == found) {
            problems.invalid(format!("metadata.{field}"), wanted, "field is immutable");
        } else if found.is_null() {
            metadata.remove(field);
        } else {
            metadata.insert(field.to_owned(), found.clone());
        }
    }
}

/// Whether anything still holds an object that is to be deleted.
pub(super) fn is_held(served: &Served, object: &Value) -> bool {
    let some = |value: &Value| value.as_array().is_some_and(|list| !list.is_empty());
    some(&object["metadata"]["finalizers"])
        || (served.group.is_empty() && served.plural == "namespaces" && some(&object["spec"]["finalizers"]))
}
