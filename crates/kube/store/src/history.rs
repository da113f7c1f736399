//! One resource's events in the watch window, overall and by namespace.
//!
//! Each member cluster watches its own namespace. An event therefore wakes only the watchers of its namespace or of all
//! namespaces, and no watcher scans other events. Otherwise a fleet-wide change would be quadratic in the number of
//! clusters.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use smol_str::SmolStr;
use storage_api::{Error, Event, Revision};
use tokio::sync::Notify;

/// The bytes that an event takes besides its JSON.
const EVENT_OVERHEAD: usize = 512;

/// Returns the bytes that an event takes in the window.
pub(crate) fn event_bytes(event: &Event) -> usize {
    let previous = event.previous.as_ref().map_or(0, |object| object.json.len());
    EVENT_OVERHEAD + event.object.json.len() + previous
}

/// The retained events of one resource.
#[derive(Debug)]
pub(crate) struct History {
    all: EventQueue,
    /// The namespaces that have events or watchers.
    namespaces: BTreeMap<SmolStr, EventQueue>,
    /// Namespaces that are not in the map had no event after this revision.
    dropped_through: Revision,
}

/// The events of one namespace, or of all.
#[derive(Debug)]
pub(crate) struct EventQueue {
    /// Oldest first.
    events: VecDeque<Arc<Event>>,
    /// No event after this revision has been evicted.
    evicted: Revision,
    bytes: usize,
    watches: usize,
    /// Present while there are watchers.
    changed: Option<Arc<Notify>>,
}

impl EventQueue {
    fn new(evicted: Revision) -> Self {
        Self {
            events: VecDeque::new(),
            evicted,
            bytes: 0,
            watches: 0,
            changed: None,
        }
    }

    fn evict(&mut self, event: &Event) {
        self.events.remove(index_of(event.revision(), &self.events));
        self.evicted = self.evicted.max(event.revision());
        self.bytes -= event_bytes(event);
    }

    /// Returns the oldest event's revision if there are several events and they exceed `bytes`.
    pub(crate) fn oldest_if_over(&self, bytes: usize) -> Option<Revision> {
        (self.bytes > bytes && self.events.len() > 1).then(|| self.events[0].revision())
    }

    /// Returns the events after a revision, up to `bytes` of JSON but at least one.
    ///
    /// # Errors
    /// [`Error::Expired`] if some were evicted.
    pub(crate) fn after(&self, after: Revision, bytes: usize) -> Result<Vec<Arc<Event>>, Error> {
        let oldest = self.evicted;
        if after < oldest {
            return Err(Error::Expired {
                requested: after,
                oldest,
            });
        }
        let first = self.events.partition_point(|event| event.revision() <= after);
        let mut total_bytes = 0;
        let fitting = self.events.range(first..).take_while(|event| {
            let is_first = total_bytes == 0;
            total_bytes += event.object.json.len();
            is_first || total_bytes <= bytes
        });
        Ok(fitting.cloned().collect())
    }

    pub(crate) fn is_unchanged_since(&self, revision: Revision) -> bool {
        self.events.back().map_or(self.evicted, |event| event.revision()) <= revision
    }
}

/// Returns the index of a revision in sorted events. It is usually the first.
pub(crate) fn index_of(revision: Revision, events: &VecDeque<Arc<Event>>) -> usize {
    match events.front() {
        Some(first) if first.revision() < revision => {
            events.partition_point(|event| event.revision() < revision)
        }
        Some(_) | None => 0,
    }
}

impl History {
    /// Creates a history that starts after `evicted`.
    pub(crate) fn new(evicted: Revision) -> Self {
        Self {
            all: EventQueue::new(evicted),
            namespaces: BTreeMap::new(),
            dropped_through: evicted,
        }
    }

    /// Returns the oldest revision from which a namespace, or all, can be listed and watched.
    pub(crate) fn evicted(&self, namespace: Option<&str>) -> Revision {
        self.queue(namespace)
            .map_or(self.dropped_through, |queue| queue.evicted)
    }

    /// Returns the queue of a namespace, or of all. A watched namespace always has a queue.
    pub(crate) fn queue(&self, namespace: Option<&str>) -> Option<&EventQueue> {
        namespace.map_or(Some(&self.all), |namespace| self.namespaces.get(namespace))
    }

    fn queue_mut(&mut self, namespace: Option<&SmolStr>) -> &mut EventQueue {
        let Some(namespace) = namespace else {
            return &mut self.all;
        };
        let queue = self.namespaces.entry(namespace.clone());
        queue.or_insert_with(|| EventQueue::new(self.dropped_through))
    }

    /// Appends an event without waking watchers.
    pub(crate) fn push(&mut self, event: &Arc<Event>) {
        for namespace in [None, Some(&event.object.key.namespace)] {
            let queue = self.queue_mut(namespace);
            queue.events.push_back(Arc::clone(event));
            queue.bytes += event_bytes(event);
        }
    }

    /// Evicts an event, which must be the oldest of its namespace.
    pub(crate) fn evict(&mut self, event: &Event) {
        let namespace = &event.object.key.namespace;
        self.all.evict(event);
        self.queue_mut(Some(namespace)).evict(event);
        self.drop_unused(namespace);
    }

    /// Expires everything up to `revision`. All events must already be evicted.
    pub(crate) fn reset_to(&mut self, revision: Revision) {
        self.dropped_through = revision;
        for queue in self.namespaces.values_mut().chain([&mut self.all]) {
            queue.evicted = revision;
        }
    }

    /// Registers a watch until [`History::unwatch`], and returns the signal for its events.
    pub(crate) fn watch(&mut self, namespace: Option<&SmolStr>) -> Arc<Notify> {
        let queue = self.queue_mut(namespace);
        queue.watches += 1;
        Arc::clone(queue.changed.get_or_insert_default())
    }

    pub(crate) fn unwatch(&mut self, namespace: Option<&SmolStr>) {
        let queue = self.queue_mut(namespace);
        queue.watches -= 1;
        if queue.watches == 0 {
            queue.changed = None;
        }
        if let Some(namespace) = namespace {
            self.drop_unused(namespace);
        }
    }

    fn drop_unused(&mut self, namespace: &str) {
        let queue = self.namespaces.get(namespace);
        if let Some(unused) = queue.filter(|queue| queue.watches == 0 && queue.events.is_empty()) {
            self.dropped_through = self.dropped_through.max(unused.evicted);
            self.namespaces.remove(namespace);
        }
    }

    /// Returns the signals of the watchers that an event in `namespace` concerns.
    pub(crate) fn signals(&self, namespace: &str) -> impl Iterator<Item = &Arc<Notify>> {
        let queues = [Some(&self.all), self.namespaces.get(namespace)];
        queues.into_iter().filter_map(|queue| queue?.changed.as_ref())
    }

    pub(crate) fn wake_all(&self) {
        let queues = self.namespaces.values().chain([&self.all]);
        for changed in queues.filter_map(|queue| queue.changed.as_ref()) {
            changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_namespace_is_tracked_only_while_watched() {
        let mut history = History::new(Revision::default());
        let namespace = SmolStr::new("nowhere");
        history.watch(Some(&namespace));
        history.watch(Some(&namespace));
        history.unwatch(Some(&namespace));
        assert_eq!(history.signals("nowhere").count(), 1);
        assert_eq!(history.signals("elsewhere").count(), 0);
        history.unwatch(Some(&namespace));
        assert!(history.namespaces.is_empty());
    }
}
