//! The exchange of pod addresses and readiness among the proxies of a pool, which keeps Services working while the
//! cloud cannot update their endpoints. Each proxy posts its own pods to all others. `edge_policy::peers` has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clock::{Backoff, MutexExt as _};
use edge_policy::filter::{PodState, PodStates};
use edge_policy::leaders::Members;
use edge_policy::peers::{Peers, REPORT_PERIOD, Report, ReportError};
use http::{Method, StatusCode};
use kube_http::{Body, respond};
use machinery::{ApiError, Gvk, Reason, meta, patch};
use mirror::{NODE_PRINCIPAL, QueuedWrite};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::forward::{JSON, json_request};
use super::identity::Credential;
use super::stream::Phase;
use super::{ApiCall, Proxy, ProxyResult};
use crate::cloud::PeerClient;
use crate::config::Mode;

/// The path that receives reports on the pool listener.
pub(super) const REPORT_PATH: &str = "/v1/pool/pods";
/// The largest report, in bytes: about 2,500 pods.
const REPORT_LIMIT: usize = 256 << 10;
/// How long sending or reading a report may take.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// How often reports are checked for their age.
const EXPIRY_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// How long a replayed status may take to come back on a live stream.
const REPLAY_LAG: Duration = Duration::from_secs(5);
/// How long after a change of the reports a client may still resume a watch that missed the change.
const RESUME_TIME: Duration = Duration::from_secs(600);

pub(super) struct PodReportExchange {
    /// The pool's nodes, including this node.
    pub members: watch::Sender<Members>,
    peers: Mutex<Peers>,
    /// The report to send to the peers; `None` while no peer needs one.
    report: watch::Sender<Option<Bytes>>,
    /// The peers that the last report did not reach, as after a change of their address. They get it in the response to
    /// their own.
    unreachable: Mutex<BTreeSet<String>>,
    wake: Notify,
    started: Instant,
    /// When the active reports last changed, or the proxy started.
    changed: Mutex<Instant>,
}

impl Default for PodReportExchange {
    fn default() -> Self {
        Self {
            members: watch::Sender::default(),
            peers: Mutex::default(),
            report: watch::Sender::default(),
            unreachable: Mutex::default(),
            wake: Notify::new(),
            started: Instant::now(),
            changed: Mutex::new(Instant::now()),
        }
    }
}

impl PodReportExchange {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether a client that resumes a watch may have missed a change of the reports.
    pub(super) fn reports_changed_recently(&self) -> bool {
        self.changed.locked().elapsed() < RESUME_TIME
    }
}

/// A pod of this node.
struct OwnPod {
    state: PodState,
    source: StateSource,
    /// When `source` was last current.
    confirmed_at: Instant,
}

/// Identifies the data from which a pod's state was computed.
#[derive(PartialEq)]
struct StateSource {
    resource_version: String,
    /// The sequence number of the pod's queued status, if it has one.
    queued_sequence: Option<u64>,
}

/// Returns the key of the cache entry that marks a peer as reached at least once.
fn peer_key(node: &str, ip: IpAddr) -> String {
    format!("peer/{node}/{ip}")
}

/// Applies a pod's queued status, unless it was written for another pod of that name.
fn with_status(pod: Value, write: Option<&QueuedWrite>) -> Value {
    let patched = write.and_then(|write| {
        let entry: Value = serde_json::from_slice(&write.value).ok()?;
        let (change, schema) = (
            &entry["change"]["status"],
            machinery::builtin::schema(&Gvk::new("v1", "Pod"))?,
        );
        (meta::uid(change) == meta::uid(&pod)).then(|| patch::strategic_merge(&pod, change, schema).ok())?
    });
    patched.unwrap_or(pod)
}

impl Proxy {
    /// Triggers an endpoint update after a pod status was queued.
    pub(super) fn notify_status_queued(&self) {
        self.pod_reports.wake.notify_one();
    }

    fn queued_pod_status(&self, namespace: &str, name: &str) -> Option<QueuedWrite> {
        self.mirror
            .queued_write(&format!("pods//{namespace}/{name}/{NODE_PRINCIPAL}"))
    }

