//! The shared inputs of the two strategies for moving replicas between clusters: never fewer than a minimum
//! ([`crate::dividing::min_available`]), and never more than desired ([`crate::dividing::stateful`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::{FeedInventory, Subscription};
use fleet_api::clusters;
use fleet_api::entry::{self, Entry};
use machinery::meta;
use serde_json::Value;

use crate::feed::Feed;
use crate::rows::DescriptionRow;

/// The path of the replica count in most kinds.
pub(crate) const REPLICAS_PATH: &str = "/spec/replicas";

/// The state of a Subscription, as seen from one of its clusters.
#[derive(Clone, Copy)]
pub struct MoveContext<'a> {
    pub subscription: &'a Value,
    /// The Subscription's FeedInventory.
    pub inventory: Option<&'a Value>,
    /// The cluster namespace.
    pub namespace: &'a str,
    /// The Descriptions of the cluster's Base.
    pub descriptions: &'a [Arc<Value>],
    /// Returns all of the Subscription's Descriptions, including terminating ones. It is called only when replicas
    /// move, because there may be thousands.
    pub all: &'a dyn Fn() -> Vec<Arc<DescriptionRow>>,
    /// Returns the ManagedClusters in a cluster namespace.
    pub clusters: &'a dyn Fn(&str) -> Vec<Arc<Value>>,
}

impl<'a> MoveContext<'a> {
    /// Returns a feed's desired replicas across all clusters.
    pub(crate) fn desired(&self, feed: &Feed) -> Option<u64> {
        FeedInventory::view(self.inventory?).entry(feed)?.desired()
    }

    /// Returns the namespaces of the bound clusters, in binding order.
    pub(crate) fn bound(&self) -> impl Iterator<Item = &'a str> {
        Subscription::view(self.subscription).status().bound_namespaces()
    }

    /// Returns whether a cluster is ready. The reports of one that is not may be stale.
    pub(crate) fn is_ready(&self, namespace: &str) -> bool {
        (self.clusters)(namespace).iter().any(|it| clusters::is_ready(it))
    }

    /// Returns whether a cluster may still be running its workloads, that is, it exists and is not fenced.
    pub(crate) fn may_run(&self, namespace: &str) -> bool {
        (self.clusters)(namespace)
            .iter()
            .any(|it| !clusters::is_fenced(it))
    }
}

/// Returns each bound cluster's namespace and share of a feed, in binding order.
pub(crate) fn shares<'a>(subscription: &'a Value, feed: &Feed) -> Option<Vec<(&'a str, u64)>> {
    let status = Subscription::view(subscription).status();
    let shares = status.replicas().at(&feed.key());
    let bound = status.binding_clusters().iter().zip(shares);
    let share = |(key, share): (&'a str, i64)| Some((key.split_once('/')?.0, u64::try_from(share).ok()?));
    (shares.is_present() && status.is_scheduled()).then(|| bound.filter_map(share).collect())
}

/// Groups rows by cluster namespace.
pub(crate) fn by_namespace(all: &[Arc<DescriptionRow>]) -> BTreeMap<&str, Vec<&DescriptionRow>> {
    let mut grouped: BTreeMap<&str, Vec<&DescriptionRow>> = BTreeMap::new();
    for row in all {
        grouped.entry(&row.namespace).or_default().push(row);
    }
    grouped
}

/// Returns a feed's replicas in a cluster's Descriptions, ignoring terminating ones.
pub(crate) fn delivered(descriptions: &[Arc<Value>], feed: &Feed, path: &str) -> Option<u64> {
    let mut live = descriptions.iter().filter(|it| !meta::is_deleting(it));
    live.find_map(|it| read_spec_replicas(it, feed, path))
}

fn read_spec_replicas(description: &Value, feed: &Feed, path: &str) -> Option<u64> {
    let entry = entry::entries(description).find(|it| it.feed().is_same(feed))?;
    crate::dividing::replicas::count(&entry.into_visible()?, path)
}

/// Returns the objects of a Description that are not sealed. Of a reference that is only the outline.
pub(crate) fn objects(description: &Value) -> impl Iterator<Item = Value> {
    entry::entries(description).filter_map(Entry::into_visible)
}
