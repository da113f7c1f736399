//! The proxy's view of clusters: their ManagedClusters and their agents' published credentials.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clock::MutexExt as _;
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, is_ready, trusted_id};
use fleet_api::kubernetes::{NAMESPACES, SECRETS};
use fleet_api::labels;
use fleet_api::names::CHILD_DEPLOYER_SECRET;
use http::HeaderValue;
use k8s_client::controller::Index;
use k8s_client::{Cache, CacheOptions, Client};
use machinery::{ApiError, Reason, builtin, meta};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::respond;

const SECRET_TTL: Duration = Duration::from_secs(30);

const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_SECRETS: usize = 4_096;

/// What a cluster's agent published for its API server.
#[derive(Clone)]
pub(crate) struct Published {
    /// A PEM bundle.
    pub(crate) ca: Arc<[u8]>,
    /// The deployer's bearer token.
    pub(crate) authorization: Option<HeaderValue>,
}

pub(crate) struct Clusters {
    client: Client,
    cache: Cache,
    namespaces: Cache,
    namespaces_by_id: Index<String>,
    /// By namespace, with the time each was fetched.
    secrets: Mutex<BTreeMap<String, (Instant, Published)>>,
}

impl Clusters {
    pub(crate) fn start(client: Client) -> Self {
        let options = CacheOptions {
            project,
            ..CacheOptions::default()
        };
        let namespace_options = CacheOptions {
            project: project_namespace,
            ..CacheOptions::labels(format!("{}={}", labels::CREATED_BY, labels::CREATED_BY_AGENT))
        };
        let namespaces = Cache::start(client.clone(), NAMESPACES, namespace_options);
        Self {
            cache: Cache::start(client.clone(), MANAGED_CLUSTERS, options),
            namespaces_by_id: Index::new(&namespaces, cluster_id_keys),
            namespaces,
            client,
            secrets: Mutex::default(),
        }
    }

    async fn synced(&self) -> Result<(), ApiError> {
        let ready = async { tokio::join!(self.cache.ready(), self.namespaces.ready()) };
        tokio::time::timeout(SYNC_TIMEOUT, ready).await.map_err(|_| {
            ApiError::new(
                Reason::ServiceUnavailable,
                "the hub's caches of clusters and namespaces have not synced yet",
            )
        })?;
        Ok(())
    }

    /// Returns the clusters by the minor version of their Kubernetes.
    pub(crate) async fn by_version(&self) -> Result<BTreeMap<u32, Vec<Arc<Value>>>, ApiError> {
        self.synced().await?;
        let mut found = BTreeMap::<_, Vec<_>>::new();
        for cluster in self.cache.list() {
            if let Some(minor) = minor_of(&cluster)
                && trusted_id(
                    &cluster,
                    self.namespaces.get(None, meta::namespace(&cluster)).as_deref(),
                )
                .is_some()
            {
                found.entry(minor).or_default().push(cluster);
            }
        }
        Ok(found)
    }

    /// Waits until a cluster runs a minor version that is newer than the built-in tables, and not `known`.
    pub(crate) async fn await_newer(&self, known: &[u32]) {
        let mut changes = self.cache.subscribe();
        while minor_of(changes.next().await.object())
            .is_none_or(|it| it <= builtin::KUBERNETES_MINOR || known.contains(&it))
        {}
    }

    pub(crate) async fn find(&self, id: &str) -> Result<Option<Arc<Value>>, ApiError> {
        self.synced().await?;
        let namespaces = self.namespaces_by_id.find(&id.to_owned());
        Ok(find_trusted(&namespaces, |namespace| {
            self.cache.list_namespace(namespace)
        }))
    }

    pub(crate) async fn published(&self, cluster: &Value) -> Result<Published, ApiError> {
        let namespace = cluster["metadata"]["namespace"].as_str().unwrap_or_default();
        if let Some((fetched_at, published)) = self.secrets.locked().get(namespace)
            && fetched_at.elapsed() < SECRET_TTL
        {
            return Ok(published.clone());
        }
        let name = cluster["metadata"]["name"].as_str().unwrap_or_default();
        let secret = self
            .client
            .get_opt(&SECRETS, Some(namespace), CHILD_DEPLOYER_SECRET)
            .await
            .map_err(extension::to_api_error)?;
        let ca = secret
            .as_ref()
            .and_then(|secret| secret["data"]["ca.crt"].as_str());
        let ca = ca.and_then(|text| STANDARD.decode(text).ok()).ok_or_else(|| {
            respond::bad_gateway(format!(
                "cluster {name:?} has published no CA: secret \"{namespace}/{CHILD_DEPLOYER_SECRET}\" has no ca.crt, \
                 so its API server cannot be verified"
            ))
        })?;
        let token = secret.and_then(|secret| fleet_api::secret::text(&secret, "token"));
        let mut authorization =
            token.and_then(|it| HeaderValue::try_from(format!("Bearer {}", it.trim())).ok());
        authorization.iter_mut().for_each(|it| it.set_sensitive(true));
        let published = Published {
            ca: ca.into(),
            authorization,
        };
        let mut secrets = self.secrets.locked();
        if secrets.len() >= MAX_SECRETS {
            secrets.clear();
        }
        secrets.insert(namespace.to_owned(), (Instant::now(), published.clone()));
        Ok(published)
    }
}

