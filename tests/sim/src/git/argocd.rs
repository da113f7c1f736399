//! A [`Layout`] as the repository of a central Argo CD: an ApplicationSet for each application, with a cluster generator for
//! each side, and a further source for each chart. A child's set is one level deeper.

use std::collections::BTreeMap;

use fleet_api::sources::SourceFormat;
use machinery::meta;
use serde_json::{Value, json};

use super::flux::TENANTS;
use super::layout::{Layout, ROOT};
use crate::fixtures::NAMESPACE;
use crate::fleet::{SIDE, side};

fn definition(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": "argoproj.io/v1alpha1", "kind": kind, "metadata": {"namespace": "argocd", "name": name}, "spec": spec}).to_string()
}

fn application(cluster: &str, sources: &[Value]) -> Value {
    let policy =
        json!({"automated": {"prune": true, "selfHeal": true}, "syncOptions": ["CreateNamespace=true"]});
    json!({"project": "default", "destination": {"name": cluster, "namespace": NAMESPACE}, "sources": sources, "syncPolicy": policy})
}

impl Layout {
    pub(super) fn is_argocd(&self) -> bool {
        self.format == Some(SourceFormat::Argocd)
    }

    pub(super) fn application_sets(&self) -> BTreeMap<String, String> {
        let url = &self.source(ROOT)["spec"]["url"];
        let directory = |path: &str| json!({"repoURL": url, "path": path, "directory": {"recurse": true}});
        let chart = |name: &str| json!({"repoURL": url, "path": format!("charts/{name}"), "helm": {"releaseName": name}});
        let tenants = definition(
            "Application",
            TENANTS,
            &application("in-cluster", &[directory(TENANTS)]),
        );
        let mut files = BTreeMap::from([(format!("{ROOT}/{TENANTS}.yaml"), tenants)]);
        for (name, app) in &self.apps {
            let template = |sources: &[Value]| json!({"metadata": {"name": name.clone() + "-{{name}}"}, "spec": application("{{name}}", sources)});
            let generators = [0, 1].map(side).into_iter().filter(|it| app.selects(it)).map(|side| {
                let charts = self.manifests(name, side).into_iter().filter(|it| meta::kind(it) == "HelmChart");
                let sources = Vec::from_iter(charts.map(|it| chart(meta::name(&it))).chain([directory(&app.path(side))]));
                json!({"clusters": {"selector": {"matchLabels": {SIDE: side}}, "template": template(&sources)}})
            });
            let spec = json!({"generators": Value::from_iter(generators), "template": template(&[])});
            files.insert(
                format!("{}/{name}.yaml", if app.is_child { TENANTS } else { ROOT }),
                definition("ApplicationSet", name, &spec),
            );
        }
        files
    }
}
