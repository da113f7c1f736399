//! A root's clusters, as a command reaches them through their tunnels.

use std::sync::Arc;
use std::time::Duration;

use adoption::flux::{HELM_RELEASE, KUSTOMIZATION};
use adoption::{Describe as _, Findings, Id, Tree};
use distribution::cluster_path::ClusterPath;
use fleet_api::clusters::ManagedCluster;
use fleet_api::kubernetes::SELF_SUBJECT_ACCESS_REVIEWS;
use fleet_api::sources::SourceFormat;
use fleet_client::Hub;
use futures::StreamExt as _;

use k8s_client::{Client, ListOptions, Patch};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

use crate::roots::Applications;

const CONCURRENT_CLUSTERS: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Member {
    pub cluster: Arc<Value>,
    pub client: Client,
    /// Preferred versions first.
    pub resources: Vec<ApiResource>,
}

pub fn describe(error: impl std::error::Error + 'static) -> String {
    Chain(&error).to_string()
}

/// Connects to each cluster and runs a task there. The results are in the clusters' order.
pub async fn each<T>(
    hub: &Hub,
    clusters: &[Arc<Value>],
    task: impl AsyncFn(Member) -> Result<T, String>,
) -> Vec<Result<T, String>> {
    let tasks = clusters.iter().map(async |cluster| {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, Member::connect(hub, cluster)).await;
        task(
            connected
                .map_err(describe)
                .flatten()
                .map_err(|it| format!("no access through its tunnel: {it}"))?,
        )
        .await
    });
    futures::stream::iter(tasks)
        .buffered(CONCURRENT_CLUSTERS)
        .collect()
        .await
}

/// Like [`each`], and fails with all clusters that fail.
pub async fn all<T>(
    hub: &Hub,
    clusters: &[Arc<Value>],
    task: impl AsyncFn(Member) -> Result<T, String>,
) -> Result<Vec<T>, Findings> {
    let results = each(hub, clusters, task).await;
    let problems = results.iter().zip(clusters).filter_map(|(it, cluster)| {
        Some(
            it.as_ref()
                .err()?
                .as_str()
                .within(format!("cluster {}", meta::name(cluster))),
        )
    });
    Findings::from_iter(problems).finish()?;
    Ok(results.into_iter().flatten().collect())
}

impl Member {
    async fn connect(hub: &Hub, cluster: &Arc<Value>) -> Result<Self, String> {
        let id = ManagedCluster::view(cluster).spec().cluster_id();
        let client = fleet_client::member_client(hub, meta::namespace(cluster), id)
            .await
            .map_err(describe)?;
        let resources = client
            .discover()
            .await
            .map_err(describe)?
            .resources
            .into_iter()
            .map(|it| it.resource)
            .collect();
        Ok(Self {
            cluster: Arc::clone(cluster),
            client,
            resources,
        })
    }

    pub fn directory(&self, root: &Value) -> Result<String, String> {
        ClusterPath::parse(fleet_api::roots::variant_path(root))?.expand(&self.cluster)
    }

    pub fn tree<'a>(&self, root: &Value, all: &'a Applications) -> Result<&'a Tree, String> {
        let directory = all.expansion.variant(self.directory(root)?, &self.cluster);
        let tree = all
            .expansion
            .directories
            .get(&directory)
            .and_then(|it| it.as_ref().ok());
        tree.ok_or_else(|| format!("its directory {directory} cannot be read"))
    }

    /// Returns the resource of one of Flux's kinds.
    pub(super) fn resource(&self, kind: &str) -> Result<&ApiResource, String> {
        let found = self
            .resources
            .iter()
            .find(|it| it.kind == kind && it.group.ends_with(".toolkit.fluxcd.io"));
        found.ok_or_else(|| format!("it lacks Flux's CRD for {kind}; install Flux there, and stop its kustomize and Helm controllers"))
    }

    pub(super) async fn list(&self, resource: &ApiResource) -> Result<Vec<Value>, String> {
        Ok(self
            .client
            .list_all(resource, None, &ListOptions::default())
            .await
            .map_err(describe)?
            .items)
    }

    pub async fn definitions(&self) -> Result<Vec<Value>, String> {
        let mut all = Vec::new();
        for resource in [KUSTOMIZATION, HELM_RELEASE]
            .into_iter()
            .flat_map(|it| self.resource(it))
        {
            all.extend(self.list(resource).await?);
        }
        Ok(all)
    }

    /// Returns the workloads of a tool that apply objects.
    pub async fn controllers(&self, tool: SourceFormat) -> Result<Vec<Value>, String> {
        let mut all = Vec::new();
        for resource in tool.workloads() {
            all.extend(
                self.list(&resource)
                    .await?
                    .into_iter()
                    .filter(|it| tool.is_controller(it)),
            );
        }
        Ok(all)
    }

    /// Merges into one of Flux's objects, if it exists.
    pub(super) async fn patch(
        &self,
        kind: &str,
        id: &Id,
        subresource: Option<&str>,
        patch: Value,
    ) -> Result<(), String> {
        match self
            .client
            .patch(
                self.resource(kind)?,
                Some(&id.namespace),
                &id.name,
                subresource,
                Patch::Merge,
                &patch,
            )
            .await
        {
            Err(error) if !error.is_not_found() => {
                Err(format!("cannot patch {kind} {id}: {}", describe(error)))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns whether the agent's deployer has a permission.
    pub async fn may(&self, attributes: Value) -> Result<bool, String> {
        let reviews = SELF_SUBJECT_ACCESS_REVIEWS;
        let review = json!({"apiVersion": reviews.api_version(), "kind": reviews.kind, "spec": {"resourceAttributes": attributes}});
        Ok(self
            .client
            .create(&reviews, None, &review)
            .await
            .map_err(describe)?["status"]["allowed"]
            == true)
    }
}
