//! Passes the fields of an object between Helm and the deployer when it moves. Pure.

use fleet_api::annotations::{HELM_RESOURCE_POLICY, KEEP};
use fleet_api::data::has_prune_guard;
use machinery::json::{entries, items, text};
use machinery::managed::{FieldSet, PathElement};
use machinery::meta;
use serde_json::{Value, json};

use crate::fields;

/// The metadata that ties an object to its release. It stays Helm's, because the release may be wanted again.
const MARKS: [(&str, &str); 3] = [
    ("labels", "app.kubernetes.io/managed-by"),
    ("annotations", "meta.helm.sh/release-name"),
    ("annotations", "meta.helm.sh/release-namespace"),
];

fn is_helm(entry: &Value) -> bool {
    text(&entry["manager"]).starts_with("helm") && fields::is_main_resource(entry)
}

/// Edits `managedFields` as if the deployer had written Helm's fields, so that its next apply removes those that the
/// template lacks. A chart's resource policy stays.
pub(crate) fn inherit(live: &mut Value) {
    reassign(live, is_helm, "helm");
}

/// Edits `managedFields` so that the deployer's next apply leaves the marks of a release that still has the object.
pub(crate) fn keep_marks(live: &mut Value) {
    reassign(live, |_| false, "helm-marks");
}

/// Gives the deployer the fields of its client-side writes and of the `is_taken` entries, except the marks, which go to `keeper`.
fn reassign(live: &mut Value, is_taken: fn(&Value) -> bool, keeper: &str) {
    let path = |(map, key)| ["metadata", map, key].map(PathElement::field);
    let mut marks = FieldSet::default();
    MARKS.into_iter().for_each(|it| marks.insert(&path(it)));
    let mut with_policy = marks.clone();
    with_policy.insert(&path(("annotations", HELM_RESOURCE_POLICY)));
    let (mut all, mut kept) = (Vec::new(), FieldSet::default());
    for mut entry in fields::entries(live).cloned() {
        let is_helm = is_taken(&entry);
        // The Helm deployer has written the marks of an object that it took over or repaired.
        if is_helm || fields::is_client_side(&entry) {
            let (set, stays) = (
                fields::field_set(&entry),
                if is_helm { &with_policy } else { &marks },
            );
            kept = kept.union(&set.intersection(stays));
            entry["fieldsV1"] = set.difference(stays).to_value();
            (entry["manager"], entry["operation"]) = (json!(fleet_api::names::AGENT), json!("Update"));
        }
        all.push(entry);
    }
    if !kept.is_empty() {
        all.push(json!({
            "manager": keeper, "operation": "Update", "apiVersion": live["apiVersion"],
            "fieldsType": "FieldsV1", "fieldsV1": kept.to_value(),
        }));
    }
    live["metadata"]["managedFields"] = all.into();
}

/// Returns the `managedFields` in which Helm has the fields that the deployer has applied.
pub(crate) fn given_back(live: &Value) -> Value {
    let renamed = fields::entries(live).cloned().map(|mut entry| {
        if fields::is_our_apply(&entry) {
            entry["manager"] = json!("helm");
        }
        entry
    });
    renamed.collect()
}

/// Returns the `managedFields` in which the deployer has not applied the object's marks against deletion, so that those stay when
/// a release restores its own content.
pub(crate) fn without_protection(live: &Value) -> Option<Value> {
    let mut marks = FieldSet::default();
    for map in ["annotations", "labels"] {
        for (key, value) in entries(&live["metadata"][map]) {
            if [KEEP, HELM_RESOURCE_POLICY].contains(&key.as_str())
                || has_prune_guard(&json!({"metadata": {map: {key: value}}}))
            {
                marks.insert(&["metadata", map, key].map(PathElement::field));
            }
        }
    }
    let edited = fields::entries(live).cloned().map(|mut entry| {
        if fields::is_our_apply(&entry) {
            entry["fieldsV1"] = fields::field_set(&entry).difference(&marks).to_value();
        }
        entry
    });
    fields::entries(live)
        .any(fields::is_our_apply)
        .then(|| edited.collect())
}

/// Returns the part of a live object that the deployer has applied, if any. It outlives the last applied configuration.
pub(crate) fn applied(live: &Value) -> Option<Value> {
    part(live, fields::is_our_apply)
}

