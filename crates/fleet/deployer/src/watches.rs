//! Watches the kinds that Descriptions use, for as long as one uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::controller::Index;
use k8s_client::{Cache, CacheOptions, CancellationToken, Client, ObjectKey, Queue};
use machinery::{ApiResource, Gvk, meta};
use serde_json::Value;
use tokio_util::sync::DropGuard;

use crate::plan::{self, ObjectId};
use crate::{drift, finished, scan};

/// Changes in the member within this window trigger a single reconcile.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// How long to wait for the initial list.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The watches of the kinds in use.
pub(crate) struct Watches {
    member: Client,
    queue: Queue<ObjectKey>,
    watched: Mutex<BTreeMap<Gvk, Watched>>,
}

/// The last status of each Job or Pod, also after it is gone.
type Statuses = Mutex<BTreeMap<ObjectKey, Value>>;

struct Watched {
    cache: Cache,
    statuses: Arc<Statuses>,
    by_owner: Index<ObjectKey>,
    users: BTreeSet<ObjectKey>,
    /// The resource versions of the deployer's own writes, whose events need no reconcile.
    written: Arc<Mutex<BTreeMap<ObjectKey, String>>>,
    /// Stops the task that enqueues owners.
    _stop: DropGuard,
}

fn precedes(object: &Value, resource_version: Option<&String>) -> bool {
    let number = |it: &str| it.parse::<u64>().ok();
    number(meta::resource_version(object)) < resource_version.and_then(|it| number(it))
}

impl Watches {
    /// Creates an empty set of watches that adds the owners of changed objects to `queue`.
    pub(crate) fn new(member: Client, queue: Queue<ObjectKey>) -> Self {
        Self {
            member,
            queue,
            watched: Mutex::default(),
        }
    }

    /// Watches an object's kind for a Description. A Job may finish and be cleaned up within a second, so a new watch of
    /// such a kind is given time to start.
    pub(crate) async fn add(&self, user: &ObjectKey, id: &ObjectId, resource: &ApiResource) {
        let starting = {
            let mut all = self.watched.locked();
            let is_new = !all.contains_key(&id.kind);
            let watched = all
                .entry(id.kind.clone())
                .or_insert_with(|| self.watch(resource.clone()));
            watched.users.insert(user.clone());
            (is_new && finished::runs_once(id)).then(|| watched.cache.clone())
        };
        if let Some(cache) = starting
            && tokio::time::timeout(SYNC_TIMEOUT, cache.ready()).await.is_err()
        {
            tracing::debug!(kind = id.kind.kind, "applying before the watch has started");
        }
    }

    /// Sets the kinds that a Description uses. Starts watches for new kinds and stops those that are no longer used.
    pub(crate) fn set(&self, user: &ObjectKey, kinds: &BTreeMap<Gvk, ApiResource>) {
        let mut watched = self.watched.locked();
        for (kind, resource) in kinds {
            watched
                .entry(kind.clone())
                .or_insert_with(|| self.watch(resource.clone()))
                .users
                .insert(user.clone());
        }
        watched.retain(|kind, watched| {
            if !kinds.contains_key(kind) {
                watched.users.remove(user);
            }
            !watched.users.is_empty()
        });
    }

