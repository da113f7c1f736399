//! Watches, as cursors into the watch history.

use std::sync::Arc;

use futures::future::BoxFuture;
use smol_str::SmolStr;
use storage_api::{Error, Event, Resource, Revision, Watch, WatchRequest};
use tokio::sync::Notify;

use crate::history::EventQueue;
use crate::state::State;
use crate::writer::SharedState;

/// The bytes of events taken at a time. This bounds the memory that a stalled watcher pins.
const MAX_BATCH_BYTES: usize = 48 << 10;

/// A watch that has delivered all events up to `delivered_through`.
#[derive(Debug)]
pub(crate) struct WatchCursor {
    shared: Arc<SharedState>,
    resource: Resource,
    namespace: Option<SmolStr>,
    delivered_through: Revision,
    notifier: Arc<Notify>,
}

impl WatchCursor {
    /// # Errors
    /// The store is closed, or the revision is expired or in the future.
    pub(crate) fn open(shared: &Arc<SharedState>, request: &WatchRequest<'_>) -> Result<Self, Error> {
        let namespace = request.namespace.map(SmolStr::new);
        let mut state = shared.write();
        state.check_open()?;
        state.check_revision(request.resource, request.namespace, request.after)?;
        Ok(Self {
            notifier: state.history_mut(request.resource).watch(namespace.as_ref()),
            shared: Arc::clone(shared),
            resource: request.resource.clone(),
            namespace,
            delivered_through: request.after,
        })
    }

    fn queue<'a>(&self, state: &'a State) -> &'a EventQueue {
        let history = state.history(&self.resource);
        let queue = history.and_then(|history| history.queue(self.namespace.as_deref()));
        queue.expect("an event queue exists as long as it has a watcher")
    }

    /// Takes the available events, if any.
    fn take_events(&mut self) -> Result<Vec<Arc<Event>>, Error> {
        let state = self.shared.read();
        let events = self
            .queue(&state)
            .events_after(self.delivered_through, MAX_BATCH_BYTES)?;
        match events.last() {
            Some(last) => self.delivered_through = last.revision(),
            None => state.check_open()?,
        }
        Ok(events)
    }
}

impl Drop for WatchCursor {
    fn drop(&mut self) {
        let mut state = self.shared.write();
        state.history_mut(&self.resource).unwatch(self.namespace.as_ref());
    }
}

impl Watch for WatchCursor {
    fn next(&mut self) -> BoxFuture<'_, Result<Vec<Arc<Event>>, Error>> {
        Box::pin(async move {
            let notifier = self.notifier.clone();
            loop {
                // Register before checking, so that no wake-up is lost.
                let notified = notifier.notified();
                let events = self.take_events()?;
                if !events.is_empty() {
                    return Ok(events);
                }
                notified.await;
            }
        })
    }

    /// Returns the revision for a bookmark: all events up to it were delivered.
    fn delivered_revision(&self) -> Revision {
        let state = self.shared.read();
        if self.queue(&state).is_unchanged_since(self.delivered_through) {
            state.revision()
        } else {
            self.delivered_through
        }
    }
}
