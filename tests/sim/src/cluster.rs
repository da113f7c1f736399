//! A simulated control plane, which starts from its disk, crashes and restarts.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apiserver::ApiServer;
use apiserver::authn::{self, Anonymous, Authenticator};
use apiserver::authz::Rbac;
use apiserver::bootstrap_policy::Bootstrap;
use apiserver::controllers;
use apiserver::tokens::{DEFAULT_ISSUER, TokenKeys};
use clock::disk::SimDisk;
use clock::{Clock, Env, MutexExt as _, SeededRandom};
use fake_nodes::SimulatedPods;
use hub::Hub;
use jiff::{SignedDuration, Timestamp};
use k8s_client::Client;
use kube_http::UserInfo;
use machinery::ApiResource;
use runtime::{BoxError, CancellationToken};
use serde_json::Value;
use standalone::{ensure, write_guard};
use storage_api::ObjectSource as _;
use store::{Mode, Options, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use super::link::Link;
use super::recorded::{AcknowledgedWrites, RecordingStore};
use super::trace::Trace;
use super::transport::{Endpoint, Identity, KillSwitch, ServerProcess, Transport};

/// The placeholder CA of a simulated cluster. Nothing verifies it.
pub(crate) const CA_PEM: &str = "-----BEGIN CERTIFICATE-----\nc2ltdWxhdGVk\n-----END CERTIFICATE-----\n";

/// The wall time at which every run starts.
const START_TIME: &str = "2026-01-01T00:00:00Z";

/// The wall clock of one cluster: the runtime's paused time plus a skew.
#[derive(Debug)]
pub(crate) struct SimClock {
    start: Instant,
    base: Timestamp,
    skew_ms: AtomicI64,
}

impl SimClock {
    fn new(base: &str, skew: SignedDuration) -> Self {
        Self {
            start: Instant::now(),
            base: base.parse().expect("a valid timestamp"),
            skew_ms: AtomicI64::new(i64::try_from(skew.as_millis()).unwrap_or(0)),
        }
    }

    /// Makes the clock jump by `millis`, which may be negative.
    pub(crate) fn jump(&self, millis: i64) {
        self.skew_ms.fetch_add(millis, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        let elapsed = SignedDuration::try_from(self.start.elapsed()).unwrap_or(SignedDuration::MAX);
        let skew = SignedDuration::from_millis(self.skew_ms.load(Ordering::Relaxed));
        self.base
            .saturating_add(elapsed.saturating_add(skew))
            .expect("an absolute duration always adds")
    }
}

/// How a process crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The machine loses power, so unsynced writes may be lost.
    PowerLoss,
    /// The process is killed, and all writes survive.
    Kill,
}

/// The initial configuration of a cluster.
pub(crate) struct ClusterSpec {
    pub(crate) name: String,
    /// The run's seed.
    pub(crate) seed: u64,
    /// The skew of its clock.
    pub(crate) skew: SignedDuration,
    /// The objects that are created before the cluster serves requests.
    pub(crate) objects: Vec<Value>,
    /// Whether a hub runs in its process.
    pub(crate) hub: bool,
}

/// A simulated cluster.
pub(crate) struct Cluster {
    pub(crate) spec: ClusterSpec,
    pub(crate) disk: SimDisk,
    pub(crate) endpoint: Arc<Endpoint>,
    /// Held by the fault that crashes the cluster, until it has restarted.
    pub(crate) crash_lock: tokio::sync::Mutex<()>,
    /// The clock of every component in the cluster.
    pub(crate) clock: Arc<SimClock>,
    env: Env,
    tokens: Arc<TokenKeys>,
    trace: Trace,
    acknowledged: Arc<Mutex<AcknowledgedWrites>>,
    hub: Mutex<Option<Hub>>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("name", &self.spec.name)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Creates a cluster with an empty disk, without starting it.
    pub(crate) fn new(spec: ClusterSpec, trace: Trace) -> Result<Self, BoxError> {
        let ClusterSpec { name, seed, .. } = &spec;
        let clock = Arc::new(SimClock::new(START_TIME, spec.skew));
        let env = environment(*seed, name, &clock);
        let tokens = TokenKeys::seeded(&env, DEFAULT_ISSUER, &[DEFAULT_ISSUER.to_owned()])?;
        let mut random = clock::SplitMix::named(*seed, &format!("{name} disk"));
        Ok(Self {
            disk: SimDisk::new(random.next()),
            endpoint: Arc::default(),
            crash_lock: tokio::sync::Mutex::default(),
            clock,
            env,
            tokens: Arc::new(tokens),
            trace,
            acknowledged: Arc::default(),
            hub: Mutex::default(),
            spec,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns the clock and random source for a component that runs in this cluster.
    pub(crate) fn environment(&self, component: &str) -> Env {
        let ClusterSpec { name, seed, .. } = &self.spec;
        environment(*seed, &format!("{name} {component}"), &self.clock)
    }

    /// Returns a client that reaches this cluster over `link`.
    pub(crate) fn client(&self, user: UserInfo, link: &Link, kill_switch: &Arc<KillSwitch>) -> Client {
        Client::from_service(Transport {
            endpoint: self.endpoint.clone(),
            identity: Identity::User(user),
            link: link.clone(),
            kill_switch: kill_switch.clone(),
            process: None,
        })
    }

    /// Returns a client that no link fault affects.
    pub(crate) fn admin_client(&self) -> Client {
        let link = Link::new(self.spec.seed, "administrator", Duration::ZERO);
        self.client(UserInfo::loopback(), &link, &Arc::default())
    }

    /// Returns the number of clusters that have a tunnel to this one.
    pub(crate) fn tunnels(&self) -> usize {
        let hub = self.hub.locked();
        hub.as_ref().map_or(0, |hub| hub.registry().connected().len())
    }

    /// Starts from the disk, and checks that every acknowledged write survived.
    ///
    /// # Errors
    /// Returns the error of the component that fails to start.
    pub(crate) async fn start(&self) -> Result<(), BoxError> {
        // The limits are small, so that events expire, segments roll over and snapshots are taken within a run.
        let options = Options {
            history_events: 300,
            compressed: standalone::PER_PAIR,
            similarity_label: fleet_api::labels::SUBSCRIPTION_UID,
            compression_threshold_bytes: 0,
            segment_bytes: 128 << 10,
            snapshot_bytes: 256 << 10,
            reserve_bytes: 16 << 10,
            ..Options::new(self.environment("store"))
        };
        let store = Store::open(Arc::new(self.disk.clone()), options, Mode::Inline)?;
        // Nothing else holds the lock, since the last process is dead.
        let mut acknowledged = std::mem::take(&mut *self.acknowledged.locked());
        for violation in acknowledged.check(&store).await {
            self.trace
                .violation(format!("{} broke a promise: {violation}", self.name()));
        }
        if let Some((key, found)) = acknowledged.resolved.take() {
            let new = found.as_ref().map(|object| &*object.json);
            self.trace.observe_write(self.name(), &key, new);
        }
        *self.acknowledged.locked() = acknowledged;

        let revision = store.revision();
        let dead = CancellationToken::new();
        let source = Arc::new(RecordingStore::new(
            self.name(),
            store,
            self.disk.clone(),
            self.trace.clone(),
            self.acknowledged.clone(),
            dead.clone(),
        ));
        let authenticator = Authenticator::new(authn::Config {
            source: source.clone(),
            env: self.env.clone(),
            tokens: self.tokens.clone(),
            client_cas_pem: None,
            front_proxy: None,
            anonymous: Anonymous::Allowed,
        })?;
        let server = ApiServer::start(apiserver::Config {
            authenticator: Some(Arc::new(authenticator)),
            pods: Some(Arc::new(SimulatedPods)),
            lazy_managed_fields: standalone::PER_PAIR,
            guard: Some(write_guard(vec![fleet_api::labels::NODE_PREFIX.to_owned()])),
            ..apiserver::Config::new(
                source.clone(),
                self.env.clone(),
                Arc::new(Rbac::new(source.clone())),
            )
        })
        .await?;
        let bootstrap = Bootstrap {
            ca_pem: Some(CA_PEM.to_owned()),
            ..Bootstrap::default()
        };
        drop(controllers::start_all(&server, bootstrap, &dead).await?);
        let client = Client::from_service(server.client_service(UserInfo::loopback()));
        ensure(&client, &resources(), &self.spec.objects).await?;
        if self.spec.hub {
            let user = UserInfo::service_account(fleet_api::names::SYSTEM_NAMESPACE, fleet_api::names::HUB);
            // Connect through the endpoint and not to the server itself, which would form a reference cycle.
            let client = Client::from_service(Transport {
                endpoint: self.endpoint.clone(),
                identity: Identity::User(user),
                link: Link::new(self.spec.seed, "hub", Duration::ZERO),
                kill_switch: Arc::default(),
                process: Some(dead.clone()),
            });
            let hub = Hub::new(
                client,
                self.environment("hub"),
                hub::Config::default(),
                dead.clone(),
            );
            for group in hub.groups() {
                server.add_group(group);
            }
            *self.hub.locked() = Some(hub);
        }
        self.endpoint.open(ServerProcess { server, dead });
        self.trace
            .line(self.name(), &format!("started, was at r{revision}"));
        Ok(())
    }

    /// Ends the process and everything in it.
    pub(crate) fn crash(&self, kind: CrashKind) {
        if let Ok(process) = self.endpoint.process() {
            process.dead.cancel();
        }
        self.endpoint.close();
        *self.hub.locked() = None;
        match kind {
            CrashKind::PowerLoss => self.disk.restart(),
            CrashKind::Kill => self.disk.kill(),
        }
    }
}

fn environment(seed: u64, component: &str, clock: &Arc<SimClock>) -> Env {
    Env {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::named(seed, component)),
    }
}

/// Returns the resource of each kind among a cluster's initial objects.
fn resources() -> BTreeMap<&'static str, ApiResource> {
    fleet_api::kubernetes::ALL
        .iter()
        .map(|resource| (kind(resource), resource.clone()))
        .collect()
}

fn kind(resource: &'static ApiResource) -> &'static str {
    &resource.kind
}

/// A component that can be killed at any of its writes, and then restarts.
pub(crate) struct Role {
    /// The name of the cluster that it runs in.
    pub(crate) cluster: String,
    pub(crate) name: &'static str,
    /// Kills the role at a chosen write.
    pub(crate) kill_switch: Arc<KillSwitch>,
    /// The link for requests to its own cluster.
    pub(crate) link: Link,
    /// Whether the role should run.
    pub(crate) enabled: watch::Sender<bool>,
    /// Starts the role, which runs until its future is dropped.
    pub(crate) run: Box<dyn Fn() -> RunningRole + Send + Sync>,
}

/// The future of a running role.
pub(crate) type RunningRole = std::pin::Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>>;

impl Role {
    /// Runs the role, and restarts it whenever it ends. `random` picks the restart delays.
    pub(crate) async fn supervise(&self, trace: &Trace, random: &mut clock::SplitMix) {
        let (mut enabled, mut disabled) = (self.enabled.subscribe(), self.enabled.subscribe());
        loop {
            // The sender lives as long as the role.
            if enabled.wait_for(|enabled| *enabled).await.is_err() {
                return;
            }
            let exit = tokio::select! {
                biased;
                () = self.kill_switch.triggered() => RoleExit::Killed,
                _ = disabled.wait_for(|enabled| !*enabled) => RoleExit::Stopped,
                exit = (self.run)() => RoleExit::Returned(exit),
            };
            match exit {
                RoleExit::Killed => trace.fault(&self.cluster, &format!("{} died", self.name)),
                RoleExit::Stopped => {
                    trace.line(&self.cluster, &format!("{} is stopped", self.name));
                    continue;
                }
                RoleExit::Returned(Ok(())) => {
                    trace.violation(format!("{} of {} ended by itself", self.name, self.cluster));
                }
                RoleExit::Returned(Err(error)) => {
                    let error = runtime::Chain(&*error).to_string();
                    trace.violation(format!("{} of {} ended: {error}", self.name, self.cluster));
                }
            }
            tokio::time::sleep(Duration::from_millis(random.below(3_000) as u64 + 10)).await;
            trace.line(&self.cluster, &format!("{} starts again", self.name));
        }
    }
}

/// How a role stopped running.
enum RoleExit {
    Killed,
    Stopped,
    Returned(Result<(), BoxError>),
}