/// Returns the part that Helm and the Helm deployer have written, for whichever release, without marks and markers.
pub(crate) fn installed(live: &Value) -> Option<Value> {
    let mut found = part(live, |it| is_helm(it) || fields::is_client_side(it))?;
    let is_mark = |key: &str| {
        key == HELM_RESOURCE_POLICY || key.contains("tombolo.io/") || key.contains("clusternet.io/")
    };
    meta::ensure_annotations(&mut found).retain(|key, _| !is_mark(key));
    meta::ensure_labels(&mut found).retain(|key, _| !is_mark(key));
    Some(found)
}

fn part(live: &Value, is_manager: fn(&Value) -> bool) -> Option<Value> {
    let paths = fields::owned(live, is_manager);
    (!paths.is_empty()).then(|| select(live, &Vec::from_iter(paths.iter().map(Vec::as_slice))))
}

fn select(value: &Value, paths: &[&[String]]) -> Value {
    let child = |key: &str, value: &Value| {
        let below = paths
            .iter()
            .filter_map(|it| it.split_first())
            .filter(|it| it.0 == key);
        let below = Vec::from_iter(below.map(|it| it.1));
        (!below.is_empty()).then(|| select(value, &below))
    };
    if paths.iter().all(|it| it.is_empty()) {
        value.clone()
    } else if value.is_array() {
        let all = items(value).enumerate();
        all.filter_map(|(index, it)| child(&index.to_string(), it))
            .collect()
    } else {
        entries(value)
            .filter_map(|(key, it)| Some((key.clone(), child(key, it)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_pass_from_helm_to_the_deployer_and_back() {
        let marks = json!({"f:annotations": {"f:meta.helm.sh/release-name": {}}});
        let env = json!({"f:env": {"k:{\"name\":\"A\"}": {".": {}, "f:name": {}}}});
        let entry = |manager, fields| json!({"manager": manager, "operation": "Update", "fieldsV1": fields});
        let mut live = json!({
            "spec": {"env": [{"name": "B"}, {"name": "A", "default": 1}], "n": 1},
            "metadata": {"annotations": {"meta.helm.sh/release-name": "a"}, "managedFields": [
                entry("helm", json!({"f:metadata": marks, "f:spec": env})),
                entry("kubectl", json!({"f:spec": {"f:n": {}}})),
            ]},
        });
        assert_eq!(applied(&live), None);
        assert_eq!(installed(&live).unwrap()["spec"], json!({"env": [{"name": "A"}]}));
        inherit(&mut live);
        live["metadata"]["managedFields"] = fields::migrate_managed_fields(&live, &live).unwrap();
        assert_eq!(applied(&live), Some(json!({"spec": {"env": [{"name": "A"}]}})));
        live["metadata"]["managedFields"] = given_back(&live);
        assert_eq!(applied(&live), None);
    }

    #[test]
    fn a_mark_against_deletion_is_not_part_of_what_a_release_undoes() {
        for (key, value) in [
            (KEEP, "true"),
            (HELM_RESOURCE_POLICY, "keep"),
            ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
            ("argocd.argoproj.io/sync-options", "Prune=false"),
        ] {
            let fields = json!({"f:metadata": {"f:annotations": {format!("f:{key}"): {}, "f:note": {}}}});
            let mut live = json!({"metadata": {"annotations": {key: value, "note": "a"},
                "managedFields": [{"manager": fleet_api::names::FIELD_MANAGER, "operation": "Apply", "fieldsV1": fields}]}});
            live["metadata"]["managedFields"] = without_protection(&live).unwrap();
            assert_eq!(
                applied(&live).unwrap()["metadata"]["annotations"],
                json!({"note": "a"}),
                "{key}"
            );
        }
    }

    #[test]
    fn the_marks_of_a_release_outlive_a_manifest_whoever_wrote_them() {
        for (manager, prepare) in [fleet_api::names::AGENT, "helm"]
            .into_iter()
            .flat_map(|it| [inherit, keep_marks].map(|prepare| (it, prepare)))
        {
            let fields = json!({"f:metadata": {"f:annotations": {"f:meta.helm.sh/release-name": {}}}});
            let mut live = json!({"metadata": {"annotations": {"meta.helm.sh/release-name": "a"},
                "managedFields": [{"manager": manager, "operation": "Update", "fieldsV1": fields}]}});
            prepare(&mut live);
            if let Some(migrated) = fields::migrate_managed_fields(&live, &live) {
                live["metadata"]["managedFields"] = migrated;
            }
            assert_eq!(applied(&live), None, "{manager}");
        }
    }
}
