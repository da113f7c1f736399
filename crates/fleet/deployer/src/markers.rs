//! The patches that give an object up, hand it over, or end its retention. Pure.

use deletion::marks::protection;
use deletion::{KeepReason, ObjectId};
use fleet_api::retention::{self, FROM, HOLDERS, PERIOD, UNTIL};
use fleet_api::{annotations, labels};
use helm_plan::ownership;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::{self, MARKERS};

/// The annotations that an object has only while it is dropped.
const RETAINED: [&str; 3] = [UNTIL, FROM, HOLDERS];

/// Whether keeping an object also keeps its namespace. The default ServiceAccount and the root CA ConfigMap do not,
/// because Kubernetes creates them in every namespace.
pub(crate) fn pins_namespace(id: &ObjectId, reason: &KeepReason) -> bool {
    let is_automatic = (id.is("", "ServiceAccount") && id.key.name == "default")
        || (id.is("", "ConfigMap") && id.key.name == "kube-root-ca.crt");
    id.key.namespace().is_some()
        && !(is_automatic && *reason == KeepReason::Adopted)
        && !matches!(reason, KeepReason::TakenOver(_) | KeepReason::NoAccount(_))
}

/// Returns the merge patch that removes the deployer's markers, leaving the object unmanaged.
fn unmark_patch() -> Value {
    let mut metadata = json!({"labels": {labels::CREATED_BY: null}});
    for marker in MARKERS.into_iter().chain(RETAINED).chain([retention::PERIOD]) {
        metadata["annotations"][marker] = Value::Null;
    }
    json!({"metadata": metadata})
}

/// Returns the merge patch that releases an object. Its content stays, except for metadata added to an adopted object.
pub(crate) fn release_patch(live: &Value, reason: &KeepReason) -> Value {
    let (mut patch, is_marked) = (unmark_patch(), protection(live) == Some(KeepReason::Annotated));
    // Its new holder must know that it may delete it.
    if let KeepReason::TakenOver(holder) = reason {
        if holder.is_release() {
            meta::set_annotation(&mut patch, ownership::RELEASE_NAME, &holder.key.name);
            meta::set_annotation(&mut patch, ownership::RELEASE_NAMESPACE, &holder.key.namespace);
        }
        for key in [annotations::ORIGIN, annotations::TAKEN_OVER, retention::PERIOD] {
            meta::ensure_annotations(&mut patch).remove(key);
        }
        if is_marked && let Some(managed) = crate::fields::helm::without_protection(live) {
            patch["metadata"]["managedFields"] = managed;
        }
    } else if let Some(managed) = crate::fields::flux::given_back(live) {
        patch["metadata"]["managedFields"] = managed;
    } else {
        crate::fields::argocd::give_back(live, &mut patch);
    }
    if !is_marked && !matches!(reason, KeepReason::Annotated | KeepReason::Inherited(_)) {
        for (map, key) in desired::added_metadata(live) {
            patch["metadata"][map][key] = Value::Null;
        }
    }
    patch
}

/// Returns the merge patch that transfers an object to another Description.
pub(crate) fn hand_over_patch(live: &Value, new_owner: &ObjectKey) -> Value {
    let mut patch =
        json!({"metadata": {"annotations": Value::from_iter(RETAINED.map(|key| (key, Value::Null)))}});
    desired::set_owner(&mut patch, live, new_owner);
    patch
}

/// Returns the merge patch that gives a wanted object its retention period, and ends its retention.
pub(crate) fn wanted_patch(live: &Value, period: Option<&str>) -> Option<Value> {
    let period = period.filter(|it| retention::duration(it).is_some() && protection(live).is_none());
    annotations_patch(
        live,
        RETAINED
            .map(|key| (key, None))
            .into_iter()
            .chain([(PERIOD, period)]),
    )
}

/// Returns the merge patch that sets or removes annotations, if that changes any.
pub(crate) fn annotations_patch<'a>(
    live: &Value,
    desired: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> Option<Value> {
    let changed = Vec::from_iter(
        desired
            .into_iter()
            .filter(|(key, value)| meta::annotation(live, key) != *value),
    );
    (!changed.is_empty()).then(|| json!({"metadata": {"annotations": Value::from_iter(changed)}}))
}
