//! Represents a Helm release as an object of kind `Release`, so that releases and objects share one deletion decision
//! and order. Pure.

use api::{annotations, secret};
use charts::spec::Target;
use kubeio::ObjectKey;
use machinery::json::{items, text};
use machinery::{Gvk, meta};
use serde_json::{Value, json};

use crate::disposal::defined_kind;
use crate::plan::{self, ObjectId};

const GROUP: &str = "helm.sh";
const KIND: &str = "Release";

/// The id of a release.
pub fn id(target: &Target) -> ObjectId {
    named(&target.namespace, &target.name)
}

fn named(namespace: &str, name: &str) -> ObjectId {
    ObjectId {
        kind: Gvk::new(&format!("{GROUP}/v1"), KIND),
        key: ObjectKey::new(namespace, name),
    }
}

pub fn is_release(id: &ObjectId) -> bool {
    id.is(GROUP, KIND)
}

/// The release that an id names.
pub fn target(id: &ObjectId) -> Target {
    Target {
        namespace: id.key.namespace.clone(),
        name: id.key.name.clone(),
    }
}

/// Returns the release of the HelmChart `name`.
pub(crate) fn for_chart(name: &str, chart: &Value) -> ObjectId {
    named(text(&chart["spec"]["targetNamespace"]), name)
}

/// Returns the releases that a Helm Description specifies.
pub(crate) fn for_description(description: &Value) -> Vec<ObjectId> {
    let spec = &description["spec"];
    let release = |(reference, raw): (&Value, &Value)| {
        let chart = serde_json::from_slice(&secret::decode(raw)?).ok()?;
        Some(for_chart(reference["name"].as_str()?, &chart))
    };
    items(&spec["charts"])
        .zip(items(&spec["chartRaw"]))
        .filter_map(release)
        .collect()
}

/// Returns the release that installed a live object.
pub(crate) fn installed_by(live: &Value) -> Option<ObjectId> {
    Some(named(
        meta::annotation(live, "meta.helm.sh/release-namespace")?,
        meta::annotation(live, "meta.helm.sh/release-name")?,
    ))
}

/// Returns the `Release` object for a revision's Secret, with that Secret's markers.
pub(crate) fn object(secret: &Value) -> Value {
    let mut object = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": KIND,
        "metadata": {
            "namespace": meta::namespace(secret), "name": meta::label(secret, "name"),
            "annotations": secret["metadata"]["annotations"],
        },
    });
    let origin = meta::label(secret, annotations::ORIGIN).unwrap_or("unknown");
    meta::set_annotation(&mut object, annotations::ORIGIN, origin);
    object
}

/// Returns whether a revision's Secret names an owner, or has lost it in an uninstall that has not finished.
pub(crate) fn is_managed(secret: &Value) -> bool {
    plan::owner(secret).is_some() || charts::markers::is_uninstalling(secret)
}

/// Returns whether removing a release is up to a Description, or to any if `owner` is `None`. Any may finish an uninstall.
pub(crate) fn is_managed_by(secret: &Value, owner: Option<&ObjectKey>) -> bool {
    is_managed(secret)
        && plan::owner(secret)
            .zip(owner)
            .is_none_or(|(it, owner)| it == *owner)
}

/// Whether a manifest has custom objects of a CRD that it does not define. Their operator may be another release.
pub(crate) fn uses_external_crds(objects: &[Value]) -> bool {
    let defined: Vec<_> = objects.iter().filter_map(defined_kind).collect();
    let mut ids = objects.iter().map(ObjectId::from_object);
    ids.any(|id| !id.is_built_in() && !defined.iter().any(|(group, kind)| id.is(group, kind)))
}
