//! [`EventCache`] shares one conversion of an event among all watchers of a version. The caller does the converting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use futures::FutureExt as _;
use futures::future::{BoxFuture, WeakShared};
use storage_api::{Error, Event, Revision};

use super::VersionView;

/// The cache size, for watchers that lag slightly.
const MAX_BYTES: usize = 1 << 20;

type Events = Vec<Arc<Event>>;
type ConversionFuture = BoxFuture<'static, Result<Events, Error>>;

/// The most recent converted events for one API version and one generation of the CRD.
#[derive(Debug, Default)]
pub(super) struct EventCache {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The conversions in progress, by event revision. Each is a shared future that any waiting watcher can drive, so
    /// a stalled watcher does not block the others. A conversion is dropped when no watcher waits for it any longer.
    in_flight: BTreeMap<Revision, WeakShared<ConversionFuture>>,
    cached: BTreeMap<Revision, Arc<Event>>,
    cached_bytes: usize,
}

impl EventCache {
    /// Returns the converted events. `view` converts those that are neither cached nor in flight.
    pub(super) async fn get_or_convert(
        self: Arc<Self>,
        stored: Events,
        view: VersionView,
    ) -> Result<Events, Error> {
        let (mut converted, mut awaited) = (Events::new(), Vec::new());
        {
            let (mut state, mut missing) = (self.state.locked(), Events::new());
            state.in_flight.retain(|_, conversion| {
                conversion
                    .upgrade()
                    .is_some_and(|conversion| conversion.peek().is_none())
            });
            for event in stored {
                let revision = event.revision();
                if let Some(cached) = state.cached.get(&revision) {
                    converted.push(cached.clone());
                } else if let Some(conversion) = state.in_flight.get(&revision).and_then(WeakShared::upgrade)
                {
                    awaited.push((revision, conversion));
                } else {
                    missing.push(event);
                }
            }
            if !missing.is_empty() {
                let conversion = self
                    .clone()
                    .insert(view.convert_events(missing.clone()).boxed())
                    .boxed()
                    .shared();
                for event in missing {
                    state.in_flight.extend(
                        conversion
                            .downgrade()
                            .map(|conversion| (event.revision(), conversion)),
                    );
                    awaited.push((event.revision(), conversion.clone()));
                }
            }
        }
        for (revision, conversion) in awaited {
            let events = conversion.await?;
            converted.extend(events.into_iter().find(|event| event.revision() == revision));
        }
        converted.sort_by_key(|event| event.revision());
        Ok(converted)
    }

    /// Caches a conversion's result, evicting the oldest events.
    async fn insert(self: Arc<Self>, converting: ConversionFuture) -> Result<Events, Error> {
        let events = converting.await?;
        let mut state = self.state.locked();
        for event in &events {
            state.cached_bytes += event_bytes(event);
            let replaced = state.cached.insert(event.revision(), event.clone());
            state.cached_bytes -= replaced.as_deref().map_or(0, event_bytes);
        }
        while state.cached_bytes > MAX_BYTES
            && let Some((_, oldest)) = state.cached.pop_first()
        {
            state.cached_bytes -= event_bytes(&oldest);
        }
        Ok(events)
    }
}

fn event_bytes(event: &Event) -> usize {
    event.object.json.len() + event.previous.as_ref().map_or(0, |object| object.json.len())
}
