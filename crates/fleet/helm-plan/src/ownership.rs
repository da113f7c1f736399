//! Reads from a live object whom it belongs to, and builds the patches that give it another owner.

use fleet_api::annotations::{HELM_RESOURCE_POLICY, KEEP, ORIGIN, OWNED_BY_DESCRIPTION, TAKEN_OVER};
use fleet_api::retention::GUARDED;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::markers::ADOPTED;
use crate::spec::Target;

pub const RELEASE_NAME: &str = "meta.helm.sh/release-name";
pub const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Marks an object that an uninstall left behind.
const RELEASED: &str = "apps.tombolo.io/released";

/// Returns the release that a live object names.
pub fn release_of(live: &Value) -> Option<Target> {
    Some(Target {
        namespace: meta::annotation(live, RELEASE_NAMESPACE)?.to_owned(),
        name: meta::annotation(live, RELEASE_NAME)?.to_owned(),
    })
}

/// Returns whether Helm accepts a live object as one of a release.
pub fn belongs_to(live: &Value, target: &Target) -> bool {
    release_of(live).as_ref() == Some(target) && meta::label(live, MANAGED_BY) == Some("Helm")
}

/// Returns whether Helm created an object as a hook. The hook's policy decides when it is deleted.
pub fn is_hook(live: &Value) -> bool {
    meta::annotation(live, "helm.sh/hook").is_some()
}

/// Returns whether an upgrade left an object behind.
pub fn is_guarded(live: &Value) -> bool {
    meta::annotation(live, GUARDED).is_some()
}

/// Returns whether Tombolo delivered an object and gave it up, and neither Flux nor Argo CD has marked it. Under a root that
/// `replaces_flux`, Flux is stopped and its marks are the root's. The caller checks that no release lists the object.
pub fn is_released(live: &Value, replaces_flux: bool) -> bool {
    let has = |key| meta::annotation(live, key).or(meta::label(live, key)).is_some();
    let mut managers = items(&live["metadata"]["managedFields"]).map(|it| &it["manager"]);
    let of_flux = ["helm.toolkit.fluxcd.io/name", "kustomize.toolkit.fluxcd.io/name"];
    ![OWNED_BY_DESCRIPTION, "argocd.argoproj.io/tracking-id"]
        .into_iter()
        .any(has)
        && (replaces_flux || !of_flux.into_iter().any(has))
        && ([GUARDED, RELEASED, ORIGIN, KEEP].into_iter().any(has)
            || managers.any(|it| it == fleet_api::names::FIELD_MANAGER))
}

/// Returns the origin that an object keeps when it gets another owner, or `default` if it records none.
pub fn origin<'a>(live: &'a Value, default: &'a str) -> &'a str {
    // Somebody may have given it to the release with kubectl.
    let is_given = items(&live["metadata"]["managedFields"]).any(|it| {
        let annotations = &it["fieldsV1"]["f:metadata"]["f:annotations"];
        machinery::json::text(&it["manager"]).starts_with("kubectl")
            && annotations.get(format!("f:{RELEASE_NAME}")).is_some()
    });
    match meta::annotation(live, ORIGIN) {
        Some("unknown") => ADOPTED,
        None if is_given => ADOPTED,
        recorded => recorded.unwrap_or(default),
    }
}

/// Returns the merge patch that gives an object to a release.
pub fn take_patch(live: &Value, target: &Target, default_origin: &str) -> Value {
    json!({"metadata": {"labels": {MANAGED_BY: "Helm"}, "annotations": {
        RELEASE_NAME: target.name, RELEASE_NAMESPACE: target.namespace,
        ORIGIN: origin(live, default_origin), TAKEN_OVER: "true", RELEASED: null,
    }}})
}

/// Returns the merge patch that takes an object out of its release, for a manifest.
pub fn hand_over_patch(live: &Value, default_origin: &str) -> Value {
    json!({"metadata": {"annotations": {
        RELEASE_NAME: null, RELEASE_NAMESPACE: null, ORIGIN: origin(live, default_origin),
    }}})
}

/// Returns the merge patch that records the origin of a release's object, before a manifest takes it.
pub fn origin_patch(live: &Value, default_origin: &str) -> Value {
    json!({"metadata": {"annotations": {ORIGIN: origin(live, default_origin)}}})
}

