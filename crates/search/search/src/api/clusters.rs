//! The searchable clusters and resources and their freshness, from PediaCluster statuses. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kube_http::kinds::Kind;
use kube_http::resource::version_rank;
use machinery::{ApiResource, builtin, meta};
use query::{Filter, Grant, Gvr, Pattern, Query, ResourceFilter, Test};
use search_api::{ManagedClusterRef, PediaCluster, ResourceStatus, SyncCondition, SyncDetails};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::convert::is_convertible;
use crate::sync::report::resource_sync_conditions;
use crate::sync::select::{canonical_resource, qualified_name};

/// A PediaCluster without its credentials.
#[derive(Debug, PartialEq)]
pub(super) struct Cluster {
    pub(super) name: String,
    /// The cluster ID of a fleet member; empty until the ID is known.
    pub(super) member_id: Option<String>,
    /// The PediaCluster's `spec.managedCluster`.
    pub(super) managed_cluster_ref: Value,
    pub(super) labels: Value,
    /// The reason of the `ClusterHealthy` condition, if its status is not `True`.
    pub(super) unhealthy_reason: Option<String>,
    /// The PediaCluster's `spec.syncSecretValues`.
    pub(super) has_secret_values: bool,
    /// The stored resources.
    pub(super) resources: Vec<SyncedResource>,
    /// The other versions in which the stored objects can be served.
    other_served_versions: Vec<SyncedResource>,
    /// The resources that are served but not synchronized, separated by spaces; `None` if that is not known.
    unsynchronized: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SyncedResource {
    pub(super) gvr: Gvr,
    pub(super) kind: String,
    pub(super) namespaced: bool,
    /// Why its objects may be out of date.
    pub(super) stale_reason: Option<String>,
    pub(super) details: SyncDetails,
}

impl Cluster {
    pub(super) fn from_pedia_cluster(object: &Value) -> Self {
        let (spec, status) = (
            PediaCluster::view(object).spec(),
            PediaCluster::view(object).status(),
        );
        let mut conditions = status.conditions().iter();
        let healthy = conditions
            .find(|condition| condition["type"] == "ClusterHealthy")
            .unwrap_or(&Value::Null);
        let resources = resource_sync_conditions(status.json()).map(|(gvr, resource, condition)| {
            let (resource, condition) = (ResourceStatus::view(resource), SyncCondition::view(condition));
            SyncedResource {
                gvr,
                kind: resource.kind().to_owned(),
                namespaced: resource.namespaced(),
                stale_reason: (condition.status() != "Syncing" || condition.initial_list_phase()).then(
                    || match condition.reason() {
                        "" => "Listing".to_owned(),
                        reason => reason.to_owned(),
                    },
                ),
                details: SyncDetails::deserialize(condition.json()).unwrap_or_default(),
            }
        });
        let resources: Vec<SyncedResource> = resources.collect();
        let mut other_served_versions: Vec<SyncedResource> = Vec::new();
        for synced in &resources {
            for version in &synced.details.served_versions {
                let gvr = Gvr {
                    version: version.clone(),
                    ..synced.gvr.clone()
                };
                if !resources
                    .iter()
                    .chain(&other_served_versions)
                    .any(|it| it.gvr == gvr)
                {
                    other_served_versions.push(SyncedResource {
                        gvr,
                        ..synced.clone()
                    });
                }
            }
        }
        Self {
            name: meta::name(object).to_owned(),
            member_id: spec
                .managed_cluster()
                .is_present()
                .then(|| status.cluster_id().to_owned()),
            managed_cluster_ref: spec.managed_cluster().json().clone(),
            labels: object["metadata"]["labels"].clone(),
            unhealthy_reason: (healthy["status"] != "True")
                .then(|| healthy["reason"].as_str().unwrap_or("MonitorStop").to_owned()),
            has_secret_values: spec.sync_secret_values(),
            resources,
            other_served_versions,
            unsynchronized: status.unsynchronized_resources().map(str::to_owned),
        }
    }

    /// The namespace and name of its ManagedCluster; empty if it is not a member of the fleet.
    pub(super) fn managed_cluster_key(&self) -> [&str; 2] {
        let member = ManagedClusterRef::view(&self.managed_cluster_ref);
        [member.namespace(), member.name()]
    }

    pub(super) fn is_member(&self) -> bool {
        self.member_id.is_some()
    }

