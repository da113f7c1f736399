//! The mirror's in-memory state, with tracking of the changes that have not been written to the log. No I/O and no
//! locks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::mem;
use std::sync::{Arc, Weak};

use jiff::Timestamp;
use smol_str::SmolStr;

use crate::object::Key;
use crate::{Change, Event, Integrity, Object, QueueFull, StreamKey};

const MAX_CACHE_ENTRIES: usize = 20_000;
const MAX_CACHE_BYTES: usize = 32 << 20;
pub(crate) const MAX_QUEUED_WRITES: usize = 10_000;
pub(crate) const MAX_QUEUED_BYTES: usize = 16 << 20;

/// Names a table. Cache entries and queued writes are stored as objects without a namespace, named by their key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableId {
    Stream(StreamKey),
    /// The LRU key-value cache.
    Cache,
    /// The writes that were made offline.
    Queue,
}

/// The metadata that is committed together with a table's objects. Only streams use it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TableMetadata {
    pub(crate) resource_version: SmolStr,
    /// Whether the objects are complete and current.
    pub(crate) integrity: Integrity,
    pub(crate) last_updated: Timestamp,
    pub(crate) last_used: Timestamp,
}

/// The parts of a table that are not in the log yet.
#[derive(Debug, Default)]
enum Dirty {
    #[default]
    Nothing,
    /// The metadata and the objects with these keys have changed.
    Keys(BTreeSet<Key>),
    Everything,
}

/// Objects by name.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) metadata: TableMetadata,
    objects: BTreeMap<Key, Arc<Object>>,
    /// The sum of the objects' sizes.
    bytes: usize,
    dirty: Dirty,
}

/// One table's part of a write to the log.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) table: TableId,
    pub(crate) metadata: TableMetadata,
    /// Whether `entries` is the whole table instead of only the changed entries.
    pub(crate) is_full_table: bool,
    pub(crate) entries: Vec<(Key, Option<Arc<Object>>)>,
}

/// The contents of one write to the log.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) updates: Vec<Update>,
    pub(crate) removed_streams: BTreeSet<StreamKey>,
}

impl Table {
    pub(crate) fn new(metadata: TableMetadata, objects: BTreeMap<Key, Arc<Object>>) -> Self {
        let bytes = objects.values().map(|object| object.bytes.len()).sum();
        Self {
            metadata,
            objects,
            bytes,
            dirty: Dirty::Nothing,
        }
    }

    pub(crate) fn objects(&self) -> &BTreeMap<Key, Arc<Object>> {
        &self.objects
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.objects.get(&(namespace.into(), name.into()))
    }

    fn insert(&mut self, object: Arc<Object>) -> Option<Arc<Object>> {
        let key = object.key();
        self.bytes += object.bytes.len();
        let old = self.objects.insert(key.clone(), object);
        self.bytes -= old.as_ref().map_or(0, |old| old.bytes.len());
        self.mark_dirty(key);
        old
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<Arc<Object>> {
        let old = self.objects.remove(&key)?;
        self.bytes -= old.bytes.len();
        self.mark_dirty(key);
        Some(old)
    }

    fn mark_dirty(&mut self, key: Key) {
        self.mark_metadata_dirty();
        if let Dirty::Keys(keys) = &mut self.dirty {
            keys.insert(key);
            // Bound the dirty set, in case it is never flushed.
            if keys.len() > self.objects.len() + 64 {
                self.dirty = Dirty::Everything;
            }
        }
    }

    pub(crate) fn mark_metadata_dirty(&mut self) {
        if matches!(self.dirty, Dirty::Nothing) {
            self.dirty = Dirty::Keys(BTreeSet::new());
        }
    }

    pub(crate) fn mark_all_dirty(&mut self) {
        self.dirty = Dirty::Everything;
    }

    pub(crate) fn set_resource_version(&mut self, resource_version: &str, now: Timestamp) {
        self.metadata.resource_version = resource_version.into();
        self.metadata.last_updated = now;
        self.mark_metadata_dirty();
    }

    fn pending_update(&self, dirty: Dirty, table: impl FnOnce() -> TableId) -> Option<Update> {
        let entry = |key: Key| {
            let object = self.objects.get(&key).cloned();
            (key, object)
        };
        let (is_full_table, entries) = match dirty {
            Dirty::Nothing => return None,
            Dirty::Keys(keys) => (false, keys.into_iter().map(entry).collect()),
            Dirty::Everything => (true, self.objects.keys().cloned().map(entry).collect()),
        };
        Some(Update {
            table: table(),
            metadata: self.metadata.clone(),
            is_full_table,
            entries,
        })
    }
}

/// Deduplicates object versions across streams, and assigns serial numbers.
#[derive(Debug, Default)]
pub(crate) struct ObjectInterner {
    /// The stored versions, by the hash of UID and resourceVersion. A collision only costs a second copy.
    by_hash: HashMap<u64, Weak<Object>>,
    /// When `by_hash` reaches this size, the entries of objects that have been dropped are removed from it.
    prune_at_len: usize,
    last_serial: u64,
}

impl ObjectInterner {
    pub(crate) fn assign_serial(&mut self, mut object: Object) -> Arc<Object> {
        self.last_serial += 1;
        object.serial = self.last_serial;
        Arc::new(object)
    }

