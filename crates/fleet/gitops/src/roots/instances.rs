//! Decides how many instances of Argo CD a root stands for, and what each sees of the clusters. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::argocd::{Cluster, Instance};
use adoption::{Describe as _, Finding, Interner};
use distribution::cluster_path::ClusterPath;
use distribution::variants::Parameters;
use fleet_api::sources::Source;
use serde_json::{Value, json};

/// Returns the instance of each cluster by its name, or the central one with an empty name.
pub(super) fn of(
    root: &Value,
    clusters: &[Arc<Value>],
) -> Result<BTreeMap<String, Result<Instance, Finding>>, Finding> {
    let (spec, mut interner) = (Source::view(root).spec(), Interner::default());
    let written = Vec::from_iter(
        [spec.path().unwrap_or_default().trim_matches('/')]
            .into_iter()
            .chain(spec.values_files()),
    );
    let paths: Vec<_> = written
        .iter()
        .map(|it| ClusterPath::parse(it))
        .collect::<Result<_, _>>()
        .at("spec.path or spec.valuesFiles")?;
    let mut seen = BTreeMap::new();
    for cluster in clusters {
        let settings = Parameters {
            reads_version: true,
            reads_apis: true,
            ..Parameters::default()
        }
        .settings(Some(cluster));
        let mut capabilities = settings.map(|it| json!([it.kubernetes_version, it.api_versions]).into());
        capabilities.iter_mut().for_each(|it| interner.share(it));
        let own = Cluster::new(cluster, capabilities);
        if let Some((other, _)) = seen.insert(own.name.clone(), (own, cluster)) {
            return Err(format!("two of its clusters have the name {}", other.name).into());
        }
    }
    let instance = |cluster: &Value, clusters| {
        let expand = |(path, text): (&ClusterPath, &&str)| {
            Ok(format!(
                "{}{}",
                if text.starts_with('/') { "/" } else { "" },
                path.expand(cluster)?
            ))
        };
        let mut values_files: Vec<_> = paths
            .iter()
            .zip(&written)
            .map(expand)
            .collect::<Result<_, String>>()?;
        Ok(Instance {
            path: values_files.remove(0),
            values_files,
            clusters,
            is_central: cluster.is_null(),
        })
    };
    Ok(if paths.iter().any(ClusterPath::is_template) {
        seen.into_iter()
            .map(|(name, it)| (name, instance(it.1, vec![it.0])))
            .collect()
    } else {
        [(
            String::new(),
            instance(&Value::Null, seen.into_values().map(|it| it.0).collect()),
        )]
        .into()
    })
}
