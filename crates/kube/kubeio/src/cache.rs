//! A watch cache: the present state of one resource, kept current by list and watch.
//!
//! One task writes, any number of readers look. A relist is swapped in whole, so that nobody sees half of it, and
//! readers learn of changes through [`Changes`], which keeps one pending change an object: it is bounded by the
//! number of objects, loses nothing, and a slow reader skips states in between. What is kept of an object is JSON, or
//! what the reader makes of it ([`Cache::start_reading`]): then that alone takes memory, and what it leaves out changes
//! nothing.

mod options;
mod reflector;

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};

use machinery::ApiResource;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use options::CacheOptions;
use reflector::{Held, Reflector};

use crate::client::Client;
use crate::key::ObjectKey;

/// How far a cache can be believed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Before the first list, and while there is more than it may hold.
    Empty,
    /// After a list, and while a watch runs.
    Current,
    /// Attempts keep failing; it holds what was last known.
    Stale,
}

/// One object's change since it was last told. At least one of the two states is there.
#[derive(Debug, PartialEq)]
pub struct Change<T = Value> {
    /// Which object.
    pub key: ObjectKey,
    /// Its state when it was last told, `None` if it was not there.
    pub old: Option<Arc<T>>,
    /// Its state now, `None` if it is gone.
    pub new: Option<Arc<T>>,
}

impl<T> Clone for Change<T> {
    fn clone(&self) -> Self {
        Self {
            key: self.key.clone(),
            old: self.old.clone(),
            new: self.new.clone(),
        }
    }
}

impl<T> Change<T> {
    /// The states that are there, the old one first.
    pub fn states(&self) -> impl Iterator<Item = &T> {
        self.old.iter().chain(&self.new).map(|state| &**state)
    }

    /// The newer state that is there.
    pub fn object(&self) -> &Arc<T> {
        self.new
            .as_ref()
            .or(self.old.as_ref())
            .expect("a change has at least one state")
    }
}

type Objects<T> = BTreeMap<ObjectKey, Entry<T>>;

/// What is kept of an object.
struct Entry<T> {
    object: Arc<T>,
    /// Its resource version, if that is a whole number.
    revision: Option<u64>,
    /// What it takes in memory, as far as that is bounded.
    weight: usize,
}

impl<T> Clone for Entry<T> {
    fn clone(&self) -> Self {
        Self {
            object: Arc::clone(&self.object),
            ..*self
        }
    }
}

/// The shared state: what is there, and who wants to know.
struct Store<T> {
    objects: RwLock<Objects<T>>,
    readers: Mutex<Vec<Weak<Pending<T>>>>,
    /// How often everything was replaced.
    lists: AtomicUsize,
}

impl<T> Default for Store<T> {
    fn default() -> Self {
        Self {
            objects: RwLock::default(),
            readers: Mutex::default(),
            lists: AtomicUsize::new(0),
        }
    }
}

struct Pending<T> {
    changes: Mutex<BTreeMap<ObjectKey, Change<T>>>,
    some: Notify,
}

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Self {
            changes: Mutex::default(),
            some: Notify::default(),
        }
    }
}

impl<T: PartialEq> Pending<T> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Change<T>>> {
        self.changes.lock().expect("no holder panics")
    }

    fn push(&self, change: Change<T>) {
        let mut changes = self.lock();
        match changes.entry(change.key.clone()) {
            btree_map::Entry::Vacant(slot) => {
                slot.insert(change);
            }
            btree_map::Entry::Occupied(mut slot) => {
                slot.get_mut().new = change.new;
                let merged = slot.get();
                if merged.old == merged.new {
                    slot.remove();
                }
            }
        }
        drop(changes);
        self.some.notify_one();
    }
}

impl<T: PartialEq> Store<T> {
    fn snapshot(&self) -> Objects<T> {
        self.objects.read().expect("no holder panics").clone()
    }

    /// Puts an object in, if `fits` says so of the revision that is there; answers what weighed there before.
    fn apply(&self, key: ObjectKey, entry: Entry<T>, fits: impl Fn(Option<u64>) -> bool) -> Option<usize> {
        let new = Arc::clone(&entry.object);
        // The readers' lock is taken first and held: their changes come in the order of the writes.
        let readers = self.readers.lock().expect("no holder panics");
        let mut objects = self.objects.write().expect("no holder panics");
        if !fits(objects.get(&key).and_then(|it| it.revision)) {
            return None;
        }
        let old = objects.insert(key.clone(), entry);
        drop(objects);
        let weight = old.as_ref().map_or(0, |it| it.weight);
        let old = old.map(|it| it.object);
        if old.as_deref() != Some(&*new) {
            let new = Some(new);
            tell(&readers, &Change { key, old, new });
        }
        Some(weight)
    }

