//! The configuration of the dock (the replacement for YurtIoTDock), the state that its tasks share, and its probes.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use iot_plan::Kind;
use k8s_client::controller::{Context, Controller, Manager};
use k8s_client::{CancellationToken, Queue, QueueOptions};
use kube_http::plain::respond;
use serde_json::{Map, Value};

use crate::edgex::EdgeX;
use crate::objects::ObjectCache;
use crate::poll::LastList;
use crate::{Bus, Scope};

/// The number of concurrent reconciles. They mostly wait for devices.
pub(crate) const WORKERS: usize = 64;
const BACKOFF: QueueOptions = QueueOptions {
    base: Duration::from_millis(100),
    max: Duration::from_secs(30),
};

#[derive(Debug, Clone)]
pub struct Config {
    /// Objects with another `spec.nodePool` are ignored.
    pub pool: String,
    /// The namespace of the device objects.
    pub namespace: String,
    /// The interval between EdgeX lists, and between polls of device properties.
    pub period: Duration,
    /// Which properties are read.
    pub properties: Scope,
    /// The maximum number of devices polled per second.
    pub devices_per_second: NonZeroU32,
    /// Where EdgeX publishes its system events.
    pub bus: Option<Bus>,
}

/// Synchronizes one pool. Clones share everything.
#[derive(Debug, Clone)]
pub struct Dock {
    pub(crate) config: Arc<Config>,
    pub(crate) edgex: Arc<EdgeX>,
    manager: Manager,
    /// The reason why the dock is not ready.
    pub(crate) unready_reason: Arc<Mutex<Option<String>>>,
}

/// A kind and an EdgeX name.
pub(crate) type ReconcileKey = (Kind, Box<str>);

/// The state that exists while this replica is the leader.
pub(crate) struct LeaderState<'a> {
    pub(crate) dock: &'a Dock,
    pub(crate) context: Context,
    pub(crate) queue: Queue<ReconcileKey>,
    objects: [ObjectCache; 3],
    last_list: [Mutex<LastList>; 3],
    /// Whether the next poll must relist even though the event subscription is active.
    pub(crate) needs_list: AtomicBool,
    pub(crate) is_subscribed: AtomicBool,
    /// For each kind, whether the dock has checked an imported object for a duplicate in another pool. Only the first
    /// import of a kind is checked.
    pub(crate) has_checked_import: [AtomicBool; 3],
    /// The number of reconciles in flight.
    pub(crate) in_flight: AtomicUsize,
    /// The devices whose properties the next reconcile reads.
    pub(crate) devices_to_poll: Mutex<BTreeSet<Box<str>>>,
    /// The property statuses after a write to a device, by Device UID, until they are saved in the Device. They are
    /// kept here because the API server may be unreachable for a long time.
    pub(crate) unsaved_properties: Mutex<BTreeMap<String, Map<String, Value>>>,
}

impl Dock {
    /// Creates a dock without starting it.
    pub fn new(config: Config, edgex: EdgeX, manager: Manager) -> Self {
        Self {
            config: Arc::new(config),
            edgex: Arc::new(edgex),
            manager,
            unready_reason: Arc::default(),
        }
    }

    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        // A replica that waits for the Lease is ready, so that a rolling update can go on.
        if self.manager.election.is_none() {
            *self.unready_reason.locked() = Some("starting".to_owned());
        }
        Box::pin(async move {
            self.manager
                .run(&shutdown, |context| self.run_as_leader(context))
                .await
        })
    }

    async fn run_as_leader(&self, context: Context) {
        *self.unready_reason.locked() =
            Some("waiting for the API server to list Devices, DeviceServices and DeviceProfiles".to_owned());
        let leader = LeaderState {
            dock: self,
            queue: context.queue("iot", BACKOFF),
            objects: Kind::ALL.map(|kind| ObjectCache::start(context.client(), kind, &self.config)),
            context,
            last_list: Default::default(),
            needs_list: AtomicBool::new(true),
            is_subscribed: AtomicBool::new(false),
            has_checked_import: Default::default(),
            in_flight: AtomicUsize::new(0),
            devices_to_poll: Mutex::default(),
            unsaved_properties: Mutex::default(),
        };
        let mut controller = Controller::for_queue(&leader.queue, WORKERS);
        for kind in Kind::ALL {
            controller = leader.objects(kind).watch(kind, controller);
        }
        controller
            .with_background_task(leader.warn_of_missing_pool())
            .with_background_task(leader.poll_edgex())
            .with_background_task(leader.poll_properties())
            .with_background_task(leader.listen_for_events())
            .serve(leader.context.stop(), |key| leader.reconcile(key))
            .await;
        *self.unready_reason.locked() = None;
    }

    /// Serves `/healthz` and `/readyz`. The dock is ready while core-metadata and core-command respond.
    pub fn probe(&self, request: &Request<Bytes>) -> Response<Bytes> {
        kube_http::health::probe(request.uri().path(), self.unready_reason.locked().as_deref())
    }

    /// Serves `/metrics` and the probes.
    pub fn metrics(&self, request: &Request<Bytes>) -> Response<Bytes> {
        if request.uri().path() != "/metrics" {
            return self.probe(request);
        }
        let text = self.edgex.metrics() + &self.manager.metrics.render() + &k8s_client::traffic_metrics();
        respond(StatusCode::OK, "text/plain; version=0.0.4", text)
    }
}

impl LeaderState<'_> {
    pub(crate) fn objects(&self, kind: Kind) -> &ObjectCache {
        &self.objects[kind as usize]
    }

    pub(crate) fn last_list(&self, kind: Kind) -> MutexGuard<'_, LastList> {
        self.last_list[kind as usize].locked()
    }
}
