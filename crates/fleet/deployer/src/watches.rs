//! Follows the kinds that Descriptions use, and only while one uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kubeio::{Cache, CacheOptions, CancellationToken, Client, ObjectKey, Queue};
use machinery::{ApiResource, Gvk};
use serde_json::Value;
use tokio_util::sync::DropGuard;

use crate::plan::{self, ObjectId};
use crate::{drift, finished, found};

/// Changes in the child that come together make one pass.
const SETTLE: Duration = Duration::from_millis(100);

/// How long a first list is waited for.
const START: Duration = Duration::from_secs(5);

/// The watches of the kinds in use.
pub(crate) struct Watches {
    child: Client,
    queue: Queue<ObjectKey>,
    watched: Mutex<BTreeMap<Gvk, Watched>>,
}

/// The last status of each Job or Pod, also after it is gone.
type Statuses = Mutex<BTreeMap<ObjectKey, Value>>;

struct Watched {
    cache: Cache,
    statuses: Arc<Statuses>,
    users: BTreeSet<ObjectKey>,
    /// Ends the task that tells the queue.
    _stop: DropGuard,
}

impl Watches {
    /// Watches of nothing yet; owners of changed objects go into the queue.
    pub(crate) fn new(child: Client, queue: Queue<ObjectKey>) -> Self {
        Self {
            child,
            queue,
            watched: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Gvk, Watched>> {
        self.watched.lock().expect("no holder panics")
    }

    /// Watches an object's kind for a Description. A Job may finish and be cleaned up within a second, so a new watch of
    /// such a kind is given time to start.
    pub(crate) async fn add(&self, user: &ObjectKey, id: &ObjectId, resource: &ApiResource) {
        let starting = {
            let mut all = self.lock();
            let is_new = !all.contains_key(&id.kind);
            let watched = all
                .entry(id.kind.clone())
                .or_insert_with(|| self.watch(resource.clone()));
            watched.users.insert(user.clone());
            (is_new && finished::runs_once(id)).then(|| watched.cache.clone())
        };
        if let Some(cache) = starting
            && tokio::time::timeout(START, cache.ready()).await.is_err()
        {
            tracing::debug!(kind = id.kind.kind, "applying before the watch has started");
        }
    }

    /// Says which kinds a Description uses now: new ones are watched, those that nobody uses any more are not.
    pub(crate) fn set(&self, user: &ObjectKey, kinds: &BTreeMap<Gvk, ApiResource>) {
        let mut watched = self.lock();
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
            ..CacheOptions::labels(found::selector())
        };
        let statuses = Arc::new(Statuses::default());
        let noted = Arc::clone(&statuses);
        // Subscribers skip states, but this sees each one.
        let read = move |view: Value| {
            let id = ObjectId::of(&view);
            if finished::runs_once(&id) && plan::owner(&view).is_some() {
                let status = finished::observed_status(&view);
                noted.lock().expect("no holder panics").insert(id.key, status);
            }
            view
        };
        let cache = Cache::start_reading(self.child.clone(), resource, options, read);
        let mut changes = cache.subscribe();
        let queue = self.queue.clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        tokio::spawn(async move {
            loop {
                let change = tokio::select! {
                    biased;
                    () = stopped.cancelled() => return,
                    change = changes.next() => change,
                };
                // An object that changes hands concerns both.
                let owners = [&change.old, &change.new]
                    .into_iter()
                    .flatten()
                    .filter_map(|object| plan::owner(object));
                for owner in owners.collect::<BTreeSet<_>>() {
                    queue.add_after(owner, SETTLE);
                }
            }
        });
        Watched {
            cache,
            statuses,
            users: BTreeSet::new(),
            _stop: stop.drop_guard(),
        }
    }

    /// What the watch knows about an object: `None` if it does not know, `Some(None)` if there is none (of ours).
    pub(crate) fn get(&self, id: &ObjectId) -> Option<Option<Arc<Value>>> {
        let watched = self.lock();
        let cache = &watched.get(&id.kind)?.cache;
        cache.is_ready().then(|| cache.get_key(&id.key))
    }

    /// How often the watch of an object's kind has listed; `None` if it is not running.
    pub(crate) fn lists(&self, id: &ObjectId) -> Option<usize> {
        let watched = self.lock();
        let cache = &watched.get(&id.kind)?.cache;
        cache.is_ready().then(|| cache.lists())
    }

    /// The last `observedStatus` that the watch saw of a Job or Pod.
    pub(crate) fn last_status(&self, id: &ObjectId) -> Option<Value> {
        let statuses = Arc::clone(&self.lock().get(&id.kind)?.statuses);
        statuses.lock().expect("no holder panics").get(&id.key).cloned()
    }

    /// Forgets that, when the object is no longer wanted.
    pub(crate) fn forget_status(&self, id: &ObjectId) {
        if let Some(watched) = self.lock().get(&id.kind) {
            watched.statuses.lock().expect("no holder panics").remove(&id.key);
        }
    }

    /// The objects in sight that say that they come from a Description.
    pub(crate) fn owned(&self, description: &ObjectKey) -> Vec<ObjectId> {
        let watched = self.lock();
        let objects = watched.values().flat_map(|watched| watched.cache.list());
        objects
            .filter(|object| plan::owner(object).as_ref() == Some(description))
            .map(|object| ObjectId::of(&object))
            .collect()
    }

    /// Whether every kind that a Description uses is in sight; if not, drift has to be looked for.
    pub(crate) fn sees_all(&self, user: &ObjectKey) -> bool {
        self.lock()
            .values()
            .all(|watched| !watched.users.contains(user) || watched.cache.is_ready())
    }
}