/// Returns the merge patch for an object that an upgrade leaves behind.
pub fn guard_patch() -> Value {
    json!({"metadata": {"annotations": {HELM_RESOURCE_POLICY: "keep", GUARDED: "true"}}})
}

/// Returns the merge patch that undoes [`guard_patch`] once a revision renders the object again.
pub fn unguard_patch(rendered: &Value, live: &Value) -> Option<Value> {
    let policy = meta::annotation(rendered, HELM_RESOURCE_POLICY);
    is_guarded(live)
        .then(|| json!({"metadata": {"annotations": {HELM_RESOURCE_POLICY: policy, GUARDED: null}}}))
}

/// Returns the merge patch for an object that the uninstall of `target` leaves behind.
pub fn release_patch(live: &Value, target: &Target) -> Option<Value> {
    (belongs_to(live, target) && meta::annotation(live, RELEASED).is_none())
        .then(|| json!({"metadata": {"annotations": {RELEASED: "true"}}}))
}

#[cfg(test)]
mod tests {
    use machinery::patch::merge_patch;

    use super::*;
    use crate::markers::CREATED;

    fn target(name: &str) -> Target {
        Target {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn tells_released_objects_by_their_marks() {
        let flux = json!({"helm.toolkit.fluxcd.io/name": "web"});
        for (metadata, expected) in [
            (json!({}), false),
            (json!({"annotations": {ORIGIN: CREATED}}), true),
            (json!({"annotations": {ORIGIN: ADOPTED}}), true),
            (json!({"annotations": {KEEP: "true"}}), true),
            (
                json!({"annotations": {KEEP: "true", OWNED_BY_DESCRIPTION: "a.b"}}),
                false,
            ),
            (json!({"annotations": {KEEP: "true"}, "labels": flux}), false),
            (
                json!({"annotations": {"argocd.argoproj.io/sync-options": "Prune=false"}}),
                false,
            ),
            (
                json!({"labels": {"kustomize.toolkit.fluxcd.io/prune": "disabled"}}),
                false,
            ),
            (guard_patch()["metadata"].clone(), true),
            (json!({"managedFields": [{"manager": "tombolo"}]}), true),
            (json!({"managedFields": [{"manager": "helm"}]}), false),
        ] {
            let live = json!({"metadata": metadata});
            assert_eq!(is_released(&live, false), expected, "{live}");
        }
        let of_root = json!({"metadata": {"labels": {"kustomize.toolkit.fluxcd.io/name": "a"}, "annotations": {KEEP: "true"}}});
        assert!(is_released(&of_root, true) && !is_released(&of_root, false));
    }

    #[test]
    fn an_object_that_somebody_gave_to_a_release_does_not_get_its_origin() {
        for (manager, expected) in [
            ("helm", CREATED),
            ("kubectl-create", ADOPTED),
            ("kubectl-annotate", ADOPTED),
        ] {
            let fields = json!({"f:metadata": {"f:annotations": {"f:meta.helm.sh/release-name": {}}}});
            let live = json!({"metadata": {"managedFields": [{"manager": manager, "fieldsV1": fields}]}});
            for patch in [
                take_patch(&live, &target("a"), CREATED),
                hand_over_patch(&live, CREATED),
                origin_patch(&live, CREATED),
            ] {
                assert_eq!(meta::annotation(&patch, ORIGIN), Some(expected), "{manager}");
            }
        }
    }

    #[test]
    fn an_object_keeps_its_origin_through_every_move() {
        for (recorded, expected) in [
            (None, CREATED),
            (Some(ADOPTED), ADOPTED),
            (Some("unknown"), ADOPTED),
        ] {
            let mut live = json!({"metadata": {}});
            if let Some(recorded) = recorded {
                meta::set_annotation(&mut live, ORIGIN, recorded);
            }
            for (name, default) in [("a", CREATED), ("b", ADOPTED)] {
                let patch = take_patch(&live, &target(name), default);
                merge_patch(&mut live, &patch);
                assert!(belongs_to(&live, &target(name)));
            }
            let patch = hand_over_patch(&live, ADOPTED);
            merge_patch(&mut live, &patch);
            assert_eq!(
                (release_of(&live), meta::annotation(&live, ORIGIN)),
                (None, Some(expected))
            );
        }
    }
}
