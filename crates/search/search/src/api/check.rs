//! Query checks that need external data: cluster labels, field existence and comparable image tags.

use std::collections::{BTreeMap, BTreeSet};

use k8s_client::ListOptions;
use kube_http::kinds::Kind;
use kube_http::resource::builtin;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, Reason, meta};
use query::{Clause, Filter, Period, Query, ResourceFilter, Test};
use search_api::MANAGED_CLUSTERS;
use serde_json::Value;

use super::clusters::VisibleClusters;
use super::{SearchRequest, Server, item, storage_error};

/// How many objects are read to suggest a path.
const SAMPLE_SIZE: usize = 50;
/// The number of CRD reads after which a check stops comparing clusters. Each remaining kind is then read from only
/// one cluster.
const MAX_CRD_READS: usize = 64;

impl Server {
    pub(super) async fn list_on_host(&self, resource: &ApiResource) -> Result<Vec<Value>, ApiError> {
        let listed = self.host.list_all(resource, None, &ListOptions::default()).await;
        listed.map(|it| it.items).map_err(|error| {
            let text = format!("cannot read {}s: {}", resource.kind, runtime::Chain(&error));
            ApiError::new(Reason::ServiceUnavailable, text)
        })
    }

    /// Returns the labels of each PediaCluster, merged over the labels of its ManagedCluster. The result is empty
    /// unless the request selects clusters by label.
    pub(super) async fn cluster_labels(
        &self,
        parameters: &[(String, String)],
        visible_clusters: &VisibleClusters,
    ) -> Result<Vec<(String, Value)>, ApiError> {
        if !query::needs_cluster_labels(parameters) {
            return Ok(Vec::new());
        }
        let mut members = Vec::new();
        if visible_clusters
            .iter()
            .any(|cluster| cluster.managed_cluster_ref.is_object())
        {
            members = self.list_on_host(&MANAGED_CLUSTERS).await?;
        }
        let members: BTreeMap<_, _> = members
            .iter()
            .map(|it| ([meta::namespace(it), meta::name(it)], &it["metadata"]["labels"]))
            .collect();
        let labelled = visible_clusters.iter().map(|cluster| {
            let key = cluster.managed_cluster_key();
            let maps = members.get(&key).copied().into_iter().chain([&cluster.labels]);
            let labels = maps.filter_map(Value::as_object).flat_map(Clone::clone);
            (cluster.name.clone(), Value::Object(labels.collect()))
        });
        Ok(labelled.collect())
    }
}

/// Returns the kinds' schemas. A kind whose CRD could not be read has an empty schema, and yields `None`.
fn schemas(kinds: &[Kind]) -> Vec<Option<&Schema>> {
    let has_fields = |schema: &&Schema| {
        schema
            .properties
            .keys()
            .any(|key| !["apiVersion", "kind", "metadata"].contains(&key.as_str()))
    };
    let is_built_in = |kind: &Kind| kind.descriptor().custom.is_none();
    kinds
        .iter()
        .map(|kind| {
            kind.schema()
                .filter(|schema| is_built_in(kind) || has_fields(schema))
        })
        .collect()
}

impl SearchRequest {
    /// Rejects a field or value that appears neither in the schemas of the queried kinds nor in their stored objects.
    pub(super) async fn check_fields(&self) -> Result<(), ApiError> {
        if self.query.fields_to_check.is_empty() {
            return Ok(());
        }
        let is_managed_fields = |it: &Clause| it.path.to_string().starts_with("metadata.managedFields");
        if self.api.config.gates.prune_managed_fields
            && self.query.fields_to_check.iter().any(is_managed_fields)
        {
            return Err(ApiError::bad_request(
                "metadata.managedFields is not stored; set the feature gate PruneManagedFields=false to search it",
            ));
        }
        let mut searched = self.visible_clusters.resources();
        searched.retain(|gvr, _| self.query.includes_resource(gvr));
        let mut kinds: Vec<Kind> = searched.values().map(|synced| synced.default_kind()).collect();
        let resources: Vec<ResourceFilter> = searched.keys().map(|gvr| (*gvr).into()).collect();
        if resources.is_empty() || self.query.suspect_terms(&schemas(&kinds)).is_empty() {
            return Ok(());
        }
        kinds.retain(|kind| kind.descriptor().custom.is_none());
        kinds.extend(self.custom_kinds().await);
        let schemas = schemas(&kinds);
        for suspect in self.query.suspect_terms(&schemas) {
            if !self
                .sample_objects(&resources, suspect.evidence_filter.clone(), 1)
                .await?
                .is_empty()
            {
                continue;
            }
            let samples = self
                .sample_objects(&resources, Test::All(Vec::new()).into(), SAMPLE_SIZE)
                .await?;
            if !samples.is_empty() || !suspect.lacks_schema {
                return Err(suspect.to_error(&schemas, &samples));
            }
        }
        Ok(())
    }

