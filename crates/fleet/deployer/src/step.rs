//! Chooses the action for one desired object. Pure.

use deletion::marks::Origin;
use fleet_api::annotations;
use fleet_api::{argocd, flux};
use jiff::Timestamp;
use k8s_client::{ObjectKey, Patch};
use machinery::{ApiError, builtin, meta, patch};
use serde_json::Value;

use crate::desired::{self, Desired};
use crate::drift::{self, Record};
use crate::{fields, finished, plan};

/// Kinds that hold no state of their own, so that an edit of an immutable field can replace them.
const RECREATABLE_KINDS: [&str; 11] = [
    "ClusterRoleBinding",
    "ConfigMap",
    "CSIDriver",
    "IngressClass",
    "Job",
    "Pod",
    "PriorityClass",
    "RoleBinding",
    "RuntimeClass",
    "Secret",
    "StorageClass",
];

/// The action for an object that exists in the member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// It is in the desired state.
    InSync,
    /// Apply it.
    Write,
    /// It is being deleted: wait until it is gone.
    Wait,
    /// Another Description owns it, and it matches this one's desired state.
    Share,
    /// Another Description owns it with different content.
    Conflict(ObjectKey),
}

/// Chooses the action from the [`drift::view`] of the live object. `exists` returns whether a Description exists.
pub(crate) fn step(
    desired: &Desired,
    view: &Value,
    record: Option<&Record>,
    exists: impl Fn(&ObjectKey) -> bool,
    now: Timestamp,
) -> Step {
    let is_current = desired.was_applied_to(view);
    let has_finished = finished::runs_once(&desired.id) && finished::is_final(&view["status"]);
    if meta::is_deleting(view) && !(is_current && has_finished) {
        return Step::Wait;
    }
    let matches_template = || drift::differences(desired, view).is_empty();
    match plan::owner(view) {
        Some(owner) if owner == desired.owner => {
            let is_in_sync =
                || record.map_or_else(matches_template, |record| record.is_in_sync(desired, view, now));
            // Rewrite only once, because Clusternet's agent writes the values back while it runs in the member.
            let exposes_values = record.is_none() && view["metadata"][drift::EXPOSES_VALUES] == true;
            if is_current && !exposes_values && (meta::is_deleting(view) || is_in_sync()) {
                Step::InSync
            } else {
                Step::Write
            }
        }
        Some(other)
            if exists(&other)
                && (is_current
                    || matches_template()
                    || matches_team_namespace(desired, view)
                    || matches_other_definition(desired, view)) =>
        {
            Step::Share
        }
        Some(other) if exists(&other) => Step::Conflict(other),
        Some(_) | None => Step::Write,
    }
}

/// Whether an object matches a template, apart from what their Kustomizations or Applications add to all their objects.
pub(crate) fn matches_other_definition(desired: &Desired, view: &Value) -> bool {
    (flux::kustomization_of(&desired.object).is_some() || argocd::application_of(&desired.object).is_some())
        && {
            let mut desired = desired.clone();
            meta::ensure_labels(&mut desired.object)
                .retain(|key, _| key != flux::NAME_LABEL && key != flux::NAMESPACE_LABEL);
            meta::ensure_annotations(&mut desired.object).retain(|key, _| {
                ![
                    annotations::KEEP,
                    annotations::RECREATE,
                    annotations::DRIFT,
                    annotations::SYNC,
                    argocd::TRACKING_ID,
                ]
                .contains(&&**key)
            });
            matches_content(&desired, view)
        }
}

/// Whether a Team's namespace matches a template.
fn matches_team_namespace(desired: &Desired, view: &Value) -> bool {
    fleet_api::teams::of(view).is_some() && matches_content(desired, view)
}

/// Whether an object matches a template, apart from the label that says which component created it.
pub(crate) fn matches_content(desired: &Desired, view: &Value) -> bool {
    let mut desired = desired.clone();
    meta::ensure_labels(&mut desired.object).remove(fleet_api::labels::CREATED_BY);
    drift::differences(&desired, view).is_empty()
}

