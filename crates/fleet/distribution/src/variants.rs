//! Variants: a directory, built with the settings of some clusters.
//!
//! A revision stores each directory's [`Parameters`]. The builder and the renderer both compute a cluster's [`Settings`] from
//! them, and so agree on the name of its variant. A directory without parameters is its own only variant.

pub mod generated;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::Digest;
use fleet_api::overrides::Override;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::feed::Feed;
use crate::overrides::values_from::Lookup;
use crate::overrides::{self, Overrides, scoped};

/// No directory's path has this.
const SEPARATOR: &str = "//";
/// The limit on a cluster's version and APIs, which become a command line.
const MAX_REPORTED_BYTES: usize = 900 << 10;
const ARGUMENT_OVERHEAD: usize = 24;

/// How the build of a directory depends on the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Parameters {
    /// For each chart, its resolved Overrides in the order in which they apply.
    pub overrides: Vec<Vec<Value>>,
    pub reads_version: bool,
    pub reads_apis: bool,
}

/// What a variant is built with.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// For each chart.
    pub values: Vec<Value>,
    pub kubernetes_version: Option<String>,
    /// As in Helm: both `batch/v1` and `batch/v1/Job`.
    pub api_versions: Vec<String>,
}

impl Parameters {
    /// Adds a chart with the valid Overrides that target it. Their `valuesFrom` is left out.
    pub fn add_chart(&mut self, chart: &Feed, own: &[&Value]) {
        let resolved = Vec::from_iter(own.iter().flat_map(|object| {
            let name = Override::view(object).spec().subscription();
            let metadata = json!({"namespace": meta::namespace(object), "name": name});
            let subscription = json!({"metadata": metadata, "spec": {"feeds": [chart.to_value()]}});
            scoped::resolve(&subscription, &[Arc::new(Value::clone(object))], &|_| {
                Lookup::Skipped
            })
        }));
        let sorted = overrides::sorted(&resolved, chart).into_iter();
        self.overrides.push(sorted.map(|it| Value::clone(it)).collect());
    }

    /// Returns the settings of a ManagedCluster. Without one, they are those for no labels and Helm's default capabilities.
    ///
    /// # Errors
    /// If an Override does not work for the cluster, or its status lacks what a chart reads.
    pub fn settings(&self, cluster: Option<&Value>) -> Result<Settings, String> {
        let clusters = &[Arc::new(cluster.cloned().unwrap_or_default())];
        let mut settings = Settings::default();
        for policies in &self.overrides {
            let mut values = json!({});
            for policy in policies {
                if overrides::matches_cluster(policy, clusters).map_err(|it| it.to_string())? {
                    overrides::apply_scoped(
                        &mut values,
                        policy,
                        &Overrides {
                            clusters,
                            ..Overrides::default()
                        },
                    )
                    .map_err(|it| it.to_string())?;
                }
            }
            settings.values.push(values);
        }
        let Some(status) = cluster.map(|it| ManagedCluster::view(it).status()) else {
            return Ok(settings);
        };
        if self.reads_version {
            let version = status.k8s_version().filter(|it| !it.is_empty());
            let version =
                version.ok_or("a chart reads the Kubernetes version, which the cluster has not reported")?;
            settings.kubernetes_version = Some(version.to_owned());
        }
        if self.reads_apis && status.served_apis().is_empty() {
            return Err("a chart reads the cluster's API versions, which its agent has not reported; upgrade an older agent".to_owned());
        }
        let mut bytes = 0;
        let mut check = |field: &str, text: &str| {
            bytes += text.len() + ARGUMENT_OVERHEAD;
            let is_plain = (1..=400).contains(&text.len())
                && text
                    .chars()
                    .all(|it| it.is_ascii_alphanumeric() || "./+-_".contains(it));
            (is_plain && bytes <= MAX_REPORTED_BYTES)
                .then_some(())
                .ok_or_else(|| {
                    format!("the cluster's status.{field} is invalid or too large at \"{text:.80}\"")
                })
        };
        settings
            .kubernetes_version
            .iter()
            .try_for_each(|it| check("k8sVersion", it))?;
        if self.reads_apis {
            settings.api_versions = ManagedCluster::view(cluster.unwrap_or_default()).api_versions();
        }
        settings
            .api_versions
            .iter()
            .try_for_each(|it| check("servedAPIs", it))?;
        Ok(settings)
    }
}

/// Returns a digest that nobody can make collide.
pub fn digest(value: &Value) -> String {
    Digest::from_bytes(machinery::json::serialize(value).as_bytes()).hex()[..32].to_owned()
}

impl Settings {
    /// Returns the name of a directory's variant with these settings.
    pub fn name(&self, directory: &str) -> String {
        let Self {
            values,
            kubernetes_version,
            api_versions,
        } = self;
        let [chosen, reported] =
            [json!(values), json!([kubernetes_version, api_versions])].map(|it| digest(&it));
        [directory, &chosen, &reported].join(SEPARATOR)
    }
}

/// Returns the name of a root's directory as it is built with some clusters' own copies, which `id` identifies.
pub fn of_copies(directory: &str, id: &str) -> String {
    format!("{directory}{SEPARATOR}{id}")
}

/// Returns the entry of a directory that is built with a ManagedCluster's own copies. `ids` gives the clusters of an entry.
pub fn find_of_copies<'a, T>(
    all: &'a BTreeMap<String, T>,
    directory: &str,
    cluster: &Value,
    ids: impl Fn(&T) -> &BTreeSet<String>,
) -> Option<(&'a String, &'a T)> {
    let (prefix, id) = (
        of_copies(directory, ""),
        ManagedCluster::view(cluster).spec().cluster_id(),
    );
    all.range(prefix.clone()..)
        .take_while(|it| it.0.starts_with(&prefix))
        .find(|it| ids(it.1).contains(id))
}

/// Returns the directory in a name of [`of_copies`], or else the name.
pub fn without_copies(name: &str) -> &str {
    name.split(SEPARATOR).next().unwrap_or(name)
}

/// Returns the directory in a variant's name.
pub fn directory(name: &str) -> &str {
    name.split(SEPARATOR)
        .next()
        .filter(|it| !it.is_empty())
        .unwrap_or(".")
}

/// Returns the part of a variant's name that does not depend on what a cluster reports about itself.
pub fn family(name: &str) -> &str {
    name.rsplit_once(SEPARATOR).map_or(name, |it| it.0)
}