    /// Returns the shared copy of an object. The bytes are compared too, because they differ between API versions.
    pub(crate) fn intern(&mut self, object: Object) -> Arc<Object> {
        let hash = self
            .by_hash
            .hasher()
            .hash_one((&object.uid, &object.resource_version));
        if let Some(existing) = self.by_hash.get(&hash).and_then(Weak::upgrade)
            && *existing == object
        {
            return existing;
        }
        if self.by_hash.len() >= self.prune_at_len {
            self.by_hash.retain(|_, version| version.strong_count() > 0);
            self.prune_at_len = 2 * self.by_hash.len() + 256;
        }
        let object = self.assign_serial(object);
        self.by_hash.insert(hash, Arc::downgrade(&object));
        object
    }
}

/// Everything that a mirror holds.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) streams: BTreeMap<StreamKey, Table>,
    /// An LRU cache of small values, such as discovery documents and authorization decisions.
    pub(crate) cache: Table,
    /// The offline writes that await replay to the cloud.
    pub(crate) queue: Table,
    pub(crate) interner: ObjectInterner,
    /// Removed streams whose removal has not been written to the log yet.
    removed_streams: BTreeSet<StreamKey>,
    /// The value of `access_counter` at each cache entry's last access; absent if unused since startup.
    cache_last_access: BTreeMap<SmolStr, u64>,
    access_counter: u64,
    /// The sequence number of the newest queued write.
    pub(crate) last_sequence: u64,
}

/// A queued write's place in the queue, which is stored as its resourceVersion.
pub(crate) fn queue_sequence(write: &Object) -> u64 {
    write.resource_version.parse().unwrap_or(0)
}

impl State {
    pub(crate) fn replace(
        &mut self,
        key: &StreamKey,
        objects: Vec<Object>,
        mut metadata: TableMetadata,
    ) -> Vec<Event> {
        let objects = objects
            .into_iter()
            .map(|object| (object.key(), self.interner.intern(object)));
        let objects: BTreeMap<_, _> = objects.collect();
        let old_table = self.streams.remove(key);
        metadata.last_used = old_table
            .as_ref()
            .map_or(metadata.last_used, |table| table.metadata.last_used);
        let mut old_objects = old_table.unwrap_or_default().objects;
        let mut events = Vec::new();
        for (name, new) in &objects {
            match old_objects.remove(name) {
                None => events.push(Event::Added(new.clone())),
                Some(old) if old == *new => {}
                Some(old) if old.uid == new.uid => events.push(Event::Modified {
                    old,
                    new: new.clone(),
                }),
                Some(old) => events.extend([Event::Deleted(old), Event::Added(new.clone())]),
            }
        }
        events.extend(old_objects.into_values().map(Event::Deleted));
        let mut table = Table::new(metadata, objects);
        table.mark_all_dirty();
        self.streams.insert(key.clone(), table);
        self.removed_streams.remove(key);
        events
    }

    pub(crate) fn apply(
        &mut self,
        key: &StreamKey,
        change: Change,
        resource_version: &str,
        now: Timestamp,
    ) -> Option<Event> {
        let table = self.streams.get_mut(key)?;
        table.set_resource_version(resource_version, now);
        match change {
            Change::Delete { namespace, name } => table.remove((namespace, name)).map(Event::Deleted),
            Change::Put(object) => {
                let new = self.interner.intern(object);
                match table.insert(new.clone()) {
                    None => Some(Event::Added(new)),
                    Some(old) => (old != new).then_some(Event::Modified { old, new }),
                }
            }
        }
    }

    pub(crate) fn remove_stream(&mut self, key: &StreamKey) -> bool {
        let existed = self.streams.remove(key).is_some();
        if existed {
            self.removed_streams.insert(key.clone());
        }
        existed
    }