/// Whether a template differs from the one that a live object was last applied from, by whichever agent.
pub(crate) fn is_edited(desired: &Desired, live: &Value) -> bool {
    let mut applied = desired::last_applied(live);
    if desired.id.is("", "Secret")
        && let Some(data) = applied.get_mut("data").and_then(Value::as_object_mut)
    {
        // Its values are not recorded.
        data.iter_mut()
            .for_each(|(key, value)| value.clone_from(&live["data"][key]));
    }
    !desired.was_applied_to(live) && Desired::new(applied, &desired.owner).hash != desired.hash
}

/// Returns whether an object may be deleted and recreated after the member rejected its update.
pub(crate) fn is_replaceable(desired: &Desired, rejection: &ApiError) -> bool {
    // A divided Job's `completions` change with the fleet, which is no reason to run it again.
    let is_completions = |cause: &machinery::Cause| cause.field == "spec.completions";
    let only_completions = !rejection.causes.is_empty() && rejection.causes.iter().all(is_completions);
    let by_kind = desired.id.is_built_in() && RECREATABLE_KINDS.contains(&desired.id.kind.kind.as_str());
    desired.has_annotation(annotations::RECREATE, "true")
        || (by_kind && !only_completions && !desired.has_annotation(annotations::RECREATE, "false"))
}

/// Returns whether server-side apply rejected an object that `kubectl apply` accepts: one with an unknown field or a
/// duplicate list key, or one of an aggregated API without server-side apply.
pub(crate) fn needs_client_side(rejection: &ApiError) -> bool {
    rejection.code == 415 || rejection.message.contains("failed to create typed")
}

/// Returns whether server-side apply failed to read the object in the version of an entry of `managedFields`. Without a
/// conversion webhook, it keeps the fields of a newer version, which the schema of an older one does not declare.
pub(crate) fn is_version_mismatch(rejection: &ApiError) -> bool {
    rejection.message.contains("field not declared in schema") && !needs_client_side(rejection)
}

/// Whether an edit can be applied from the watch's view of the object, which saves reading it.
pub(crate) fn is_plain_edit(desired: &Desired, view: &Value) -> bool {
    view["metadata"][drift::SERVER_SIDE_ONLY] == true
        && Origin::from_object(view) == Origin::Created
        && !desired.was_applied_to(view)
        && !desired.has_annotation(annotations::SERVER_SIDE, "false")
        && !fields::needs_history(&desired.object, view)
        && fields::scaling::omitted_counts(desired, view).is_empty()
        && fleet_api::teams::of(&desired.object).is_none()
}

/// Whether an edit needs a client-side patch first. Server-side apply does not remove a field that has another manager,
/// and the original manager of an adopted object co-owns every field that the template also sets.
pub(crate) fn has_shared_fields(desired: &Desired, live: &Value) -> bool {
    let applied = meta::annotation(live, annotations::APPLIED_HASH);
    Origin::from_object(live) == Origin::Adopted && applied.is_some_and(|hash| hash != desired.hash)
}

/// Returns the three-way patch from a live object to a configuration, as `kubectl apply` computes it.
pub(crate) fn client_side_patch(configuration: &Value, live: &Value) -> (Patch, Value) {
    three_way_patch(&desired::last_applied(live), configuration, live)
}

/// Returns the patch from a live object to a configuration that also removes what only `original` has.
pub(crate) fn three_way_patch(original: &Value, configuration: &Value, live: &Value) -> (Patch, Value) {
    let strategic = builtin::schema(&meta::gvk(configuration))
        .filter(|_| !has_duplicate_key(configuration) && !has_duplicate_key(original))
        .and_then(|schema| patch::strategic_diff(original, configuration, live, schema).ok());
    let (kind, mut body) = match strategic {
        Some(body) => (Patch::Strategic, body),
        None => (
            Patch::Merge,
            patch::json_merge_diff(original, configuration, live),
        ),
    };
    fields::remove_stale_defaults(&mut body, configuration, live);
    (kind, body)
}