fn minor_of(cluster: &Value) -> Option<u32> {
    builtin::minor_version(ManagedCluster::view(cluster).status().k8s_version()?)
}

fn cluster_id_keys(namespace: &Value) -> Vec<String> {
    Vec::from_iter(meta::label(namespace, labels::CLUSTER_ID).map(str::to_owned))
}

/// Returns the ManagedCluster of a cluster ID, given the `namespaces` labelled with that ID. The oldest namespace wins,
/// as in registration. A member's claim to the ID in another namespace is not trusted.
fn find_trusted(
    namespaces: &[Arc<Value>],
    clusters_in: impl Fn(&str) -> Vec<Arc<Value>>,
) -> Option<Arc<Value>> {
    let age = |namespace: &&Arc<Value>| {
        (
            meta::is_deleting(namespace),
            meta::creation_timestamp(namespace).to_owned(),
            meta::name(namespace).to_owned(),
        )
    };
    let cluster_namespace = namespaces.iter().min_by_key(age)?;
    let mut clusters = clusters_in(meta::name(cluster_namespace)).into_iter();
    clusters.find(|cluster| trusted_id(cluster, Some(cluster_namespace)).is_some())
}

fn project_namespace(namespace: Value) -> Value {
    let metadata = &namespace["metadata"];
    json!({"metadata": {
        "name": metadata["name"], "labels": {labels::CLUSTER_ID: metadata["labels"][labels::CLUSTER_ID]},
        "creationTimestamp": metadata["creationTimestamp"], "deletionTimestamp": metadata["deletionTimestamp"],
    }})
}

fn project(cluster: Value) -> Value {
    let view = ManagedCluster::view(&cluster);
    let ready = is_ready(&cluster).then(|| json!([{"type": fleet_api::reasons::READY, "status": "True"}]));
    json!({
        "metadata": {
            "name": cluster["metadata"]["name"], "namespace": cluster["metadata"]["namespace"],
            "uid": cluster["metadata"]["uid"], "resourceVersion": cluster["metadata"]["resourceVersion"],
            "labels": cluster["metadata"]["labels"],
        },
        "spec": {"clusterId": view.spec().cluster_id()},
        "status": {
            "apiserverURL": view.status().apiserver_url(), "features": view.status().features().json(),
            "k8sVersion": view.status().k8s_version(), "useSocket": view.uses_tunnel(), "conditions": ready,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_cannot_impersonate_another() {
        let namespace = |name: &str, id: &str, created: &str| {
            Arc::new(project_namespace(json!({"metadata": {"name": name,
                "labels": {labels::CLUSTER_ID: id}, "creationTimestamp": created}})))
        };
        let cluster = |namespace: &str, id: &str| {
            Arc::new(project(json!({"metadata": {"name": "c", "namespace": namespace},
                "spec": {"clusterId": id}})))
        };
        let namespaces = [
            namespace("aaa", "a", "2026-01-01T00:00:00Z"),
            namespace("bbb", "b", "2026-01-02T00:00:00Z"),
            namespace("late", "b", "2026-01-03T00:00:00Z"),
        ];
        let find = |clusters: &[Arc<Value>], id: &str| {
            let clusters_in = |namespace: &str| {
                let matching = clusters
                    .iter()
                    .filter(|cluster| meta::namespace(cluster) == namespace);
                matching.cloned().collect()
            };
            let mut labelled = namespaces.to_vec();
            labelled.retain(|namespace| cluster_id_keys(namespace) == [id]);
            find_trusted(&labelled, clusters_in).map(|cluster| meta::namespace(&cluster).to_owned())
        };
        let honest = [cluster("aaa", "a"), cluster("bbb", "b"), cluster("late", "b")];
        let spoofed = [cluster("aaa", "b"), cluster("bbb", "b")];
        let unmatched = [cluster("aaa", "b"), cluster("elsewhere", "b")];
        for (clusters, id, expected) in [
            (&honest[..], "a", Some("aaa")),
            (&honest, "b", Some("bbb")),
            (&spoofed, "a", None),
            (&spoofed, "b", Some("bbb")),
            (&unmatched, "b", None),
            (&honest, "c", None),
        ] {
            assert_eq!(find(clusters, id).as_deref(), expected, "{clusters:?} {id}");
        }
    }
}
