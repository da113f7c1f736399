//! A watch cache: the current state of one resource, maintained by list and watch.
//!
//! One task writes and any number of readers read. A relist is swapped in atomically. Subscribers receive changes
//! through [`Changes`], which holds one pending change per object: it is bounded by the number of objects and loses no
//! update, but a slow subscriber skips intermediate states. Objects are stored as JSON or as the output of a transform
//! ([`Cache::start_with_transform`]). In that case only the output takes memory, and changes to fields that the
//! transform drops are not reported.

mod changes;
mod interner;
mod options;
mod own_writes;
mod packed;
mod reflector;

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak};

use clock::{MutexExt as _, RwLockExt as _};
use machinery::ApiResource;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use changes::{Change, Changes};
use changes::{OldAndNew, PendingChanges};
pub use options::CacheOptions;
use packed::Packer;
pub use packed::StoredObject;
use reflector::{MemoryUsage, Reflector};

use crate::ObjectKey;
use crate::client::Client;

/// How current a cache is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The first list has not arrived, or the objects exceed the size limit.
    Empty,
    /// The cache has been listed and is being watched.
    Current,
    /// Requests keep failing, and the cache holds the last known state.
    Stale,
}

type Objects<T> = BTreeMap<ObjectKey, Entry<T>>;

struct Entry<T> {
    object: StoredObject<T>,
    /// The resource version, if it is an integer.
    revision: Option<u64>,
    /// The estimated size in bytes, or 0 if the cache has no size limit.
    size: usize,
}

/// The cached objects and their subscribers.
struct Store<T> {
    objects: RwLock<Objects<T>>,
    subscribers: Mutex<Vec<Weak<PendingChanges<T>>>>,
    list_count: AtomicUsize,
    /// The resource version up to which the list and the watch have delivered every change.
    observed_version: AtomicU64,
    /// Tracks this cache's own status writes, whose watch events need not carry the object.
    own_writes: own_writes::OwnStatusWrites,
}

impl<T> Default for Store<T> {
    fn default() -> Self {
        Self {
            objects: RwLock::default(),
            subscribers: Mutex::default(),
            list_count: AtomicUsize::new(0),
            observed_version: AtomicU64::new(0),
            own_writes: own_writes::OwnStatusWrites::default(),
        }
    }
}

impl<T: PartialEq> Store<T> {
    fn revision(&self, key: &ObjectKey) -> Option<u64> {
        self.objects.read_locked().get(key)?.revision
    }

    /// Inserts an object if `precondition` accepts the cached revision. Returns the size of the replaced entry.
    fn apply(
        &self,
        key: ObjectKey,
        entry: Entry<T>,
        precondition: impl Fn(Option<u64>) -> bool,
    ) -> Option<usize> {
        let new = entry.object.clone();
        // Hold the subscribers' lock throughout, so that changes are delivered in write order.
        let subscribers = self.subscribers.locked();
        let mut objects = self.objects.write_locked();
        if !precondition(objects.get(&key).and_then(|it| it.revision)) {
            return None;
        }
        let old = objects.insert(key.clone(), entry);
        drop(objects);
        let size = old.as_ref().map_or(0, |it| it.size);
        let old = old.map(|it| it.object);
        if old.as_ref() != Some(&new) {
            broadcast(&subscribers, &key, &[old, Some(new)]);
        }
        Some(size)
    }

    /// Removes an object if `precondition` accepts the cached revision. Returns its size.
    fn delete(&self, key: ObjectKey, precondition: impl Fn(Option<u64>) -> bool) -> Option<usize> {
        let subscribers = self.subscribers.locked();
        let mut objects = self.objects.write_locked();
        let btree_map::Entry::Occupied(slot) = objects.entry(key.clone()) else {
            return None;
        };
        if !precondition(slot.get().revision) {
            return None;
        }
        let old = slot.remove();
        drop(objects);
        let (size, old) = (old.size, Some(old.object));
        broadcast(&subscribers, &key, &[old, None]);
        Some(size)
    }

    fn set_observed_version(&self, resource_version: &str) {
        if let Ok(version) = resource_version.parse() {
            self.observed_version.store(version, Ordering::SeqCst);
        }
    }

    /// Replaces all objects atomically.
    fn replace_all(&self, new: Objects<T>) {
        self.list_count.fetch_add(1, Ordering::SeqCst);
        let subscribers = self.subscribers.locked();
        let old = std::mem::replace(&mut *self.objects.write_locked(), new);
        let new = self.objects.read_locked();
        for key in old.keys().filter(|it| !new.contains_key(it)).chain(new.keys()) {
            let states = [&old, &*new].map(|it| it.get(key).map(|it| it.object.clone()));
            if states[0] != states[1] {
                broadcast(&subscribers, key, &states);
            }
        }
    }
}

fn broadcast<T: PartialEq>(subscribers: &[Weak<PendingChanges<T>>], key: &ObjectKey, states: &OldAndNew<T>) {
    for subscriber in subscribers.iter().filter_map(Weak::upgrade) {
        subscriber.push(key.clone(), states.clone());
    }
}

