//! Passes an object between Argo CD and the deployer, as [`super::flux`] does for Flux. Pure.

use fleet_api::annotations::{DRIFT, ORIGIN, SYNC};
use fleet_api::argocd::{FIELD_MANAGER, TRACKING_ID, TRACKING_LABELS, application_of};
use fleet_api::terms;
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::disposal::Origin;
use crate::{drift, fields};

/// Is `true` in a [`drift::view`] of an object that Argo CD has fields of.
pub(crate) const HAS_WRITTEN: &str = "writtenByArgocd";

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

pub(crate) fn given_back(live: &Value) -> Option<Value> {
    super::flux::give(live, FIELD_MANAGER, "annotations", TRACKING_ID)
}

/// Returns the fields that have another value than in the template. An API server drops zero values and normalizes quantities.
pub(crate) fn changed_fields(desired: &Desired, live: &Value) -> Vec<String> {
    let all = drift::differences(desired, live).into_iter();
    all.filter(|(path, value)| value.is_some() && !path.contains(".resources."))
        .map(|it| it.0)
        .collect()
}

/// Returns whether an object's drift is reported, and not repaired.
pub(crate) fn only_reports(object: &Value) -> bool {
    meta::annotation(object, DRIFT) == Some("report") && application_of(object).is_some()
}

/// Returns the request of `tombolo sync` that such an object lacks. As part of its template, it has it applied once.
pub(crate) fn new_sync<'a>(object: &Value, description: &'a Value) -> Option<&'a str> {
    meta::annotation(description, SYNC).filter(|it| {
        terms::replaces_argocd(description)
            && only_reports(object)
            && meta::annotation(object, SYNC) != Some(it)
    })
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
