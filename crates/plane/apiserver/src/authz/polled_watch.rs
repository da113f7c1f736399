//! Watches one resource without a background task: the caller polls the watch when it needs current data. Each poll
//! delivers every change that was visible when the poll began. If the source has compacted its history, the poll lists
//! the resource again.

use std::sync::Arc;

use futures::FutureExt as _;
use storage_api::{Error, EventKind, Key, Object, ObjectSource, Resource, Revision, Watch, WatchRequest};

use crate::stored;

/// A change delivered by a [`PolledWatch`].
pub(crate) enum Update<'a> {
    /// The complete set of objects, delivered at once so that no reader sees a partial list.
    Replace(&'a [Arc<Object>]),
    /// An object was added or modified.
    Put(&'a Arc<Object>),
    Delete(&'a Key),
}

/// A watch on one resource that is polled on demand.
pub(crate) struct PolledWatch {
    resource: Resource,
    watch: Option<Box<dyn Watch>>,
}

impl std::fmt::Debug for PolledWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PolledWatch")
            .field("resource", &self.resource)
            .finish_non_exhaustive()
    }
}

impl PolledWatch {
    pub(crate) fn new(resource: Resource) -> Self {
        Self {
            resource,
            watch: None,
        }
    }

    /// Applies all pending changes without blocking for new ones.
    pub(crate) async fn catch_up(
        &mut self,
        source: &dyn ObjectSource,
        on_update: &mut (dyn FnMut(Update<'_>) + Send),
    ) -> Result<(), Error> {
        // One relist is normally enough. If the source compacts faster than we can list, give up after three attempts
        // and let the next call continue.
        for _ in 0..3 {
            match self.drain(on_update) {
                Ok(true) => return Ok(()),
                Ok(false) | Err(Error::Expired { .. } | Error::Future { .. }) => {}
                Err(error) => {
                    self.watch = None;
                    return Err(error);
                }
            }
            self.watch = None;
            let revision = list(&self.resource, source, on_update).await?;
            let request = WatchRequest {
                resource: &self.resource,
                namespace: None,
                after: revision,
            };
            self.watch = match source.watch(&request).await {
                Ok(watch) => Some(watch),
                Err(Error::Expired { .. }) => None,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Delivers the pending events. Returns false if there is no watch to drain.
    fn drain(&mut self, on_update: &mut (dyn FnMut(Update<'_>) + Send)) -> Result<bool, Error> {
        let Some(watch) = &mut self.watch else {
            return Ok(false);
        };
        // `unconstrained`, because tokio's budget would make a ready watch return `Pending`.
        while let Some(events) = tokio::task::unconstrained(watch.next()).now_or_never() {
            for event in events? {
                match event.kind {
                    EventKind::Added | EventKind::Modified => on_update(Update::Put(&event.object)),
                    EventKind::Deleted => on_update(Update::Delete(&event.object.key)),
                }
            }
        }
        Ok(true)
    }
}

async fn list(
    resource: &Resource,
    source: &dyn ObjectSource,
    on_update: &mut (dyn FnMut(Update<'_>) + Send),
) -> Result<Revision, Error> {
    let page = stored::list_all(source, resource).await?;
    on_update(Update::Replace(&page.objects));
    Ok(page.revision)
}