/// Converts a projected object into its cached form.
type Transform<T> = dyn Fn(Value) -> T + Send + Sync;

/// A watch cache of one resource. Clones share it, and dropping the last one stops its task.
pub struct Cache<T = Value> {
    store: Arc<Store<T>>,
    freshness: watch::Receiver<Freshness>,
    /// Stops the task when dropped.
    stop: Arc<DropGuard>,
    resource: ApiResource,
    builder: EntryBuilder<T>,
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            freshness: self.freshness.clone(),
            stop: Arc::clone(&self.stop),
            resource: self.resource.clone(),
            builder: self.builder.clone(),
        }
    }
}

/// A reference to a cache that does not keep it running.
pub(crate) struct WeakCache {
    store: Weak<Store<Value>>,
    freshness: watch::Receiver<Freshness>,
    stop: Weak<DropGuard>,
    resource: ApiResource,
    builder: EntryBuilder<Value>,
}

impl WeakCache {
    pub(crate) fn upgrade(&self) -> Option<Cache> {
        Some(Cache {
            stop: self.stop.upgrade()?,
            store: self.store.upgrade()?,
            freshness: self.freshness.clone(),
            resource: self.resource.clone(),
            builder: self.builder.clone(),
        })
    }
}

struct EntryBuilder<T> {
    /// The path of the array items to drop; see [`CacheOptions::omit`].
    omit: &'static [&'static str],
    project: fn(Value) -> Value,
    transform: Arc<Transform<T>>,
    /// Set if objects are stored in a compact encoding.
    packer: Option<Arc<Packer<T>>>,
    pack_from: usize,
    has_size_limit: bool,
}

impl<T> Clone for EntryBuilder<T> {
    fn clone(&self) -> Self {
        Self {
            transform: Arc::clone(&self.transform),
            packer: self.packer.clone(),
            ..*self
        }
    }
}

impl<T> EntryBuilder<T> {
    /// `count` is the number of objects that the cache has so far.
    fn entry(&self, mut object: Value, count: usize) -> Entry<T> {
        crate::page::prune(&mut object, self.omit);
        let revision = parse_revision(&object);
        let object = (self.project)(object);
        let size = if self.has_size_limit {
            estimate_size(&object)
        } else {
            0
        };
        let object = Arc::new((self.transform)(object));
        let object = match self.packer.as_ref().filter(|_| count >= self.pack_from) {
            Some(packer) => packer.pack(&object),
            None => StoredObject::Plain(object),
        };
        Entry {
            object,
            revision,
            size,
        }
    }
}

/// Estimates a value's memory use in bytes.
fn estimate_size(value: &Value) -> usize {
    let heap: usize = match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(estimate_size).sum(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| name.len() + estimate_size(value))
            .sum(),
    };
    size_of::<Value>() + heap
}

/// Returns an object's resource version as an integer. Returns `None` for any other version, which cannot be ordered.
fn parse_revision(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn is_older(left: Option<u64>, right: Option<u64>) -> bool {
    matches!((left, right), (Some(left), Some(right)) if left < right)
}

impl<T> fmt::Debug for Cache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            store,
            freshness,
            stop: _,
            resource,
            builder: _,
        } = self;
        f.debug_struct("Cache")
            .field("resource", &resource.plural)
            .field("freshness", &*freshness.borrow())
            .field("objects", &store.objects.read_locked().len())
            .finish()
    }
}

impl Cache {
    /// Starts a cache on the current runtime.
    pub fn start(client: Client, resource: ApiResource, options: CacheOptions) -> Self {
        let packer = options.pack_from.map(|_| Packer::shared(&resource));
        Self::spawn(client, resource, options, Arc::new(|object| object), packer)
    }

    pub(crate) fn downgrade(&self) -> WeakCache {
        WeakCache {
            store: Arc::downgrade(&self.store),
            freshness: self.freshness.clone(),
            stop: Arc::downgrade(&self.stop),
            resource: self.resource.clone(),
            builder: self.builder.clone(),
        }
    }
}

