//! What an agent reports about its paths to the other regions: the plan combined with the state of the tunnel.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};

use crate::{Plan, Problem, PublicKey, Role};

/// The namespace of the Leases, one for each node, that carry the reports.
pub const NAMESPACE: &str = "raven-system";
/// The annotation of such a Lease: a [`Report`] as JSON.
pub const ANNOTATION: &str = "raven.openyurt.io/report";

/// The state of the tunnel to one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerState {
    /// Whether the peer was heard recently.
    pub alive: bool,
    /// Where it was last heard from.
    pub address: Option<SocketAddrV4>,
    /// The seconds since the handshake of the current session.
    pub handshake_age_seconds: Option<u64>,
    /// The bytes sent to it, with WireGuard's headers.
    pub sent_bytes: u64,
    /// The bytes received from it.
    pub received_bytes: u64,
}

/// One node's view of the network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The node.
    pub node: String,
    /// When this was true, in seconds since the Unix epoch.
    pub time: i64,
    /// The node's Gateway.
    pub gateway: Option<String>,
    /// The elected node of that Gateway.
    pub endpoint: Option<String>,
    /// Why the node takes no part in the network.
    pub idle: Option<String>,
    /// The NAT that the node has detected in front of itself.
    pub nat_type: Option<String>,
    /// The public address that it has detected.
    pub public_address: Option<SocketAddrV4>,
    /// The other regions; empty unless the node is the endpoint.
    pub paths: Vec<Path>,
    /// What keeps the node from working.
    pub errors: Vec<String>,
    /// What was left out of any Gateway.
    pub problems: Vec<Problem>,
}

/// How traffic reaches a region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathKind {
    /// Not at all.
    #[default]
    Down,
    /// Directly; at least one end is public.
    Direct,
    /// Directly, by private addresses.
    #[serde(rename = "LAN")]
    Lan,
    /// Directly, through two NATs.
    Punched,
    /// Through the central gateway.
    Relayed,
}

impl PathKind {
    /// Its name in tables and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Direct => "direct",
            Self::Lan => "lan",
            Self::Punched => "punched",
            Self::Relayed => "relayed",
        }
    }
}

/// The path to one region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Path {
    /// The region's Gateway.
    pub gateway: String,
    /// Its elected node.
    pub node: Option<String>,
    /// How it is reached.
    pub kind: PathKind,
    /// The Gateway that relays.
    pub relay: Option<String>,
    /// The address of the first hop.
    pub address: Option<SocketAddrV4>,
    /// The last handshake with the first hop, in seconds since the Unix epoch.
    pub handshake: Option<i64>,
    /// The region's NAT, if it is behind one.
    pub nat_type: Option<String>,
    /// The path MTU.
    pub mtu: u32,
    /// The bytes sent directly to its endpoint.
    pub sent_bytes: u64,
    /// The bytes received directly from it.
    pub received_bytes: u64,
    /// Why there is no direct path.
    pub cause: Option<String>,
}

impl Report {
    /// Combines a plan with the state of its peers at `now`, in seconds since the Unix epoch.
    pub fn new(node: &str, plan: &Plan, peers: &BTreeMap<PublicKey, PeerState>, now: i64) -> Self {
        let (endpoint, idle) = match &plan.role {
            Role::Idle(reason) => (None, Some(reason.clone())),
            Role::Member(endpoint) => (Some(endpoint.clone()), None),
            Role::Endpoint => (Some(node.to_owned()), None),
        };
        Self {
            node: node.to_owned(),
            time: now,
            gateway: plan.gateway.clone(),
            endpoint,
            idle,
            nat_type: None,
            public_address: None,
            paths: paths(plan, peers, now),
            errors: Vec::new(),
            // A report must fit into an annotation.
            problems: plan.problems.iter().take(50).cloned().collect(),
        }
    }

    /// The same without what changes all the time: clocks and counters.
    #[must_use]
    pub fn without_counters(&self) -> Self {
        let mut report = Self {
            time: 0,
            ..self.clone()
        };
        for path in &mut report.paths {
            (path.handshake, path.sent_bytes, path.received_bytes) = (None, 0, 0);
        }
        report
    }
}

fn paths(plan: &Plan, peers: &BTreeMap<PublicKey, PeerState>, now: i64) -> Vec<Path> {
    let state = |key: Option<PublicKey>| key.and_then(|key| peers.get(&key)).copied().unwrap_or_default();
    let lan: BTreeMap<_, _> = plan
        .tunnel
        .peers
        .iter()
        .map(|peer| (Some(peer.key), peer))
        .collect();
    let relay = plan
        .remotes
        .iter()
        .find(|it| it.key.is_some() && it.key == plan.tunnel.relay);
    let relay = relay.filter(|relay| state(relay.key).alive);
    let under_nat = plan.candidate.as_ref().is_some_and(|it| it.under_nat);
    let paths = plan.remotes.iter().map(|remote| {
        let direct = state(remote.key);
        let relay = relay.filter(|_| !direct.alive && remote.key.is_some());
        let hop = relay.map_or(direct, |relay| state(relay.key));
        let is_lan = |peer: &&crate::Peer| {
            // The node address of a public region without `publicIP` is its public address.
            let has_other_address = remote.nat.is_some() || !peer.public.is_empty();
            let lan = peer
                .lan
                .filter(|lan| has_other_address && !peer.public.contains(lan));
            lan.is_some() && lan == direct.address
        };
        let kind = if relay.is_some() {
            PathKind::Relayed
        } else if !direct.alive {
            PathKind::Down
        } else if lan.get(&remote.key).is_some_and(is_lan) {
            PathKind::Lan
        } else if under_nat && remote.nat.is_some() {
            PathKind::Punched
        } else {
            PathKind::Direct
        };
        Path {
            gateway: remote.gateway.clone(),
            node: remote.node.clone(),
            kind,
            relay: relay.map(|relay| relay.gateway.clone()),
            address: hop.address,
            handshake: hop
                .handshake_age_seconds
                .map(|age| now.saturating_sub_unsigned(age)),
            nat_type: remote.nat.map(|nat| nat.name().to_owned()),
            mtu: remote.mtu,
            sent_bytes: direct.sent_bytes,
            received_bytes: direct.received_bytes,
            cause: (!direct.alive).then(|| remote.cause.clone()),
        }
    });
    paths.collect()
}
