//! What the status of PediaClusters says can be searched, and how fresh it is. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use machinery::{ApiResource, meta};
use query::{Gvr, Query, ResourceFilter};
use rest::kinds::Kind;
use rest::resource::builtin;
use serde_json::{Value, json};

use crate::sync::report::entries;
use crate::sync::select::qualified;

/// Stale clusters that the warnings of one answer name.
const WARNINGS: usize = 10;

/// A PediaCluster without its credentials.
#[derive(Debug, PartialEq)]
pub(super) struct Cluster {
    pub(super) name: String,
    /// For a member of the fleet, its id; empty until that is known.
    pub(super) member_id: Option<String>,
    /// The reason of `ClusterHealthy`, unless that is true.
    unhealthy: Option<String>,
    pub(super) resources: Vec<Synced>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Synced {
    pub(super) gvr: Gvr,
    pub(super) kind: String,
    pub(super) namespaced: bool,
    /// Why its objects may be out of date.
    stale: Option<String>,
}

impl Cluster {
    pub(super) fn of(object: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let status = &object["status"];
        let mut conditions = machinery::json::list(&status["conditions"]).iter();
        let healthy = conditions
            .find(|condition| condition["type"] == "ClusterHealthy")
            .unwrap_or(&Value::Null);
        let resources = entries(status).map(|(gvr, resource, condition)| Synced {
            gvr,
            kind: text(&resource["kind"]),
            namespaced: resource["namespaced"] == true,
            stale: (condition["status"] != "Syncing" || condition["initialListPhase"] == true)
                .then(|| condition["reason"].as_str().unwrap_or("Listing").to_owned()),
        });
        Self {
            name: meta::name(object).to_owned(),
            member_id: object["spec"]["managedCluster"]
                .is_object()
                .then(|| text(&status["clusterId"])),
            unhealthy: (healthy["status"] != "True")
                .then(|| healthy["reason"].as_str().unwrap_or("MonitorStop").to_owned()),
            resources: resources.collect(),
        }
    }
}

impl Synced {
    /// How its objects are shown.
    pub(super) fn described(&self) -> Kind {
        let resource = ApiResource {
            group: self.gvr.group.clone().into(),
            version: self.gvr.version.clone().into(),
            plural: self.gvr.resource.clone().into(),
            kind: self.kind.clone().into(),
            namespaced: self.namespaced,
        };
        let created =
            json!([{"name": "Created At", "type": "string", "jsonPath": ".metadata.creationTimestamp"}]);
        Kind::built_in(&resource).unwrap_or_else(|| Kind::with_columns(&resource, created))
    }
}

/// The clusters that a request can see.
#[derive(Debug)]
pub(super) struct Directory(pub(super) Vec<Arc<Cluster>>);

impl Directory {
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|cluster| cluster.name == name)
    }

    /// Each resource that any cluster synchronizes.
    pub(super) fn resources(&self) -> BTreeMap<&Gvr, &Synced> {
        self.0
            .iter()
            .flat_map(|cluster| &cluster.resources)
            .map(|synced| (&synced.gvr, synced))
            .collect()
    }

    pub(super) fn find(&self, gvr: &Gvr) -> Option<&Synced> {
        self.0
            .iter()
            .flat_map(|cluster| &cluster.resources)
            .find(|synced| synced.gvr == *gvr)
    }

    /// The resources that a word names, as kubectl reads it: a kind, a plural or a short name, with or without its group.
    pub(super) fn kinds(&self, word: &str) -> Vec<ResourceFilter> {
        let word = word.to_ascii_lowercase();
        let (name, group) = word
            .split_once('.')
            .map_or((&*word, None), |(name, group)| (name, Some(group)));
        let is_named = |synced: &&Synced| {
            let Gvr {
                group,
                version,
                resource,
            } = &synced.gvr;
            let known = builtin::find(group, version, resource);
            name == resource
                || name.eq_ignore_ascii_case(&synced.kind)
                || known.is_some_and(|it| it.short_names.iter().any(|short| short == name))
        };
        let found = self
            .resources()
            .into_values()
            .filter(is_named)
            .filter(|it| group.is_none_or(|group| it.gvr.group == group));
        found.map(|synced| ResourceFilter::from(&synced.gvr)).collect()
    }

    /// Names each cluster that a query includes and is granted, and whose objects may be out of date.
    pub(super) fn warnings(&self, query: &Query) -> Vec<String> {
        let granted: Option<BTreeSet<&String>> = query
            .grants
            .as_ref()
            .map(|grants| grants.iter().flat_map(|grant| &grant.clusters).collect());
        let included = self
            .0
            .iter()
            .filter(|cluster| query.includes_cluster(&cluster.name))
            .filter(|cluster| granted.as_ref().is_none_or(|names| names.contains(&cluster.name)));
        let mut warnings: Vec<String> = included.filter_map(|cluster| warning(cluster, query)).collect();
        if warnings.len() > WARNINGS {
            let more = warnings.split_off(WARNINGS).len();
            warnings.push(format!(
                "{more} more clusters may be inaccurate; see kubectl get pediaclusters"
            ));
        }
        warnings
    }
}

fn warning(cluster: &Cluster, query: &Query) -> Option<String> {
    let name = &cluster.name;
    if let Some(reason) = &cluster.unhealthy {
        return Some(format!(
            "{name} is not ready and the resources obtained may be inaccurate, reason: {reason}"
        ));
    }
    let mut asked = cluster
        .resources
        .iter()
        .filter(|synced| query.includes_resource(&synced.gvr));
    let (gvr, reason) = asked.find_map(|synced| Some((&synced.gvr, synced.stale.as_ref()?)))?;
    let resource = qualified(&gvr.resource, &gvr.group);
    Some(format!(
        "{name} has not synchronized {resource} and the resources obtained may be inaccurate, reason: {reason}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_name_only_granted_clusters() {
        let down = |name| Arc::new(Cluster::of(&json!({"metadata": {"name": name}})));
        let directory = Directory(vec![down("mine"), down("other")]);
        let mut query = Query::default();
        assert_eq!(directory.warnings(&query).len(), 2);
        query.grants = Some(vec![query::Grant {
            clusters: vec!["mine".into()],
            ..query::Grant::default()
        }]);
        assert!(matches!(&directory.warnings(&query)[..], [only] if only.starts_with("mine ")));
    }
}
