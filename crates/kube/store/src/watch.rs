//! Watches, as cursors into the event window.

use std::sync::Arc;

use futures::future::BoxFuture;
use smol_str::SmolStr;
use storage_api::{Error, Event, Resource, Revision, Watch, WatchRequest};
use tokio::sync::Notify;

use crate::history::EventQueue;
use crate::state::State;
use crate::writer::Shared;

/// The bytes of events taken at a time. This bounds the memory that a stalled watcher pins.
const BATCH_BYTES: usize = 48 << 10;

/// A watch that has delivered all events up to `seen`.
#[derive(Debug)]
pub(crate) struct Cursor {
    shared: Arc<Shared>,
    resource: Resource,
    namespace: Option<SmolStr>,
    seen: Revision,
    changed: Arc<Notify>,
}

impl Cursor {
    /// # Errors
    /// The store is closed, or the revision is expired or in the future.
    pub(crate) fn open(shared: &Arc<Shared>, request: &WatchRequest<'_>) -> Result<Self, Error> {
        let namespace = request.namespace.map(SmolStr::new);
        let mut state = shared.write();
        state.check_open()?;
        state.check(request.resource, request.namespace, request.after)?;
        Ok(Self {
            changed: state.history_mut(request.resource).watch(namespace.as_ref()),
            shared: Arc::clone(shared),
            resource: request.resource.clone(),
            namespace,
            seen: request.after,
        })
    }

    fn queue<'a>(&self, state: &'a State) -> &'a EventQueue {
        let history = state.history(&self.resource);
        let queue = history.and_then(|history| history.queue(self.namespace.as_deref()));
        queue.expect("an event queue exists as long as it has a watcher")
    }

    /// Takes the available events, if any.
    fn take(&mut self) -> Result<Vec<Arc<Event>>, Error> {
        let state = self.shared.read();
        let events = self.queue(&state).after(self.seen, BATCH_BYTES)?;
        match events.last() {
            Some(last) => self.seen = last.revision(),
            None => state.check_open()?,
        }
        Ok(events)
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let mut state = self.shared.write();
        state.history_mut(&self.resource).unwatch(self.namespace.as_ref());
    }
}

impl Watch for Cursor {
    fn next(&mut self) -> BoxFuture<'_, Result<Vec<Arc<Event>>, Error>> {
        Box::pin(async move {
            let changed = self.changed.clone();
            loop {
                // Register before checking, so that no wake-up is lost.
                let notified = changed.notified();
                let events = self.take()?;
                if !events.is_empty() {
                    return Ok(events);
                }
                notified.await;
            }
        })
    }

    fn seen(&self) -> Revision {
        let state = self.shared.read();
        if self.queue(&state).is_unchanged_since(self.seen) {
            state.revision()
        } else {
            self.seen
        }
    }
}
