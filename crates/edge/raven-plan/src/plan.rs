//! One node's part of the network: its role, how it reaches each other region, and its routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use edge_api::gateway::Gateway;
use edge_api::raven::{GATEWAY_LABEL, TUNNEL};
use ipnet::Ipv4Net;

use crate::network::{MEMBER_TABLE, MTU_RANGE, Network, REMOTE_TABLE, Route, Rule, Vxlan};
use crate::region::{Endpoint, Problem, Region, parse_regions};
use crate::{NatType, PublicKey, nftables};

/// The tunnel overhead in bytes, as WireGuard's tools calculate it: an IPv6 header, a UDP header and WireGuard's own
/// 32 bytes. An IPv4 header is smaller, and the difference covers WireGuard's padding.
const WIREGUARD_OVERHEAD: u32 = 80;
const VXLAN_OVERHEAD: u32 = 50;

/// The agent's flags that a plan depends on.
#[derive(Debug, Clone)]
pub struct Settings {
    pub node: String,
    /// Whether holes are punched between regions behind NAT.
    pub nat_traversal: bool,
    /// Whether node addresses are routed too.
    pub forward_node_ip: bool,
    /// The local UDP port of WireGuard.
    pub port: u16,
    /// The first bytes of the VXLAN MAC addresses; the node address is the rest.
    pub mac_prefix: [u8; 2],
    /// Overrides the tunnel MTU that is derived from the uplink.
    pub tunnel_mtu: Option<u32>,
}

/// The node's observed addresses and MTUs.
#[derive(Debug, Clone)]
pub struct Host {
    /// The addresses of all links, with their prefix lengths.
    pub addresses: Vec<Ipv4Net>,
    /// The MTU of the link with the node's address.
    pub lan_mtu: u32,
    /// The MTU of the link with the default route.
    pub uplink_mtu: u32,
    /// The tunnel MTUs found by probing, by peer. A peer has an entry only if its path drops packets of the planned
    /// size, [`Peer::mtu`].
    pub path_mtus: BTreeMap<PublicKey, u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// The node takes no part in the network, for the given reason.
    Idle(String),
    /// The node sends cross-region traffic to the named node, its region's elected endpoint.
    Member(String),
    /// The node is its region's elected endpoint.
    Endpoint,
}

/// Everything that one node sets up.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Plan {
    /// The Gateway that lists this node.
    pub gateway: Option<String>,
    pub role: Role,
    /// Set on a node that is or may become the endpoint.
    pub candidate: Option<CandidateEndpoint>,
    /// The WireGuard peers; none unless the node is the endpoint.
    pub tunnel: Tunnel,
    /// The other regions, oldest first; none unless the node is the endpoint.
    pub remotes: Vec<RemoteRegion>,
    /// The desired kernel state.
    pub network: Network,
    /// The invalid or conflicting Gateway fields that were ignored.
    pub problems: BTreeSet<Problem>,
}

/// The settings that a candidate endpoint needs to publish its key and address, which it does before it is elected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CandidateEndpoint {
    pub under_nat: bool,
    /// Whether the Gateway has no public address for the candidate, and no load balancer will give it one.
    pub lacks_public_ip: bool,
    /// The endpoints of public regions, whose agents answer STUN requests.
    pub public_stun_servers: Vec<SocketAddrV4>,
    /// The tunnel MTU that the node's link and its path to the relay allow. It caps all routes to the region.
    pub mtu: u32,
}

/// The configuration of WireGuard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tunnel {
    /// The destination subnets that are accepted in packets from the tunnel.
    pub local_subnets: Vec<Ipv4Net>,
    /// The peers. Their keys are distinct and their subnets disjoint.
    pub peers: Vec<Peer>,
    /// The peer that carries traffic while a direct path is down; none on the central gateway itself.
    pub relay: Option<PublicKey>,
}

/// The endpoint of another region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub key: PublicKey,
    /// The subnets routed to the peer.
    pub subnets: Vec<Ipv4Net>,
    /// The peer's private address if it may be on our LAN. It is tried first.
    pub lan: Option<SocketAddrV4>,
    /// The public addresses to try. Without any address, we wait for the peer.
    pub public: Vec<SocketAddrV4>,
    /// The tunnel MTU to probe for; `None` if the peer has no agent to echo probes.
    pub mtu: Option<u32>,
    /// Whether the direct path may be closed while it has no traffic. It is false for a public peer without an agent,
    /// because such a peer does not accept relayed packets.
    pub on_demand: bool,
}

