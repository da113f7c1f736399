//! Renders a history's applications as the definitions of Flux or Argo CD.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};

use super::{Renderer, URL};
use crate::history::{Defect, State};
use crate::model::{Format, Namespace, Place};

/// The application that a root always has, because it deletes nothing for a directory without definitions.
const BASE: &str = "base";

fn repository() -> Value {
    json!({"kind": "GitRepository", "name": "flux-system", "namespace": "flux-system"})
}

impl Renderer {
    /// Adds a root's fields to the spec of a Source, if the history has one.
    pub(super) fn make_root(&self, spec: &mut Value) {
        match self.settings.format {
            Format::Sources => return,
            Format::Flux => spec["format"] = "flux".into(),
            Format::ArgoCd => (spec["format"], spec["argocd"]) = ("argocd".into(), json!({"prune": true})),
        }
        let first = json!({"matchLabels": {"clusters.clusternet.io/cluster-name": "member-1"}});
        spec["rollout"] = json!({"waves": [
            {"name": "first", "clusterSelector": first},
            {"name": "rest", "count": "100%", "approval": self.settings.approval},
        ]});
    }

    /// The objects that only a root's repository has, each with its file.
    pub(super) fn root_files(&self, state: &State) -> Vec<(String, Value)> {
        if !self.settings.has_root() {
            return Vec::new();
        }
        let top = self.directory(state);
        let metadata = json!({"name": BASE, "namespace": self.namespace(Namespace::Existing)});
        let base = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        let definitions = state.apps.iter().map(|app| {
            let mut definition = self.definition(top, &Place::manifests(*app).to_string());
            if state.defect == Some(Defect::Typo(*app)) {
                definition["kind"] = if self.settings.format == Format::Flux {
                    "Kustomisation"
                } else {
                    "Aplication"
                }
                .into();
            }
            definition
        });
        let definitions = definitions.chain([self.definition(top, BASE)]);
        let files = definitions.map(|it| (format!("{top}/definitions/all.yaml"), it));
        files
            .chain([(format!("{top}/{BASE}/objects.yaml"), base)])
            .collect()
    }

    fn definition(&self, top: &str, directory: &str) -> Value {
        let (name, path) = (format!("{}-{directory}", self.id), format!("{top}/{directory}"));
        if self.settings.format == Format::Flux {
            return json!({
                "apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": "Kustomization",
                "metadata": {"name": name, "namespace": "flux-system"},
                "spec": {"interval": "10m", "prune": true, "path": path, "sourceRef": repository()},
            });
        }
        json!({
            "apiVersion": "argoproj.io/v1alpha1", "kind": "Application",
            "metadata": {"name": name, "namespace": "argocd", "finalizers": ["resources-finalizer.argocd.argoproj.io"]},
            "spec": {
                "project": "default", "source": {"repoURL": URL, "path": path},
                "destination": {"server": "https://kubernetes.default.svc", "namespace": self.namespace(Namespace::Existing)},
                "syncPolicy": {"automated": {"prune": true, "selfHeal": true, "allowEmpty": true}},
            },
        })
    }

    pub(super) fn helm_release(&self, place: Place) -> Value {
        let patched = self
            .settings
            .release_options
            .then_some(("example.com/patched", "true"));
        json!({
            "apiVersion": "helm.toolkit.fluxcd.io/v2", "kind": "HelmRelease",
            "metadata": {"name": self.place(place), "namespace": self.namespace(Namespace::Existing)},
            "spec": {
                "interval": "10m", "chart": {"spec": {"chart": format!("./charts/{place}"), "sourceRef": repository()}},
                "commonMetadata": {"annotations": Value::from_iter(patched)},
            },
        })
    }

    /// Flux upgrades a release only if the version of its chart changes.
    pub(super) fn chart_version(&self, state: &State, place: Place) -> String {
        let mut hasher = DefaultHasher::new();
        for item in state.items.iter().filter(|it| it.place == place) {
            self.object(item).to_string().hash(&mut hasher);
        }
        format!(
            "1.0.{}",
            if self.settings.has_root() {
                hasher.finish() % 1_000_000
            } else {
                0
            }
        )
    }
}
