//! The state that readers see: the newest version of each object, and the older versions and events within the watch
//! history.
//!
//! It knows nothing of files. One writer applies durable events in revision order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use smol_str::SmolStr;
use storage_api::{Error, Event, EventKind, Key, ListRequest, Object, Resource, Revision};

use crate::codec;
use crate::history::{History, event_bytes, event_index};
use crate::resident::InMemoryObject;

#[derive(Debug)]
pub(crate) struct State {
    resources: BTreeMap<Resource, ResourceState>,
    /// The events of all resources, oldest first.
    retained_events: VecDeque<Arc<Event>>,
    retained_bytes: usize,
    /// Identifies the resource and namespace whose events are evicted first. It is set to the written key whenever
    /// that key's resource fills most of the watch history; see `oldest_dominant_event`.
    dominant_key: Option<Key>,
    limits: MemoryLimits,
    revision: Revision,
    /// No history exists up to this revision.
    history_start: Revision,
    /// The newest evicted revision; initially `history_start`.
    oldest_readable: Revision,
    object_count: usize,
    live_bytes: u64,
    estimated_snapshot_bytes: u64,
    close_reason: Option<String>,
}

/// The size limits of the watch history, and the settings for compressing objects outside it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryLimits {
    /// At least one event is always kept.
    pub(crate) history_events: usize,
    pub(crate) history_bytes: usize,
    /// See [`Options`](crate::Options).
    pub(crate) compressed_resources: &'static [&'static str],
    pub(crate) similarity_label: &'static str,
    pub(crate) compression_threshold_bytes: u64,
}

impl MemoryLimits {
    pub(crate) const fn new(history_events: usize, history_bytes: usize) -> Self {
        Self {
            history_events,
            history_bytes,
            compressed_resources: &[],
            similarity_label: "",
            compression_threshold_bytes: 0,
        }
    }
}

/// The objects and history of one resource.
#[derive(Debug)]
pub(crate) struct ResourceState {
    namespaces: BTreeMap<SmolStr, BTreeMap<SmolStr, ObjectVersions>>,
    history: History,
}

/// A key's newest version, and its older ones within the watch history.
#[derive(Debug)]
pub(crate) struct ObjectVersions {
    newest: Version,
    older: VecDeque<Version>,
}

#[derive(Debug)]
struct Version {
    revision: Revision,
    /// `None` for a delete.
    object: Option<InMemoryObject>,
}

impl ObjectVersions {
    fn version_at(&self, at: Revision) -> Option<&InMemoryObject> {
        if self.newest.revision <= at {
            return self.newest.object.as_ref();
        }
        let newer = self.older.partition_point(|version| version.revision <= at);
        self.older.get(newer.checked_sub(1)?)?.object.as_ref()
    }
}

impl ResourceState {
    fn new(evicted_through: Revision) -> Self {
        Self {
            namespaces: BTreeMap::new(),
            history: History::new(evicted_through),
        }
    }

    fn entry(&self, key: &Key) -> Option<&ObjectVersions> {
        self.namespaces
            .get(key.namespace.as_str())?
            .get(key.name.as_str())
    }

    /// Makes `version` the newest version of its key.
    fn put(&mut self, key: &Key, version: Version) {
        let names = match self.namespaces.get_mut(key.namespace.as_str()) {
            Some(names) => names,
            None => self.namespaces.entry(key.namespace.clone()).or_default(),
        };
        match names.get_mut(key.name.as_str()) {
            Some(entry) => {
                let before = std::mem::replace(&mut entry.newest, version);
                entry.older.push_back(before);
            }
            None => {
                let entry = ObjectVersions {
                    newest: version,
                    older: VecDeque::new(),
                };
                names.insert(key.name.clone(), entry);
            }
        }
    }

