//! Reads the demand from the hub's API server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fleet_api::rollouts::ROLLOUTS;
use fleet_api::teams::{self, Tenancy};
use fleet_api::{apps, clusters, kubernetes};
use futures::future::BoxFuture;
use k8s_client::{Client, ListOptions};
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
    /// The number of Subscription list requests started so far.
    lists_started: AtomicU64,
    /// The latest snapshot and its sequence number.
    latest: Mutex<(u64, Arc<Snapshot>)>,
}

impl Reader {
    /// Creates a reader. It sends no request until a demand is needed.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            lists_started: AtomicU64::new(0),
            latest: Mutex::default(),
        }
    }

    async fn list(&self, resource: &ApiResource, namespace: Option<&str>) -> Result<Vec<Value>, String> {
        let options = ListOptions {
            omit: apps::available_details(resource),
            ..ListOptions::default()
        };
        match self.client.list_all(resource, namespace, &options).await {
            Ok(listed) => Ok(listed.items),
            // A hub that was installed by an earlier version has no Rollouts, or may not list them.
            Err(error) if *resource == ROLLOUTS && (error.is_not_found() || error.is_forbidden()) => {
                Ok(Vec::new())
            }
            Err(error) => Err(format!("cannot list {}: {}", resource.plural, Chain(&error))),
        }
    }

    async fn tenancy(&self) -> Result<Tenancy, String> {
        let labelled = self
            .client
            .list_all(&kubernetes::NAMESPACES, None, &ListOptions::labels(teams::LABEL))
            .await;
        let namespaces = labelled
            .map_err(|error| format!("cannot list namespaces: {}", Chain(&error)))?
            .items;
        // A hub that was installed by an earlier version does not serve Teams.
        if namespaces.is_empty() {
            return Ok(Tenancy::default());
        }
        let [teams, namespaces] = [self.list(&teams::TEAMS, None).await?, namespaces]
            .map(|all| Vec::from_iter(all.into_iter().map(Arc::new)));
        Ok(Tenancy::new(&teams, &namespaces))
    }

    /// Returns a snapshot from a list request that started after this call. Concurrent callers share one request.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, String> {
        let before = self.lists_started.load(Ordering::SeqCst);
        let mut latest = self.latest.lock().await;
        if latest.0 <= before {
            let number = self.lists_started.fetch_add(1, Ordering::SeqCst) + 1;
            let subscriptions = self.list(&apps::SUBSCRIPTIONS, None).await?;
            let charts = self.list(&apps::HELM_CHARTS, None).await?;
            *latest = (
                number,
                Arc::new(
                    Snapshot::new(&subscriptions, &charts, self.tenancy().await?)
                        .with_rollouts(self.list(&ROLLOUTS, None).await?),
                ),
            );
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
