//! The agent's loop: plan when a Gateway changes, apply, check again every few seconds, and report.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use edge_api::gateway::{AgentReport, Gateway};
use gotatun::x25519;
use k8s_client::Client;
use raven_plan::report::Report;
use raven_plan::{NatType, Plan, Problem, PublicKey, Role};
use runtime::Chain;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::kernel::{self, Kernel};
use crate::state::{self, Snapshot};
use crate::wireguard::{Device, Engine};
use crate::{Config, Error, GatewayCache, publish, status, stun};

/// How often the kernel is compared with the plan, to repair drift.
const RESYNC_PERIOD: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const REPORT_PERIOD: Duration = Duration::from_millis(500);
/// How long the first handshakes of a tunnel may take.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// The debounce delay: changes within it are planned together.
const DEBOUNCE: Duration = Duration::from_millis(50);

type Gateways = Vec<Arc<Result<Gateway, Problem>>>;

pub(crate) async fn run(config: Config, client: Client, cache: GatewayCache, env: Env) {
    let client = client.with_metadata_responses();
    let mut changes = cache.subscribe();
    let (pending_status, reports) = (
        watch::Sender::new(None),
        watch::Sender::new(publish::ReportWithOwner::default()),
    );
    let mut tasks = JoinSet::new();
    let node = config.settings.node.clone();
    tasks.spawn(publish::write_agent_status(
        client.clone(),
        node,
        pending_status.subscribe(),
    ));
    tasks.spawn(publish::write_reports(client, reports.subscribe()));
    tasks.spawn(status::serve(config.health_address, None));
    tasks.spawn(status::serve(config.metrics_address, Some(reports.subscribe())));

    let mut agent = Agent::new(config);
    let (mut is_synced, mut has_changed) = (false, false);
    loop {
        if cache.has_synced() && (has_changed || !is_synced) {
            while changes.try_next().is_some() {}
            (agent.gateways, is_synced, has_changed) = (Some(cache.list()), true, true);
        }
        agent.reconcile_if_needed(has_changed).await;
        let mut report = agent.report(env.now().as_second());
        if !cache.is_ready() {
            report.errors.push(API_UNREACHABLE.into());
        }
        log_changes(&reports.borrow().report, &report, is_synced);
        let own = agent.own_gateway().filter(|_| is_synced);
        pending_status.send_replace(own.and_then(|own| agent.pending_agent_report(own)));
        let gateway_uid = own.and_then(|own| own.metadata.as_ref()?.uid.clone());
        reports.send_replace(publish::ReportWithOwner { report, gateway_uid });
        has_changed = tokio::select! {
            _ = changes.next() => {
                sleep(DEBOUNCE).await;
                true
            }
            () = sleep(REPORT_PERIOD) => false,
        };
    }
}

const API_UNREACHABLE: &str = "the Gateways cannot be read from the API server; using cached ones";

fn log_changes(old: &Report, new: &Report, is_synced: bool) {
    if let Some(reason) = new.idle.as_ref().filter(|_| new.idle != old.idle) {
        tracing::info!(reason, "this node is not in the pod network");
    }
    // Until the initial list succeeds, the cache logs the failure itself.
    let errors = new.errors.iter().filter(|it| is_synced || *it != API_UNREACHABLE);
    for error in errors.filter(|it| !old.errors.contains(it)) {
        tracing::warn!(error, "the pod network is impaired on this node");
    }
    for Problem { gateway, message } in new.problems.iter().filter(|it| !old.problems.contains(it)) {
        tracing::warn!(
            gateway,
            problem = message,
            "ignoring an invalid or conflicting Gateway field"
        );
    }
    let old: BTreeMap<_, _> = old.paths.iter().map(|path| (&path.gateway, path.kind)).collect();
    for path in new
        .paths
        .iter()
        .filter(|path| old.get(&path.gateway) != Some(&path.kind))
    {
        if !path.kind.is_up() && old.contains_key(&path.gateway) {
            tracing::warn!(gateway = path.gateway, cause = path.cause, "a path has gone down");
            continue;
        }
        tracing::info!(
            gateway = path.gateway,
            path = path.kind.name(),
            cause = path.cause,
            "a path has changed"
        );
    }
}

/// The tunnel of a candidate endpoint, and the NAT detection on its socket.
struct Tunnel {
    device: Device,
    started: Instant,
    key: PublicKey,
    stun_servers: watch::Sender<Vec<String>>,
    stun: watch::Receiver<stun::DetectionState>,
}