    /// Takes an object out, if `fits` says so of the revision that is there; answers what weighed there.
    fn delete(&self, key: ObjectKey, fits: impl Fn(Option<u64>) -> bool) -> Option<usize> {
        let readers = self.readers.lock().expect("no holder panics");
        let mut objects = self.objects.write().expect("no holder panics");
        let btree_map::Entry::Occupied(slot) = objects.entry(key.clone()) else {
            return None;
        };
        if !fits(slot.get().revision) {
            return None;
        }
        let old = slot.remove();
        drop(objects);
        let (weight, old) = (old.weight, Some(old.object));
        tell(&readers, &Change { key, old, new: None });
        Some(weight)
    }

    /// Swaps everything at once.
    fn replace_all(&self, new: Objects<T>) {
        self.lists.fetch_add(1, Ordering::SeqCst);
        let readers = self.readers.lock().expect("no holder panics");
        let old = std::mem::replace(&mut *self.objects.write().expect("no holder panics"), new.clone());
        for change in difference(&old, &new) {
            tell(&readers, &change);
        }
    }
}

fn tell<T: PartialEq>(readers: &[Weak<Pending<T>>], change: &Change<T>) {
    for reader in readers.iter().filter_map(Weak::upgrade) {
        reader.push(change.clone());
    }
}

fn difference<T: PartialEq>(old: &Objects<T>, new: &Objects<T>) -> Vec<Change<T>> {
    let mut changes = Vec::new();
    for (key, gone) in old.iter().filter(|(key, _)| !new.contains_key(*key)) {
        changes.push(Change {
            key: key.clone(),
            old: Some(gone.object.clone()),
            new: None,
        });
    }
    for (key, now) in new {
        let before = old.get(key).map(|entry| &entry.object);
        if before != Some(&now.object) {
            changes.push(Change {
                key: key.clone(),
                old: before.cloned(),
                new: Some(now.object.clone()),
            });
        }
    }
    changes
}

/// What a cache makes of an object that its options cut down.
type Read<T> = dyn Fn(Value) -> T + Send + Sync;

/// A watch cache of one resource. Clones share it; the last one dropped ends its task.
pub struct Cache<T = Value> {
    store: Arc<Store<T>>,
    synced: watch::Receiver<Freshness>,
    /// Held for its drop, which ends the task.
    stop: Arc<DropGuard>,
    resource: ApiResource,
    reader: Reader<T>,
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            synced: self.synced.clone(),
            stop: Arc::clone(&self.stop),
            resource: self.resource.clone(),
            reader: self.reader.clone(),
        }
    }
}

/// A cache that this does not keep running.
pub(crate) struct WeakCache {
    store: Weak<Store<Value>>,
    synced: watch::Receiver<Freshness>,
    stop: Weak<DropGuard>,
    resource: ApiResource,
    reader: Reader<Value>,
}

impl WeakCache {
    pub(crate) fn upgrade(&self) -> Option<Cache> {
        Some(Cache {
            stop: self.stop.upgrade()?,
            store: self.store.upgrade()?,
            synced: self.synced.clone(),
            resource: self.resource.clone(),
            reader: self.reader.clone(),
        })
    }
}

/// Makes entries of objects.
struct Reader<T> {
    project: fn(Value) -> Value,
    read: Arc<Read<T>>,
    /// Whether what objects take is bounded.
    weighs: bool,
}

impl<T> Clone for Reader<T> {
    fn clone(&self) -> Self {
        Self {
            read: Arc::clone(&self.read),
            ..*self
        }
    }
}

impl<T> Reader<T> {
    fn entry(&self, object: Value) -> Entry<T> {
        let revision = revision(&object);
        let object = (self.project)(object);
        Entry {
            revision,
            weight: if self.weighs { weight(&object) } else { 0 },
            object: Arc::new((self.read)(object)),
        }
    }
}

/// About what a value takes in memory.
fn weight(value: &Value) -> usize {
    let inside: usize = match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| name.len() + weight(value))
            .sum(),
    };
    size_of::<Value>() + inside
}

/// Whether one is older than another can be told of whole numbers alone.
fn revision(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn is_older(one: Option<u64>, other: Option<u64>) -> bool {
    matches!((one, other), (Some(one), Some(other)) if one < other)
}

impl<T> fmt::Debug for Cache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            store,
            synced,
            stop: _,
            resource,
            reader: _,
        } = self;
        f.debug_struct("Cache")
            .field("resource", &resource.plural)
            .field("synced", &*synced.borrow())
            .field("objects", &store.objects.read().expect("no holder panics").len())
            .finish()
    }
}

impl Cache {
    /// Starts to fill a cache (on the current runtime).
    pub fn start(client: Client, resource: ApiResource, options: CacheOptions) -> Self {
        Self::start_reading(client, resource, options, |object| object)
    }

    pub(crate) fn downgrade(&self) -> WeakCache {
        WeakCache {
            store: Arc::downgrade(&self.store),
            synced: self.synced.clone(),
            stop: Arc::downgrade(&self.stop),
            resource: self.resource.clone(),
            reader: self.reader.clone(),
        }
    }
}

