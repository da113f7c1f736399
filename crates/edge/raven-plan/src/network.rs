//! The desired kernel network state of a node, and the names that mark it as owned by the agent.
//!
//! No packet marks are used. One rule sends traffic for other regions to [`REMOTE_TABLE`]; on the gateway node, a
//! second rule forwards packets from the tunnel to the region's other nodes over VXLAN. Both directions then take the
//! same path, which strict reverse path filters require.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;

/// The TUN device of WireGuard.
pub const TUNNEL_LINK: &str = "tombolo-wg";
/// The VXLAN device.
pub const VXLAN_LINK: &str = "tombolo-vxlan";
/// The VXLAN network identifier.
pub const VNI: u32 = 200;
/// The routing table with the subnets of other regions.
pub const REMOTE_TABLE: u32 = 9030;
/// The routing table, on the gateway node, with the subnets of the region's other nodes.
pub const MEMBER_TABLE: u32 = 9031;
/// The nftables table, in the family `ip`.
pub const NFT_TABLE: &str = "tombolo-raven";
/// The tunnel MTUs that are supported.
pub const MTU_RANGE: RangeInclusive<u32> = 576..=9000;

/// The links, routes, rules and nftables table of one node. The default is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// The MTU of [`TUNNEL_LINK`], if it should exist.
    pub tunnel_mtu: Option<u32>,
    /// [`VXLAN_LINK`], if it should exist.
    pub vxlan: Option<Vxlan>,
    /// The routes by table and destination.
    pub routes: BTreeMap<(u32, Ipv4Net), Route>,
    /// The policy routing rules.
    pub rules: BTreeSet<Rule>,
    /// The body of [`NFT_TABLE`], if it should exist.
    pub nftables: Option<String>,
}

/// The VXLAN device. It has no address: a next hop is the neighbor's node address, on link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vxlan {
    /// The source of the outer packets.
    pub local: Ipv4Addr,
    pub mac: [u8; 6],
    pub mtu: u32,
    /// The node and MAC addresses of the VXLAN neighbors, for both the ARP table and the FDB.
    pub neighbors: BTreeMap<Ipv4Addr, [u8; 6]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The next hop on [`VXLAN_LINK`]; none for [`TUNNEL_LINK`].
    pub via: Option<Ipv4Addr>,
    /// The source address of the node's own packets.
    pub source: Option<Ipv4Addr>,
    /// The path MTU.
    pub mtu: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// `from all lookup 9030`.
    Remote,
    /// `not iif lo ipproto udp sport PORT lookup 9030`: WireGuard's own packets bypass the tunnel, although their
    /// destination, a node address, is routed through it.
    RemoteExceptPort(u16),
    /// `iif tombolo-wg lookup 9031`.
    Members,
}

impl Rule {
    /// Returns the rule's priority and routing table.
    pub fn priority_and_table(self) -> (u32, u32) {
        match self {
            Self::Remote | Self::RemoteExceptPort(_) => (90, REMOTE_TABLE),
            Self::Members => (91, MEMBER_TABLE),
        }
    }
}

/// The keys to delete, and the entries to add or replace, so that `current` becomes `desired`.
pub fn diff<K: Ord + Copy, V: PartialEq + Copy>(
    current: &BTreeMap<K, V>,
    desired: &BTreeMap<K, V>,
) -> (Vec<K>, Vec<(K, V)>) {
    let delete = current.keys().filter(|key| !desired.contains_key(key));
    let set = desired
        .iter()
        .filter(|(key, value)| current.get(key) != Some(value));
    (
        delete.copied().collect(),
        set.map(|(key, value)| (*key, *value)).collect(),
    )
}
