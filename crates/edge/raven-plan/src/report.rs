//! An agent's report on its paths to the other regions: the plan combined with the state of the tunnel.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};

use crate::{NatType, Plan, Problem, PublicKey, RemoteRegion, Role};

/// The namespace of the [Leases](crate::lease) that carry the reports.
pub const NAMESPACE: &str = "raven-system";
/// The annotation of such a Lease: a [`Report`] as JSON.
pub const ANNOTATION: &str = "raven.openyurt.io/report";

/// The time within which a peer retries a handshake that it could not complete.
const HANDSHAKE_RETRY_SECONDS: u64 = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerState {
    /// Whether a packet from the peer arrived recently.
    pub alive: bool,
    /// Whether the direct path worked, and was closed for lack of traffic.
    pub idle: bool,
    /// The probed tunnel MTU, if the path drops packets of the planned size.
    pub mtu: Option<u32>,
    /// The source address of the peer's last packet.
    pub address: Option<SocketAddrV4>,
    /// The seconds since the handshake of the current session.
    pub handshake_age_seconds: Option<u64>,
    /// The bytes sent to the peer, including WireGuard headers.
    pub sent_bytes: u64,
    /// The bytes received from the peer.
    pub received_bytes: u64,
}

/// One node's view of the network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub node: String,
    /// The time of the report, in seconds since the Unix epoch.
    pub time: i64,
    pub gateway: Option<String>,
    /// The elected node of that Gateway.
    pub endpoint: Option<String>,
    /// Whether the node is one of several candidates, so that an election depends on its Lease.
    pub is_contested: bool,
    /// Whether the node is a standby whose Lease no election currently depends on.
    #[serde(skip)]
    pub is_passive_standby: bool,
    /// The central Gateway, unless that is the node's own.
    pub relay: Option<String>,
    /// Why the node takes no part in the network.
    pub idle: Option<String>,
    /// The NAT that the node has detected in front of itself.
    pub nat_type: Option<String>,
    /// The public address that the node has detected.
    pub public_address: Option<SocketAddrV4>,
    /// The other regions; empty unless the node is the endpoint.
    pub paths: Vec<Path>,
    /// Failures that keep the node from working.
    pub errors: Vec<String>,
    /// Likely misconfigurations that break nothing yet.
    pub warnings: Vec<String>,
    /// The invalid or conflicting Gateway fields that were ignored.
    pub problems: Vec<Problem>,
}

/// How traffic reaches a region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathKind {
    /// The region is unreachable.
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
    /// A report needed to confirm the path is missing or stale. Set only by a [diagnosis](crate::diagnosis).
    Unknown,
}

impl PathKind {
    /// Returns the name used in tables and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Direct => "direct",
            Self::Lan => "lan",
            Self::Punched => "punched",
            Self::Relayed => "relayed",
            Self::Unknown => "unknown",
        }
    }

    /// Returns whether the path carries traffic.
    pub fn is_up(self) -> bool {
        !matches!(self, Self::Down | Self::Unknown)
    }
}

/// The path to one region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Path {
    pub gateway: String,
    /// The region's elected node.
    pub node: Option<String>,
    /// How the region is reached.
    pub kind: PathKind,
    /// Whether this direct path is closed until the next packet, which the central Gateway relays.
    pub idle: bool,
    /// The Gateway that relays.
    pub relay: Option<String>,
    /// The address of the region's endpoint, or of the relay.
    pub address: Option<SocketAddrV4>,
    /// The last handshake with the first hop, in seconds since the Unix epoch.
    pub handshake: Option<i64>,
    /// The region's NAT, if it is behind one whose type is known.
    pub nat_type: Option<String>,
    /// The path MTU.
    pub mtu: u32,
    /// The bytes sent directly to the region's endpoint.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Why there is no direct path, or which subnets are not routed.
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
            is_contested: false,
            is_passive_standby: false,
            relay: relay_region(plan).map(|it| it.gateway.clone()),
            idle,
            nat_type: None,
            public_address: None,
            paths: paths(plan, peers, now),
            errors: Vec::new(),
            // A report must fit into an annotation.
            warnings: unexpected_address_warnings(plan, peers)
                .chain(lowered_mtu_warnings(plan, peers))
                .take(50)
                .collect(),
            problems: plan.problems.iter().take(50).cloned().collect(),
        }
    }

    /// Whether the report has any failure, unrouted subnet or unknown path.
    pub fn is_impaired(&self) -> bool {
        self.idle.is_some()
            || !self.errors.is_empty()
            || !self.problems.is_empty()
            || self.paths.iter().any(|path| !path.kind.is_up())
    }

    /// Sets the cause of each down path to a startup notice, because the first handshakes are still under way.
    pub fn mark_starting(&mut self) {
        let dialed = self.paths.iter_mut().filter(|path| path.node.is_some());
        for path in dialed.filter(|path| path.kind == PathKind::Down) {
            path.cause = Some("this agent has just started; try again in a few seconds".to_owned());
        }
    }

    /// Returns a copy without the volatile fields: timestamps, counters and idle flags.
    #[must_use]
    pub fn without_counters(&self) -> Self {
        let mut report = Self {
            time: 0,
            ..self.clone()
        };
        for path in &mut report.paths {
            (path.handshake, path.sent_bytes, path.received_bytes) = (None, 0, 0);
            path.idle = false;
        }
        report
    }
}

