//! The mirror in memory, and which parts of it the log does not have yet. No I/O and no locks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::mem;
use std::sync::{Arc, Weak};

use jiff::Timestamp;
use smol_str::SmolStr;

use crate::object::Key;
use crate::{Change, Event, Integrity, Object, QueueFull, StreamKey};

const MAX_RECORDS: usize = 20_000;
const MAX_RECORD_BYTES: usize = 32 << 20;
pub(crate) const MAX_QUEUED: usize = 10_000;
pub(crate) const MAX_QUEUED_BYTES: usize = 16 << 20;

/// Names a table. Records and queued writes are stored as objects without a namespace, named by their key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableId {
    Stream(StreamKey),
    Records,
    Queue,
}

/// The metadata that is committed together with a table's objects. Only streams use it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cursor {
    pub(crate) resource_version: SmolStr,
    pub(crate) integrity: Integrity,
    pub(crate) updated: Timestamp,
    pub(crate) used: Timestamp,
}

/// The parts of a table that are not in the log yet.
#[derive(Debug, Default)]
enum Dirty {
    #[default]
    Nothing,
    /// The cursor and these keys.
    Keys(BTreeSet<Key>),
    Everything,
}

/// Objects by name.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) cursor: Cursor,
    objects: BTreeMap<Key, Arc<Object>>,
    /// The sum of the objects' sizes.
    bytes: usize,
    dirty: Dirty,
}

/// One table's part of a write to the log.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) table: TableId,
    pub(crate) cursor: Cursor,
    /// Whether `entries` is the whole table instead of only the changed entries.
    pub(crate) whole: bool,
    pub(crate) entries: Vec<(Key, Option<Arc<Object>>)>,
}

/// The contents of one write to the log.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) updates: Vec<Update>,
    pub(crate) removed: BTreeSet<StreamKey>,
}

impl Table {
    pub(crate) fn new(cursor: Cursor, objects: BTreeMap<Key, Arc<Object>>) -> Self {
        let bytes = objects.values().map(|object| object.bytes.len()).sum();
        Self {
            cursor,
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
        self.mark_cursor_dirty();
        if let Dirty::Keys(keys) = &mut self.dirty {
            keys.insert(key);
            // Bound the dirty set, in case it is never flushed.
            if keys.len() > self.objects.len() + 64 {
                self.dirty = Dirty::Everything;
            }
        }
    }

    pub(crate) fn mark_cursor_dirty(&mut self) {
        if matches!(self.dirty, Dirty::Nothing) {
            self.dirty = Dirty::Keys(BTreeSet::new());
        }
    }

    pub(crate) fn mark_all_dirty(&mut self) {
        self.dirty = Dirty::Everything;
    }

    /// Moves the cursor.
    pub(crate) fn advance(&mut self, resource_version: &str, now: Timestamp) {
        self.cursor.resource_version = resource_version.into();
        self.cursor.updated = now;
        self.mark_cursor_dirty();
    }

    fn update(&self, dirty: Dirty, table: impl FnOnce() -> TableId) -> Option<Update> {
        let entry = |key: Key| {
            let object = self.objects.get(&key).cloned();
            (key, object)
        };
        let (whole, entries) = match dirty {
            Dirty::Nothing => return None,
            Dirty::Keys(keys) => (false, keys.into_iter().map(entry).collect()),
            Dirty::Everything => (true, self.objects.keys().cloned().map(entry).collect()),
        };
        Some(Update {
            table: table(),
            cursor: self.cursor.clone(),
            whole,
            entries,
        })
    }
}

/// Deduplicates object versions across streams, and assigns serial numbers.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    /// The stored versions, by the hash of UID and resourceVersion. A collision only costs a second copy.
    by_hash: HashMap<u64, Weak<Object>>,
    prune_at: usize,
    last_serial: u64,
}

