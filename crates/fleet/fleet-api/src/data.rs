//! Which objects hold data, by what is about to delete them.
//!
//! | object | [`needs_confirmation`] | [`is_kept_for_rollback`] | [`is_kept_on_upgrade`] |
//! |---|---|---|---|
//! | PersistentVolumeClaim, PersistentVolume, Namespace, CRD | yes | yes | yes |
//! | StatefulSet | yes | if it deletes its claims | no |
//! | Helm release | yes | if one of its objects is | no |
//!
//! Only the member shows which Namespaces, CRDs and owners have a claim now. [`may_hold_data`] selects the candidates.

use machinery::{meta, resource};
use serde_json::Value;

use crate::annotations::{HELM_RESOURCE_POLICY, IGNORE_FIELDS, KEEP};
use crate::feed::Feed;

/// Returns whether a command asks before it deletes what a feed delivers. Only the kind is known at that point.
pub fn needs_confirmation(feed: &Feed) -> bool {
    feed.is_chart()
        || matches!(
            feed.kind.as_str(),
            "PersistentVolumeClaim"
                | "PersistentVolume"
                | "Namespace"
                | "CustomResourceDefinition"
                | "StatefulSet"
        )
}

/// Returns whether objects of a feed's kind can be or have a claim or volume. Any custom object can own one.
pub fn may_hold_data(feed: &Feed) -> bool {
    let (group, _) = resource::split_api_version(&feed.api_version);
    needs_confirmation(feed) || !machinery::builtin::resources().iter().any(|it| it.group == group)
}

/// Returns whether an object that a version removes stays until that version is stable, so that a rollback finds its
/// data.
pub fn is_kept_for_rollback(live: &Value) -> bool {
    let (group, _) = resource::split_api_version(meta::api_version(live));
    deletes_claims(live)
        || matches!((group, meta::kind(live)), ("", "PersistentVolume" | "Namespace"))
        || defined_kind(live).is_some()
}

/// Returns whether an object of a Helm release stays when an upgrade or a rollback omits it.
pub fn is_kept_on_upgrade(live: &Value) -> bool {
    matches!(
        meta::kind(live),
        "PersistentVolumeClaim" | "PersistentVolume" | "Namespace" | "CustomResourceDefinition"
    )
}

/// Returns whether deleting an object deletes a PersistentVolumeClaim.
pub fn deletes_claims(live: &Value) -> bool {
    meta::kind(live) == "PersistentVolumeClaim"
        || live["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Delete"
}

/// Returns the group and kind that a CRD defines. Deleting the CRD deletes the objects of that kind.
pub fn defined_kind(live: &Value) -> Option<(&str, &str)> {
    let spec = &live["spec"];
    let defined = spec["group"].as_str().zip(spec["names"]["kind"].as_str());
    defined.filter(|_| meta::api_version(live).starts_with("apiextensions.k8s.io/"))
}

/// Returns whether an object has an annotation or label of Flux's kustomize-controller.
pub fn has_flux_mark(object: &Value, name: &str, value: &str) -> bool {
    let key = format!("kustomize.toolkit.fluxcd.io/{name}");
    [meta::annotation(object, &key), meta::label(object, &key)]
        .into_iter()
        .flatten()
        .any(|it| it.eq_ignore_ascii_case(value))
}

/// Returns whether Flux neither applies nor deletes an object.
pub fn is_skipped_by_flux(object: &Value) -> bool {
    has_flux_mark(object, "reconcile", "disabled") || has_flux_mark(object, "ssa", "Ignore")
}

/// Makes an object one that is created, and then left to its cluster.
pub fn ignore_content(object: &mut Value) {
    let content = machinery::json::entries(object)
        .map(|it| it.0.as_str())
        .filter(|it| !["apiVersion", "kind", "metadata"].contains(it));
    // A Secret's `stringData` is applied as `data`.
    let pointers = content.map(|it| format!("/{}", if it == "stringData" { "data" } else { it }));
    let own = meta::annotation(object, IGNORE_FIELDS).map(str::to_owned);
    let pointers = Vec::from_iter(own.into_iter().chain(pointers)).join(",");
    meta::set_annotation(object, IGNORE_FIELDS, &pointers);
}

/// Returns whether an object has a mark against deletion: ours, Helm's, Flux's or Argo CD's.
pub fn is_marked(object: &Value) -> bool {
    is_annotated(object) || has_prune_guard(object)
}

/// Returns whether an object is annotated to be kept, which all releases of the agent honour.
pub fn is_annotated(object: &Value) -> bool {
    meta::annotation(object, KEEP) == Some("true")
        || meta::annotation(object, HELM_RESOURCE_POLICY)
            .is_some_and(|it| it.trim().eq_ignore_ascii_case("keep"))
}

/// Returns whether Flux or Argo CD would not delete an object.
pub fn has_prune_guard(object: &Value) -> bool {
    let options = meta::annotation(object, "argocd.argoproj.io/sync-options").unwrap_or_default();
    let is_guard = |it: &str| {
        matches!(
            it.trim().split_once('='),
            Some(("Prune" | "Delete", "false" | "confirm"))
        )
    };
    has_flux_mark(object, "prune", "disabled")
        || is_skipped_by_flux(object)
        || options.split(',').any(is_guard)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_rule_covers_its_kinds() {
        let none = json!({});
        let crd = json!({"group": "example.com", "names": {"kind": "Database"}});
        let deleting = json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}});
        // The expected values: confirmation, rollback, upgrade.
        for (api_version, kind, spec, expected) in [
            ("v1", "PersistentVolumeClaim", &none, [true, true, true]),
            ("v1", "PersistentVolume", &none, [true, true, true]),
            ("v1", "Namespace", &none, [true, true, true]),
            (
                "apiextensions.k8s.io/v1",
                "CustomResourceDefinition",
                &crd,
                [true, true, true],
            ),
            ("apps/v1", "StatefulSet", &none, [true, false, false]),
            ("apps/v1", "StatefulSet", &deleting, [true, true, false]),
            (
                "apps.clusternet.io/v1alpha1",
                "HelmChart",
                &none,
                [true, false, false],
            ),
            ("apps/v1", "Deployment", &none, [false, false, false]),
            ("v1", "Secret", &none, [false, false, false]),
            ("storage.k8s.io/v1", "StorageClass", &none, [false, false, false]),
            ("example.com/v1", "Database", &none, [false, false, false]),
        ] {
            let feed = Feed::from_value(&json!({"apiVersion": api_version, "kind": kind, "name": "db"}));
            let live = json!({"apiVersion": api_version, "kind": kind, "spec": spec});
            let found = [
                needs_confirmation(&feed),
                is_kept_for_rollback(&live),
                is_kept_on_upgrade(&live),
            ];
            assert_eq!(found, expected, "{kind} {spec}");
        }
    }
}