/// Warns of public peers whose packets come from an address that is not configured in their Gateway. Such a mistake
/// would otherwise go unnoticed until a new region joins, because agents remember each peer's last address.
fn unexpected_address_warnings(
    plan: &Plan,
    peers: &BTreeMap<PublicKey, PeerState>,
) -> impl Iterator<Item = String> {
    let configured: BTreeMap<_, _> = plan.tunnel.peers.iter().map(|peer| (peer.key, peer)).collect();
    let public = plan.remotes.iter().filter(|remote| remote.nat.is_none());
    public.filter_map(move |remote| {
        let peer = configured.get(&remote.key?)?;
        let actual = peers.get(&peer.key).filter(|state| state.alive)?.address?;
        let expected = peer.public.first().copied().or(peer.lan)?;
        (!peer.public.contains(&actual) && peer.lan != Some(actual)).then(|| {
            format!(
                "Gateway {} sends from {actual}, but new regions will connect to {expected}; check the \
                 publicIP, port and underNAT of its endpoint",
                remote.gateway
            )
        })
    })
}

fn lowered_mtu_warnings(plan: &Plan, peers: &BTreeMap<PublicKey, PeerState>) -> impl Iterator<Item = String> {
    plan.remotes.iter().filter_map(|remote| {
        let (gateway, mtu) = (&remote.gateway, peers.get(&remote.key?)?.mtu?);
        Some(format!(
            "the path to Gateway {gateway} drops large packets; its MTU is lowered to {mtu}"
        ))
    })
}

fn relay_region(plan: &Plan) -> Option<&RemoteRegion> {
    let key = plan.tunnel.relay?;
    plan.remotes.iter().find(|it| it.key == Some(key))
}

fn paths(plan: &Plan, peers: &BTreeMap<PublicKey, PeerState>, now: i64) -> Vec<Path> {
    let state = |key: Option<PublicKey>| key.and_then(|key| peers.get(&key)).copied().unwrap_or_default();
    let peers_by_key: BTreeMap<_, _> = plan
        .tunnel
        .peers
        .iter()
        .map(|peer| (Some(peer.key), peer))
        .collect();
    let relay = relay_region(plan);
    let dead_relay = relay.filter(|relay| !state(relay.key).alive);
    let relay = relay.filter(|_| dead_relay.is_none());
    let under_nat = plan.candidate.as_ref().is_some_and(|it| it.under_nat);
    let paths = plan.remotes.iter().map(|remote| {
        let direct = state(remote.key);
        let relay = relay.filter(|_| !direct.alive && remote.key.is_some());
        let first_hop = relay.map_or(direct, |relay| state(relay.key));
        let is_lan = |peer: &&crate::Peer| {
            // The node address of a public region without `publicIP` is its public address.
            let has_other_address = remote.nat.is_some() || !peer.public.is_empty();
            let lan = peer
                .lan
                .filter(|lan| has_other_address && !peer.public.contains(lan));
            lan.is_some() && lan == direct.address
        };
        let has_no_subnet = peers_by_key
            .get(&remote.key)
            .is_some_and(|peer| peer.subnets.is_empty());
        let is_unrouted = has_no_subnet && !remote.unrouted.is_empty();
        let idle = direct.idle && relay.is_some() && !is_unrouted;
        let works = direct.alive || idle;
        let relay = relay.filter(|_| !is_unrouted && !idle);
        let kind = if relay.is_some() {
            PathKind::Relayed
        } else if !works || is_unrouted {
            PathKind::Down
        } else if peers_by_key.get(&remote.key).is_some_and(is_lan) {
            PathKind::Lan
        } else if under_nat && remote.nat.is_some() {
            PathKind::Punched
        } else {
            PathKind::Direct
        };
        let is_retrying = direct
            .handshake_age_seconds
            .is_some_and(|age| age < HANDSHAKE_RETRY_SECONDS);
        let mut causes = Vec::new();
        if !works {
            let dead_relay = dead_relay.filter(|it| remote.key.is_some() && it.key != remote.key);
            causes.extend(dead_relay.map(|it| format!("the relay {} is down", it.gateway)));
            causes.push(if is_retrying && relay.is_none() {
                "its handshakes arrive but do not complete: the pre-shared keys differ, or the replies are \
                 dropped"
                    .to_owned()
            } else {
                remote.cause.clone()
            });
        }
        causes.extend(
            remote
                .unrouted
                .split_first()
                .map(|(first, rest)| match rest.len() {
                    0 => format!("subnet {first} is not routed"),
                    more => format!("subnet {first} and {more} more are not routed"),
                }),
        );
        Path {
            gateway: remote.gateway.clone(),
            node: remote.node.clone(),
            kind,
            idle,
            relay: relay.map(|relay| relay.gateway.clone()),
            address: if idle { direct.address } else { first_hop.address },
            handshake: first_hop
                .handshake_age_seconds
                .map(|age| now.saturating_sub_unsigned(age)),
            nat_type: remote
                .nat
                .filter(|nat| *nat != NatType::Undefined)
                .map(|nat| nat.name().to_owned()),
            mtu: remote.mtu,
            sent_bytes: direct.sent_bytes,
            received_bytes: direct.received_bytes,
            cause: (!causes.is_empty()).then(|| causes.join("; ")),
        }
    });
    paths.collect()
}
