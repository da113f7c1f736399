//! One Argo CD, and the clusters as it would see them.

use fleet_api::argocd::{SERVER, protected_annotations};
use fleet_api::clusters::identity_labels;
use fleet_api::labels::NODE_PREFIX;
use fleet_api::sources::Source;
use machinery::json::{entries, text};
use machinery::meta;
use serde::Serialize;
use serde_json::{Value, json};

use super::{SECRET_TYPE, given};
use crate::{Describe as _, Finding, Object};

pub(super) const LOCAL_SERVER: &str = "https://kubernetes.default.svc";
pub(super) const LOCAL_NAME: &str = "in-cluster";

/// All that a definition can learn of a ManagedCluster.
#[derive(Debug, Clone, Serialize)]
pub struct Cluster {
    pub name: String,
    pub(super) server: String,
    /// Whether its `server` is annotated, as for a cluster that has a Secret in Argo CD.
    is_registered: bool,
    /// Whether a selector can match it. A central Argo CD has no Secret for its own cluster.
    pub(super) has_secret: bool,
    /// The labels and annotations that its member cannot write.
    pub(super) metadata: Value,
    /// The keys of its other annotations.
    pub(super) hidden: Vec<String>,
    /// `[version, APIs]`, or why they are not known.
    pub(super) capabilities: Result<Object, String>,
}

impl Cluster {
    pub fn new(cluster: &Value, capabilities: Result<Object, String>) -> Self {
        let labels = entries(&cluster["metadata"]["labels"])
            .map(|it| (&**it.0, text(it.1)))
            .filter(|it| !it.0.starts_with(NODE_PREFIX));
        let mut labels = Value::from_iter(labels.chain([(SECRET_TYPE, "cluster")]));
        identity_labels(cluster).for_each(|(key, value)| labels[key] = json!(value));
        let annotations = Value::from_iter(
            protected_annotations(cluster).filter_map(|it| Some((it, meta::annotation(cluster, it)?))),
        );
        let name = meta::name(cluster).to_owned();
        Self {
            server: meta::annotation(cluster, SERVER).map_or_else(
                || format!("https://{name}.invalid"),
                |it| it.trim_end_matches('/').to_owned(),
            ),
            is_registered: meta::annotation(cluster, SERVER).is_some(),
            has_secret: true,
            hidden: entries(&cluster["metadata"]["annotations"])
                .map(|it| it.0.clone())
                .filter(|it| annotations[it].is_null())
                .collect(),
            metadata: json!({"labels": labels, "annotations": annotations}),
            name,
            capabilities,
        }
    }
}

/// A central Argo CD, or that of one cluster.
#[derive(Debug)]
pub struct Instance {
    pub path: String,
    pub values_files: Vec<String>,
    pub clusters: Vec<Cluster>,
    pub is_central: bool,
}

pub(super) fn namespace(root: &Value) -> &str {
    Source::view(root).spec().argocd().namespace().unwrap_or("argocd")
}

impl Instance {
    /// Returns the cluster in which it runs.
    pub(super) fn local(&self, root: &Value) -> Option<&Cluster> {
        let named = Source::view(root).spec().argocd().in_cluster();
        self.clusters.iter().find(|it| {
            named.map_or(self.clusters.len() == 1 || it.server == LOCAL_SERVER, |name| {
                name == it.name
            })
        })
    }

    /// Returns the clusters of the cluster generator. A central one's only cluster keeps its name unless the root names it,
    /// because a second cluster would otherwise rename its Applications.
    pub(super) fn generated(&self, root: &Value) -> Vec<Cluster> {
        let (named, mut all) = (
            Source::view(root).spec().argocd().in_cluster(),
            self.clusters.clone(),
        );
        if let Some(own) = all
            .iter_mut()
            .find(|it| !it.is_registered && (!self.is_central || named == Some(&it.name)))
        {
            (own.name, own.server) = (LOCAL_NAME.to_owned(), LOCAL_SERVER.to_owned());
            own.has_secret = !self.is_central;
        }
        all
    }

    /// Returns the cluster of an Application's `destination`.
    pub(super) fn destination(&self, root: &Value, destination: &Value) -> Result<&Cluster, Finding> {
        let (name, server) = (
            given(&destination["name"]),
            given(&destination["server"]).map(|it| it.trim_end_matches('/')),
        );
        let found = Vec::from_iter(
            self.clusters
                .iter()
                .filter(|it| name == Some(&it.name) || server == Some(&it.server)),
        );
        let problem: Finding = match (name, server, &found[..]) {
            (Some(_), Some(_), _) | (None, None, _) => "exactly one of name and server must be set".into(),
            (_, _, [only]) => return Ok(only),
            (_, _, [a, b, ..]) => format!("it means both {} and {}", a.name, b.name).into(),
            (Some(LOCAL_NAME), ..) | (_, Some(LOCAL_SERVER), _) => match self.local(root) {
                Some(it) => return Ok(it),
                None => "it is Argo CD's own cluster"
                    .remedy("name one of the root's clusters with --argocd-cluster"),
            },
            (Some(name), ..) => format!("the root has no cluster {name:?}").into(),
            (_, Some(server), _) => {
                format!("none of the root's clusters has the annotation {SERVER}: {server}").into()
            }
        };
        Err(problem).at("spec.destination")
    }
}
