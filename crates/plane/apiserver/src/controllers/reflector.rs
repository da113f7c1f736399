//! Lists and watches resources for controllers, and relists when the source has compacted its history.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use storage_api::{Error, EventKind, Object, ObjectSource, Resource, WatchRequest};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::workqueue::Controller;
use crate::server::ApiServer;
use crate::stored;

/// An event delivered to a controller.
#[derive(Debug)]
pub(super) enum WatchEvent {
    /// A relist begins: discard all cached state of the resource.
    Reset(Resource),
    /// An object was added or modified.
    Put(Arc<Object>),
    /// The initial list is complete; watch events follow.
    Synced,
    /// An object was deleted. Holds its last version.
    Deleted(Arc<Object>),
}

/// Passes watch events to a controller, and enqueues the keys that it selects.
pub(super) struct Observer<C: Controller> {
    controller: Arc<C>,
    queue: mpsc::Sender<C::Key>,
}

impl<C: Controller> Clone for Observer<C> {
    fn clone(&self) -> Self {
        Self::new(self.controller.clone(), self.queue.clone())
    }
}

impl<C: Controller> Observer<C> {
    pub(super) fn new(controller: Arc<C>, queue: mpsc::Sender<C::Key>) -> Self {
        Self { controller, queue }
    }

    /// Delivers an event. Returns false if the controller has stopped.
    async fn notify(&self, event: &WatchEvent) -> bool {
        let mut dirty = Vec::new();
        self.controller.observe(event, &mut dirty);
        for key in dirty {
            if self.queue.send(key).await.is_err() {
                return false;
            }
        }
        !self.queue.is_closed()
    }
}

const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// Lists and watches one resource until the queue or the source closes, or until `resource_removed` fires and its
/// events are drained.
pub(super) async fn reflect<C: Controller>(
    source: Arc<dyn ObjectSource>,
    resource: Resource,
    observer: Observer<C>,
    resource_removed: CancellationToken,
    shutdown: CancellationToken,
) {
    loop {
        let result = tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            result = list_and_watch(source.as_ref(), &resource, &observer, &resource_removed) => result,
        };
        match result {
            Ok(()) | Err(Error::Closed(_)) => return,
            Err(Error::Expired { .. } | Error::Future { .. }) => {}
            Err(error) => {
                tracing::warn!(%resource, %error, "a resource cannot be watched");
                tokio::select! {
                    biased;
                    () = shutdown.cancelled() => return,
                    () = tokio::time::sleep(RETRY_PERIOD) => {}
                }
            }
        }
    }
}

/// Returns `Ok` when the controller has stopped or the watch is finished.
async fn list_and_watch<C: Controller>(
    source: &dyn ObjectSource,
    resource: &Resource,
    observer: &Observer<C>,
    resource_removed: &CancellationToken,
) -> Result<(), Error> {
    let page = if C::OBSERVES_JSON {
        stored::list_all(source, resource).await?
    } else {
        stored::list_metadata(source, resource).await?
    };
    let after = page.revision;
    let initial_events = page.objects.into_iter().map(WatchEvent::Put);
    let first = std::iter::once(WatchEvent::Reset(resource.clone()));
    let last = std::iter::once(WatchEvent::Synced);
    for watch_event in first.chain(initial_events).chain(last) {
        if !observer.notify(&watch_event).await {
            return Ok(());
        }
    }
    let request = WatchRequest {
        resource,
        namespace: None,
        after,
    };
    let mut watch = source.watch(&request).await?;
    loop {
        let events = tokio::select! {
            biased;
            events = watch.next() => events?,
            () = resource_removed.cancelled() => return Ok(()),
        };
        for event in events {
            let watch_event = match event.kind {
                EventKind::Added | EventKind::Modified => WatchEvent::Put(event.object.clone()),
                EventKind::Deleted => WatchEvent::Deleted(event.object.clone()),
            };
            if !observer.notify(&watch_event).await {
                return Ok(());
            }
        }
    }
}

/// The poll interval for added and removed CRDs.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(1);

/// Runs a reflector for every stored resource, following CRD changes.
pub(super) async fn reflect_all<C: Controller>(
    server: Weak<ApiServer>,
    observer: Observer<C>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let mut running: BTreeMap<Resource, CancellationToken> = BTreeMap::new();
    let mut last_snapshot = None;
    loop {
        let Some(server) = server.upgrade() else { return };
        let snapshot = server.registry.snapshot();
        if !last_snapshot
            .as_ref()
            .is_some_and(|last_snapshot| Arc::ptr_eq(last_snapshot, &snapshot))
        {
            let mut watchable = BTreeMap::new();
            for served in snapshot.resources() {
                if served.allows("list") && served.allows("watch") {
                    watchable.insert(served.storage.clone(), ());
                }
            }
            running.retain(|resource, resource_removed| {
                let is_retained = watchable.contains_key(resource);
                if !is_retained {
                    resource_removed.cancel();
                }
                is_retained
            });
            for resource in watchable.into_keys() {
                running.entry(resource).or_insert_with_key(|resource| {
                    let resource_removed = CancellationToken::new();
                    let source = server.source().clone();
                    tasks.spawn(reflect(
                        source,
                        resource.clone(),
                        observer.clone(),
                        resource_removed.clone(),
                        shutdown.clone(),
                    ));
                    resource_removed
                });
            }
            last_snapshot = Some(snapshot);
        }
        drop(server);
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(DISCOVERY_PERIOD) => {}
        }
    }
}