    /// Guesses the plural of a kind from the resources that the cluster serves and does not synchronize.
    pub(super) fn unsynchronized_plural(&self, group: &str, kind: &str) -> Option<&str> {
        let kind = kind.to_ascii_lowercase();
        let names = self
            .unsynchronized
            .as_ref()?
            .split(' ')
            .map(|it| it.split_once('.').unwrap_or((it, "")));
        let plurals = names.filter(|it| it.1 == group && it.0.starts_with(kind.trim_end_matches('y')));
        plurals.map(|it| it.0).min_by_key(|it| it.len())
    }

    /// Whether the cluster may have objects of a resource that it does not synchronize.
    pub(super) fn may_serve(&self, group: &str, resource: &str) -> bool {
        let names = [
            qualified_name(resource, group),
            qualified_name("*", group),
            "*".to_owned(),
        ];
        let served = self.unsynchronized.as_ref();
        served.is_none_or(|served| served.split(' ').any(|it| names.iter().any(|name| name == it)))
    }

    /// The stored versions of a resource.
    fn versions<'a>(&'a self, gvr: &Gvr) -> impl Iterator<Item = &'a SyncedResource> {
        self.resources
            .iter()
            .filter(move |it| it.gvr.resource == gvr.resource && it.gvr.group == gvr.group)
    }
}

impl SyncedResource {
    /// Returns the `Kind` used to present the resource's objects.
    pub(super) fn default_kind(&self) -> Kind {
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
pub(super) struct VisibleClusters {
    clusters: Vec<Arc<Cluster>>,
}

impl VisibleClusters {
    pub(super) fn new(clusters: Vec<Arc<Cluster>>) -> Self {
        Self { clusters }
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Arc<Cluster>> {
        self.clusters.iter()
    }

    pub(super) fn first(&self) -> Option<&Arc<Cluster>> {
        self.clusters.first()
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&Arc<Cluster>) -> bool) {
        self.clusters.retain(keep);
    }

    pub(super) fn has_cluster(&self, name: &str) -> bool {
        self.iter().any(|cluster| cluster.name == name)
    }

    fn served(&self) -> impl Iterator<Item = &SyncedResource> {
        self.iter()
            .flat_map(|cluster| cluster.resources.iter().chain(&cluster.other_served_versions))
    }

    /// Returns every resource that any cluster synchronizes. A resource counts as namespaced if it is namespaced in
    /// any cluster, so that clients honor `-n`.
    pub(super) fn resources(&self) -> BTreeMap<&Gvr, &SyncedResource> {
        let (namespaced, others): (Vec<_>, Vec<_>) = self.served().partition(|it| it.namespaced);
        others
            .into_iter()
            .chain(namespaced)
            .map(|synced| (&synced.gvr, synced))
            .collect()
    }

    pub(super) fn find_resource(&self, gvr: &Gvr) -> Option<&SyncedResource> {
        self.served()
            .filter(|synced| synced.gvr == *gvr)
            .min_by_key(|it| !it.namespaced)
    }

    /// Resolves a word to resources as kubectl does: a kind, a plural or a short name, with or without its
    /// group.
    pub(super) fn resolve_kind(&self, word: &str) -> Vec<ResourceFilter> {
        let word = word.to_ascii_lowercase();
        let (name, group) = word
            .split_once('.')
            .map_or((&*word, None), |(name, group)| (name, Some(group)));
        let is_named = |synced: &&SyncedResource| {
            let Gvr { group, resource, .. } = &synced.gvr;
            // Match any version: an old cluster's version may no longer be built in.
            let mut built_in =
                (builtin::resources().iter()).filter(|it| it.group == group && it.plural == resource);
            name == resource
                || name.eq_ignore_ascii_case(&synced.kind)
                || synced.details.short_names.iter().any(|short| short == name)
                || built_in.any(|it| it.short_names.contains(&name))
        };
        let matching = self
            .resources()
            .into_values()
            .filter(is_named)
            .filter(|it| group.is_none_or(|group| it.gvr.group == group));
        matching.map(|synced| ResourceFilter::from(&synced.gvr)).collect()
    }

    /// Chooses which of a cluster's stored versions serves a request for `gvr`. The exact version is preferred.
    /// Another version is used only if its objects can be converted. If any cluster has a conversion webhook for a
    /// custom resource, the versions of that resource are assumed to have different schemas.
    pub(super) fn source_version<'a>(&self, cluster: &'a Cluster, gvr: &Gvr) -> Option<&'a SyncedResource> {
        let converts = |stored: &&SyncedResource| {
            let mut all_versions = self.iter().flat_map(|it| it.versions(gvr));
            is_convertible(gvr)
                || stored.details.served_versions.contains(&gvr.version)
                || all_versions.all(|it| !it.details.served_versions.is_empty())
        };
        let exact = cluster.versions(gvr).find(|it| it.gvr == *gvr);
        // A version that the cluster no longer serves stays stored for a while, so prefer a version that is not stale.
        exact.or_else(|| {
            cluster
                .versions(gvr)
                .min_by_key(|it| it.stale_reason.is_some())
                .filter(converts)
        })
    }