/// A description of the path to another region, for reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteRegion {
    pub gateway: String,
    /// The region's elected node.
    pub node: Option<String>,
    /// The key of the region's peer in [`Tunnel::peers`], if it has one.
    pub key: Option<PublicKey>,
    /// The region's NAT type, if it is behind NAT.
    pub nat: Option<NatType>,
    /// The path MTU.
    pub mtu: u32,
    /// The cause to report if there is no direct path.
    pub cause: String,
    /// The region's subnets that are not routed because of a conflict.
    pub unrouted: Vec<Ipv4Net>,
}

/// Plans one node. It takes O(n log n) time in the number of subnets.
pub fn plan(gateways: &[&Gateway], host: &Host, settings: &Settings) -> Plan {
    let node = settings.node.as_str();
    // While a node moves, two Gateways list it.
    let gateways_with_node = gateways
        .iter()
        .filter(|it| it.nodes().iter().any(|it| it.node_name == node));
    let own_gateway = gateways_with_node.min_by_key(|it| it.name());
    let mut plan = Plan {
        gateway: own_gateway.map(|own_gateway| own_gateway.name().to_owned()),
        role: Role::Idle(format!(
            "no Gateway lists node {node:?}; check its label {GATEWAY_LABEL}"
        )),
        candidate: None,
        tunnel: Tunnel::default(),
        remotes: Vec::new(),
        network: Network::default(),
        problems: BTreeSet::new(),
    };
    let Some(own_gateway) = own_gateway else {
        return plan;
    };
    let regions = parse_regions(
        gateways,
        own_gateway.name(),
        host,
        settings.forward_node_ip,
        &mut plan.problems,
    );
    let Some(local) = regions.iter().find(|region| region.name == own_gateway.name()) else {
        return plan;
    };
    let Some(elected) = &local.endpoint else {
        plan.role = Role::Idle(no_endpoint_reason(local));
        return plan;
    };
    let mtu = host.uplink_mtu.saturating_sub(WIREGUARD_OVERHEAD);
    let mtu = settings
        .tunnel_mtu
        .unwrap_or(mtu)
        .clamp(*MTU_RANGE.start(), *MTU_RANGE.end());
    let relay_endpoint = choose_relay(&regions);
    let relay_path_mtu = relay_endpoint.and_then(|it| host.path_mtus.get(&it.key?));
    plan.candidate = candidate(
        own_gateway,
        &regions,
        node,
        relay_path_mtu.map_or(mtu, |it| mtu.min(*it)),
    );
    plan.network.tunnel_mtu = plan.candidate.as_ref().map(|_| mtu);
    let planner = Planner {
        host,
        settings,
        local,
        elected,
        remotes: regions
            .iter()
            .filter(|it| it.has_tunnel && it.name != local.name)
            .collect(),
        relay_endpoint,
        mtu: elected.mtu.filter(|_| elected.node != node).unwrap_or(mtu),
    };
    if elected.node == node {
        plan.role = Role::Endpoint;
        planner.plan_peers(&mut plan);
    } else {
        plan.role = Role::Member(elected.node.to_owned());
    }
    planner.plan_routes(&mut plan.network);
    plan
}

fn no_endpoint_reason(region: &Region<'_>) -> String {
    let name = region.name;
    format!("Gateway {name:?} has no active tunnel endpoint; see its condition TunnelElected")
}

