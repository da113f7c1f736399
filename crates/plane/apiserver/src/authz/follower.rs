//! Follows one resource on demand, with no background task: a caller sees every change that was visible when it called.
//! Relists if the source has compacted its history.

use std::sync::Arc;

use futures::FutureExt as _;
use storage_api::{Error, EventKind, Key, Object, ObjectSource, Resource, Revision, Watch, WatchRequest};

use crate::stored;

/// What a follower learns.
pub(crate) enum Update<'a> {
    /// These are all objects that there are: one step, so that no reader sees half of them.
    Replace(&'a [Arc<Object>]),
    /// An object is there, or has a new version.
    Put(&'a Arc<Object>),
    Delete(&'a Key),
}

/// A place in one resource's history.
pub(crate) struct Follower {
    resource: Resource,
    watch: Option<Box<dyn Watch>>,
}

impl std::fmt::Debug for Follower {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Follow")
            .field("resource", &self.resource)
            .finish_non_exhaustive()
    }
}

impl Follower {
    pub(crate) fn new(resource: Resource) -> Self {
        Self {
            resource,
            watch: None,
        }
    }

    /// Takes in everything up to now, without waiting for more.
    pub(crate) async fn catch_up(
        &mut self,
        source: &dyn ObjectSource,
        on_update: &mut (dyn FnMut(Update<'_>) + Send),
    ) -> Result<(), Error> {
        // One fresh start is enough unless the source forgets faster than we list; then the next call goes on.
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

    /// False if there is no watch to drain.
    fn drain(&mut self, on_update: &mut (dyn FnMut(Update<'_>) + Send)) -> Result<bool, Error> {
        let Some(watch) = &mut self.watch else {
            return Ok(false);
        };
        // `unconstrained`, because tokio's budget would make a ready watch look as if it had nothing.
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
    let page = stored::all(source, resource).await?;
    on_update(Update::Replace(&page.objects));
    Ok(page.revision)
}
