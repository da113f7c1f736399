//! An informer of all Subscriptions, indexed by feed, that answers only when it is provably fresh enough.
//!
//! A stale answer could change or delete a template that an application has just added. Each lookup therefore states its
//! [`Freshness`], and gets an uncached list if the informer does not reach that in time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps::{AVAILABLE_DETAILS, SUBSCRIPTIONS};
use fleet_api::change_set::held_by;
use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use k8s_client::{
    Cache, CacheOptions, Changes, Client, ListOptions, ListResult, ObjectKey, WatchEvent, WatchOptions,
};
use machinery::{ApiError, meta};
use serde_json::Value;
use tokio::time::{Instant, timeout};

/// About the time that a list takes for each Subscription. Waits for the informer are in proportion to it.
const LIST_TIME: Duration = Duration::from_micros(50);
/// Fewer Subscriptions are listed faster than the informer is shown to be current.
const FEW: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The changes of Subscriptions that an answer must include.
#[derive(Debug, Clone, Copy)]
pub(super) enum Freshness {
    /// Those up to this resource version of a Subscription.
    Version(u64),
    /// All that were made before the lookup.
    Latest,
}

/// A Subscription with its feeds decoded.
#[derive(Clone, PartialEq)]
pub(super) struct Row {
    /// Only a [stub](Resolver::to_stub), unless the row is from [`Row::whole`].
    pub(super) object: Value,
    /// Sorted by name, as is `pending`.
    pub(super) feeds: Vec<Feed>,
    pending: Vec<Feed>,
    pub(super) is_held: bool,
    pub(super) is_deleting: bool,
}

impl Row {
    pub(super) fn whole(object: Value) -> Self {
        let [feeds, pending] =
            [Feed::all_from_spec(&object), Resolver::new(&object).pending()].map(|mut it| {
                it.sort_by(|a, b| a.name.cmp(&b.name));
                it
            });
        Self {
            feeds,
            pending,
            is_held: held_by(&object).is_some(),
            is_deleting: meta::is_deleting(&object),
            object,
        }
    }

    fn slim(object: Value) -> Self {
        Self {
            object: Resolver::new(&object).to_stub(),
            ..Self::whole(object)
        }
    }

    /// Returns `NAMESPACE/NAME`.
    pub(super) fn key(&self) -> String {
        meta::namespaced_name(&self.object)
    }

    /// Resolves slots. The feeds are known only to the row.
    pub(super) fn content(&self) -> Resolver<'_> {
        Resolver::new(&self.object)
    }

    pub(super) fn has_feed(&self, feed: &Feed) -> bool {
        contains(&self.feeds, feed)
    }

    pub(super) fn wants(&self, feed: &Feed) -> bool {
        self.has_feed(feed) || contains(&self.pending, feed)
    }

    fn index_keys(&self) -> impl Iterator<Item = u64> {
        let namespaces = self.feeds.iter().map(|it| Filter::Namespace(&it.namespace));
        let feeds = self.feeds.iter().chain(&self.pending).map(Filter::Feed);
        feeds
            .chain(namespaces)
            .chain([Filter::All])
            .map(Filter::index_key)
    }
}

fn contains(sorted: &[Feed], feed: &Feed) -> bool {
    let rest = &sorted[sorted.partition_point(|it| it.name < feed.name)..];
    rest.iter()
        .take_while(|it| it.name == feed.name)
        .any(|it| it.is_same(feed))
}

/// Selects Subscriptions.
#[derive(Clone, Copy)]
pub(super) enum Filter<'a> {
    All,
    /// Those that want this feed.
    Feed(&'a Feed),
    /// Those with a feed in this namespace.
    Namespace(&'a str),
}

impl Filter<'_> {
    fn matches(self, row: &Row) -> bool {
        match self {
            Self::All => true,
            Self::Feed(feed) => row.wants(feed),
            Self::Namespace(namespace) => row.feeds.iter().any(|it| it.namespace == namespace),
        }
    }

    /// Two filters may have the same key.
    fn index_key(self) -> u64 {
        match self {
            Self::All => 0,
            Self::Feed(feed) => clock::fnv1a(feed.namespace.bytes().chain(feed.name.bytes())),
            Self::Namespace(namespace) => clock::fnv1a(namespace.bytes()),
        }
    }
}

struct Index {
    changes: Changes<Row>,
    entries: BTreeSet<(u64, ObjectKey)>,
}

pub(super) struct Subscriptions {
    client: Client,
    informer: Cache<Row>,
    index: Mutex<Index>,
}

impl Subscriptions {
    pub(super) fn start(client: Client) -> Self {
        let informer =
            Cache::start_with_transform(client.clone(), SUBSCRIPTIONS, CacheOptions::default(), Row::slim);
        let index = Mutex::new(Index {
            changes: informer.subscribe(),
            entries: BTreeSet::new(),
        });
        Self {
            client,
            informer,
            index,
        }
    }

