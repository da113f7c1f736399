//! Passes an object between Argo CD and the deployer, as [`super::flux`] does for Flux. Pure.

use deletion::marks::Origin;
use fleet_api::annotations::{DRIFT, IGNORE_MANAGERS, KEEP, KUBECTL_LAST_APPLIED, ORIGIN, SYNC};
use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::argocd::{FIELD_MANAGER, HOOK, TRACKING_ID, TRACKING_LABELS, application_of};
use fleet_api::labels::CREATED_BY;
use fleet_api::retention::UNTIL;
use fleet_api::terms;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::plan::ObjectId;
use crate::{desired, drift, fields, finished};

/// Is `true` in a [`drift::view`] of an object that Argo CD has fields of.
pub(crate) const HAS_WRITTEN: &str = "writtenByArgocd";

pub(crate) const STILL_WRITES: &str =
    "Argo CD has written it since the takeover; stop its application controller, and run `tombolo sync`";

/// Returns the warning that outlasts a write, which erases Argo CD's entry of `managedFields`. A sync clears it.
pub(crate) fn lasting_warning(desired: &Value, view: &Value) -> Option<String> {
    (application_of(desired).is_some()
        && view["metadata"][HAS_WRITTEN] == true
        && meta::annotation(desired, SYNC) == meta::annotation(view, SYNC))
    .then(|| STILL_WRITES.to_owned())
}

/// Returns whether creating an object runs a hook.
pub(crate) fn is_acting_hook(object: &Value) -> bool {
    meta::annotation(object, HOOK).is_some()
        && ["Job", "Pod", "Workflow", "PipelineRun", "TaskRun"].contains(&meta::kind(object))
}

/// Returns whether a Job runs for each revision, together with the objects of its wave.
pub(crate) fn is_sync_hook(object: &Value) -> bool {
    fleet_api::run::is_job(object)
        && meta::annotation(object, HOOK) == Some("Sync")
        && application_of(object).is_some()
}

pub(crate) fn is_argocd(entry: &Value) -> bool {
    [FIELD_MANAGER, "argocd-application-controller"]
        .iter()
        .any(|it| entry["manager"] == *it)
        && fields::is_main_resource(entry)
}

/// Returns whether a live object belongs to the Application of a desired one. Helm and operators write the same labels.
pub(crate) fn is_tracked(desired: &Value, live: &Value) -> bool {
    let Some(application) = application_of(desired) else {
        return false;
    };
    let has_label = || {
        machinery::json::entries(&live["metadata"]["labels"]).any(|(key, value)| {
            value == application
                && (TRACKING_LABELS.contains(&&**key) || meta::label(desired, key) == Some(application))
        })
    };
    match meta::annotation(live, TRACKING_ID) {
        Some(id) => meta::annotation(desired, TRACKING_ID) == Some(id),
        None => has_label() && fields::entries(live).any(is_argocd),
    }
}

/// Data that a deployer has retained, and an object that it has moved, are tracked too.
pub(crate) fn awaits_takeover(desired: &Value, live: &Value) -> bool {
    is_tracked(desired, live) && crate::plan::owner(live).is_none()
}

/// Edits a live object as if the deployer had written Argo CD's fields, and had created it if it [`is_tracked`].
pub(crate) fn inherit(desired: &Value, live: &mut Value) {
    if is_tracked(desired, live) {
        meta::ensure_annotations(live)
            .entry(ORIGIN)
            .or_insert_with(|| Origin::Created.as_str().into());
    }
    let entries = live
        .pointer_mut("/metadata/managedFields")
        .and_then(Value::as_array_mut);
    for entry in entries.into_iter().flatten().filter(|it| is_argocd(it)) {
        (entry["manager"], entry["operation"]) = (json!(fleet_api::names::AGENT), json!("Update"));
        // Without a manager the label stays, for whatever selects by it.
        if let Some(Value::Object(labels)) = entry.pointer_mut("/fieldsV1/f:metadata/f:labels") {
            labels.retain(|key, _| key != "." && !TRACKING_LABELS.contains(&key.trim_start_matches("f:")));
        }
    }
}

/// Extends the patch that releases an object, so that Argo CD can remove its fields with either kind of apply. It gets none of
/// the marks, because it would sync to remove them, and run the hooks.
pub(crate) fn give_back(live: &Value, patch: &mut Value) {
    let Some(Value::Array(mut managed)) = super::flux::give(live, FIELD_MANAGER, "annotations", TRACKING_ID)
    else {
        return;
    };
    if meta::annotation(live, UNTIL).is_some() {
        // It has left Git, so Argo CD would prune it at once.
        meta::set_annotation(
            patch,
            "argocd.argoproj.io/sync-options",
            "Prune=false,Delete=false",
        );
        meta::set_annotation(patch, "argocd.argoproj.io/compare-options", "IgnoreExtraneous");
    }
    let is_ours = |key: &str| key.starts_with("apps.tombolo.io/");
    let is_mark = |key: &str| {
        is_ours(key) || [TRACKING_ID, CREATED_BY].contains(&key) || TRACKING_LABELS.contains(&key)
    };
    let mut applied = desired::last_applied(live);
    for (key, _) in machinery::json::entries(&applied["metadata"]["annotations"])
        .filter(|it| is_ours(it.0) && it.0 != KEEP)
    {
        patch["metadata"]["annotations"][key] = Value::Null;
    }
    let owned = managed
        .last_mut()
        .and_then(|it| it.pointer_mut("/fieldsV1/f:metadata"));
    for metadata in owned
        .into_iter()
        .chain(applied.get_mut("metadata"))
        .filter_map(Value::as_object_mut)
    {
        metadata.retain(|_, value| {
            value.as_object_mut().is_none_or(|map| {
                map.retain(|key, _| !is_mark(key.trim_start_matches("f:")));
                !map.is_empty()
            })
        });
    }
    if applied.get("kind").is_some() {
        meta::set_annotation(patch, KUBECTL_LAST_APPLIED, &applied.to_string());
    }
    patch["metadata"]["managedFields"] = managed.into();
}