impl<T: PartialEq + Send + Sync + 'static> Cache<T> {
    /// Starts a cache that stores the result of `transform` for each object.
    pub fn start_with_transform(
        client: Client,
        resource: ApiResource,
        options: CacheOptions,
        transform: impl Fn(Value) -> T + Send + Sync + 'static,
    ) -> Self {
        Self::spawn(client, resource, options, Arc::new(transform), None)
    }

    fn spawn(
        client: Client,
        resource: ApiResource,
        options: CacheOptions,
        transform: Arc<Transform<T>>,
        packer: Option<Arc<Packer<T>>>,
    ) -> Self {
        let store = Arc::new(Store::default());
        let (freshness, receiver) = watch::channel(Freshness::Empty);
        let token = CancellationToken::new();
        let builder = EntryBuilder {
            omit: options.omit,
            project: options.project,
            transform,
            packer,
            pack_from: options.pack_from.unwrap_or_default(),
            has_size_limit: client.read_limits().total_bytes < usize::MAX,
        };
        let reflector = Reflector {
            usage: MemoryUsage::new(&client),
            client,
            resource: resource.clone(),
            options,
            store: store.clone(),
            builder: builder.clone(),
            freshness,
        };
        let stop = token.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = reflector.run() => {}
            }
        });
        Self {
            store,
            freshness: receiver,
            stop: Arc::new(token.drop_guard()),
            resource,
            builder,
        }
    }

    pub fn resource(&self) -> &ApiResource {
        &self.resource
    }

    pub fn get(&self, namespace: Option<&str>, name: &str) -> Option<Arc<T>> {
        self.get_key(&ObjectKey::new(namespace.unwrap_or_default(), name))
    }

    pub fn get_key(&self, key: &ObjectKey) -> Option<Arc<T>> {
        let objects = self.store.objects.read_locked();
        objects.get(key).map(|entry| entry.object.get())
    }

    /// Returns all objects, ordered by namespace and name.
    pub fn list(&self) -> Vec<Arc<T>> {
        let objects = self.store.objects.read_locked();
        objects.values().map(|entry| entry.object.get()).collect()
    }

    /// Returns the keys of all objects, in order.
    pub fn keys(&self) -> Vec<ObjectKey> {
        self.store.objects.read_locked().keys().cloned().collect()
    }

    /// Returns the objects of one namespace, ordered by name.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        self.map_namespace(namespace, |_, entry| entry.object.get())
    }

    /// Returns the keys of one namespace's objects. Unlike `list_namespace`, this does not make a packed cache decode
    /// them.
    pub fn namespace_keys(&self, namespace: &str) -> Vec<ObjectKey> {
        self.map_namespace(namespace, |key, _| key.clone())
    }

    fn map_namespace<U>(&self, namespace: &str, map: fn(&ObjectKey, &Entry<T>) -> U) -> Vec<U> {
        let first = ObjectKey::new(namespace, "");
        self.store
            .objects
            .read_locked()
            .range(first..)
            .take_while(|(key, _)| key.namespace == namespace)
            .map(|(key, entry)| map(key, entry))
            .collect()
    }

    /// Waits until the cache [has synced](Cache::has_synced).
    pub async fn ready(&self) {
        // An error means that the task has ended, which happens only at runtime shutdown.
        drop(
            self.freshness
                .clone()
                .wait_for(|it| *it != Freshness::Empty)
                .await,
        );
    }

    /// Returns whether the first list has arrived and fits the client's [`ReadLimits`](crate::ReadLimits). A cache
    /// that exceeds them is emptied, and is unsynced until the objects fit again.
    pub fn has_synced(&self) -> bool {
        *self.freshness.borrow() != Freshness::Empty
    }

    /// Returns whether the cache has synced and is current. After 30 s of failures it is not ready and holds the last
    /// known state.
    pub fn is_ready(&self) -> bool {
        *self.freshness.borrow() == Freshness::Current
    }

    /// Changes whenever [`Cache::is_ready`] does.
    pub(crate) fn readiness(&self) -> watch::Receiver<Freshness> {
        self.freshness.clone()
    }

    /// Returns how many times the cache has listed the resource. A relist can skip intermediate states of objects, so
    /// a caller can rely on having missed none only while this count stays the same.
    pub fn list_count(&self) -> usize {
        self.store.list_count.load(Ordering::SeqCst)
    }

    /// Subscribes to changes, starting with an addition for each cached object.
    pub fn subscribe(&self) -> Changes<T> {
        let mut subscribers = self.store.subscribers.locked();
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        let objects = self.store.objects.read_locked();
        let pending = Arc::new(PendingChanges::new(
            objects
                .iter()
                .map(|(key, it)| (key.clone(), [None, Some(it.object.clone())]))
                .collect(),
        ));
        subscribers.push(Arc::downgrade(&pending));
        Changes { pending }
    }

    /// Returns whether the cache has received every change up to this resource version.
    pub fn has_observed(&self, resource_version: u64) -> bool {
        self.observed_version() >= resource_version
    }

    /// Returns the resource version up to which the cache has received every change, or 0 if that is not an integer.
    pub fn observed_version(&self) -> u64 {
        self.store.observed_version.load(Ordering::SeqCst)
    }

    /// Returns the number of objects.
    pub fn count(&self) -> usize {
        self.store.objects.read_locked().len()
    }

    /// Stores the response to a write immediately, without waiting for the watch. The object is stored only if the
    /// cache already has it at an older resource version, and both versions are integers. A cache with a size limit
    /// ignores this call and gets the object from the watch.
    pub fn put(&self, object: Value) {
        if self.builder.has_size_limit {
            return;
        }
        let key = ObjectKey::from_object(&object);
        let new = parse_revision(&object);
        let is_newer = |cached: Option<u64>| cached.is_some() && cached < new;
        if is_newer(self.store.revision(&key)) {
            self.store
                .apply(key, self.builder.entry(object, self.count()), is_newer);
        }
    }
}

#[cfg(test)]
mod tests;