    /// Removes a key's versions that are visible only before `revision`, and adds them to `evicted_data`.
    fn prune(&mut self, key: &Key, revision: Revision, evicted_data: &mut Vec<InMemoryObject>) {
        let Some(names) = self.namespaces.get_mut(key.namespace.as_str()) else {
            return;
        };
        let Some(entry) = names.get_mut(key.name.as_str()) else {
            return;
        };
        while entry
            .older
            .front()
            .is_some_and(|version| version.revision < revision)
        {
            let version = entry.older.pop_front();
            evicted_data.extend(version.and_then(|version| version.object));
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
        mut visit: impl FnMut(&SmolStr, &SmolStr, &ObjectVersions) -> ControlFlow<()>,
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
    pub(crate) fn new(revision: Revision, limits: MemoryLimits) -> Self {
        Self {
            resources: BTreeMap::new(),
            retained_events: VecDeque::new(),
            retained_bytes: 0,
            dominant_key: None,
            limits,
            revision,
            history_start: revision,
            oldest_readable: revision,
            object_count: 0,
            live_bytes: 0,
            estimated_snapshot_bytes: 0,
            close_reason: None,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the oldest revision at which every resource can be read.
    pub(crate) fn oldest_revision(&self) -> Revision {
        self.oldest_readable
    }

    pub(crate) fn object_count(&self) -> usize {
        self.object_count
    }

    /// Returns the total size of the objects' JSON.
    pub(crate) fn object_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns an estimate of a snapshot's size that errs on the high side.
    pub(crate) fn estimated_snapshot_bytes(&self) -> u64 {
        self.estimated_snapshot_bytes
    }

    /// Returns the number of events in the watch history and their bytes.
    pub(crate) fn history_size(&self) -> (usize, usize) {
        (self.retained_events.len(), self.retained_bytes)
    }

    /// Returns the reason if the store is closed.
    pub(crate) fn close_reason(&self) -> Option<&str> {
        self.close_reason.as_deref()
    }

    /// Rejects reads from now on. The first reason is kept.
    pub(crate) fn close(&mut self, reason: &str) {
        self.close_reason.get_or_insert_with(|| reason.to_owned());
        for resource_state in self.resources.values() {
            resource_state.history.wake_all();
        }
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        match &self.close_reason {
            Some(reason) => Err(Error::Closed(reason.clone())),
            None => Ok(()),
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&InMemoryObject> {
        self.resources
            .get(&key.resource)?
            .entry(key)?
            .newest
            .object
            .as_ref()
    }

    /// Returns all objects in key order.
    pub(crate) fn all_objects(&self) -> Vec<InMemoryObject> {
        let mut all = Vec::with_capacity(self.object_count);
        for resource_state in self.resources.values() {
            resource_state.visit(None, None, |_, _, entry| {
                all.extend(entry.newest.object.clone());
                ControlFlow::Continue(())
            });
        }
        all
    }

    /// Adds an object from a snapshot, without an event.
    pub(crate) fn insert_from_snapshot(&mut self, object: Arc<Object>) {
        self.update_totals(None, Some(&object));
        let version = Version {
            revision: object.revision,
            object: Some(if self.should_compress(&object.key) {
                InMemoryObject::compress(&object, self.limits.similarity_label)
            } else {
                InMemoryObject::Plain(object.clone())
            }),
        };
        let history_start = self.history_start;
        let resource_state = self.resources.entry(object.key.resource.clone());
        resource_state
            .or_insert_with(|| ResourceState::new(history_start))
            .put(&object.key, version);
    }

    fn update_totals(&mut self, old: Option<&Object>, new: Option<&Object>) {
        if let Some(old) = old {
            self.object_count -= 1;
            self.live_bytes -= old.json.len() as u64;
            self.estimated_snapshot_bytes -= codec::put_record_size(old);
        }
        if let Some(new) = new {
            self.object_count += 1;
            self.live_bytes += new.json.len() as u64;
            self.estimated_snapshot_bytes += codec::put_record_size(new);
        }
    }

    /// Applies the next event without waking watchers. Evicted data goes to `evicted_data`, so that the caller frees it
    /// outside the lock.
    pub(crate) fn apply(&mut self, event: Arc<Event>, evicted_data: &mut EvictedData) {
        let (key, revision) = (&event.object.key, event.revision());
        debug_assert!(revision > self.revision, "revisions must increase");
        let object = match event.kind {
            EventKind::Added | EventKind::Modified => Some(event.object.clone()),
            EventKind::Deleted => None,
        };
        self.update_totals(event.previous.as_deref(), object.as_deref());
        let version = Version {
            revision,
            object: object.map(InMemoryObject::Plain),
        };
        let resource_state = match self.resources.get_mut(&key.resource) {
            Some(resource_state) => resource_state,
            None => {
                let resource_state = ResourceState::new(self.history_start);
                self.resources
                    .entry(key.resource.clone())
                    .or_insert(resource_state)
            }
        };
        resource_state.put(key, version);
        resource_state.history.push(&event);
        self.revision = revision;
        self.retained_bytes += event_bytes(&event);
        if self.retained_bytes > self.limits.history_bytes / 2 && self.oldest_dominant_event(key).is_some() {
            self.dominant_key = Some(key.clone());
        }
        self.retained_events.push_back(event);
        while self.retained_events.len() > self.limits.history_events.max(1)
            || (self.retained_bytes > self.limits.history_bytes && self.retained_events.len() > 1)
        {
            let first = self
                .dominant_key
                .as_ref()
                .and_then(|key| self.oldest_dominant_event(key));
            self.evict(
                first.map_or(0, |first| event_index(first, &self.retained_events)),
                evicted_data,
            );
        }
    }

    /// Checks whether the key's resource fills most of the watch history, and if so returns the revision of its oldest
    /// event. The resource's events in the key's namespace are checked first, then its events in all namespaces.
    ///
    /// These events are evicted before any others, even when the write that needs room is for another resource. This
    /// keeps a flood of writes to one resource from expiring unrelated lists and watches.
    fn oldest_dominant_event(&self, key: &Key) -> Option<Revision> {
        let history = self.history(&key.resource)?;
        let oldest_if_larger_than = |namespace, eighths| {
            history
                .queue(namespace)?
                .oldest_revision_if_larger_than(self.limits.history_bytes / 8 * eighths)
        };
        oldest_if_larger_than(Some(key.namespace.as_str()), 6).or_else(|| oldest_if_larger_than(None, 7))
    }

    /// Evicts an event, which must be the oldest of its resource in its namespace.
    fn evict(&mut self, index: usize, evicted_data: &mut EvictedData) {
        let Some(event) = self.retained_events.remove(index) else {
            return;
        };
        let revision = event.revision();
        self.retained_bytes -= event_bytes(&event);
        self.oldest_readable = self.oldest_readable.max(revision);
        if let Some(resource_state) = self.resources.get_mut(&event.object.key.resource) {
            resource_state.history.evict(&event);
            resource_state.prune(&event.object.key, revision, &mut evicted_data.objects);
        }
        let key = &event.object.key;
        if self.should_compress(key)
            && self
                .get(key)
                .is_some_and(|newest| newest.metadata_view().revision == revision)
        {
            evicted_data
                .to_compress
                .push((Arc::clone(&event.object), self.limits.similarity_label));
        }
        evicted_data.events.push(event);
    }

    fn should_compress(&self, key: &Key) -> bool {
        self.live_bytes > self.limits.compression_threshold_bytes
            && self.limits.compressed_resources.contains(&key.resource.as_str())
    }

    /// Swaps in a different in-memory form, such as the compressed one, of an object version. Does nothing if the
    /// object has been changed since.
    pub(crate) fn replace_in_memory_form(&mut self, in_memory: InMemoryObject) {
        let Object { key, revision, .. } = &**in_memory.metadata_view();
        let resource_state = self.resources.get_mut(&key.resource);
        let entry = resource_state.and_then(|resource_state| {
            resource_state
                .namespaces
                .get_mut(&key.namespace)?
                .get_mut(&key.name)
        });
        if let Some(entry) = entry.filter(|entry| entry.newest.revision == *revision) {
            entry.newest.object = Some(in_memory);
        }
    }

    /// Jumps to a later revision and drops all history.
    pub(crate) fn reset_to(&mut self, revision: Revision) {
        let mut evicted_data = EvictedData::default();
        while !self.retained_events.is_empty() {
            self.evict(0, &mut evicted_data);
        }
        self.revision = revision;
        self.history_start = revision;
        self.oldest_readable = revision;
        for resource_state in self.resources.values_mut() {
            resource_state.history.reset_to(revision);
        }
    }

    /// Checks that a resource can be read at a revision, in one namespace or in all.
    pub(crate) fn check_revision(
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
        let resource_state = self.resources.get(resource);
        let oldest = resource_state.map_or(self.history_start, |resource_state| {
            resource_state.history.oldest_revision(namespace)
        });
        if requested < oldest {
            return Err(Error::Expired { requested, oldest });
        }
        Ok(())
    }

    /// Visits up to `max_entries` keys after `after`, and appends to `objects` each object that exists at revision
    /// `at`. The request's filter is not applied. Returns the last visited key if more keys may follow.
    pub(crate) fn scan(
        &self,
        request: &ListRequest<'_>,
        at: Revision,
        after: Option<(&str, &str)>,
        mut max_entries: usize,
        objects: &mut Vec<InMemoryObject>,
    ) -> Option<(SmolStr, SmolStr)> {
        let mut last = None;
        let resource_state = self.resources.get(request.resource)?;
        resource_state.visit(request.namespace, after, |namespace, name, entry| {
            objects.extend(entry.version_at(at).cloned());
            max_entries -= 1;
            if max_entries > 0 {
                return ControlFlow::Continue(());
            }
            last = Some((namespace.clone(), name.clone()));
            ControlFlow::Break(())
        });
        last
    }

    /// Returns `None` if the resource never had objects or watchers.
    pub(crate) fn history(&self, resource: &Resource) -> Option<&History> {
        self.resources
            .get(resource)
            .map(|resource_state| &resource_state.history)
    }

    pub(crate) fn history_mut(&mut self, resource: &Resource) -> &mut History {
        let resource_state = self.resources.entry(resource.clone());
        &mut resource_state
            .or_insert_with(|| ResourceState::new(self.history_start))
            .history
    }
}

/// Data evicted from the watch history.
#[derive(Debug, Default)]
pub(crate) struct EvictedData {
    events: Vec<Arc<Event>>,
    objects: Vec<InMemoryObject>,
    /// Newest versions that have left the watch history, each with the label that similar objects share.
    to_compress: Vec<(Arc<Object>, &'static str)>,
}

impl EvictedData {
    /// Frees the evicted data, and compresses the objects in `to_compress`. Pass the results to
    /// [`State::replace_in_memory_form`].
    pub(crate) fn compress(self) -> impl Iterator<Item = InMemoryObject> {
        self.to_compress
            .into_iter()
            .map(|(object, label)| InMemoryObject::compress(&object, label))
    }
}
