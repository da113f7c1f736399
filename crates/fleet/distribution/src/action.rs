//! Helpers that this crate's plans share, on top of the actions in `machinery::reconcile`.

use fleet_api::{apps, finalizers, reasons, teams};
use machinery::meta;
pub use machinery::reconcile::{Action, EventKind, Next, Plan, Target};
pub(crate) use machinery::reconcile::{add_finalizer, remove_finalizers};
use serde_json::{Value, json};

use crate::labels;

/// Returns the reason of the event on `subject` that reports an action's failure, or `None` for the default reason.
pub fn failure_reason(action: &Action, subject: &Value) -> Option<&'static str> {
    let (resource, patch) = match action {
        Action::Create { resource, .. }
        | Action::Apply { resource, .. }
        | Action::Delete { resource, .. } => (resource, None),
        Action::Patch { resource, patch, .. } => (resource, Some(patch)),
        Action::Event { .. } => return None,
    };
    let kind = meta::kind(subject);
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

/// Returns the patch that gives an object the app finalizer, the desired labels and controller reference, and exactly
/// `spec`, or `None` if it is up to date.
pub(crate) fn update_patch(current: &Value, desired: &Value, spec: &Value) -> Option<Value> {
    let empty = json!({"metadata": {}});
    let is_detached = meta::annotation(current, fleet_api::annotations::DETACHED).is_some();
    let finalizer = add_finalizer(current, finalizers::APP).filter(|_| !is_detached);
    let mut patch = finalizer.unwrap_or_else(|| empty.clone());
    if let Some(labels) = meta::labels(desired) {
        let mut missing = labels::missing(current, labels);
        if teams::of(current).is_some() && teams::of(desired).is_none() {
            missing.insert(teams::LABEL.to_owned(), Value::Null);
        }
        if !missing.is_empty() {
            patch["metadata"]["labels"] = Value::Object(missing);
        }
    }
    let controller = |object: &Value| meta::controller(object).map(|owner| owner.uid);
    if controller(current) != controller(desired) {
        patch["metadata"]["ownerReferences"] = desired["metadata"]["ownerReferences"].clone();
    }
    if current["spec"] != *spec {
        patch["spec"] = replacing(&current["spec"], spec);
    }
    (patch != empty).then_some(patch)
}

/// Returns a merge patch that sets the fields of `new` and removes the other top-level fields of `old`.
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
    fn reports_failures_with_clusternets_reasons() {
        let object_of = |resource: &ApiResource| json!({"kind": resource.kind, "metadata": {"namespace": "n", "name": "x", "uid": "u"}});
        let (subscription, base) = (object_of(&apps::SUBSCRIPTIONS), object_of(&apps::BASES));
        let finalizer = add_finalizer(&subscription, finalizers::APP).unwrap();
        let mut held = subscription.clone();
        held["metadata"]["finalizers"] = json!([finalizers::APP, "others"]);
        let released = remove_finalizers(&held, &[finalizers::APP]).unwrap();
        let patch = |resource: &ApiResource, patch: &Value| {
            Action::patch(resource, &object_of(resource), patch.clone())
        };
        let spec = json!({"spec": {}});
        for (subject, action, expected) in [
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
                    object: object_of(&apps::LOCALIZATIONS),
                },
                Some("FailedSyncingLocalization"),
            ),
            (&base, patch(&apps::DESCRIPTIONS, &spec), None),
            (&subscription, patch(&apps::MANIFESTS, &spec), None),
            (&subscription, Action::normal(&subscription, "Synced", "x"), None),
        ] {
            assert_eq!(failure_reason(&action, subject), expected, "{action:?}");
        }
    }
}
