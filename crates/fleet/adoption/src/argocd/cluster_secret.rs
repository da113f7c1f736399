//! What one of Argo CD's cluster Secrets says about a cluster, besides its credentials.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::argocd::{PROTECTED, SERVER, protected_annotations};
use fleet_api::secret;
use machinery::json::{entries, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::{Describe as _, Finding};

/// The label whose value `cluster` marks such a Secret.
pub const SECRET_TYPE: &str = "argocd.argoproj.io/secret-type";

/// These describe the Secret itself, and may quote its credentials.
const OWN_KEYS: [&str; 5] = [
    SECRET_TYPE,
    fleet_api::argocd::TRACKING_ID,
    "argocd.argoproj.io/refresh",
    "kubectl.kubernetes.io/last-applied-configuration",
    "kapp.k14s.io/original",
];

#[derive(Debug)]
pub struct ClusterSecret {
    pub name: String,
    server: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    /// The keys that are left out, because the hub or an agent acts on them.
    pub reserved: Vec<String>,
}

fn is_reserved(key: &str) -> bool {
    let domain = format!(".{}", key.split_once('/').unwrap_or_default().0);
    domain.ends_with(".clusternet.io") || domain.ends_with(".tombolo.io")
}

impl ClusterSecret {
    /// Returns `None` for any other object.
    ///
    /// # Errors
    /// If it lacks the cluster's name or server.
    pub fn read(object: &Value) -> Option<Result<Self, Finding>> {
        let field = |key: &str| {
            let value = object["stringData"][key]
                .as_str()
                .map(str::to_owned)
                .or_else(|| secret::text(object, key));
            let value = value.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
            value
                .ok_or("it is required")
                .at(format!("data.{key}"))
                .within(format!("Secret {}", meta::namespaced_name(object)))
        };
        let mut reserved = Vec::new();
        let [labels, annotations] = ["labels", "annotations"].map(|map| {
            let all = entries(&object["metadata"][map]).filter(|it| !OWN_KEYS.contains(&&**it.0));
            let (left_out, copied): (BTreeMap<_, _>, _) = all
                .map(|it| (it.0.clone(), it.1))
                .partition(|it| is_reserved(&it.0));
            reserved.extend(left_out.into_keys());
            // A file may leave `true` or a number unquoted.
            let plain = |it: &Value| {
                if it.is_string() || it.is_null() {
                    text(it).to_owned()
                } else {
                    it.to_string()
                }
            };
            copied.into_iter().map(|it| (it.0, plain(it.1))).collect()
        });
        (meta::label(object, SECRET_TYPE) == Some("cluster")).then(|| {
            Ok(Self {
                name: field("name")?,
                server: field("server")?,
                labels,
                annotations,
                reserved,
            })
        })
    }

    /// Returns a ManagedCluster with the server, the labels and the annotations, which its member can then no longer write.
    pub fn apply(&self, cluster: &Value) -> Value {
        let mut protected = BTreeSet::from_iter(
            protected_annotations(cluster).chain(self.annotations.keys().map(String::as_str)),
        );
        protected.retain(|it| !["", SERVER, PROTECTED].contains(it));
        let (mut result, list) = (cluster.clone(), Vec::from_iter(protected).join(","));
        let mut annotations = json!(self.annotations);
        (annotations[SERVER], annotations[PROTECTED]) =
            (json!(self.server), json!(Some(list).filter(|it| !it.is_empty())));
        machinery::patch::merge_patch(
            &mut result,
            &json!({"metadata": {"labels": self.labels, "annotations": annotations}}),
        );
        result
    }
}

#[test]
fn a_cluster_gets_no_credential_and_no_key_that_the_hub_acts_on() {
    let secret = json!({
        "metadata": {
            "labels": {SECRET_TYPE: "cluster", "env": "prod", "on": true, "clusters.clusternet.io/cluster-id": "1"},
            "annotations": {"repo": "https://a", "kubectl.kubernetes.io/last-applied-configuration": "hunter2", PROTECTED: ""},
        },
        "data": {"name": secret::encode("west\n")}, "stringData": {"server": "https://w", "config": "hunter2"},
    });
    let read = ClusterSecret::read(&secret).unwrap().unwrap();
    let cluster = json!({"metadata": {"labels": {"env": "old", "own": "a"}, "annotations": {"kept": "b", PROTECTED: "kept"}}});
    let expected = json!({"metadata": {
        "labels": {"env": "prod", "on": "true", "own": "a"},
        "annotations": {"kept": "b", "repo": "https://a", SERVER: "https://w", PROTECTED: "kept,repo"},
    }});
    assert_eq!((&*read.name, read.reserved.len()), ("west", 2));
    assert_eq!(
        [read.apply(&cluster), read.apply(&expected)],
        [expected.clone(), expected]
    );
}