fn candidate(
    own_gateway: &Gateway,
    regions: &[Region<'_>],
    node: &str,
    mtu: u32,
) -> Option<CandidateEndpoint> {
    let listed = own_gateway.spec.iter().flat_map(|spec| &spec.endpoints);
    let mut listed = listed.chain(own_gateway.active(TUNNEL));
    let endpoint = listed.find(|it| it.node_name == node && it.r#type == TUNNEL)?;
    let expose_type = own_gateway.spec.as_ref().map(|spec| spec.expose_type.as_str());
    let has_load_balancer = expose_type == Some(edge_api::raven::EXPOSE_LOAD_BALANCER);
    let public = regions.iter().filter(|region| region.name != own_gateway.name());
    let public = public.filter_map(|region| region.endpoint.as_ref());
    let public = public.filter(|it| !it.under_nat && it.mtu.is_some());
    Some(CandidateEndpoint {
        under_nat: endpoint.under_nat,
        lacks_public_ip: endpoint.public_ip.is_empty() && !has_load_balancer,
        public_stun_servers: public
            .filter_map(|it| it.public.first().copied().or(it.private))
            .take(3)
            .collect(),
        mtu,
    })
}

/// Chooses the oldest region not behind NAT, so that adding a Gateway does not change the relay. Regions with a public
/// address and a Tombolo agent are preferred.
fn choose_relay<'a>(regions: &'a [Region<'a>]) -> Option<&'a Endpoint<'a>> {
    let endpoints = regions.iter().filter_map(|region| region.endpoint.as_ref());
    let usable = endpoints.filter(|it| !it.under_nat && it.key.is_some());
    usable.min_by_key(|it| (it.public.is_empty(), it.mtu.is_none()))
}

struct Planner<'a> {
    host: &'a Host,
    settings: &'a Settings,
    local: &'a Region<'a>,
    elected: &'a Endpoint<'a>,
    remotes: Vec<&'a Region<'a>>,
    relay_endpoint: Option<&'a Endpoint<'a>>,
    /// The tunnel MTU of the local endpoint.
    mtu: u32,
}

impl Planner<'_> {
    fn plan_peers(&self, plan: &mut Plan) {
        plan.tunnel.local_subnets.clone_from(&self.local.subnets);
        let relay = self.relay_endpoint.filter(|it| it.key != self.elected.key);
        plan.tunnel.relay = relay.and_then(|it| it.key);
        for region in &self.remotes {
            let mut remote = RemoteRegion {
                gateway: region.name.to_owned(),
                node: None,
                key: None,
                nat: None,
                mtu: self.mtu,
                cause: no_endpoint_reason(region),
                unrouted: region.unrouted.clone(),
            };
            if let Some(endpoint) = &region.endpoint {
                remote.node = Some(endpoint.node.to_owned());
                remote.key = endpoint.key;
                remote.nat = endpoint.under_nat.then_some(endpoint.nat);
                remote.mtu = self.path_mtu(endpoint);
                remote.cause = match endpoint.key {
                    Some(key) => {
                        let (peer, cause) = self.plan_peer(key, region, endpoint);
                        plan.tunnel.peers.push(peer);
                        cause
                    }
                    None => format!(
                        "node {:?} has no usable public key; check its agent",
                        endpoint.node
                    ),
                };
            }
            plan.remotes.push(remote);
        }
    }

    /// Returns a peer, and the cause to report if no handshake with it completes.
    fn plan_peer(&self, key: PublicKey, region: &Region<'_>, remote: &Endpoint<'_>) -> (Peer, String) {
        let (local, node) = (self.elected, remote.node);
        let behind_one_nat =
            |remote_nat: &SocketAddrV4| local.public.iter().any(|it| it.ip() == remote_nat.ip());
        let lan = remote.private.filter(|private| {
            let mut addresses = self.host.addresses.iter();
            let on_link = addresses.clone().any(|subnet| subnet.contains(private.ip()));
            // The private address is the only option if the peer has no public address, unless the peer is behind NAT
            // and a relay can reach it.
            let last_resort =
                remote.public.is_empty() && (!remote.under_nat || self.relay_endpoint.is_none());
            (on_link || last_resort || remote.public.iter().any(behind_one_nat))
                && !addresses.any(|address| address.addr() == *private.ip())
        });
        let reason_not_to_dial = if !remote.under_nat {
            None
        } else if !local.under_nat {
            Some(format!(
                "node {node:?} is behind NAT and is not connected; check its agent, the pre-shared key, and \
                 that it can reach this node's UDP port"
            ))
        } else if !self.settings.nat_traversal {
            Some("both regions are behind NAT, and nat-traversal is off in raven-agent-config".to_owned())
        } else if local.nat == NatType::Undefined || remote.nat == NatType::Undefined {
            let unknown = if local.nat == NatType::Undefined {
                local.node
            } else {
                node
            };
            Some(format!(
                "the NAT type of node {unknown:?} is unknown: no STUN server has responded to it"
            ))
        } else if !local.nat.can_punch_hole(remote.nat) {
            let (local_nat, remote_nat) = (local.nat.name(), remote.nat.name());
            Some(format!(
                "no hole can be punched between {local_nat} and {remote_nat}"
            ))
        } else {
            None
        };
        let public = if reason_not_to_dial.is_none() {
            remote.public.clone()
        } else {
            Vec::new()
        };
        let cause = reason_not_to_dial.unwrap_or_else(|| {
            let tried: Vec<String> = lan.iter().chain(&public).map(SocketAddrV4::to_string).collect();
            if tried.is_empty() {
                return format!("node {node:?} has no address to connect to; set its publicIP");
            }
            let tried = tried.join(" or ");
            let is_on_link = |ip: &Ipv4Addr| self.host.addresses.iter().any(|it| it.contains(ip));
            if public.is_empty() && !remote.under_nat && lan.is_some_and(|it| !is_on_link(it.ip())) {
                return format!(
                    "no response from UDP {tried}, the InternalIP of node {node:?}; if it cannot be reached \
                     there, set publicIP or underNAT on its endpoint, else check its agent and the firewalls"
                );
            }
            if remote.under_nat {
                return format!(
                    "no response from UDP {tried}; either NAT may be symmetric, which only two stun-servers \
                     can detect; else check its agent, the firewalls and the pre-shared key"
                );
            }
            format!("no response from UDP {tried}; check its agent, the firewalls and the pre-shared key")
        });
        let subnets = region.subnets.clone();
        (
            Peer {
                key,
                subnets,
                lan,
                public,
                mtu: remote.mtu.map(|mtu| mtu.min(self.mtu)),
                on_demand: remote.mtu.is_some() || remote.under_nat,
            },
            cause,
        )
    }

    /// Returns the path MTU, capped by the relay's MTU because any path may fall back to the relay.
    fn path_mtu(&self, remote: &Endpoint<'_>) -> u32 {
        let others = [
            Some(remote),
            self.relay_endpoint.filter(|it| it.key != self.elected.key),
        ];
        others
            .into_iter()
            .flatten()
            .flat_map(|endpoint| {
                [
                    endpoint.mtu,
                    endpoint
                        .key
                        .and_then(|key| self.host.path_mtus.get(&key).copied()),
                ]
            })
            .flatten()
            .fold(self.mtu, u32::min)
    }

    fn plan_routes(&self, network: &mut Network) {
        let remote: Vec<Ipv4Net> = self.remotes.iter().flat_map(|it| &it.subnets).copied().collect();
        let own_node = self.local.nodes.iter().find(|it| it.name == self.settings.node);
        let Some(own_node) = own_node.filter(|_| !remote.is_empty()) else {
            return;
        };
        let is_endpoint = own_node.name == self.elected.node;
        let via = self.elected.private.map(|it| *it.ip()).filter(|_| !is_endpoint);
        if !is_endpoint && (via.is_none() || own_node.ip.is_none()) {
            return;
        }
        // The node's address on its pod network, which other regions route back to it.
        let source = own_node.subnets.iter().find_map(|subnet| {
            let mut addresses = self.host.addresses.iter().map(Ipv4Net::addr);
            addresses.find(|address| subnet.contains(address))
        });
        let vxlan_mtu = self
            .host
            .lan_mtu
            .saturating_sub(VXLAN_OVERHEAD)
            .min(*MTU_RANGE.end());
        for region in &self.remotes {
            let mtu = region.endpoint.as_ref().map_or(self.mtu, |it| self.path_mtu(it));
            let mtu = if is_endpoint { mtu } else { mtu.min(vxlan_mtu) };
            for subnet in &region.subnets {
                network
                    .routes
                    .insert((REMOTE_TABLE, *subnet), Route { via, source, mtu });
            }
        }
        network
            .rules
            .insert(if is_endpoint && self.settings.forward_node_ip {
                Rule::RemoteExceptPort(self.settings.port)
            } else {
                Rule::Remote
            });
        network.nftables = Some(nftables::table(&self.local.subnets, &remote, source));

        let Some(local) = own_node.ip else {
            return;
        };
        let mut neighbors: BTreeMap<_, _> = via.map(|ip| (ip, self.mac(ip))).into_iter().collect();
        for member in self.local.nodes.iter().filter(|_| is_endpoint) {
            let Some(ip) = member.ip.filter(|ip| *ip != local) else {
                continue;
            };
            neighbors.insert(ip, self.mac(ip));
            network.rules.insert(Rule::Members);
            let route = Route {
                via: Some(ip),
                source: None,
                mtu: vxlan_mtu,
            };
            network.routes.extend(
                member
                    .subnets
                    .iter()
                    .map(|subnet| ((MEMBER_TABLE, *subnet), route)),
            );
        }
        network.vxlan = (!neighbors.is_empty()).then(|| Vxlan {
            local,
            mac: self.mac(local),
            mtu: vxlan_mtu,
            neighbors,
        });
    }

    fn mac(&self, ip: Ipv4Addr) -> [u8; 6] {
        let ([a, b], [c, d, e, f]) = (self.settings.mac_prefix, ip.octets());
        [a, b, c, d, e, f]
    }
}
