//! What a query needs from outside its text: the labels of clusters, and whether its fields exist.

use std::collections::BTreeMap;

use kubeio::ListOptions;
use machinery::{ApiError, Reason, meta};
use query::{Filter, Query, ResourceFilter, Test};
use rest::kinds::Kind;
use search_api::MANAGED_CLUSTERS;
use serde_json::Value;

use super::directory::Directory;
use super::{Call, Server, item, storage_error};

/// How many objects are read to suggest a path.
const SAMPLES: usize = 50;

impl Server {
    /// The labels of each PediaCluster, over those of its ManagedCluster; nothing unless the request selects by them.
    pub(super) async fn cluster_labels(
        &self,
        parameters: &[(String, String)],
        directory: &Directory,
    ) -> Result<Vec<(String, Value)>, ApiError> {
        if !query::needs_cluster_labels(parameters) {
            return Ok(Vec::new());
        }
        let mut members = Vec::new();
        if directory.0.iter().any(|cluster| cluster.member.is_object()) {
            let listed = self
                .host
                .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
                .await;
            let failed = |error| {
                let text = format!(
                    "cannot read the labels of ManagedClusters: {}",
                    runtime::Chain(&error)
                );
                ApiError::new(Reason::ServiceUnavailable, text)
            };
            members = listed.map_err(failed)?.items;
        }
        let members: BTreeMap<_, _> = members
            .iter()
            .map(|it| ([meta::namespace(it), meta::name(it)], &it["metadata"]["labels"]))
            .collect();
        let labelled = directory.0.iter().map(|cluster| {
            let key = ["namespace", "name"].map(|field| cluster.member[field].as_str().unwrap_or_default());
            let maps = members.get(&key).copied().into_iter().chain([&cluster.labels]);
            let labels = maps.filter_map(Value::as_object).flat_map(Clone::clone);
            (cluster.name.clone(), Value::Object(labels.collect()))
        });
        Ok(labelled.collect())
    }
}

impl Call {
    /// Refuses a field or a value that neither the schemas of the query's kinds nor their stored objects have.
    pub(super) async fn check_fields(&self) -> Result<(), ApiError> {
        if self.query.fields.is_empty() {
            return Ok(());
        }
        let mut searched = self.directory.resources();
        searched.retain(|gvr, _| self.query.includes_resource(gvr));
        let kinds: Vec<Kind> = searched.values().map(|synced| synced.described()).collect();
        let schemas: Vec<_> = kinds
            .iter()
            .map(|kind| kind.schema().filter(|_| kind.descriptor().custom.is_none()))
            .collect();
        let resources: Vec<ResourceFilter> = searched.keys().map(|gvr| (*gvr).into()).collect();
        if resources.is_empty() {
            return Ok(());
        }
        for doubt in self.query.doubts(&schemas) {
            if !self
                .stored(&resources, doubt.evidence.clone(), 1)
                .await?
                .is_empty()
            {
                continue;
            }
            let samples = self
                .stored(&resources, Test::All(Vec::new()).into(), SAMPLES)
                .await?;
            // Nothing is known about a custom kind without objects.
            if !samples.is_empty() || schemas.iter().any(Option::is_some) {
                return Err(doubt.refusal(&schemas, &samples));
            }
        }
        Ok(())
    }

    /// Some objects that the caller may read.
    async fn stored(
        &self,
        resources: &[ResourceFilter],
        filter: Filter,
        limit: usize,
    ) -> Result<Vec<Value>, ApiError> {
        let mut filters = vec![filter];
        if self.query.grants.is_none() {
            // A request for one cluster's path may be all that the caller is authorized for.
            let names = self
                .directory
                .0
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