impl<T: PartialEq + Send + Sync + 'static> Cache<T> {
    /// Starts to fill a cache that keeps of an object what `read` makes of it.
    pub fn start_reading(
        client: Client,
        resource: ApiResource,
        options: CacheOptions,
        read: impl Fn(Value) -> T + Send + Sync + 'static,
    ) -> Self {
        let store = Arc::new(Store::default());
        let (synced, receiver) = watch::channel(Freshness::Empty);
        let token = CancellationToken::new();
        let reader = Reader {
            project: options.project,
            read: Arc::new(read),
            weighs: client.bounds().whole < usize::MAX,
        };
        let reflector = Reflector {
            held: Held::of(&client),
            client,
            resource: resource.clone(),
            options,
            store: store.clone(),
            reader: reader.clone(),
            synced,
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
            synced: receiver,
            stop: Arc::new(token.drop_guard()),
            resource,
            reader,
        }
    }

    /// The resource it holds.
    pub fn resource(&self) -> &ApiResource {
        &self.resource
    }

    /// One object.
    pub fn get(&self, namespace: Option<&str>, name: &str) -> Option<Arc<T>> {
        self.get_key(&ObjectKey::new(namespace.unwrap_or_default(), name))
    }

    /// One object by its key.
    pub fn get_key(&self, key: &ObjectKey) -> Option<Arc<T>> {
        let objects = self.store.objects.read().expect("no holder panics");
        objects.get(key).map(|entry| entry.object.clone())
    }

    /// All objects, ordered by namespace and name.
    pub fn list(&self) -> Vec<Arc<T>> {
        let objects = self.store.objects.read().expect("no holder panics");
        objects.values().map(|entry| entry.object.clone()).collect()
    }

    /// All objects of one namespace, ordered by name.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        let first = ObjectKey::new(namespace, "");
        self.store
            .objects
            .read()
            .expect("no holder panics")
            .range(first..)
            .take_while(|(key, _)| key.namespace == namespace)
            .map(|(_, entry)| entry.object.clone())
            .collect()
    }

    /// Waits until it [has synced](Cache::has_synced).
    pub async fn ready(&self) {
        // An error means that the task is gone, which only a runtime that shuts down does.
        drop(self.synced.clone().wait_for(|it| *it != Freshness::Empty).await);
    }

    /// Whether the first list is in, and is no more than what the client's [`Bounds`](crate::Bounds) allow: past them a
    /// cache is emptied, and has not synced until there is less.
    pub fn has_synced(&self) -> bool {
        *self.synced.borrow() != Freshness::Empty
    }

    /// Whether it has synced and is kept current. After 30 s of failures it is not, and holds what was last known.
    pub fn is_ready(&self) -> bool {
        *self.synced.borrow() == Freshness::Current
    }

    /// Changes whenever [`Cache::is_ready`] does.
    pub(crate) fn readiness(&self) -> watch::Receiver<Freshness> {
        self.synced.clone()
    }

    /// How often it has listed. As long as this stays the same, it has seen every state of every object.
    pub fn lists(&self) -> usize {
        self.store.lists.load(Ordering::SeqCst)
    }

    /// Changes from now on; it begins with every object that is there.
    pub fn subscribe(&self) -> Changes<T> {
        let pending = Arc::new(Pending::default());
        let mut readers = self.store.readers.lock().expect("no holder panics");
        readers.retain(|reader| reader.strong_count() > 0);
        for (key, entry) in self.store.snapshot() {
            pending.push(Change {
                key,
                old: None,
                new: Some(entry.object),
            });
        }
        readers.push(Arc::downgrade(&pending));
        Changes { pending }
    }

    /// Puts the answer to one's own write in at once, instead of waiting for the watch to bring it. It counts only if
    /// the cache has the object in an older revision; whether it is older can be told of whole numbers alone. A cache
    /// whose size is bounded waits for the watch.
    pub fn put(&self, object: Value) {
        if self.reader.weighs {
            return;
        }
        let key = ObjectKey::of(&object);
        let entry = self.reader.entry(object);
        let new = entry.revision;
        self.store.apply(key, entry, |have| have.is_some() && have < new);
    }
}

/// A reader's pending changes.
pub struct Changes<T = Value> {
    pending: Arc<Pending<T>>,
}

impl<T: PartialEq> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes")
            .field("pending", &self.pending.lock().len())
            .finish()
    }
}

impl<T: PartialEq> Changes<T> {
    /// The next change; dropping the future loses nothing.
    pub async fn next(&mut self) -> Change<T> {
        loop {
            if let Some(change) = self.try_next() {
                return change;
            }
            self.pending.some.notified().await;
        }
    }

    /// The next change if there is one now.
    pub fn try_next(&mut self) -> Option<Change<T>> {
        self.pending.lock().pop_first().map(|(_, change)| change)
    }
}

#[cfg(test)]
mod tests;
