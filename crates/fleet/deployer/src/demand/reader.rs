//! Reads the demand from the hub's API server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::{apps, clusters};
use futures::future::BoxFuture;
use kubeio::{Client, ListOptions};
use machinery::ApiResource;
use placement::Cluster;
use runtime::Chain;
use serde_json::Value;
use tokio::sync::Mutex;

use super::{Demand, Snapshot, Source};

/// Serves all members of a hub. It uses no watch cache, which could miss a Subscription that was just created.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    /// How many lists of the Subscriptions have begun.
    begun: AtomicU64,
    /// The latest of them, with its number.
    latest: Mutex<(u64, Arc<Snapshot>)>,
}

impl Reader {
    /// Reads nothing before it is asked.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            begun: AtomicU64::new(0),
            latest: Mutex::default(),
        }
    }

    async fn list(&self, resource: &ApiResource, namespace: Option<&str>) -> Result<Vec<Value>, String> {
        match self
            .client
            .list_all(resource, namespace, &ListOptions::default())
            .await
        {
            Ok(listed) => Ok(listed.items),
            Err(error) => Err(format!("cannot list {}: {}", resource.plural, Chain(&error))),
        }
    }

    /// A list that began after this call. Callers that wait together share one.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, String> {
        let before = self.begun.load(Ordering::SeqCst);
        let mut latest = self.latest.lock().await;
        if latest.0 <= before {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let subscriptions = self.list(&apps::SUBSCRIPTIONS, None).await?;
            let charts = self.list(&apps::HELM_CHARTS, None).await?;
            *latest = (number, Arc::new(Snapshot::new(&subscriptions, &charts)));
        }
        Ok(Arc::clone(&latest.1))
    }
}

impl Source for Reader {
    fn demand<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Option<Demand>, String>> {
        Box::pin(async move {
            let snapshot = self.snapshot().await?;
            let members = self.list(&clusters::MANAGED_CLUSTERS, Some(namespace)).await?;
            let bases = self.list(&apps::BASES, Some(namespace)).await?;
            let cluster = members
                .iter()
                .filter_map(Cluster::from_value)
                .min_by_key(|it| it.deleting);
            let cluster = cluster.ok_or_else(|| format!("namespace {namespace} has no ManagedCluster"))?;
            Ok(Some(snapshot.demand(&cluster, &bases)))
        })
    }
}
