//! The shared inputs of the two strategies for moving replicas between clusters: never fewer than a minimum
//! ([`crate::dividing::min_available`]), and never more than desired ([`crate::dividing::stateful`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use clock::MutexExt as _;
use fleet_api::apps::{Description, FeedInventory, Subscription};
use fleet_api::entry::{self, Entry};
use fleet_api::{annotations, clusters};
use machinery::meta;
use serde_json::Value;

use crate::feed::Feed;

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
    pub all: &'a dyn Fn() -> Vec<Arc<ReplicaCounts>>,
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

/// A Description with its delivered and reported replica counts. They are parsed once and cached, however many of the
/// Subscription's clusters are reconciled.
#[derive(Debug)]
pub struct ReplicaCounts {
    description: Arc<Value>,
    reports: OnceLock<Vec<Report>>,
    /// The objects whose `spec.replicas` the deployer enforces, with that count.
    required: OnceLock<Vec<(Feed, i64)>>,
    /// By feed and path.
    delivered: Mutex<Vec<(Feed, String, Option<u64>)>>,
}

/// A cluster's reported replicas for one object.
#[derive(Debug)]
struct Report {
    feed: Feed,
    replicas: Option<u64>,
    ready: Option<u64>,
}

impl ReplicaCounts {
    pub fn new(description: &Arc<Value>) -> Self {
        Self {
            description: Arc::clone(description),
            reports: OnceLock::new(),
            required: OnceLock::new(),
            delivered: Mutex::default(),
        }
    }

    pub fn description(&self) -> &Arc<Value> {
        &self.description
    }

    /// Returns the cluster namespace.
    pub(crate) fn namespace(&self) -> &str {
        meta::namespace(&self.description)
    }

    fn report(&self, feed: &Feed) -> Option<&Report> {
        let read = |entry: fleet_api::apps::ManifestStatusView<'_>| {
            let counts = machinery::workload::Counts::from_status(entry.observed_status());
            Report {
                feed: entry.feed(),
                replicas: fleet_api::view::unsigned(counts.total),
                ready: fleet_api::view::unsigned(counts.ready),
            }
        };
        let statuses = Description::view(&self.description).status().manifest_statuses();
        let entries = || statuses.iter().map(read).collect();
        let mut reports = self.reports.get_or_init(entries).iter();
        reports.find(|report| report.feed.is_same(feed))
    }

    /// Returns the replicas that a feed must have, or `None` if the cluster may decide, as with an autoscaler.
    pub(crate) fn required_replicas(&self, feed: &Feed) -> Option<i64> {
        let read = |object: Value| {
            let replicas = object["spec"]["replicas"].as_i64()?;
            let is_enforced = meta::annotation(&object, annotations::IGNORE_FIELDS).is_none();
            (is_enforced && !meta::is_deleting(&self.description))
                .then(|| (Feed::from_object(&object), replicas))
        };
        let all = self
            .required
            .get_or_init(|| objects(&self.description).filter_map(read).collect());
        all.iter()
            .find(|(it, _)| it.is_same(feed))
            .map(|(_, replicas)| *replicas)
    }

    /// Returns a feed's reported ready replicas.
    pub(crate) fn ready(&self, feed: &Feed) -> u64 {
        let report = self
            .report(feed)
            .filter(|_| !meta::is_deleting(&self.description));
        report.and_then(|report| report.ready).unwrap_or(0)
    }

    /// Returns a feed's reported total replicas.
    pub(crate) fn running(&self, feed: &Feed) -> Option<u64> {
        self.report(feed)?.replicas
    }

    /// Returns a feed's replicas in the spec, or `None` if the Description is terminating.
    pub(crate) fn delivered_replicas(&self, feed: &Feed, path: &str) -> Option<u64> {
        self.spec_replicas(feed, path)
            .filter(|_| !meta::is_deleting(&self.description))
    }

    /// Returns how many replicas of a feed the cluster may be running. With 2 in the spec and 5 reported, that is 5.
    /// For a terminating Description, the spec counts only if there is no report.
    pub(crate) fn max_running(&self, feed: &Feed, path: &str) -> u64 {
        let reported = self.running(feed);
        let requested = self.spec_replicas(feed, path);
        if meta::is_deleting(&self.description) {
            reported.or(requested).unwrap_or(0)
        } else {
            reported.max(requested).unwrap_or(0)
        }
    }

    /// Returns a feed's replicas in the spec, even if the Description is terminating.
    pub(crate) fn spec_replicas(&self, feed: &Feed, path: &str) -> Option<u64> {
        let mut cache = self.delivered.locked();
        let cached = cache
            .iter()
            .find(|(cached_feed, cached_path, _)| cached_feed == feed && cached_path == path);
        if let Some((_, _, replicas)) = cached {
            return *replicas;
        }
        let replicas = read_spec_replicas(&self.description, feed, path);
        cache.push((feed.clone(), path.to_owned(), replicas));
        replicas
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

/// Groups replica counts by cluster namespace.
pub(crate) fn by_namespace(all: &[Arc<ReplicaCounts>]) -> BTreeMap<&str, Vec<&ReplicaCounts>> {
    let mut grouped: BTreeMap<&str, Vec<&ReplicaCounts>> = BTreeMap::new();
    for counts in all {
        grouped.entry(counts.namespace()).or_default().push(counts);
    }
    grouped
}

/// Returns a feed's replicas in a cluster's Descriptions, ignoring terminating ones.
pub(crate) fn delivered(descriptions: &[Arc<Value>], feed: &Feed, path: &str) -> Option<u64> {
    let mut live = descriptions.iter().filter(|it| !meta::is_deleting(it));
    live.find_map(|it| read_spec_replicas(it, feed, path))
}

fn read_spec_replicas(description: &Value, feed: &Feed, path: &str) -> Option<u64> {
    crate::dividing::replicas::count(&object(description, feed)?, path)
}

/// Returns a feed's object in a Description.
pub(crate) fn object(description: &Value, feed: &Feed) -> Option<Value> {
    objects(description).find(|it| Feed::from_object(it).is_same(feed))
}

/// Returns the inline objects of a Description. Workloads are always inline.
pub(crate) fn objects(description: &Value) -> impl Iterator<Item = Value> {
    entry::entries(description).filter_map(|entry| match entry {
        Entry::Object(object) => Some(object),
        Entry::Reference(_) | Entry::Sealed(_) => None,
    })
}

/// Returns whether a Description is not terminating and contains a feed, in any form.
pub(crate) fn contains_feed(description: &Value, feed: &Feed) -> bool {
    !meta::is_deleting(description) && entry::entries(description).any(|it| it.feed().is_same(feed))
}
