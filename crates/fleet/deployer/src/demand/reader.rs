//! Reads the demand from the hub's API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use distribution::directories::Loaded;
use fleet_api::rollouts::ROLLOUTS;
use fleet_api::sources::{MODIFIED, SOURCES, SYNCED};
use fleet_api::teams::{self, Tenancy};
use fleet_api::{apps, clusters, kubernetes, retention};
use futures::future::BoxFuture;
use k8s_client::{Client, ListOptions};
use machinery::conditions::condition;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::sync::Mutex;

use super::{Demand, Snapshot, Source};

/// By the UIDs of their Subscriptions, each with the resource version at which it was read.
type Directories = BTreeMap<String, (String, Arc<Loaded>)>;

/// Serves all members of a hub. It uses no watch cache, which could miss a Subscription that was just created.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    reserved_namespace: String,
    /// The number of Subscription list requests started so far.
    lists_started: AtomicU64,
    /// The sequence number of the latest snapshot, that snapshot, and its directories.
    latest: Mutex<(u64, Arc<Snapshot>, Directories)>,
}

impl Reader {
    /// Creates a reader. It sends no request until a demand is needed.
    pub fn new(client: Client, reserved_namespace: &str) -> Self {
        Self {
            client,
            reserved_namespace: reserved_namespace.to_owned(),
            lists_started: AtomicU64::new(0),
            latest: Mutex::default(),
        }
    }

    async fn list(&self, resource: &ApiResource, namespace: Option<&str>) -> Result<Vec<Value>, String> {
        let options = ListOptions {
            omit: apps::available_details(resource),
            ..ListOptions::default()
        };
        let listed = self.client.list_all(resource, namespace, &options).await;
        let listed = listed.map_err(|error| format!("cannot list {}: {}", resource.plural, Chain(&error)))?;
        Ok(listed.items)
    }

    async fn tenancy(&self) -> Result<Tenancy, String> {
        let labelled = self
            .client
            .list_all(&kubernetes::NAMESPACES, None, &ListOptions::labels(teams::LABEL))
            .await;
        let namespaces = labelled
            .map_err(|error| format!("cannot list namespaces: {}", Chain(&error)))?
            .items;
        if namespaces.is_empty() {
            return Ok(Tenancy::default());
        }
        let [teams, namespaces] = [self.list(&teams::TEAMS, None).await?, namespaces]
            .map(|all| Vec::from_iter(all.into_iter().map(Arc::new)));
        Ok(Tenancy::new(&teams, &namespaces))
    }

    /// Returns `None` if it has none, while they are being replaced, or if they were edited.
    async fn read_directories(&self, subscription: &Value) -> Result<Option<Arc<Loaded>>, String> {
        let Some(options) = Loaded::selector(subscription).map(ListOptions::labels) else {
            return Ok(None);
        };
        let listed = self
            .client
            .list_all(&apps::MANIFESTS, Some(&self.reserved_namespace), &options)
            .await;
        let manifests = listed
            .map_err(|error| format!("cannot list manifests: {}", Chain(&error)))?
            .items;
        Ok(Loaded::resolve(subscription, &manifests))
    }

    async fn directories(&self, subscriptions: &[Value], known: &Directories) -> Result<Directories, String> {
        let mut all = Directories::new();
        for subscription in subscriptions {
            let (uid, version) = (meta::uid(subscription), meta::resource_version(subscription));
            let loaded = match known.get(uid).filter(|it| it.0 == version) {
                Some((_, loaded)) => Some(Arc::clone(loaded)),
                None => self.read_directories(subscription).await?,
            };
            all.extend(loaded.map(|it| (uid.to_owned(), (version.to_owned(), it))));
        }
        Ok(all)
    }

    /// Returns the Sources that a ManagedCluster retains data of, and whose newest commit may want it again.
    async fn unsynced(&self, member: &Value) -> Result<Vec<String>, String> {
        let retained = retention::reported(member)
            .into_iter()
            .filter(|it| it.until.is_some());
        let names = BTreeSet::from_iter(retained.map(|it| it.subscription));
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut all = self.list(&SOURCES, None).await?;
        all.retain(|it| {
            condition(it, SYNCED).is_some_and(|it| it["status"] == "False" && it["reason"] != MODIFIED)
                && !meta::is_deleting(it)
        });
        Ok(all
            .iter()
            .map(meta::namespaced_name)
            .filter(|it| names.contains(it))
            .collect())
    }

    /// Returns a snapshot from a list request that started after this call. Concurrent callers share one request.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, String> {
        let before = self.lists_started.load(Ordering::SeqCst);
        let mut latest = self.latest.lock().await;
        if latest.0 <= before {
            let number = self.lists_started.fetch_add(1, Ordering::SeqCst) + 1;
            let subscriptions = self.list(&apps::SUBSCRIPTIONS, None).await?;
            let charts = self.list(&apps::HELM_CHARTS, None).await?;
            let directories = self.directories(&subscriptions, &latest.2).await?;
            let snapshot = Snapshot::new(&subscriptions, &charts, self.tenancy().await?)
                .with_rollouts(self.list(&ROLLOUTS, None).await?)
                .with_directories(|uid| Some(Arc::clone(&directories.get(uid)?.1)));
            *latest = (number, Arc::new(snapshot), directories);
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
            let member = members.iter().min_by_key(|it| meta::is_deleting(it));
            let demand = member.and_then(|it| snapshot.demand(it, &bases));
            let (member, mut demand) = member
                .zip(demand)
                .ok_or_else(|| format!("namespace {namespace} has no ManagedCluster"))?;
            demand.unsynced = self.unsynced(member).await?;
            Ok(Some(demand))
        })
    }
}