    fn watch(&self, resource: ApiResource) -> Watched {
        let options = CacheOptions {
            project: drift::view,
            ..CacheOptions::labels(scan::selector())
        };
        let statuses = Arc::new(Statuses::default());
        let recorded = Arc::clone(&statuses);
        // Subscribers may skip states, but this callback sees each one.
        let transform = move |view: Value| {
            let id = ObjectId::from_object(&view);
            if finished::runs_once(&id) && plan::owner(&view).is_some() {
                let status = finished::observed_status(&view);
                recorded.locked().insert(id.key, status);
            }
            view
        };
        let cache = Cache::start_with_transform(self.member.clone(), resource, options, transform);
        let mut changes = cache.subscribe();
        let by_owner = Index::new(&cache, |it| Vec::from_iter(plan::owner(it)));
        let queue = self.queue.clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let written = Arc::<Mutex<BTreeMap<ObjectKey, String>>>::default();
        let own = Arc::clone(&written);
        tokio::spawn(async move {
            loop {
                let change = tokio::select! {
                    biased;
                    () = stopped.cancelled() => return,
                    change = changes.next() => change,
                };
                // A change of owner concerns both Descriptions.
                let owners = [&change.old, &change.new]
                    .into_iter()
                    .flatten()
                    .filter_map(|object| plan::owner(object));
                let (owners, mut own) = (BTreeSet::from_iter(owners), own.locked());
                let is_earlier = change
                    .new
                    .as_ref()
                    .is_some_and(|it| precedes(it, own.get(&change.key)));
                let version = if is_earlier { None } else { own.remove(&change.key) };
                if owners.len() == 1
                    && version.is_some()
                    && version.as_deref() == change.new.as_deref().map(meta::resource_version)
                {
                    continue;
                }
                for owner in owners {
                    queue.add_after(owner, DEBOUNCE);
                }
            }
        });
        Watched {
            cache,
            statuses,
            by_owner,
            users: BTreeSet::new(),
            written,
            _stop: stop.drop_guard(),
        }
    }

    /// Records the result of a write, which the current pass reports itself.
    pub(crate) fn expect(&self, id: &ObjectId, written: &Value) {
        if let Some(watched) = self
            .watched
            .locked()
            .get(&id.kind)
            .filter(|_| !finished::runs_once(id))
        {
            watched
                .written
                .locked()
                .insert(id.key.clone(), meta::resource_version(written).to_owned());
        }
    }

    /// Returns the cached object: `None` if the watch has not synced, `Some(None)` if no such labelled object exists.
    pub(crate) fn get(&self, id: &ObjectId) -> Option<Option<Arc<Value>>> {
        let watched = self.watched.locked();
        let cache = &watched.get(&id.kind)?.cache;
        cache.is_ready().then(|| cache.get_key(&id.key))
    }

    /// Returns the cached object, unless the watch has yet to deliver the deployer's last write of it, for any Description.
    pub(crate) fn current(&self, id: &ObjectId) -> Option<Arc<Value>> {
        let view = self.get(id)??;
        let is_stale = precedes(
            &view,
            self.watched.locked().get(&id.kind)?.written.locked().get(&id.key),
        );
        (!is_stale).then_some(view)
    }

    /// Returns the number of times the watch of an object's kind has listed, or `None` if it has not synced.
    pub(crate) fn list_count(&self, id: &ObjectId) -> Option<usize> {
        let watched = self.watched.locked();
        let cache = &watched.get(&id.kind)?.cache;
        cache.is_ready().then(|| cache.list_count())
    }

    /// Returns the last `observedStatus` that the watch saw for a Job or Pod.
    pub(crate) fn last_status(&self, id: &ObjectId) -> Option<Value> {
        let statuses = Arc::clone(&self.watched.locked().get(&id.kind)?.statuses);
        statuses.locked().get(&id.key).cloned()
    }

    /// Forgets the last status of an object that is no longer desired.
    pub(crate) fn forget_status(&self, id: &ObjectId) {
        if let Some(watched) = self.watched.locked().get(&id.kind) {
            watched.statuses.locked().remove(&id.key);
        }
    }

    /// Returns the cached objects that name a Description as their owner.
    pub(crate) fn owned(&self, description: &ObjectKey) -> Vec<ObjectId> {
        let watched = self.watched.locked();
        let objects = watched
            .values()
            .flat_map(|watched| watched.by_owner.find(description));
        objects.map(|object| ObjectId::from_object(&object)).collect()
    }

    /// Returns whether the watches of all kinds that a Description uses have synced. If not, drift must be polled for.
    pub(crate) fn is_synced(&self, user: &ObjectKey) -> bool {
        self.watched
            .locked()
            .values()
            .all(|watched| !watched.users.contains(user) || watched.cache.is_ready())
    }
}