    /// Gives each pod of a list the status that the kubelet has reported and the cloud has not received yet.
    pub fn apply_queued_statuses(&self, pods: &mut Value) {
        for pod in pods
            .get_mut("items")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let write = self.queued_pod_status(meta::namespace(pod), meta::name(pod));
            *pod = with_status(pod.take(), write.as_ref());
        }
    }

    /// The pool's nodes with the addresses at which they reach each other.
    pub(crate) fn members(&self) -> Members {
        self.pod_reports.members.borrow().clone()
    }

    pub(super) fn peer_states(&self) -> BTreeMap<String, String> {
        let peers = self.pod_reports.peers.locked();
        let states = peers.states(self.pod_reports.now());
        states
            .map(|(node, state)| (node.clone(), state.name().to_owned()))
            .collect()
    }

    /// Keeps this node's report current and sends it to the pool's members. Never returns.
    pub(super) async fn exchange_pod_reports(&self) {
        if self.config.mode == Mode::Cloud {
            return;
        }
        let send = async {
            let mut changes = self.pod_reports.members.subscribe();
            loop {
                let mut others = changes.borrow_and_update().clone();
                others.remove(&self.config.node_name);
                let reached = others
                    .iter()
                    .map(|(node, ip)| (node, self.was_reached(node, *ip)));
                self.pod_reports
                    .peers
                    .locked()
                    .set_members(reached, self.pod_reports.now());
                self.pod_reports.wake.notify_one();
                let senders = others.iter().map(|(node, ip)| self.report_to(node, *ip));
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    _ = futures::future::join_all(senders), if !others.is_empty() => {}
                }
            }
        };
        tokio::join!(send, self.publish_reports());
    }

    /// Publishes the active reports to the topology filter, and this node's report to the sender tasks.
    async fn publish_reports(&self) {
        let (exchange, mut connectivity, mut own_pod_cache) =
            (&self.pod_reports, self.cloud.connectivity(), BTreeMap::new());
        loop {
            let (is_online, now) = (connectivity.borrow_and_update().online, exchange.now());
            let is_needed =
                !is_online || self.mirror.stats().queued > 0 || exchange.peers.locked().is_reporting(now);
            let pods = is_needed.then(|| self.own_pods(&mut own_pod_cache)).flatten();
            if pods.is_none() {
                own_pod_cache.clear();
            }
            let (is_out_of_sync, is_reporting, mut reported) = {
                let mut peers = exchange.peers.locked();
                if is_online
                    && own_pod_cache
                        .values()
                        .all(|pod| pod.source.queued_sequence.is_none())
                {
                    peers.mark_in_sync(now);
                } else {
                    peers.mark_out_of_sync(now);
                }
                (
                    peers.is_out_of_sync(),
                    peers.is_reporting(now),
                    peers.reported(now),
                )
            };
            if is_out_of_sync && let Some(pods) = &pods {
                reported.insert(self.config.node_name.clone(), Arc::new(pods.clone()));
            }
            if self.inputs.topology.borrow().reported != reported {
                *exchange.changed.locked() = Instant::now();
                self.change_topology(|topology| {
                    topology.reported = reported;
                    true
                });
            }
            let report =
                is_reporting.then(|| Bytes::from(json!(Report { is_out_of_sync, pods }).to_string()));
            if *exchange.report.borrow() != report {
                exchange.report.send_replace(report);
            }
            let can_expire = is_reporting && (is_online || !exchange.members.borrow().is_empty());
            tokio::select! {
                biased;
                () = exchange.wake.notified() => {}
                _ = connectivity.changed() => {}
                () = sleep(EXPIRY_CHECK_PERIOD), if can_expire => {}
            }
        }
    }

    /// Returns this node's pods as the kubelet last reported them, or `None` if they are unknown. `cache` keeps the
    /// results between calls, so that unchanged pods are not parsed again.
    fn own_pods(&self, cache: &mut BTreeMap<String, OwnPod>) -> Option<PodStates> {
        let stream = self.pod_stream();
        let (mut old, is_live) = (std::mem::take(cache), stream.phase() == Phase::Live);
        for pod in self.node_pods()? {
            let write = self.queued_pod_status(&pod.namespace, &pod.name);
            let source = StateSource {
                resource_version: pod.resource_version.to_string(),
                queued_sequence: write.as_ref().map(|write| write.sequence),
            };
            let confirmed_at = Instant::now();
            let current = match old.remove(pod.uid.as_str()) {
                Some(old) if old.source == source => OwnPod { confirmed_at, ..old },
                // Keep the previous state for a while after the queued status was replayed, because the stored pod may
                // not show that status yet.
                Some(old)
                    if old.source.queued_sequence.is_some()
                        && write.is_none()
                        && (!is_live || confirmed_at < old.confirmed_at + REPLAY_LAG) =>
                {
                    old
                }
                Some(_) | None => {
                    let stored = serde_json::from_slice(&pod.bytes).unwrap_or_default();
                    let state = PodState::of(&with_status(stored, write.as_ref()));
                    OwnPod {
                        state,
                        source,
                        confirmed_at,
                    }
                }
            };
            cache.insert(pod.uid.to_string(), current);
        }
        Some(
            cache
                .iter()
                .map(|(uid, pod)| (uid.clone(), pod.state.clone()))
                .collect(),
        )
    }

    fn was_reached(&self, node: &str, ip: IpAddr) -> bool {
        self.mirror.cache_get(&peer_key(node, ip)).is_some()
    }

    /// Sends reports to one peer while needed. Until the first response, sends empty reports to establish contact.
    async fn report_to(&self, node: &str, ip: IpAddr) {
        let (mut reports, mut peer_client) = (self.pod_reports.report.subscribe(), None);
        let mut backoff = Backoff::new(REPORT_PERIOD, Duration::from_secs(120));
        loop {
            let report = reports.borrow_and_update().clone();
            if report.is_none() && self.was_reached(node, ip) {
                peer_client = None;
                // The sender lives as long as `self`.
                drop(reports.changed().await);
                continue;
            }
            let pause = match report {
                Some(_) => REPORT_PERIOD,
                None => backoff.next_delay(self.env.random_u64()),
            };
            let body = report.unwrap_or(Bytes::from_static(b"{}"));
            let address = SocketAddr::new(ip, self.config.multiplexer_port);
            match self.post_report(&mut peer_client, address, body).await {
                Ok(reply) => {
                    let (exchange, now) = (&self.pod_reports, self.pod_reports.now());
                    exchange.unreachable.locked().remove(node);
                    exchange.peers.locked().record_response(node, now);
                    self.mirror.cache_put(&peer_key(node, ip), b"reached");
                    match reply.map(|report| exchange.peers.locked().receive(node, report, now)) {
                        Some(Ok(())) => exchange.wake.notify_one(),
                        Some(Err(error)) => tracing::debug!(node, %error, "a peer's report is invalid"),
                        None => {}
                    }
                }
                Err(error) => {
                    tracing::debug!(node, error = %runtime::Chain(&*error), "cannot reach a peer");
                    self.pod_reports.unreachable.locked().insert(node.to_owned());
                }
            }
            drop(timeout(pause, reports.changed()).await);
        }
    }

    /// Returns the peer's own report, if its response has one.
    async fn post_report(
        &self,
        peer_client: &mut Option<PeerClient>,
        address: SocketAddr,
        body: Bytes,
    ) -> Result<Option<Report>, kube_http::BoxError> {
        let peer = peer_client.take().map_or_else(|| self.cloud.peer(address), Ok)?;
        let post = async {
            let response = peer.send(json_request(Method::POST, REPORT_PATH, body)).await?;
            // Read any response, so that the connection can be reused.
            let body = response.into_body().read(REPORT_LIMIT).await.unwrap_or_default();
            let reply = serde_json::from_slice::<Report>(&body).ok();
            Ok::<_, kube_http::BoxError>(reply.filter(|report| report.pods.is_some()))
        };
        let reply = timeout(REPORT_TIMEOUT, post).await??;
        *peer_client = Some(peer);
        Ok(reply)
    }

    /// Handles a peer's report. The reporting node is identified by the client certificate alone.
    pub(super) async fn receive_report(&self, call: &ApiCall, body: Body) -> ProxyResult {
        let forbidden = |why: &str| ApiError::new(Reason::Forbidden, format!("edge proxy: {why}"));
        let node = match &call.credential {
            Credential::Certificate(user) if user.is_in_group("system:nodes") => {
                user.name.strip_prefix("system:node:")
            }
            Credential::Certificate(_)
            | Credential::Node
            | Credential::Token { .. }
            | Credential::LocalToken(_)
            | Credential::Anonymous => None,
        };
        let node = node.ok_or_else(|| forbidden("a report needs the client certificate of another node"))?;
        let unreadable = |why: &dyn std::fmt::Display| {
            ApiError::bad_request(format!("cannot read the report of node {node:?}: {why}"))
        };
        let body = timeout(REPORT_TIMEOUT, body.read(REPORT_LIMIT)).await;
        let body = body
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))?;
        let report = serde_json::from_slice(&body).map_err(|error| unreadable(&error))?;
        let received = self
            .pod_reports
            .peers
            .locked()
            .receive(node, report, self.pod_reports.now());
        received.map_err(|error| match error {
            ReportError::NotAPeer(_) => forbidden(&error.to_string()),
            ReportError::Address(..) => unreadable(&error),
        })?;
        self.pod_reports.wake.notify_one();
        let is_unreachable = self.pod_reports.unreachable.locked().contains(node);
        let own = self
            .pod_reports
            .report
            .borrow()
            .clone()
            .filter(|_| is_unreachable);
        Ok(respond::bytes(
            StatusCode::OK,
            JSON,
            own.unwrap_or(Bytes::from_static(b"{}")),
        ))
    }
}