    /// Returns the matching Subscriptions, terminating ones too.
    pub(super) async fn find(
        &self,
        filter: Filter<'_>,
        freshness: Freshness,
    ) -> Result<Vec<Arc<Row>>, ApiError> {
        let version = match freshness {
            Freshness::Version(version) => Some(version),
            Freshness::Latest if self.informer.count() < FEW => None,
            Freshness::Latest => timeout(self.list_time(), self.latest_version())
                .await
                .ok()
                .flatten(),
        };
        if let Some(version) = version
            && self.reaches(version).await
        {
            return Ok(self.cached(filter));
        }
        let options = ListOptions {
            omit: AVAILABLE_DETAILS,
            ..ListOptions::default()
        };
        let matching = |it| {
            Some(Row::slim(it))
                .filter(|row| filter.matches(row))
                .map(Arc::new)
        };
        let listed = self
            .client
            .list_mapped(&SUBSCRIPTIONS, None, &options, matching)
            .await;
        Ok(listed
            .map_err(extension::to_api_error)?
            .0
            .into_iter()
            .flatten()
            .collect())
    }

    /// Returns the matching Subscriptions of the informer, however stale it is.
    pub(super) fn cached(&self, filter: Filter<'_>) -> Vec<Arc<Row>> {
        let (index, key) = (self.index(), filter.index_key());
        let entries = index
            .entries
            .range((key, ObjectKey::new("", ""))..)
            .take_while(|it| it.0 == key);
        entries
            .filter_map(|it| self.informer.get_key(&it.1))
            .filter(|it| filter.matches(it))
            .collect()
    }

    /// Whether the informer has such a Subscription. The search ends at the first.
    pub(super) fn has_cached(&self, is_wanted: impl Fn(&Row) -> bool) -> bool {
        let index = self.index();
        let all = index
            .entries
            .iter()
            .take_while(|it| it.0 == Filter::All.index_key());
        all.filter_map(|it| self.informer.get_key(&it.1))
            .any(|it| is_wanted(&it))
    }

    pub(super) fn informer(&self) -> &Cache<Row> {
        &self.informer
    }

    /// Returns a Subscription's current row and resource version, for which it reads only the metadata. Returns `None` if
    /// it does not exist, or the informer lags.
    pub(super) async fn current(&self, key: &ObjectKey) -> Option<(Arc<Row>, u64)> {
        let live = self.read_metadata(key).await?.items.pop()?;
        let version = meta::resource_version(&live).parse().ok()?;
        self.reaches(version).await.then_some(())?;
        let row = self.informer.get_key(key)?;
        // An API server that was restored from a snapshot reuses resource versions.
        let is_same = meta::uid(&row.object) == meta::uid(&live) && row.is_held == held_by(&live).is_some();
        is_same.then_some((row, version))
    }

    /// Waits for the informer to observe a resource version, and returns whether it has.
    pub(super) async fn reaches(&self, version: u64) -> bool {
        // Lists would add to the load that makes it lag.
        let deadline = Instant::now() + 10 * self.list_time();
        while self.informer.is_ready() && Instant::now() < deadline {
            if self.informer.has_observed(version) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Returns a resource version that the informer will observe, and after which no Subscription had changed at the call.
    ///
    /// A list has the version of the whole store, which an idle informer does not reach. A short watch covers the gap, up
    /// to a later event or a bookmark. The embedded control plane sends that at once, and kube-apiserver does not.
    async fn latest_version(&self) -> Option<u64> {
        let mut latest = self.informer.observed_version();
        let listed = self.read_metadata(&ObjectKey::new("default", "any")).await?;
        let now: u64 = listed.resource_version.parse().ok()?;
        if latest >= now {
            return (latest == now).then_some(latest);
        }
        let options = WatchOptions {
            resource_version: latest.to_string(),
            timeout: Duration::from_secs(2),
            ..WatchOptions::default()
        };
        let mut events = self.client.watch(&SUBSCRIPTIONS, None, &options).await.ok()?;
        loop {
            let event = events.next().await?.ok()?;
            let version = event.resource_version().parse().ok()?;
            if !matches!(event, WatchEvent::Bookmark(_)) {
                latest = version;
            }
            if version >= now {
                return Some(latest);
            }
        }
    }

    async fn read_metadata(&self, key: &ObjectKey) -> Option<ListResult> {
        let options = ListOptions {
            field_selector: format!("metadata.name={}", key.name),
            ..ListOptions::default()
        };
        let client = self.client.clone().with_metadata_lists();
        client.list(&SUBSCRIPTIONS, key.namespace(), &options).await.ok()
    }

    fn list_time(&self) -> Duration {
        Duration::from_millis(10) + LIST_TIME * u32::try_from(self.informer.count()).unwrap_or(u32::MAX)
    }

    /// Returns the index, with the informer's pending changes applied.
    fn index(&self) -> MutexGuard<'_, Index> {
        let mut index = self.index.locked();
        while let Some(change) = index.changes.try_next() {
            for key in change.old.iter().flat_map(|it| it.index_keys()) {
                index.entries.remove(&(key, change.key.clone()));
            }
            let keys = change.new.iter().flat_map(|it| it.index_keys());
            index.entries.extend(keys.map(|key| (key, change.key.clone())));
        }
        index
    }
}
