//! When the proxies of a pool exchange the state of their pods, and whose reports override the cloud's endpoints.
//!
//! This module has no I/O. Times are durations since any fixed instant. The entry type is [`Peers`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::filter::{PodStates, PodsByNode, is_endpoint_address};

/// The interval between reports to a peer.
pub const REPORT_PERIOD: Duration = Duration::from_secs(2);
/// The time after which a report expires, and a peer without reports or responses becomes [`PeerState::Silent`].
pub const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long reports still apply after the cloud has received all pod statuses. During this time the cloud rewrites the
/// EndpointSlices, and the proxies resume their watches.
pub const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The pod report that one proxy sends to another. An empty report only establishes contact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Whether the sender is offline or has not caught up with the cloud yet. Such a sender may have outdated
    /// endpoints, so this flag also asks the receiver to send its own reports.
    #[serde(rename = "detached")]
    pub is_out_of_sync: bool,
    /// All the sender's pods, if known.
    pub pods: Option<PodStates>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    /// The sender is not a peer.
    #[error("node {0:?} is not another member of this node's pool")]
    NotAPeer(String),
    /// A pod has an address that is not valid for an endpoint.
    #[error("pods[{0:?}].ips: {1} is an unspecified, loopback, link-local or multicast address")]
    Address(String, IpAddr),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// The peer has never been reached, so a missing response does not imply a failure.
    Unreached,
    /// The peer has been reached, and the cloud's endpoints apply to its pods.
    Reached,
    /// The peer's report overrides the cloud's endpoints.
    Reporting,
    /// The peer no longer responds, and its pods get no traffic.
    Silent,
}

impl PeerState {
    /// Returns the name shown by `edge status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreached => "unreached",
            Self::Reached => "reached",
            Self::Reporting => "reporting",
            Self::Silent => "silent",
        }
    }
}

#[derive(Debug, Default)]
struct Peer {
    /// When the peer last sent a report or a response.
    last_seen: Option<Duration>,
    /// When the peer last sent a report.
    last_report: Duration,
    is_out_of_sync: bool,
    pods: Option<Arc<PodStates>>,
}

/// The other nodes of the pool, as one node sees them.
#[derive(Debug, Default)]
pub struct Peers {
    peers: BTreeMap<String, Peer>,
    /// When this node went offline or began queueing pod statuses. Cleared [`RECONNECT_GRACE_PERIOD`] after it is back
    /// in sync.
    out_of_sync_since: Option<Duration>,
    /// When this node came back in sync: online, with no queued pod statuses.
    synced_since: Option<Duration>,
}

impl Peers {
    /// Replaces the set of peers. Each item of `members` is a node name and whether that node has been reached before.
    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = (&'a String, bool)>, now: Duration) {
        let mut old = std::mem::take(&mut self.peers);
        for (name, was_reached) in members {
            let mut peer = old.remove(name).unwrap_or_default();
            peer.last_seen = was_reached.then(|| peer.last_seen.unwrap_or(now));
            self.peers.insert(name.clone(), peer);
        }
    }

    /// Records that this node is offline, or has pod statuses that the cloud has not received.
    pub fn mark_out_of_sync(&mut self, now: Duration) {
        self.out_of_sync_since.get_or_insert(now);
        self.synced_since = None;
    }

    /// Records that this node is online, and the cloud has all its pod statuses.
    pub fn mark_in_sync(&mut self, now: Duration) {
        if now >= *self.synced_since.get_or_insert(now) + RECONNECT_GRACE_PERIOD {
            self.out_of_sync_since = None;
        }
    }

    /// Records that a peer has responded, whatever the status code. Even a rejection shows that its node is up.
    pub fn record_response(&mut self, node: &str, now: Duration) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.last_seen = Some(now);
        }
    }

    /// Accepts the report of an authenticated node.
    ///
    /// # Errors
    /// See [`ReportError`]. An error leaves the state unchanged.
    pub fn receive(&mut self, node: &str, report: Report, now: Duration) -> Result<(), ReportError> {
        let peer = self.peers.get_mut(node);
        let peer = peer.ok_or_else(|| ReportError::NotAPeer(node.to_owned()))?;
        for (uid, pod) in report.pods.iter().flatten() {
            if let Some(ip) = pod.ips.iter().find(|ip| !is_endpoint_address(**ip)) {
                return Err(ReportError::Address(uid.clone(), *ip));
            }
        }
        *peer = Peer {
            last_seen: Some(now),
            last_report: now,
            is_out_of_sync: report.is_out_of_sync,
            pods: report.pods.map(Arc::new),
        };
        Ok(())
    }

    /// Whether the cloud's endpoints may be out of date on this node.
    pub fn is_out_of_sync(&self) -> bool {
        self.out_of_sync_since.is_some()
    }

    /// Whether this node has to send reports, because it or a peer may have out-of-date endpoints.
    pub fn is_reporting(&self, now: Duration) -> bool {
        let needs_reports = |peer: &Peer| peer.is_out_of_sync && now < peer.last_report + PEER_TIMEOUT;
        self.is_out_of_sync() || self.peers.values().any(needs_reports)
    }

    fn state(&self, peer: &Peer, now: Duration) -> PeerState {
        let is_current = peer.pods.is_some() && now < peer.last_report + PEER_TIMEOUT;
        match (peer.last_seen, self.out_of_sync_since) {
            _ if is_current && (peer.is_out_of_sync || self.is_out_of_sync()) => PeerState::Reporting,
            (Some(last_seen), Some(since)) if now >= last_seen.max(since) + PEER_TIMEOUT => PeerState::Silent,
            (Some(_), _) => PeerState::Reached,
            (None, _) => PeerState::Unreached,
        }
    }

    pub fn states(&self, now: Duration) -> impl Iterator<Item = (&String, PeerState)> {
        self.peers
            .iter()
            .map(move |(name, peer)| (name, self.state(peer, now)))
    }

    /// The reports that override the cloud's endpoints. A silent peer has no pods.
    pub fn reported(&self, now: Duration) -> PodsByNode {
        let pods = |peer: &Peer| match self.state(peer, now) {
            PeerState::Reporting => peer.pods.clone(),
            PeerState::Silent => Some(Arc::default()),
            PeerState::Unreached | PeerState::Reached => None,
        };
        let peers = self.peers.iter();
        peers
            .filter_map(|(name, peer)| Some((name.clone(), pods(peer)?)))
            .collect()
    }
}