    /// The warning for objects that `image:NAME:<VERSION` leaves out only because their tag is not a version.
    pub(super) async fn skipped_tags_warning(
        &self,
        history: Option<&Period>,
    ) -> Result<Option<String>, ApiError> {
        let Some(skipped) = self.query.unversioned_tag_query() else {
            return Ok(None);
        };
        let mut example = String::new();
        // Warn only if a stored object is actually left out. A history query is always warned, because history may
        // contain objects that are no longer stored.
        if history.is_none() {
            let page = self.api.catalog.list(&skipped).await.map_err(storage_error)?;
            let Some(row) = page.rows.first() else {
                return Ok(None);
            };
            let key = k8s_client::ObjectKey::from_object(&item::parse(&row.json)?);
            example = format!(", as in {} {key} in {}", row.kind, row.stream.cluster);
        }
        Ok(Some(format!(
            "images without a version as their tag are left out{example}; to include them, negate the opposite \
             comparison: image:nginx -image:nginx:>=1.26"
        )))
    }

    /// Reads the queried custom kinds from the clusters' CRDs, which may differ between clusters. Each kind is read
    /// from at least one cluster.
    async fn custom_kinds(&self) -> Vec<Kind> {
        let (mut scheduled_gvrs, mut reads) = (BTreeSet::new(), Vec::new());
        let mut clusters: Vec<_> = self.visible_clusters.iter().collect();
        clusters.sort_by_key(|it| {
            (
                !self.query.includes_cluster(&it.name),
                it.unhealthy_reason.is_some(),
            )
        });
        for cluster in clusters {
            let searched = cluster
                .resources
                .iter()
                .filter(|it| self.query.includes_resource(&it.gvr));
            for synced in searched
                .filter(|it| builtin::find(&it.gvr.group, &it.gvr.version, &it.gvr.resource).is_none())
            {
                if scheduled_gvrs.insert(&synced.gvr)
                    || reads.len() < MAX_CRD_READS && self.query.includes_cluster(&cluster.name)
                {
                    let single_cluster = VisibleClusters::new(vec![cluster.clone()]);
                    reads.push(async move { self.api.kind_from_crd(&single_cluster, synced).await });
                }
            }
        }
        futures::future::join_all(reads).await
    }

    /// Returns a sample of the stored objects that the caller may read.
    async fn sample_objects(
        &self,
        resources: &[ResourceFilter],
        filter: Filter,
        limit: usize,
    ) -> Result<Vec<Value>, ApiError> {
        let mut filters = vec![filter];
        if self.query.grants.is_none() {
            // The caller may be authorized only for one cluster's URL path, so sample only the visible clusters.
            let names = self
                .visible_clusters
                .iter()
                .map(|cluster| query::Pattern::exact(&cluster.name));
            filters.push(Test::Cluster(names.collect()).into());
        }
        let query = Query {
            resources: resources.to_vec(),
            grants: self.query.grants.clone(),
            filters,
            limit: Some(limit),
            ..Query::default()
        };
        let page = self.api.catalog.list(&query).await.map_err(storage_error)?;
        page.rows.iter().map(|row| item::parse(&row.json)).collect()
    }
}
