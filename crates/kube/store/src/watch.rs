//! A watch: a cursor into the window.

use std::sync::Arc;

use futures::future::BoxFuture;
use smol_str::SmolStr;
use source::{Error, Event, Resource, Revision, Watch, WatchRequest};
use tokio::sync::Notify;

use crate::history::Lane;
use crate::state::State;
use crate::writer::Shared;

/// Bytes of events taken at once: all that a watcher who stalls keeps from leaving the window.
const AT_ONCE: usize = 48 << 10;

/// A cursor: everything of a resource up to a revision is seen.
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
    /// The store is closed, or does not know the revision.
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

    fn lane<'a>(&self, state: &'a State) -> &'a Lane {
        let history = state.history(&self.resource);
        let lane = history.and_then(|it| it.lane(self.namespace.as_deref()));
        lane.expect("a lane stays while it is watched")
    }

    /// What there is to see now; empty if nothing.
    fn take(&mut self) -> Result<Vec<Arc<Event>>, Error> {
        let state = self.shared.read();
        let events = self.lane(&state).after(self.seen, AT_ONCE)?;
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
                // Made before looking, so that nothing that comes meanwhile is slept through.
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
        if self.lane(&state).is_quiet_since(self.seen) {
            state.revision()
        } else {
            self.seen
        }
    }
}