/// Returns the fields that have another value than in the template. An API server drops zero values and normalizes quantities.
pub(crate) fn changed_fields(desired: &Desired, live: &Value) -> Vec<String> {
    let all = drift::differences(desired, live).into_iter();
    all.filter(|(path, value)| value.is_some() && !path.contains(".resources."))
        .map(|it| it.0)
        .collect()
}

/// Returns whether an object's drift is reported, and not repaired. Like a sync, a revision repairs it while it is being applied.
pub(crate) fn only_reports(object: &Value, description: &Value) -> bool {
    let view = Description::view(description);
    let is_syncing = !view.is_observed() || view.status().phase() == DescriptionPhase::Pending;
    meta::annotation(object, DRIFT) == Some("report")
        && application_of(object).is_some()
        && (!is_syncing || meta::annotation(object, IGNORE_MANAGERS).is_some())
}

/// Returns the JSON pointers of the values in a configuration that a manager of [`IGNORE_MANAGERS`] has in the live object.
pub(crate) fn fields_of_ignored_managers(object: &Value, live: &Value) -> Vec<String> {
    let Some(managers) = meta::annotation(object, IGNORE_MANAGERS) else {
        return Vec::new();
    };
    let entries = fields::entries(live).filter(|entry| managers.split(',').any(|it| entry["manager"] == it));
    let paths = entries.flat_map(|it| fields::field_set(it).paths());
    let pointers = paths.filter_map(|it| Some(fields::format_pointer(&fields::locate(object, &it)?)));
    // A manager that has created a map or list does not have all that is in it.
    pointers
        .filter(|it| {
            object
                .pointer(it)
                .is_some_and(|it| !it.is_object() && !it.is_array())
        })
        .collect()
}

/// Returns the request of `tombolo sync` that an Application's object lacks. As part of its template, it has it applied once.
pub(crate) fn new_sync<'a>(object: &Value, description: &'a Value) -> Option<&'a str> {
    meta::annotation(description, SYNC).filter(|it| {
        terms::replaces_argocd(description)
            && application_of(object).is_some()
            && !is_acting_hook(object)
            && !finished::runs_once(&ObjectId::from_object(object))
            && meta::annotation(object, SYNC) != Some(it)
    })
}

#[test]
fn an_ignored_manager_keeps_only_its_own_values() {
    let image = |name: &str| json!({format!("k:{}", json!({"name": name})): {".": {}, "f:image": {}}});
    let list =
        |all: &[[&str; 2]]| Value::from_iter(all.iter().map(|it| json!({"name": it[0], "image": it[1]})));
    for (manager, owned, expected) in [
        ("mesh", "proxy", "new"),
        ("mesh", "main", "live"),
        ("kubectl", "main", "new"),
    ] {
        let entry =
            json!({"manager": manager, "fieldsV1": {"f:data": {".": {}}, "f:containers": image(owned)}});
        let live = json!({"metadata": {"managedFields": [entry]}, "data": {"a": "live"}, "containers": list(&[["proxy", "live"], ["main", "live"]])});
        let mut object = json!({"metadata": {"annotations": {IGNORE_MANAGERS: "hpa,mesh"}}, "data": {"a": "new"}, "containers": list(&[["main", "new"]])});
        fields::carry_over(&mut object, &live);
        assert_eq!(
            [&object["containers"][0]["image"], &object["data"]["a"]],
            [expected, "new"],
            "{manager} {owned}"
        );
    }
}

#[test]
fn only_what_the_same_application_has_applied_counts_as_created() {
    let desired = json!({"metadata": {"annotations": {TRACKING_ID: "web:/Secret:shop/a"}}});
    for (id, label, manager, expected) in [
        (Some("web:/Secret:shop/a"), "", "other", true),
        (Some("web:example.com/Copier:shop/a"), "web", FIELD_MANAGER, false),
        (Some("db:/Secret:shop/a"), "web", FIELD_MANAGER, false),
        (None, "web", FIELD_MANAGER, true),
        (None, "web", "helm", false),
        (None, "db", FIELD_MANAGER, false),
    ] {
        let mut live = json!({"metadata": {"annotations": {TRACKING_ID: id}, "labels": {TRACKING_LABELS[0]: label}, "managedFields": [{"manager": manager}]}});
        inherit(&desired, &mut live);
        assert_eq!(Origin::from_object(&live) == Origin::Created, expected, "{live}");
    }
}

#[test]
fn what_a_deployer_has_applied_is_no_takeover() {
    let template = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "annotations": {TRACKING_ID: "web:/Secret:shop/a"}}});
    let applied =
        Desired::new(template.clone(), &k8s_client::ObjectKey::new("cluster", "web")).configuration(None);
    assert!(awaits_takeover(&template, &template));
    assert!(!awaits_takeover(&template, &applied));
}

#[test]
fn retained_data_is_guarded_when_it_is_given_back() {
    let fields = json!({"f:metadata": {"f:annotations": {format!("f:{TRACKING_ID}"): {}}}});
    for until in [None, Some("2027-01-09T00:00:00Z")] {
        let entry = json!({"manager": fleet_api::names::AGENT, "operation": "Update", "fieldsV1": fields});
        let mut patch = json!({});
        give_back(
            &json!({"metadata": {"annotations": {UNTIL: until}, "managedFields": [entry]}}),
            &mut patch,
        );
        assert_eq!(fleet_api::data::has_prune_guard(&patch), until.is_some());
    }
}
