//! One resource's events in the watch history, overall and by namespace.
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
const EVENT_OVERHEAD_BYTES: usize = 512;

/// Returns the bytes that an event takes in the watch history.
pub(crate) fn event_bytes(event: &Event) -> usize {
    let previous = event.previous.as_ref().map_or(0, |object| object.json.len());
    EVENT_OVERHEAD_BYTES + event.object.json.len() + previous
}

/// The retained events of one resource.
#[derive(Debug)]
pub(crate) struct History {
    all_namespaces: EventQueue,
    /// The namespaces that have events or watchers.
    namespaces: BTreeMap<SmolStr, EventQueue>,
    /// The eviction point for namespaces that have no queue in `namespaces`. None of them has had an event after this
    /// revision.
    removed_queues_evicted_through: Revision,
}

/// The events of one namespace, or of all.
#[derive(Debug)]
pub(crate) struct EventQueue {
    /// Oldest first.
    events: VecDeque<Arc<Event>>,
    /// No event after this revision has been evicted.
    evicted_through: Revision,
    bytes: usize,
    watcher_count: usize,
    /// Present while there are watchers.
    notifier: Option<Arc<Notify>>,
}

impl EventQueue {
    fn new(evicted_through: Revision) -> Self {
        Self {
            events: VecDeque::new(),
            evicted_through,
            bytes: 0,
            watcher_count: 0,
            notifier: None,
        }
    }

    fn evict(&mut self, event: &Event) {
        self.events.remove(event_index(event.revision(), &self.events));
        self.evicted_through = self.evicted_through.max(event.revision());
        self.bytes -= event_bytes(event);
    }

    /// Returns the revision of the oldest event, but only if the queue holds more than one event and its total size
    /// exceeds `bytes`.
    pub(crate) fn oldest_revision_if_larger_than(&self, bytes: usize) -> Option<Revision> {
        (self.bytes > bytes && self.events.len() > 1).then(|| self.events[0].revision())
    }

    /// Returns the events after a revision, up to `max_bytes` of JSON but at least one.
    ///
    /// # Errors
    /// [`Error::Expired`] if some were evicted.
    pub(crate) fn events_after(&self, after: Revision, max_bytes: usize) -> Result<Vec<Arc<Event>>, Error> {
        let oldest = self.evicted_through;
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
            is_first || total_bytes <= max_bytes
        });
        Ok(fitting.cloned().collect())
    }

    pub(crate) fn is_unchanged_since(&self, revision: Revision) -> bool {
        self.events
            .back()
            .map_or(self.evicted_through, |event| event.revision())
            <= revision
    }
}

/// Returns the index of a revision in sorted events. It is usually the first.
pub(crate) fn event_index(revision: Revision, events: &VecDeque<Arc<Event>>) -> usize {
    match events.front() {
        Some(first) if first.revision() < revision => {
            events.partition_point(|event| event.revision() < revision)
        }
        Some(_) | None => 0,
    }
}

impl History {
    /// Creates a history that starts after `evicted_through`.
    pub(crate) fn new(evicted_through: Revision) -> Self {
        Self {
            all_namespaces: EventQueue::new(evicted_through),
            namespaces: BTreeMap::new(),
            removed_queues_evicted_through: evicted_through,
        }
    }

    /// Returns the oldest revision from which a namespace, or all, can be listed and watched.
    pub(crate) fn oldest_revision(&self, namespace: Option<&str>) -> Revision {
        self.queue(namespace)
            .map_or(self.removed_queues_evicted_through, |queue| queue.evicted_through)
    }

    /// Returns the queue of a namespace, or of all. A watched namespace always has a queue.
    pub(crate) fn queue(&self, namespace: Option<&str>) -> Option<&EventQueue> {
        namespace.map_or(Some(&self.all_namespaces), |namespace| {
            self.namespaces.get(namespace)
        })
    }

    fn queue_mut(&mut self, namespace: Option<&SmolStr>) -> &mut EventQueue {
        let Some(namespace) = namespace else {
            return &mut self.all_namespaces;
        };
        let queue = self.namespaces.entry(namespace.clone());
        queue.or_insert_with(|| EventQueue::new(self.removed_queues_evicted_through))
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
        self.all_namespaces.evict(event);
        self.queue_mut(Some(namespace)).evict(event);
        self.remove_queue_if_unused(namespace);
    }

    /// Expires everything up to `revision`. All events must already be evicted.
    pub(crate) fn reset_to(&mut self, revision: Revision) {
        self.removed_queues_evicted_through = revision;
        for queue in self.namespaces.values_mut().chain([&mut self.all_namespaces]) {
            queue.evicted_through = revision;
        }
    }

    /// Registers a watch until [`History::unwatch`], and returns the notifier for its events.
    pub(crate) fn watch(&mut self, namespace: Option<&SmolStr>) -> Arc<Notify> {
        let queue = self.queue_mut(namespace);
        queue.watcher_count += 1;
        Arc::clone(queue.notifier.get_or_insert_default())
    }

    pub(crate) fn unwatch(&mut self, namespace: Option<&SmolStr>) {
        let queue = self.queue_mut(namespace);
        queue.watcher_count -= 1;
        if queue.watcher_count == 0 {
            queue.notifier = None;
        }
        if let Some(namespace) = namespace {
            self.remove_queue_if_unused(namespace);
        }
    }

    fn remove_queue_if_unused(&mut self, namespace: &str) {
        let queue = self.namespaces.get(namespace);
        if let Some(unused) = queue.filter(|queue| queue.watcher_count == 0 && queue.events.is_empty()) {
            self.removed_queues_evicted_through =
                self.removed_queues_evicted_through.max(unused.evicted_through);
            self.namespaces.remove(namespace);
        }
    }

    /// Returns the notifiers of the watchers that an event in `namespace` concerns.
    pub(crate) fn notifiers(&self, namespace: &str) -> impl Iterator<Item = &Arc<Notify>> {
        let queues = [Some(&self.all_namespaces), self.namespaces.get(namespace)];
        queues.into_iter().filter_map(|queue| queue?.notifier.as_ref())
    }

    pub(crate) fn wake_all(&self) {
        let queues = self.namespaces.values().chain([&self.all_namespaces]);
        for notifier in queues.filter_map(|queue| queue.notifier.as_ref()) {
            notifier.notify_waiters();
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
        assert_eq!(history.notifiers("nowhere").count(), 1);
        assert_eq!(history.notifiers("elsewhere").count(), 0);
        history.unwatch(Some(&namespace));
        assert!(history.namespaces.is_empty());
    }
}