/// Whether a list has two items that a strategic merge patch could not tell apart.
fn has_duplicate_key(value: &Value) -> bool {
    let Some(list) = value.as_array() else {
        return value
            .as_object()
            .is_some_and(|map| map.values().any(has_duplicate_key));
    };
    let key = |item: &Value| {
        let mut keys = ["mountPath", "containerPort", "port", "name"].into_iter();
        keys.find_map(|key| item.get(key).map(Value::to_string))
    };
    let mut seen = std::collections::BTreeSet::new();
    list.iter().filter_map(key).any(|key| !seen.insert(key)) || list.iter().any(has_duplicate_key)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn widget(spec: &Value, owner: &str) -> Desired {
        let widget =
            json!({"apiVersion": "x.io/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": spec});
        Desired::new(widget, &ObjectKey::new("edge", owner))
    }

    fn decide(desired: &Desired, live: &Value, others_exist: bool) -> Step {
        step(
            desired,
            &drift::view(live.clone()),
            None,
            |_| others_exist,
            Timestamp::UNIX_EPOCH,
        )
    }

    #[test]
    fn chooses_the_step_for_a_live_object() {
        let desired = widget(&json!({"a": 1}), "app");
        let applied = |spec: Value, owner| widget(&spec, owner).configuration(None);
        let in_sync = applied(json!({"a": 1}), "app");
        let changed = |pointer: &str, field: &str, value: Value| {
            let mut live = in_sync.clone();
            live.pointer_mut(pointer).unwrap()[field] = value;
            live
        };
        let other = ObjectKey::new("edge", "other");
        for (live, others_exist, expected) in [
            (in_sync.clone(), true, Step::InSync),
            (changed("/spec", "a", json!(2)), true, Step::Write),
            (applied(json!({"a": 1, "removed": 1}), "app"), true, Step::Write),
            (changed("/metadata", "annotations", json!({})), true, Step::Write),
            (
                changed("/metadata", "deletionTimestamp", json!("x")),
                true,
                Step::Wait,
            ),
            (applied(json!({"a": 1}), "other"), true, Step::Share),
            (applied(json!({"a": 2}), "other"), true, Step::Conflict(other)),
            (applied(json!({"a": 2}), "other"), false, Step::Write),
        ] {
            assert_eq!(decide(&desired, &live, others_exist), expected, "{live}");
        }
    }

    /// Generates objects without `null`, which would mean "not set".
    fn object() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            (0_i64..4).prop_map(Value::from),
            "[a-c]{0,2}".prop_map(Value::from),
        ];
        let value = leaf.prop_recursive(3, 24, 3, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..3).prop_map(Value::from),
                btree_map("[a-d]", inner, 0..4).prop_map(|map| json!(map)),
            ]
        });
        btree_map("[a-d]", value, 0..4).prop_map(|map| json!(map))
    }

    proptest! {
        #[test]
        fn a_client_side_patch_converges(before in object(), spec in object(), others in object()) {
            let mut live = widget(&before, "app").configuration(None);
            live["spec"] = others;
            let desired = widget(&spec, "app");
            let (kind, body) = client_side_patch(&desired.configuration(Some(&live)), &live);
            prop_assert_eq!(kind, Patch::Merge);
            patch::merge_patch(&mut live, &body);
            prop_assert_eq!(decide(&desired, &live, false), Step::InSync);
        }

        #[test]
        fn added_fields_are_not_drift(spec in object(), added in object()) {
            let desired = widget(&spec, "app");
            let mut live = desired.configuration(None);
            live["more"] = added.clone();
            live["status"] = added;
            live["metadata"]["generation"] = json!(7);
            prop_assert_eq!(decide(&desired, &live, false), Step::InSync);
        }
    }
}