struct Agent {
    config: Config,
    /// `None` until the Gateways are loaded from the API server or the disk. Until then the kernel is left untouched.
    gateways: Option<Gateways>,
    plan: Option<Plan>,
    kernel: Kernel,
    tunnel: Option<Tunnel>,
    peer_addresses: BTreeMap<PublicKey, SocketAddrV4>,
    path_mtus: BTreeMap<PublicKey, u32>,
    leftovers_removed: bool,
    has_unsaved_changes: bool,
    next_resync: Instant,
    errors: Vec<String>,
}

impl Agent {
    fn new(config: Config) -> Self {
        let snapshot = Snapshot::load(&config.state_dir);
        Self {
            config,
            peer_addresses: snapshot
                .as_ref()
                .map(Snapshot::peer_addresses)
                .unwrap_or_default(),
            gateways: snapshot.map(|it| it.gateways.into_iter().map(|it| Arc::new(Ok(it))).collect()),
            plan: None,
            kernel: Kernel::default(),
            tunnel: None,
            path_mtus: BTreeMap::new(),
            leftovers_removed: false,
            has_unsaved_changes: false,
            next_resync: Instant::now(),
            errors: Vec::new(),
        }
    }

    fn valid_gateways(&self) -> impl Iterator<Item = &Gateway> {
        self.gateways
            .iter()
            .flatten()
            .filter_map(|it| it.as_ref().as_ref().ok())
    }

    fn own_gateway(&self) -> Option<&Gateway> {
        let name = self.plan.as_ref()?.gateway.as_ref()?;
        self.valid_gateways().find(|it| it.name() == name)
    }

    async fn reconcile_if_needed(&mut self, has_changed: bool) {
        if self
            .tunnel
            .take_if(|tunnel| tunnel.device.has_stopped())
            .is_some()
        {
            self.next_resync = Instant::now();
        }
        let peers = self.tunnel.iter().flat_map(|tunnel| tunnel.device.peers());
        let path_mtus = BTreeMap::from_iter(peers.filter_map(|(key, peer)| Some((key, peer.mtu?))));
        let has_changed = has_changed || path_mtus != self.path_mtus;
        self.path_mtus = path_mtus;
        let is_resync_due = Instant::now() >= self.next_resync;
        if self.gateways.is_some() && (has_changed || is_resync_due) {
            let errors = self
                .reconcile(is_resync_due)
                .await
                .unwrap_or_else(|error| Some(vec![error]));
            if let Some(errors) = errors {
                self.next_resync = Instant::now()
                    + if errors.is_empty() {
                        RESYNC_PERIOD
                    } else {
                        RETRY_DELAY
                    };
                self.errors = errors.iter().map(|error| Chain(error).to_string()).collect();
            }
        }
        self.save_snapshot().await;
    }

    /// Computes the plan and applies it, and returns the errors of the steps that failed. Returns `None` without
    /// applying anything if the plan is unchanged and no resync is due.
    async fn reconcile(&mut self, is_resync_due: bool) -> Result<Option<Vec<Error>>, Error> {
        let mut host = kernel::read_host(self.config.node_ip).await?;
        host.path_mtus.clone_from(&self.path_mtus);
        let gateways: Vec<&Gateway> = self.valid_gateways().collect();
        let mut plan = raven_plan::plan(&gateways, &host, &self.config.settings);
        let undecodable = self
            .gateways
            .iter()
            .flatten()
            .filter_map(|it| it.as_ref().as_ref().err().cloned());
        plan.problems.extend(undecodable);
        if self.plan.as_ref() != Some(&plan) {
            self.has_unsaved_changes = true;
        } else if !is_resync_due {
            return Ok(None);
        }
        let mut errors = Vec::new();
        if !self.leftovers_removed {
            errors.extend(kernel::remove_leftovers().await.err());
            self.leftovers_removed = errors.is_empty();
        }
        errors.extend(self.configure_tunnel(&plan).err());
        errors.extend(self.kernel.apply(&plan.network).await);
        self.plan = Some(plan);
        Ok(Some(errors))
    }

    fn configure_tunnel(&mut self, plan: &Plan) -> Result<(), Error> {
        let Some(candidate) = &plan.candidate else {
            self.tunnel = None;
            return Ok(());
        };
        let tunnel = match self.tunnel.take() {
            Some(tunnel) => tunnel,
            None => self.start_tunnel()?,
        };
        let Config {
            settings,
            stun_servers,
            ..
        } = &self.config;
        tunnel.device.configure(plan.tunnel.clone());
        tunnel
            .device
            .set_serves_stun(settings.nat_traversal && !candidate.under_nat);
        // A standby behind NAT sends no STUN requests. It may share the NAT with the elected endpoint, and the two
        // would compete for the same public port.
        let is_nat_standby = candidate.under_nat && plan.role != Role::Endpoint;
        let needs_hole_punching = settings.nat_traversal && candidate.under_nat;
        let servers = if is_nat_standby {
            Vec::new()
        } else if needs_hole_punching && stun_servers.is_empty() {
            candidate
                .public_stun_servers
                .iter()
                .map(ToString::to_string)
                .collect()
        } else if needs_hole_punching || candidate.lacks_public_ip {
            stun_servers.clone()
        } else {
            Vec::new()
        };
        if *tunnel.stun_servers.borrow() != servers {
            tunnel.stun_servers.send_replace(servers);
        }
        self.tunnel = Some(tunnel);
        Ok(())
    }

