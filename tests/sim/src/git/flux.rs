//! A [`Layout`] as a repository of Flux: a directory for each side, a Kustomization for each application, and a HelmRelease
//! for each chart. A child's Kustomization is one level deeper.

use std::collections::BTreeMap;

use fleet_api::roots::FLUX_SYSTEM;
use serde_json::{Value, json};

use super::layout::{BASE, Layout, ROOT};
use crate::fixtures::NAMESPACE;
use crate::fleet::side;

/// The definition that has those of the children.
pub(super) const TENANTS: &str = "tenants";

/// Returns the name of a Source in the layout. Those that only have other Sources count as [`ROOT`].
pub(super) fn app_of(source: &str) -> &str {
    match source.split_once('.') {
        Some((_, FLUX_SYSTEM | TENANTS)) => ROOT,
        parts => parts.map_or(source, |it| it.1),
    }
}

fn repository() -> Value {
    json!({"kind": "GitRepository", "namespace": FLUX_SYSTEM, "name": FLUX_SYSTEM})
}

fn kustomization(name: &str, path: &str, is_dependent: bool) -> String {
    let dependencies = Vec::from_iter(is_dependent.then(|| json!({"name": BASE})));
    let spec = json!({"interval": "1m", "prune": true, "wait": true, "path": path, "sourceRef": repository(), "dependsOn": dependencies});
    json!({"apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": "Kustomization", "metadata": {"namespace": FLUX_SYSTEM, "name": name}, "spec": spec}).to_string()
}

pub(super) fn release(name: &str) -> Value {
    let spec = json!({"interval": "1m", "chart": {"spec": {"chart": format!("charts/{name}"), "sourceRef": repository()}}});
    json!({"apiVersion": "helm.toolkit.fluxcd.io/v2", "kind": "HelmRelease", "metadata": {"namespace": NAMESPACE, "name": name}, "spec": spec})
}

impl Layout {
    pub(super) fn root_spec(&self) -> Value {
        let mut spec =
            json!({"format": "flux", "path": "clusters/{{ .cluster.labels.side }}", "clusterSelector": {}});
        if self.is_argocd() {
            spec =
                json!({"format": "argocd", "path": ROOT, "argocd": {"prune": true}, "clusterSelector": {}});
        }
        if self.has_rollout(BASE) {
            spec["rollout"] = json!({"progressDeadline": "1h", "waves": [{"count": 1}]});
        }
        spec
    }

    pub(super) fn kustomizations(&self) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for side in [0, 1].map(side) {
            files.insert(
                format!("clusters/{side}/{TENANTS}.yaml"),
                kustomization(TENANTS, &format!("{TENANTS}/{side}"), false),
            );
            for (name, app) in self.apps.iter().filter(|it| it.1.selects(side)) {
                let parent = if app.is_child { TENANTS } else { "clusters" };
                files.insert(
                    format!("{parent}/{side}/{name}.yaml"),
                    kustomization(name, &app.path(side), app.is_dependent),
                );
            }
        }
        files
    }
}
