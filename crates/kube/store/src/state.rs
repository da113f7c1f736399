//! The state that readers see: the newest version of each object, and the older versions and events within the watch
//! window.
//!
//! It knows nothing of files. One writer applies durable events in revision order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use smol_str::SmolStr;
use storage_api::{Error, Event, EventKind, Key, ListRequest, Object, Resource, Revision};

use crate::codec;
use crate::history::{History, event_bytes, index_of};
use crate::resident::ResidentObject;

#[derive(Debug)]
pub(crate) struct State {
    tables: BTreeMap<Resource, Table>,
    /// The events of all resources, oldest first.
    window: VecDeque<Arc<Event>>,
    window_bytes: usize,
    /// The last key that was written while its resource's events filled most of the window (a flood).
    flood: Option<Key>,
    limits: Limits,
    revision: Revision,
    /// No history exists up to this revision.
    base: Revision,
    /// The newest evicted revision; initially `base`.
    oldest: Revision,
    objects: usize,
    live_bytes: u64,
    snapshot_estimate: u64,
    closed: Option<String>,
}

/// The size limits of the watch window, and the settings for compressing objects outside it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// At least one event is always kept.
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// See [`Options`](crate::Options).
    pub(crate) compressed: &'static [&'static str],
    pub(crate) plain_bytes: u64,
}

impl Limits {
    pub(crate) const fn new(events: usize, bytes: usize) -> Self {
        Self {
            events,
            bytes,
            compressed: &[],
            plain_bytes: 0,
        }
    }
}

/// The objects and history of one resource.
#[derive(Debug)]
pub(crate) struct Table {
    namespaces: BTreeMap<SmolStr, BTreeMap<SmolStr, Entry>>,
    history: History,
}

/// A key's newest version, and its older ones within the window.
#[derive(Debug)]
pub(crate) struct Entry {
    newest: Slot,
    older: VecDeque<Slot>,
}

#[derive(Debug)]
struct Slot {
    revision: Revision,
    /// `None` for a delete.
    object: Option<ResidentObject>,
}

impl Entry {
    fn version_at(&self, at: Revision) -> Option<&ResidentObject> {
        if self.newest.revision <= at {
            return self.newest.object.as_ref();
        }
        let newer = self.older.partition_point(|slot| slot.revision <= at);
        self.older.get(newer.checked_sub(1)?)?.object.as_ref()
    }
}

impl Table {
    fn new(evicted: Revision) -> Self {
        Self {
            namespaces: BTreeMap::new(),
            history: History::new(evicted),
        }
    }

    fn entry(&self, key: &Key) -> Option<&Entry> {
        self.namespaces
            .get(key.namespace.as_str())?
            .get(key.name.as_str())
    }

    /// Makes `slot` the newest version of its key.
    fn put(&mut self, key: &Key, slot: Slot) {
        let names = match self.namespaces.get_mut(key.namespace.as_str()) {
            Some(names) => names,
            None => self.namespaces.entry(key.namespace.clone()).or_default(),
        };
        match names.get_mut(key.name.as_str()) {
            Some(entry) => {
                let before = std::mem::replace(&mut entry.newest, slot);
                entry.older.push_back(before);
            }
            None => {
                let entry = Entry {
                    newest: slot,
                    older: VecDeque::new(),
                };
                names.insert(key.name.clone(), entry);
            }
        }
    }

    /// Removes a key's versions that are visible only before `revision`, and adds them to `dropped`.
    fn prune(&mut self, key: &Key, revision: Revision, dropped: &mut Vec<ResidentObject>) {
        let Some(names) = self.namespaces.get_mut(key.namespace.as_str()) else {
            return;
        };
        let Some(entry) = names.get_mut(key.name.as_str()) else {
            return;
        };
        while entry.older.front().is_some_and(|slot| slot.revision < revision) {
            let slot = entry.older.pop_front();
            dropped.extend(slot.and_then(|slot| slot.object));
        }
        if entry.older.is_empty() {
            entry.older.shrink_to_fit();
        }
        if entry.older.is_empty() && entry.newest.object.is_none() && entry.newest.revision <= revision {
            names.remove(key.name.as_str());
            if names.is_empty() {
                self.namespaces.remove(key.namespace.as_str());
            }
        }
    }

    /// Visits the entries after `after` in key order until the visitor breaks.
    fn visit(
        &self,
        namespace: Option<&str>,
        after: Option<(&str, &str)>,
        mut visit: impl FnMut(&SmolStr, &SmolStr, &Entry) -> ControlFlow<()>,
    ) {
        let first = match (namespace, after) {
            (Some(namespace), _) => Bound::Included(namespace),
            (None, Some((namespace, _))) => Bound::Included(namespace),
            (None, None) => Bound::Unbounded,
        };
        for (current, names) in self.namespaces.range::<str, _>((first, Bound::Unbounded)) {
            if namespace.is_some_and(|namespace| namespace != current) {
                return;
            }
            let first = match after {
                Some((after_namespace, _)) if after_namespace > current.as_str() => continue,
                Some((after_namespace, name)) if after_namespace == current.as_str() => Bound::Excluded(name),
                Some(_) | None => Bound::Unbounded,
            };
            for (name, entry) in names.range::<str, _>((first, Bound::Unbounded)) {
                if visit(current, name, entry).is_break() {
                    return;
                }
            }
        }
    }
}