    /// Restricts the query to the newest stored version of each resource in each cluster, so that each object is
    /// tested and counted once.
    ///
    /// Returns a warning if the query reads fields that may differ between the stored versions. They can differ even
    /// without a conversion webhook, because each version is pruned by its own schema.
    pub(super) fn exclude_duplicate_versions(&self, query: &mut Query) -> Option<String> {
        let (mut duplicates, mut searched_versions) = (BTreeMap::<&Gvr, Vec<&str>>::new(), BTreeSet::new());
        for cluster in self.iter().filter(|it| query.includes_cluster(&it.name)) {
            let mut included = Vec::from_iter(
                cluster
                    .resources
                    .iter()
                    .filter(|it| query.includes_resource(&it.gvr)),
            );
            included
                .sort_by_cached_key(|it| (it.stale_reason.is_some(), Reverse(version_rank(&it.gvr.version))));
            let mut newest_versions = BTreeMap::new();
            for synced in included {
                let first = *newest_versions
                    .entry(canonical_resource(&synced.gvr))
                    .or_insert(synced);
                if first.gvr != synced.gvr {
                    duplicates.entry(&synced.gvr).or_default().push(&cluster.name);
                    searched_versions.insert(format!(
                        "{} {}",
                        qualified_name(&first.gvr.resource, &first.gvr.group),
                        first.gvr.version
                    ));
                }
            }
        }
        let mut by_clusters = BTreeMap::<Vec<&str>, Vec<ResourceFilter>>::new();
        for (gvr, names) in duplicates {
            by_clusters.entry(names).or_default().push(gvr.into());
        }
        for (names, resources) in by_clusters {
            let clusters = Test::Cluster(names.into_iter().map(Pattern::exact).collect());
            query.filters.push(!Filter::from(Test::All(vec![
                Test::Resource(resources).into(),
                clusters.into(),
            ])));
        }
        let reads_fields = query
            .explicit_fields()
            .iter()
            .any(|keys| keys.first().is_some_and(|key| key != "metadata"));
        (reads_fields && !searched_versions.is_empty()).then(|| {
            format!(
                "some kinds are stored in several versions, whose fields may differ; only the newest is searched: {}",
                Vec::from_iter(searched_versions).join(", ")
            )
        })
    }

    /// Restricts a query for `gvr` to one stored version per cluster: its [source version](Self::source_version).
    pub(super) fn select_source_versions(&self, query: &mut Query, gvr: &Gvr) {
        let clusters: Vec<_> = self
            .iter()
            .filter(|it| query.includes_cluster(&it.name))
            .collect();
        let mut sources: BTreeMap<&Gvr, BTreeSet<&String>> = BTreeMap::new();
        for cluster in &clusters {
            if let Some(source) = self.source_version(cluster, gvr) {
                sources.entry(&source.gvr).or_default().insert(&cluster.name);
            }
        }
        if sources.is_empty() {
            return;
        }
        query.resources = sources.keys().copied().map(ResourceFilter::from).collect();
        let has_duplicates = clusters.iter().any(|cluster| {
            cluster.versions(gvr).any(|synced| {
                sources
                    .get(&synced.gvr)
                    .is_some_and(|names| !names.contains(&cluster.name))
            })
        });
        if !has_duplicates {
            return;
        }
        // Grants are the only part of a query that can select a different version for each cluster.
        let everything = || {
            vec![Grant {
                clusters: clusters.iter().map(|it| it.name.clone()).collect(),
                ..Grant::default()
            }]
        };
        let mut narrowed = Vec::new();
        for grant in query.grants.take().unwrap_or_else(everything) {
            for (source, names) in sources
                .iter()
                .filter(|(it, _)| ResourceFilter::any_matches(&grant.resources, it))
            {
                narrowed.push(Grant {
                    clusters: grant
                        .clusters
                        .iter()
                        .filter(|it| names.contains(it))
                        .cloned()
                        .collect(),
                    resources: vec![ResourceFilter::from(*source)],
                    namespaces: grant.namespaces.clone(),
                });
            }
        }
        query.grants = Some(narrowed);
    }
}
