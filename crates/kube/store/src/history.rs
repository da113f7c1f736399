//! One resource's part of the window, as watches read it: whole, and by namespace.
//!
//! Every cluster of a fleet watches a namespace of its own. So an event wakes only those who watch its namespace or all,
//! and nobody looks at the events of others: else a change for all clusters would cost the square of their number.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use smol_str::SmolStr;
use source::{Error, Event, Revision};
use tokio::sync::Notify;

/// What an event costs besides the JSON of its versions.
const EVENT_OVERHEAD: usize = 512;

/// How many bytes of the window an event takes.
pub(crate) fn cost(event: &Event) -> usize {
    let previous = event.previous.as_ref().map_or(0, |object| object.json.len());
    EVENT_OVERHEAD + event.object.json.len() + previous
}

/// The events of one resource that are still known.
#[derive(Debug)]
pub(crate) struct History {
    all: Lane,
    /// The namespaces that have events here, or are watched.
    namespaces: BTreeMap<SmolStr, Lane>,
    /// No other namespace has had an event behind this revision.
    forgotten: Revision,
}

/// The events that one watch reads.
#[derive(Debug)]
pub(crate) struct Lane {
    /// Oldest first.
    events: VecDeque<Arc<Event>>,
    /// No event behind this revision has left the lane.
    evicted: Revision,
    /// What its events take of the window.
    bytes: usize,
    watches: usize,
    /// There while it is watched.
    changed: Option<Arc<Notify>>,
}

impl Lane {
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
        self.events.remove(place_of(event.revision(), &self.events));
        self.evicted = self.evicted.max(event.revision());
        self.bytes -= cost(event);
    }

    /// The revision of its oldest event, if they take more than so many bytes and that is not the only one.
    pub(crate) fn first_beyond(&self, bytes: usize) -> Option<Revision> {
        (self.bytes > bytes && self.events.len() > 1).then(|| self.events[0].revision())
    }

    /// The first events behind a revision: one, or as many as have at most so many bytes of JSON.
    ///
    /// # Errors
    /// [`Error::Expired`]: some of them are gone.
    pub(crate) fn after(&self, asked: Revision, bytes: usize) -> Result<Vec<Arc<Event>>, Error> {
        let oldest = self.evicted;
        if asked < oldest {
            return Err(Error::Expired { asked, oldest });
        }
        let first = self.events.partition_point(|event| event.revision() <= asked);
        let mut taken = 0;
        let fitting = self.events.range(first..).take_while(|event| {
            let is_first = taken == 0;
            taken += event.object.json.len();
            is_first || taken <= bytes
        });
        Ok(fitting.cloned().collect())
    }

    /// Whether nothing has happened behind a revision.
    pub(crate) fn is_quiet_since(&self, revision: Revision) -> bool {
        self.events.back().map_or(self.evicted, |event| event.revision()) <= revision
    }
}

/// Where the event of a revision stands among others that are in order: mostly first.
pub(crate) fn place_of(revision: Revision, events: &VecDeque<Arc<Event>>) -> usize {
    match events.front() {
        Some(first) if first.revision() < revision => {
            events.partition_point(|event| event.revision() < revision)
        }
        Some(_) | None => 0,
    }
}

impl History {
    /// Nothing is known up to `evicted`.
    pub(crate) fn new(evicted: Revision) -> Self {
        Self {
            all: Lane::new(evicted),
            namespaces: BTreeMap::new(),
            forgotten: evicted,
        }
    }

    /// Reads and watches of a namespace, or of all, begin here or later.
    pub(crate) fn evicted(&self, namespace: Option<&str>) -> Revision {
        self.lane(namespace).map_or(self.forgotten, |lane| lane.evicted)
    }

    /// The lane of a namespace, or of all. One that is watched is there.
    pub(crate) fn lane(&self, namespace: Option<&str>) -> Option<&Lane> {
        namespace.map_or(Some(&self.all), |namespace| self.namespaces.get(namespace))
    }

    fn lane_mut(&mut self, namespace: Option<&SmolStr>) -> &mut Lane {
        let Some(namespace) = namespace else {
            return &mut self.all;
        };
        let lane = self.namespaces.entry(namespace.clone());
        lane.or_insert_with(|| Lane::new(self.forgotten))
    }

    /// Adds the newest event. Nobody is woken.
    pub(crate) fn push(&mut self, event: &Arc<Event>) {
        for namespace in [None, Some(&event.object.key.namespace)] {
            let lane = self.lane_mut(namespace);
            lane.events.push_back(Arc::clone(event));
            lane.bytes += cost(event);
        }
    }

    /// Forgets an event, which is the oldest of its namespace.
    pub(crate) fn evict(&mut self, event: &Event) {
        let namespace = &event.object.key.namespace;
        self.all.evict(event);
        self.lane_mut(Some(namespace)).evict(event);
        self.drop_unused(namespace);
    }

    /// Nothing is known up to a revision any more. All events have been evicted.
    pub(crate) fn jump(&mut self, revision: Revision) {
        self.forgotten = revision;
        for lane in self.namespaces.values_mut().chain([&mut self.all]) {
            lane.evicted = revision;
        }
    }

    /// Begins a watch, which [`History::unwatch`] ends; answers the signal for its events.
    pub(crate) fn watch(&mut self, namespace: Option<&SmolStr>) -> Arc<Notify> {
        let lane = self.lane_mut(namespace);
        lane.watches += 1;
        Arc::clone(lane.changed.get_or_insert_default())
    }

    /// Ends a watch.
    pub(crate) fn unwatch(&mut self, namespace: Option<&SmolStr>) {
        let lane = self.lane_mut(namespace);
        lane.watches -= 1;
        if lane.watches == 0 {
            lane.changed = None;
        }
        if let Some(namespace) = namespace {
            self.drop_unused(namespace);
        }
    }

    fn drop_unused(&mut self, namespace: &str) {
        let lane = self.namespaces.get(namespace);
        if let Some(unused) = lane.filter(|it| it.watches == 0 && it.events.is_empty()) {
            self.forgotten = self.forgotten.max(unused.evicted);
            self.namespaces.remove(namespace);
        }
    }

    /// The signals of those whom an event in a namespace concerns.
    pub(crate) fn signals(&self, namespace: &str) -> impl Iterator<Item = &Arc<Notify>> {
        let lanes = [Some(&self.all), self.namespaces.get(namespace)];
        lanes.into_iter().filter_map(|lane| lane?.changed.as_ref())
    }

    /// Wakes every watch.
    pub(crate) fn wake_all(&self) {
        let lanes = self.namespaces.values().chain([&self.all]);
        for changed in lanes.filter_map(|lane| lane.changed.as_ref()) {
            changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_takes_room_only_while_it_is_watched() {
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