impl State {
    pub(crate) fn new(revision: Revision, limits: Limits) -> Self {
        Self {
            tables: BTreeMap::new(),
            window: VecDeque::new(),
            window_bytes: 0,
            flood: None,
            limits,
            revision,
            base: revision,
            oldest: revision,
            objects: 0,
            live_bytes: 0,
            snapshot_estimate: 0,
            closed: None,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the oldest revision at which every resource can be read.
    pub(crate) fn oldest(&self) -> Revision {
        self.oldest
    }

    /// Returns the number of objects and their bytes.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.objects, self.live_bytes)
    }

    /// Returns an estimate of a snapshot's size that errs on the high side.
    pub(crate) fn snapshot_estimate(&self) -> u64 {
        self.snapshot_estimate
    }

    /// Returns the number of events in the window and their bytes.
    pub(crate) fn window(&self) -> (usize, usize) {
        (self.window.len(), self.window_bytes)
    }

    /// Returns the reason if the store is closed.
    pub(crate) fn closed(&self) -> Option<&str> {
        self.closed.as_deref()
    }

    /// Rejects reads from now on. The first reason is kept.
    pub(crate) fn close(&mut self, reason: &str) {
        self.closed.get_or_insert_with(|| reason.to_owned());
        for table in self.tables.values() {
            table.history.wake_all();
        }
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        match &self.closed {
            Some(reason) => Err(Error::Closed(reason.clone())),
            None => Ok(()),
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&ResidentObject> {
        self.tables.get(&key.resource)?.entry(key)?.newest.object.as_ref()
    }

    /// Returns all objects in key order.
    pub(crate) fn all(&self) -> Vec<ResidentObject> {
        let mut all = Vec::with_capacity(self.objects);
        for table in self.tables.values() {
            table.visit(None, None, |_, _, entry| {
                all.extend(entry.newest.object.clone());
                ControlFlow::Continue(())
            });
        }
        all
    }

    /// Adds an object from a snapshot, without an event.
    pub(crate) fn load(&mut self, object: Arc<Object>) {
        self.update_totals(None, Some(&object));
        let slot = Slot {
            revision: object.revision,
            object: Some(if self.should_compress(&object.key) {
                ResidentObject::compress(&object)
            } else {
                ResidentObject::Plain(object.clone())
            }),
        };
        let base = self.base;
        let table = self.tables.entry(object.key.resource.clone());
        table.or_insert_with(|| Table::new(base)).put(&object.key, slot);
    }

    fn update_totals(&mut self, old: Option<&Object>, new: Option<&Object>) {
        if let Some(old) = old {
            self.objects -= 1;
            self.live_bytes -= old.json.len() as u64;
            self.snapshot_estimate -= codec::put_size(old);
        }
        if let Some(new) = new {
            self.objects += 1;
            self.live_bytes += new.json.len() as u64;
            self.snapshot_estimate += codec::put_size(new);
        }
    }

    /// Applies the next event without waking watchers. Evicted data goes to `dropped`, so that the caller frees it
    /// outside the lock.
    pub(crate) fn apply(&mut self, event: Arc<Event>, dropped: &mut Dropped) {
        let (key, revision) = (&event.object.key, event.revision());
        debug_assert!(revision > self.revision, "revisions must increase");
        let object = match event.kind {
            EventKind::Added | EventKind::Modified => Some(event.object.clone()),
            EventKind::Deleted => None,
        };
        self.update_totals(event.previous.as_deref(), object.as_deref());
        let slot = Slot {
            revision,
            object: object.map(ResidentObject::Plain),
        };
        let table = match self.tables.get_mut(&key.resource) {
            Some(table) => table,
            None => {
                let table = Table::new(self.base);
                self.tables.entry(key.resource.clone()).or_insert(table)
            }
        };
        table.put(key, slot);
        table.history.push(&event);
        self.revision = revision;
        self.window_bytes += event_bytes(&event);
        if self.window_bytes > self.limits.bytes / 2 && self.oldest_of_flood(key).is_some() {
            self.flood = Some(key.clone());
        }
        self.window.push_back(event);
        while self.window.len() > self.limits.events.max(1)
            || (self.window_bytes > self.limits.bytes && self.window.len() > 1)
        {
            let first = self.flood.as_ref().and_then(|key| self.oldest_of_flood(key));
            self.evict(first.map_or(0, |first| index_of(first, &self.window)), dropped);
        }
    }

    /// Returns the oldest event of a key's resource, in its namespace or overall, if those events fill most of the
    /// window. They are evicted first, even by writes to other resources, so that a flood of writes cannot expire
    /// other lists and watches.
    fn oldest_of_flood(&self, key: &Key) -> Option<Revision> {
        let history = self.history(&key.resource)?;
        let oldest_over = |namespace, eighths| {
            history
                .queue(namespace)?
                .oldest_if_over(self.limits.bytes / 8 * eighths)
        };
        oldest_over(Some(key.namespace.as_str()), 6).or_else(|| oldest_over(None, 7))
    }

    /// Evicts an event, which must be the oldest of its resource in its namespace.
    fn evict(&mut self, index: usize, dropped: &mut Dropped) {
        let Some(event) = self.window.remove(index) else {
            return;
        };
        let revision = event.revision();
        self.window_bytes -= event_bytes(&event);
        self.oldest = self.oldest.max(revision);
        if let Some(table) = self.tables.get_mut(&event.object.key.resource) {
            table.history.evict(&event);
            table.prune(&event.object.key, revision, &mut dropped.objects);
        }
        let key = &event.object.key;
        if self.should_compress(key)
            && self
                .get(key)
                .is_some_and(|newest| newest.head().revision == revision)
        {
            dropped.to_compress.push(Arc::clone(&event.object));
        }
        dropped.events.push(event);
    }

    fn should_compress(&self, key: &Key) -> bool {
        self.live_bytes > self.limits.plain_bytes && self.limits.compressed.contains(&key.resource.as_str())
    }

    /// Replaces the in-memory form of an object's version, if it is still the newest.
    pub(crate) fn replace(&mut self, resident: ResidentObject) {
        let Object { key, revision, .. } = &**resident.head();
        let table = self.tables.get_mut(&key.resource);
        let entry = table.and_then(|table| table.namespaces.get_mut(&key.namespace)?.get_mut(&key.name));
        if let Some(entry) = entry.filter(|entry| entry.newest.revision == *revision) {
            entry.newest.object = Some(resident);
        }
    }

    /// Jumps to a later revision and drops all history.
    pub(crate) fn reset_to(&mut self, revision: Revision) {
        let mut dropped = Dropped::default();
        while !self.window.is_empty() {
            self.evict(0, &mut dropped);
        }
        self.revision = revision;
        self.base = revision;
        self.oldest = revision;
        for table in self.tables.values_mut() {
            table.history.reset_to(revision);
        }
    }

    /// Checks that a resource can be read at a revision, in one namespace or in all.
    pub(crate) fn check(
        &self,
        resource: &Resource,
        namespace: Option<&str>,
        requested: Revision,
    ) -> Result<(), Error> {
        if requested > self.revision {
            return Err(Error::Future {
                requested,
                newest: self.revision,
            });
        }
        let table = self.tables.get(resource);
        let oldest = table.map_or(self.base, |table| table.history.evicted(namespace));
        if requested < oldest {
            return Err(Error::Expired { requested, oldest });
        }
        Ok(())
    }

    /// Appends the objects visible at `at` among the next `visits` entries after `after`, unfiltered. Returns the last
    /// visited key if there may be more.
    pub(crate) fn scan(
        &self,
        request: &ListRequest<'_>,
        at: Revision,
        after: Option<(&str, &str)>,
        mut visits: usize,
        objects: &mut Vec<ResidentObject>,
    ) -> Option<(SmolStr, SmolStr)> {
        let mut last = None;
        let table = self.tables.get(request.resource)?;
        table.visit(request.namespace, after, |namespace, name, entry| {
            objects.extend(entry.version_at(at).cloned());
            visits -= 1;
            if visits > 0 {
                return ControlFlow::Continue(());
            }
            last = Some((namespace.clone(), name.clone()));
            ControlFlow::Break(())
        });
        last
    }

    /// Returns `None` if the resource never had objects or watchers.
    pub(crate) fn history(&self, resource: &Resource) -> Option<&History> {
        self.tables.get(resource).map(|table| &table.history)
    }

    pub(crate) fn history_mut(&mut self, resource: &Resource) -> &mut History {
        let table = self.tables.entry(resource.clone());
        &mut table.or_insert_with(|| Table::new(self.base)).history
    }
}

/// Data evicted from the window.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    events: Vec<Arc<Event>>,
    objects: Vec<ResidentObject>,
    /// Newest versions that have left the window.
    to_compress: Vec<Arc<Object>>,
}

impl Dropped {
    /// Frees the data, and returns the objects for [`State::replace`].
    pub(crate) fn compress(self) -> impl Iterator<Item = ResidentObject> {
        self.to_compress
            .into_iter()
            .map(|object| ResidentObject::compress(&object))
    }
}
