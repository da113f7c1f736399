//! Represents a Helm release as an object of kind `Release`. Pure.

use fleet_api::apps::{ChartReferenceView, Description, HelmChart};
use fleet_api::data::defined_kind;
use fleet_api::{annotations, secret};
use helm_plan::spec::Target;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::{Value, json};

use crate::plan::{self, ObjectId};

/// The id of a release.
pub fn id(target: &Target) -> ObjectId {
    ObjectId::release(&target.namespace, &target.name)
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
    ObjectId::release(
        HelmChart::view(chart).spec().target_namespace(),
        &fleet_api::releases::name_of(chart, name),
    )
}

/// Returns the releases that a Helm Description specifies.
pub(crate) fn for_description(description: &Value) -> Vec<ObjectId> {
    let spec = Description::view(description).spec();
    let release = |(reference, raw): (ChartReferenceView<'_>, &Value)| {
        let chart = serde_json::from_slice(&secret::decode(raw)?).ok()?;
        Some(for_chart(reference.name(), &chart))
    };
    spec.charts()
        .iter()
        .zip(spec.chart_raw())
        .filter_map(release)
        .collect()
}

/// Returns the `Release` object for a revision's Secret, with that Secret's markers.
pub(crate) fn object(secret: &Value) -> Value {
    let mut object = json!({
        "apiVersion": "helm.sh/v1", "kind": "Release",
        "metadata": {
            "namespace": meta::namespace(secret), "name": meta::label(secret, "name"), "uid": meta::uid(secret),
            "annotations": secret["metadata"]["annotations"],
        },
    });
    let origin = meta::label(secret, annotations::ORIGIN).unwrap_or("unknown");
    meta::set_annotation(&mut object, annotations::ORIGIN, origin);
    object
}

/// Returns whether a revision's Secret names an owner, or has lost it in an uninstall that has not finished.
pub(crate) fn is_managed(secret: &Value) -> bool {
    plan::owner(secret).is_some() || helm_plan::markers::is_uninstalling(secret)
}

/// Returns whether removing a release is up to a Description, or to any if `owner` is `None`. Any may finish an uninstall.
pub(crate) fn is_managed_by(secret: &Value, owner: Option<&ObjectKey>) -> bool {
    is_managed(secret)
        && plan::owner(secret)
            .zip(owner)
            .is_none_or(|(it, owner)| it == *owner)
}

/// A release and the objects in its manifest.
type Contents<'a> = (&'a ObjectId, &'a [Value]);

/// Returns whether a release is uninstalled only after `other`, which is one of those that are `leaving` with it.
///
/// It waits for the releases in its Namespaces. Otherwise operators wait for custom resources, except those of a release
/// that may itself be waiting, so that there is no cycle.
pub(crate) fn waits_for(own: Contents<'_>, other: Contents<'_>, leaving: &[&ObjectId]) -> bool {
    let contains = |(outer, objects): Contents<'_>, inner: &ObjectId| {
        let mut ids = objects.iter().map(ObjectId::from_object);
        outer != inner && ids.any(|it| it.is("", "Namespace") && it.key.name == inner.key.namespace)
    };
    if contains(own, other.0) {
        return !contains(other, own.0);
    }
    !uses_external_crds(own.1) && uses_external_crds(other.1) && !leaving.iter().any(|it| contains(other, it))
}

/// Whether a manifest has custom objects of a CRD that it does not define. Their operator may be another release.
fn uses_external_crds(objects: &[Value]) -> bool {
    let defined: Vec<_> = objects.iter().filter_map(defined_kind).collect();
    let mut ids = objects.iter().map(ObjectId::from_object);
    ids.any(|id| !id.is_built_in() && !defined.iter().any(|(group, kind)| id.is(group, kind)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each release is in a namespace of its own. Its bits select its manifest: three Namespaces, and a custom resource.
    fn uninstall_order(bits: [usize; 3]) -> Vec<usize> {
        let ids = ["0", "1", "2"].map(|it| ObjectId::release(it, it));
        let namespace = |name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        let custom = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}});
        let all = [namespace("0"), namespace("1"), namespace("2"), custom];
        let objects = bits.map(|it| {
            Vec::from_iter(
                (0..4)
                    .filter(|bit| it >> bit & 1 == 1)
                    .map(|bit| all[bit].clone()),
            )
        });
        let contents = |index: usize| (&ids[index], objects[index].as_slice());
        let (mut order, mut remaining) = (Vec::new(), vec![0, 1, 2]);
        while !remaining.is_empty() {
            let leaving = Vec::from_iter(remaining.iter().map(|it| &ids[*it]));
            let is_waiting = |own| {
                remaining
                    .iter()
                    .any(|it| *it != own && waits_for(contents(own), contents(*it), &leaving))
            };
            let next = remaining.iter().position(|it| !is_waiting(*it));
            order.push(remaining.remove(next.unwrap_or_else(|| panic!("{bits:?} deadlock"))));
        }
        order
    }

    #[test]
    fn an_operator_outlives_custom_resources() {
        assert_eq!(uninstall_order([0, 0, 8]), [2, 0, 1]);
    }

    /// A release can only be in the Namespace of one that was installed before it.
    #[test]
    fn a_namespace_outlives_its_releases_without_a_deadlock() {
        for case in 0..1 << 12 {
            let bits = [case & 15, case >> 4 & 14, case >> 8 & 12];
            let order = uninstall_order(bits);
            let position = |release| order.iter().position(|it| *it == release);
            for (outer, inner) in [(0, 1), (0, 2), (1, 2)] {
                assert!(
                    bits[outer] >> inner & 1 == 0 || position(inner) < position(outer),
                    "{bits:?}"
                );
            }
        }
    }
}
