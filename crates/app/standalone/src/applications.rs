//! Tells search which application has delivered an object, from watches of the hub.

mod inventory;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps::{DESCRIPTIONS, HELM_RELEASES, SUBSCRIPTIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use futures::future::BoxFuture;
use k8s_client::{Cache, CacheOptions, Client};
use machinery::{ApiResource, meta};
use search::{Applications, Inventory, Marks};
use serde_json::Value;

use self::inventory::{Holder, Member, Records, Retained, read_marks, read_retained};

/// How long a query waits for the first lists.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The fleet's applications. Its watches start with the first query that needs them.
#[derive(Debug)]
pub(crate) struct FleetApplications {
    client: Client,
    caches: OnceLock<Caches>,
    /// By cluster namespace.
    inventories: Mutex<BTreeMap<String, Arc<Member>>>,
}

#[derive(Debug)]
struct Caches {
    subscriptions: Cache<String>,
    descriptions: Cache<Holder>,
    releases: Cache<Holder>,
    retained: Cache<Vec<Retained>>,
}

async fn is_current<T: PartialEq + Send + Sync + 'static>(cache: &Cache<T>) -> bool {
    tokio::time::timeout(READY_TIMEOUT, cache.ready()).await.is_ok() && cache.is_ready()
}

impl FleetApplications {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            caches: OnceLock::new(),
            inventories: Mutex::default(),
        }
    }

    fn cache<T: PartialEq + Send + Sync + 'static>(
        &self,
        resource: ApiResource,
        read: fn(&Value) -> T,
    ) -> Cache<T> {
        Cache::start_with_transform(
            self.client.clone(),
            resource,
            CacheOptions::default(),
            move |it| read(&it),
        )
    }
}

impl Applications for FleetApplications {
    fn marks(&self, object: &Value) -> Marks {
        read_marks(object)
    }

    fn names(&self) -> BoxFuture<'_, Result<Vec<Arc<String>>, String>> {
        let caches = self.caches.get_or_init(|| Caches {
            subscriptions: self.cache(SUBSCRIPTIONS, meta::namespaced_name),
            descriptions: self.cache(DESCRIPTIONS, Holder::from_description),
            releases: self.cache(HELM_RELEASES, Holder::from_release),
            retained: self.cache(MANAGED_CLUSTERS, read_retained),
        });
        Box::pin(async move {
            if is_current(&caches.subscriptions).await
                && is_current(&caches.descriptions).await
                && is_current(&caches.releases).await
                && is_current(&caches.retained).await
            {
                return Ok(caches.subscriptions.list());
            }
            Err("search has no current list of the hub's Subscriptions, Descriptions, HelmReleases and ManagedClusters: try again, or see its log".into())
        })
    }

    fn inventory(&self, namespace: &str) -> Arc<dyn Inventory> {
        let caches = self.caches.get().filter(|_| !namespace.is_empty());
        let records = caches.map_or_else(Records::default, |caches| Records {
            namespace: namespace.to_owned(),
            descriptions: caches.descriptions.list_namespace(namespace),
            releases: caches.releases.list_namespace(namespace),
            retained: caches.retained.list_namespace(namespace),
        });
        let mut inventories = self.inventories.locked();
        if let Some(known) = inventories.get(namespace).filter(|it| it.records == records) {
            return known.clone();
        }
        // Search holds the inventory of each cluster that it still has.
        inventories.retain(|_, it| Arc::strong_count(it) > 1);
        let member = Arc::new(Member::new(records));
        inventories.insert(namespace.to_owned(), member.clone());
        member
    }
}
