//! When the proxies of a pool exchange the state of their pods, and whose reports override the cloud's endpoints.
//!
//! It knows no transport, and times are durations since any fixed instant. The entry type is [`Peers`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::filter::{Pods, Reported, is_endpoint_address};

/// Between two reports to a peer.
pub const REPORT_PERIOD: Duration = Duration::from_secs(2);
/// After this long a report expires, and a peer that neither reports nor answers is silent.
pub const SILENCE: Duration = Duration::from_secs(10);
/// How long reports still apply once the cloud has all pod statuses: it has to rewrite the EndpointSlices, and their
/// streams have to resume.
pub const GRACE: Duration = Duration::from_secs(30);

/// What one proxy sends to another. The empty report only makes contact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The cloud's endpoints may be out of date for the sender, so it asks for reports in return.
    pub detached: bool,
    /// All the sender's pods, if it knows them.
    pub pods: Option<Pods>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The sender is not a peer.
    #[error("node {0:?} is not another member of this node's pool")]
    Stranger(String),
    /// A pod has an address that no endpoint may have.
    #[error("pods[{0:?}].ips: {1} is an unspecified, loopback, link-local or multicast address")]
    Address(String, IpAddr),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// It has never been reached, so its silence means nothing.
    Unreached,
    /// It has been reached, and the cloud's endpoints apply to its pods.
    Reached,
    /// Its report applies.
    Reporting,
    /// It no longer answers, and its pods get no traffic.
    Silent,
}

impl PeerState {
    /// Its name in `edge status`.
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
    /// When it last reported or answered.
    heard: Option<Duration>,
    /// When it last reported.
    reported: Duration,
    detached: bool,
    pods: Option<Arc<Pods>>,
}

/// The other nodes of the pool, as one node sees them.
#[derive(Debug, Default)]
pub struct Peers {
    peers: BTreeMap<String, Peer>,
    /// Since when this node is offline or has queued pod statuses, until [`GRACE`] after that.
    detached: Option<Duration>,
    /// Since when it is neither.
    synced: Option<Duration>,
}

impl Peers {
    /// Replaces the set of peers. Each comes with whether it was reached before.
    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = (&'a String, bool)>, now: Duration) {
        let mut old = std::mem::take(&mut self.peers);
        for (name, was_reached) in members {
            let mut peer = old.remove(name).unwrap_or_default();
            peer.heard = was_reached.then(|| peer.heard.unwrap_or(now));
            self.peers.insert(name.clone(), peer);
        }
    }

    /// Notes that this node is offline, or has pod statuses that the cloud has not.
    pub fn detach(&mut self, now: Duration) {
        self.detached.get_or_insert(now);
        self.synced = None;
    }

    /// Notes that this node is online, and the cloud has all its pod statuses.
    pub fn attach(&mut self, now: Duration) {
        if now >= *self.synced.get_or_insert(now) + GRACE {
            self.detached = None;
        }
    }

    /// Notes any answer of a peer. An older proxy refuses reports, but shows by that that its node runs.
    pub fn answered(&mut self, node: &str, now: Duration) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.heard = Some(now);
        }
    }

    /// Takes the report of an authenticated node.
    ///
    /// # Errors
    /// See [`Refusal`]. Nothing changes then.
    pub fn receive(&mut self, node: &str, report: Report, now: Duration) -> Result<(), Refusal> {
        let peer = self.peers.get_mut(node);
        let peer = peer.ok_or_else(|| Refusal::Stranger(node.to_owned()))?;
        for (uid, pod) in report.pods.iter().flatten() {
            if let Some(ip) = pod.ips.iter().find(|ip| !is_endpoint_address(**ip)) {
                return Err(Refusal::Address(uid.clone(), *ip));
            }
        }
        *peer = Peer {
            heard: Some(now),
            reported: now,
            detached: report.detached,
            pods: report.pods.map(Arc::new),
        };
        Ok(())
    }

    /// Whether the cloud's endpoints may be out of date on this node.
    pub fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    /// Whether this node has to send reports: it or a peer is detached.
    pub fn is_reporting(&self, now: Duration) -> bool {
        let asks = |peer: &Peer| peer.detached && now < peer.reported + SILENCE;
        self.is_detached() || self.peers.values().any(asks)
    }

    fn state(&self, peer: &Peer, now: Duration) -> PeerState {
        let is_current = peer.pods.is_some() && now < peer.reported + SILENCE;
        match (peer.heard, self.detached) {
            _ if is_current && (peer.detached || self.is_detached()) => PeerState::Reporting,
            (Some(heard), Some(since)) if now >= heard.max(since) + SILENCE => PeerState::Silent,
            (Some(_), _) => PeerState::Reached,
            (None, _) => PeerState::Unreached,
        }
    }

    pub fn states(&self, now: Duration) -> impl Iterator<Item = (&String, PeerState)> {
        self.peers
            .iter()
            .map(move |(name, it)| (name, self.state(it, now)))
    }

    /// The reports that override the cloud's endpoints. A silent peer has no pods.
    pub fn reported(&self, now: Duration) -> Reported {
        let pods = |peer: &Peer| match self.state(peer, now) {
            PeerState::Reporting => peer.pods.clone(),
            PeerState::Silent => Some(Arc::default()),
            PeerState::Unreached | PeerState::Reached => None,
        };
        let peers = self.peers.iter();
        peers
            .filter_map(|(name, it)| Some((name.clone(), pods(it)?)))
            .collect()
    }
}
