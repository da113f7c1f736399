//! What the plans of this crate share beyond `reconcile`'s actions.

use api::{apps, finalizers, reasons};
use machinery::meta;
pub use reconcile::{Action, EventKind, Next, Plan, Target};
pub(crate) use reconcile::{add_finalizer, remove_finalizers};
use serde_json::{Value, json};

use crate::labels;

/// The reason of the event about an object that reports an action's failure; none for the usual one.
pub fn failure_reason(action: &Action, about: &Value) -> Option<&'static str> {
    let (resource, patch) = match action {
        Action::Create { resource, .. }
        | Action::Apply { resource, .. }
        | Action::Delete { resource, .. } => (resource, None),
        Action::Patch { resource, patch, .. } => (resource, Some(patch)),
        Action::Event { .. } => return None,
    };
    let kind = meta::kind(about);
    if kind == resource.kind {
        let finalizers = patch.and_then(|patch| patch["metadata"]["finalizers"].as_array());
        let is_added = finalizers.is_some_and(|all| all.iter().any(|it| it == finalizers::APP));
        return is_added.then_some(reasons::FAILED_INJECTING_FINALIZER);
    }
    if kind == apps::SUBSCRIPTIONS.kind && *resource == apps::BASES {
        return Some(reasons::FAILED_SYNCING_BASE);
    }
    (kind == apps::BASES.kind && *resource == apps::LOCALIZATIONS)
        .then_some(reasons::FAILED_SYNCING_LOCALIZATION)
}

/// The patch that gives an object the finalizer of ours, the labels and the controller that are wanted of it, and
/// exactly this spec; `None` if it has them.
pub(crate) fn correction(have: &Value, wanted: &Value, spec: &Value) -> Option<Value> {
    let untouched = json!({"metadata": {}});
    let is_detached = meta::annotation(have, api::annotations::DETACHED).is_some();
    let finalizer = add_finalizer(have, finalizers::APP).filter(|_| !is_detached);
    let mut patch = finalizer.unwrap_or_else(|| untouched.clone());
    if let Some(labels) = meta::labels(wanted) {
        let missing = labels::missing(have, labels);
        if !missing.is_empty() {
            patch["metadata"]["labels"] = Value::Object(missing);
        }
    }
    let controller = |object: &Value| meta::controller(object).map(|owner| owner.uid);
    if controller(have) != controller(wanted) {
        patch["metadata"]["ownerReferences"] = wanted["metadata"]["ownerReferences"].clone();
    }
    if have["spec"] != *spec {
        patch["spec"] = replacing(&have["spec"], spec);
    }
    (patch != untouched).then_some(patch)
}

/// A merge patch's content that leaves exactly `new` of the fields of `old`.
pub fn replacing(old: &Value, new: &Value) -> Value {
    let mut patch = new.clone();
    if let (Value::Object(old), Value::Object(patch)) = (old, &mut patch) {
        for key in old.keys() {
            patch.entry(key.as_str()).or_insert(Value::Null);
        }
    }
    patch
}

#[cfg(test)]
mod tests {
    use machinery::ApiResource;

    use super::*;

    #[test]
    fn a_failure_is_told_under_the_peers_reason() {
        let of = |resource: &ApiResource| json!({"kind": resource.kind, "metadata": {"namespace": "n", "name": "x", "uid": "u"}});
        let (subscription, base) = (of(&apps::SUBSCRIPTIONS), of(&apps::BASES));
        let finalizer = add_finalizer(&subscription, finalizers::APP).unwrap();
        let mut held = subscription.clone();
        held["metadata"]["finalizers"] = json!([finalizers::APP, "others"]);
        let released = remove_finalizers(&held, &[finalizers::APP]).unwrap();
        let patch =
            |resource: &ApiResource, patch: &Value| Action::patch(resource, &of(resource), patch.clone());
        let spec = json!({"spec": {}});
        for (about, action, expected) in [
            (
                &subscription,
                patch(&apps::SUBSCRIPTIONS, &finalizer),
                Some("FailedInjectingFinalizer"),
            ),
            (&subscription, patch(&apps::SUBSCRIPTIONS, &released), None),
            (&subscription, patch(&apps::SUBSCRIPTIONS, &spec), None),
            (
                &subscription,
                patch(&apps::BASES, &finalizer),
                Some("FailedSyncingBase"),
            ),
            (
                &subscription,
                Action::delete(&apps::BASES, &base),
                Some("FailedSyncingBase"),
            ),
            (
                &base,
                Action::Create {
                    resource: apps::LOCALIZATIONS,
                    object: of(&apps::LOCALIZATIONS),
                },
                Some("FailedSyncingLocalization"),
            ),
            (&base, patch(&apps::DESCRIPTIONS, &spec), None),
            (&subscription, patch(&apps::MANIFESTS, &spec), None),
            (&subscription, Action::normal(&subscription, "Synced", "x"), None),
        ] {
            assert_eq!(failure_reason(&action, about), expected, "{action:?}");
        }
    }
}