    pub(crate) fn cache_get(&mut self, key: &str) -> Option<Arc<Object>> {
        let entry = self.cache.get("", key)?.clone();
        self.access_counter += 1;
        self.cache_last_access
            .insert(entry.name.clone(), self.access_counter);
        Some(entry)
    }

    /// Returns whether anything changed.
    pub(crate) fn cache_put(&mut self, key: &str, value: &[u8]) -> bool {
        if value.len() > MAX_CACHE_BYTES / 2 {
            return self.cache_remove(key);
        }
        if self.cache_get(key).is_some_and(|entry| entry.bytes == value) {
            return false;
        }
        self.cache
            .insert(self.interner.assign_serial(Object::new("", key, "", "", value)));
        self.cache_get(key);
        if self.cache.objects.len() > MAX_CACHE_ENTRIES || self.cache.bytes > MAX_CACHE_BYTES {
            self.evict_cache_entries();
        }
        true
    }

    /// Evicts down to 90 % of the limits, so that sorting is rare.
    fn evict_cache_entries(&mut self) {
        let mut names: Vec<_> = self.cache.objects.keys().map(|(_, name)| name.clone()).collect();
        names.sort_by_cached_key(|name| self.cache_last_access.get(name).copied());
        for name in names {
            if self.cache.objects.len() <= MAX_CACHE_ENTRIES / 10 * 9
                && self.cache.bytes <= MAX_CACHE_BYTES / 10 * 9
            {
                break;
            }
            self.cache_remove(&name);
        }
    }

    pub(crate) fn cache_remove(&mut self, key: &str) -> bool {
        self.cache_last_access.remove(key);
        self.cache.remove((SmolStr::default(), key.into())).is_some()
    }

    pub(crate) fn enqueue(&mut self, key: &str, value: &[u8]) -> Result<u64, QueueFull> {
        let replaced = self.queue.get("", key).map(|write| write.bytes.len());
        let count = self.queue.objects.len() + usize::from(replaced.is_none());
        if count > MAX_QUEUED_WRITES
            || self.queue.bytes - replaced.unwrap_or(0) + value.len() > MAX_QUEUED_BYTES
        {
            return Err(QueueFull);
        }
        self.last_sequence += 1;
        let write = Object::new("", key, "", &self.last_sequence.to_string(), value);
        self.queue.insert(self.interner.assign_serial(write));
        Ok(self.last_sequence)
    }

    /// Returns the unwritten changes and marks them as written. If the write then fails, the caller must pass them to
    /// [`Self::mark_unwritten`].
    pub(crate) fn take_changes(&mut self) -> Batch {
        let updates = self.collect_updates(|table| mem::take(&mut table.dirty));
        Batch {
            updates,
            removed_streams: mem::take(&mut self.removed_streams),
        }
    }

    /// All tables, for a new log.
    pub(crate) fn full_batch(&mut self) -> Batch {
        Batch {
            updates: self.collect_updates(|_| Dirty::Everything),
            removed_streams: BTreeSet::new(),
        }
    }

    fn collect_updates(&mut self, dirty: impl Fn(&mut Table) -> Dirty) -> Vec<Update> {
        let mut updates = Vec::new();
        for (id, table) in [
            (TableId::Queue, &mut self.queue),
            (TableId::Cache, &mut self.cache),
        ] {
            let dirty = dirty(table);
            updates.extend(table.pending_update(dirty, || id));
        }
        for (key, table) in &mut self.streams {
            let dirty = dirty(table);
            updates.extend(table.pending_update(dirty, || TableId::Stream(key.clone())));
        }
        updates
    }

    /// Marks a batch that could not be written as unwritten again.
    pub(crate) fn mark_unwritten(&mut self, batch: Batch) {
        for update in batch.updates {
            let table = match &update.table {
                TableId::Stream(key) => self.streams.get_mut(key),
                TableId::Cache => Some(&mut self.cache),
                TableId::Queue => Some(&mut self.queue),
            };
            let Some(table) = table else { continue };
            table.mark_metadata_dirty();
            if update.is_full_table {
                table.mark_all_dirty();
            }
            update
                .entries
                .into_iter()
                .for_each(|(key, _)| table.mark_dirty(key));
        }
        let still_removed = batch
            .removed_streams
            .into_iter()
            .filter(|key| !self.streams.contains_key(key));
        self.removed_streams.extend(still_removed);
    }
}