impl Versions {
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
        if self.by_hash.len() >= self.prune_at {
            self.by_hash.retain(|_, version| version.strong_count() > 0);
            self.prune_at = 2 * self.by_hash.len() + 256;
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
    pub(crate) records: Table,
    pub(crate) queue: Table,
    pub(crate) versions: Versions,
    /// Streams whose removal the log does not have yet.
    removed: BTreeSet<StreamKey>,
    /// The tick of each record's last use; 0 if unused since startup.
    record_uses: BTreeMap<SmolStr, u64>,
    tick: u64,
    pub(crate) last_sequence: u64,
}

/// A queued write's place in the queue, which is stored as its resourceVersion.
pub(crate) fn sequence(write: &Object) -> u64 {
    write.resource_version.parse().unwrap_or(0)
}

impl State {
    pub(crate) fn replace(
        &mut self,
        key: &StreamKey,
        objects: Vec<Object>,
        mut cursor: Cursor,
    ) -> Vec<Event> {
        let objects = objects
            .into_iter()
            .map(|object| (object.key(), self.versions.intern(object)));
        let objects: BTreeMap<_, _> = objects.collect();
        let before = self.streams.remove(key);
        cursor.used = before.as_ref().map_or(cursor.used, |table| table.cursor.used);
        let mut before = before.unwrap_or_default().objects;
        let mut events = Vec::new();
        for (name, new) in &objects {
            match before.remove(name) {
                None => events.push(Event::Added(new.clone())),
                Some(old) if old == *new => {}
                Some(old) if old.uid == new.uid => events.push(Event::Modified {
                    old,
                    new: new.clone(),
                }),
                Some(old) => events.extend([Event::Deleted(old), Event::Added(new.clone())]),
            }
        }
        events.extend(before.into_values().map(Event::Deleted));
        let mut table = Table::new(cursor, objects);
        table.mark_all_dirty();
        self.streams.insert(key.clone(), table);
        self.removed.remove(key);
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
        table.advance(resource_version, now);
        match change {
            Change::Delete { namespace, name } => table.remove((namespace, name)).map(Event::Deleted),
            Change::Put(object) => {
                let new = self.versions.intern(object);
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
            self.removed.insert(key.clone());
        }
        existed
    }

    pub(crate) fn use_record(&mut self, key: &str) -> Option<Arc<Object>> {
        let record = self.records.get("", key)?.clone();
        self.tick += 1;
        self.record_uses.insert(record.name.clone(), self.tick);
        Some(record)
    }

    /// Returns whether anything changed.
    pub(crate) fn put_record(&mut self, key: &str, value: &[u8]) -> bool {
        if value.len() > MAX_RECORD_BYTES / 2 {
            return self.remove_record(key);
        }
        if self.use_record(key).is_some_and(|record| record.bytes == value) {
            return false;
        }
        self.records
            .insert(self.versions.assign_serial(Object::new("", key, "", "", value)));
        self.use_record(key);
        if self.records.objects.len() > MAX_RECORDS || self.records.bytes > MAX_RECORD_BYTES {
            self.evict_records();
        }
        true
    }

    /// Evicts down to 90 % of the limits, so that sorting is rare.
    fn evict_records(&mut self) {
        let mut names: Vec<_> = self
            .records
            .objects
            .keys()
            .map(|(_, name)| name.clone())
            .collect();
        names.sort_by_cached_key(|name| self.record_uses.get(name).copied());
        for name in names {
            if self.records.objects.len() <= MAX_RECORDS / 10 * 9
                && self.records.bytes <= MAX_RECORD_BYTES / 10 * 9
            {
                break;
            }
            self.remove_record(&name);
        }
    }

    pub(crate) fn remove_record(&mut self, key: &str) -> bool {
        self.record_uses.remove(key);
        self.records.remove((SmolStr::default(), key.into())).is_some()
    }

    pub(crate) fn enqueue(&mut self, key: &str, value: &[u8]) -> Result<u64, QueueFull> {
        let replaced = self.queue.get("", key).map(|write| write.bytes.len());
        let count = self.queue.objects.len() + usize::from(replaced.is_none());
        if count > MAX_QUEUED || self.queue.bytes - replaced.unwrap_or(0) + value.len() > MAX_QUEUED_BYTES {
            return Err(QueueFull);
        }
        self.last_sequence += 1;
        let write = Object::new("", key, "", &self.last_sequence.to_string(), value);
        self.queue.insert(self.versions.assign_serial(write));
        Ok(self.last_sequence)
    }

    /// Takes the unwritten changes. They count as written unless they are passed to [`Self::restore`].
    pub(crate) fn take_changes(&mut self) -> Batch {
        let updates = self.updates(|table| mem::take(&mut table.dirty));
        Batch {
            updates,
            removed: mem::take(&mut self.removed),
        }
    }

    /// All tables, for a new log.
    pub(crate) fn full_batch(&mut self) -> Batch {
        Batch {
            updates: self.updates(|_| Dirty::Everything),
            removed: BTreeSet::new(),
        }
    }

    fn updates(&mut self, dirty: impl Fn(&mut Table) -> Dirty) -> Vec<Update> {
        let mut updates = Vec::new();
        for (id, table) in [
            (TableId::Queue, &mut self.queue),
            (TableId::Records, &mut self.records),
        ] {
            let dirty = dirty(table);
            updates.extend(table.update(dirty, || id));
        }
        for (key, table) in &mut self.streams {
            let dirty = dirty(table);
            updates.extend(table.update(dirty, || TableId::Stream(key.clone())));
        }
        updates
    }

    /// Marks a batch that could not be written as unwritten again.
    pub(crate) fn restore(&mut self, batch: Batch) {
        for update in batch.updates {
            let table = match &update.table {
                TableId::Stream(key) => self.streams.get_mut(key),
                TableId::Records => Some(&mut self.records),
                TableId::Queue => Some(&mut self.queue),
            };
            let Some(table) = table else { continue };
            table.mark_cursor_dirty();
            if update.whole {
                table.mark_all_dirty();
            }
            update
                .entries
                .into_iter()
                .for_each(|(key, _)| table.mark_dirty(key));
        }
        let still_removed = batch
            .removed
            .into_iter()
            .filter(|key| !self.streams.contains_key(key));
        self.removed.extend(still_removed);
    }
}