    fn start_tunnel(&self) -> Result<Tunnel, Error> {
        let config = &self.config;
        let secret = state::private_key(&config.state_dir)?;
        let key = PublicKey(x25519::PublicKey::from(&secret).to_bytes());
        let engine = Engine::new(
            secret,
            config.preshared_key,
            config.keepalive,
            self.peer_addresses.clone(),
        );
        let (device, client) =
            Device::start(SocketAddrV4::new(config.bind_ip, config.settings.port), engine)?;
        let (stun_servers, servers) = watch::channel(Vec::new());
        let (outcome, stun) = watch::channel(stun::DetectionState::default());
        tokio::spawn(client.run(config.node_ip, servers, outcome));
        Ok(Tunnel {
            device,
            started: Instant::now(),
            key,
            stun_servers,
            stun,
        })
    }

    /// Writes the snapshot if the plan or a peer's address has changed.
    async fn save_snapshot(&mut self) {
        let peers = self
            .tunnel
            .as_ref()
            .map(|tunnel| tunnel.device.peers())
            .unwrap_or_default();
        let live_peers = peers.iter().filter(|(_, peer)| peer.alive);
        for (key, address) in live_peers.filter_map(|(key, peer)| Some((*key, peer.address?))) {
            self.has_unsaved_changes |= self.peer_addresses.insert(key, address) != Some(address);
        }
        let Some(plan) = self
            .plan
            .as_ref()
            .filter(|_| std::mem::take(&mut self.has_unsaved_changes))
        else {
            return;
        };
        self.peer_addresses
            .retain(|key, _| plan.tunnel.peers.iter().any(|peer| peer.key == *key));
        let gateways = self
            .valid_gateways()
            .filter(|_| plan.gateway.is_some())
            .cloned()
            .collect();
        let snapshot = Snapshot::new(gateways, &self.peer_addresses);
        let directory = self.config.state_dir.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || snapshot.save(&directory)).await {
            tracing::warn!(error = %Chain(&error), "cannot save the snapshot; a restart will need the API server");
        }
    }

    fn report(&self, now: i64) -> Report {
        let node = &self.config.settings.node;
        let peers = self
            .tunnel
            .as_ref()
            .map(|tunnel| tunnel.device.peers())
            .unwrap_or_default();
        let mut report = match &self.plan {
            Some(plan) => Report::new(node, plan, &peers, now),
            None => Report {
                node: node.clone(),
                time: now,
                ..Report::default()
            },
        };
        if let Some(own) = self.own_gateway() {
            report.set_candidacy(own);
        }
        report.errors.extend(self.errors.iter().cloned());
        if let Some(tunnel) = &self.tunnel {
            let stun::DetectionState { detected, error } = tunnel.stun.borrow().clone();
            report.nat_type = detected.map(|it| it.nat.name().to_owned());
            report.public_address = detected.map(|it| it.address);
            report.errors.extend(error);
            if tunnel.started.elapsed() < STARTUP_GRACE {
                report.mark_starting();
            }
        }
        report
    }

    /// This node's entry for `status.agents`, unless the Gateway has it already.
    fn pending_agent_report(&self, own: &Gateway) -> Option<(String, AgentReport)> {
        let (tunnel, plan) = (self.tunnel.as_ref()?, self.plan.as_ref()?);
        let published = own.status.as_ref()?.agents.get(&self.config.settings.node);
        let mut entry = AgentReport::default();
        if let Some(stun::DetectedNat { nat, address }) = tunnel.stun.borrow().detected {
            entry.public_ip = address.ip().to_string();
            if plan.candidate.as_ref()?.under_nat {
                entry.nat_type = nat.name().to_owned();
                entry.public_port = (nat != NatType::Symmetric).then(|| address.port().into());
            }
        } else if !tunnel.stun_servers.borrow().is_empty() {
            // Reuse the previous process's result until NAT detection completes.
            entry = published.cloned().unwrap_or_default();
        }
        entry.public_key = tunnel.key.to_string();
        entry.mtu = Some(plan.candidate.as_ref()?.mtu.into());
        (published != Some(&entry)).then(|| (own.name().to_owned(), entry))
    }
}
