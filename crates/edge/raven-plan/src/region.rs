//! Parses Gateways into regions. Malformed or overlapping fields are skipped and reported as a [`Problem`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use edge_api::gateway::{self, Gateway};
use edge_api::raven::{EXTRA_CIDRS_ANNOTATION, PUBLIC_KEY, TUNNEL, TUNNEL_PORT};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::network::MTU_RANGE;
use crate::{Host, NatType, PublicKey, SubnetMap};

/// An invalid or conflicting Gateway field.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    pub gateway: String,
    /// The field, its value and what is wrong with it.
    pub message: String,
}

/// Decodes a Gateway, and keeps of its metadata only what a plan needs. `null` counts as absent.
///
/// # Errors
/// If it does not have the shape of a Gateway.
pub fn read_gateway(mut object: Value) -> Result<Gateway, Problem> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let extra = object["metadata"]["annotations"][EXTRA_CIDRS_ANNOTATION].clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, _| ["name", "uid", "creationTimestamp"].contains(&field.as_str()));
        if extra.is_string() {
            metadata.insert("annotations".to_owned(), json!({EXTRA_CIDRS_ANNOTATION: extra}));
        }
    }
    remove_nulls(&mut object);
    serde_json::from_value(object).map_err(|error| Problem {
        gateway: name,
        message: format!("the object cannot be decoded: {error}"),
    })
}

pub(crate) fn remove_nulls(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(remove_nulls);
    } else if let Some(items) = value.as_array_mut() {
        items.retain(|item| !item.is_null());
        items.iter_mut().for_each(remove_nulls);
    }
}

pub(crate) struct Region<'a> {
    pub(crate) name: &'a str,
    pub(crate) nodes: Vec<Node<'a>>,
    pub(crate) endpoint: Option<Endpoint<'a>>,
    /// False for a Gateway that is used for layer 7 only.
    pub(crate) has_tunnel: bool,
    /// The subnets of all nodes, merged. Empty without an endpoint.
    pub(crate) subnets: Vec<Ipv4Net>,
    /// The subnets that are not routed because of a conflict.
    pub(crate) unrouted: Vec<Ipv4Net>,
    /// The CIDRs of the Gateway's annotation, which the controller appends to the subnets of the elected node.
    extra: Vec<Ipv4Net>,
}

pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) ip: Option<Ipv4Addr>,
    pub(crate) subnets: Vec<Ipv4Net>,
}

/// An elected tunnel endpoint.
pub(crate) struct Endpoint<'a> {
    pub(crate) node: &'a str,
    pub(crate) key: Option<PublicKey>,
    pub(crate) private: Option<SocketAddrV4>,
    /// The configured address, then the detected one if it differs.
    pub(crate) public: Vec<SocketAddrV4>,
    pub(crate) under_nat: bool,
    pub(crate) nat: NatType,
    /// The tunnel MTU, known only if the endpoint runs a Tombolo agent.
    pub(crate) mtu: Option<u32>,
}

/// A node's claim to a subnet. If two claims overlap, the one that sorts first wins. The fields are therefore declared
/// in order of precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SubnetClaim {
    is_extra_cidr: bool,
    /// Whether the subnet contains several subnets of other regions.
    spans_other_regions: bool,
    is_remote: bool,
    /// The indexes into the regions, which are sorted by age, and into that region's nodes.
    region: usize,
    node: usize,
    subnet: Ipv4Net,
}

/// Removes the subnets from the regions that have an endpoint, and returns them as claims in order of precedence.
fn take_claims(regions: &mut [Region<'_>], own: &str) -> Vec<SubnetClaim> {
    let mut claims = Vec::new();
    for (position, region) in regions.iter_mut().enumerate() {
        let Some(endpoint) = &region.endpoint else {
            continue;
        };
        for (index, node) in region.nodes.iter_mut().enumerate() {
            // Iterate in reverse, because the extra CIDRs come last in the list. If the annotation repeats a pod CIDR,
            // only the last occurrence then counts as an extra CIDR.
            for subnet in std::mem::take(&mut node.subnets).into_iter().rev() {
                let extra = region
                    .extra
                    .iter()
                    .position(|it| node.name == endpoint.node && *it == subnet);
                claims.push(SubnetClaim {
                    is_extra_cidr: extra.map(|it| region.extra.swap_remove(it)).is_some(),
                    spans_other_regions: false,
                    is_remote: region.name != own,
                    region: position,
                    node: index,
                    subnet,
                });
            }
        }
    }
    // In sorted order, each subnet is followed by the subnets that it contains.
    let mut sorted: Vec<(Ipv4Net, usize)> = claims.iter().map(|it| (it.subnet, it.region)).collect();
    sorted.sort_unstable();
    for claim in &mut claims {
        let after = &sorted[sorted.partition_point(|(other, _)| *other <= claim.subnet)..];
        let inside = after.iter().take_while(|(other, _)| claim.subnet.contains(other));
        claim.spans_other_regions = inside
            .filter(|(_, region)| *region != claim.region)
            .nth(1)
            .is_some();
    }
    claims.sort_unstable();
    claims
}

/// Parses all Gateways, oldest first. If two share a public key, `own` keeps it, or else the older one.
pub(crate) fn parse_regions<'a>(
    gateways: &[&'a Gateway],
    own: &str,
    host: &Host,
    forward_node_ip: bool,
    problems: &mut BTreeSet<Problem>,
) -> Vec<Region<'a>> {
    let mut gateways = gateways.to_vec();
    gateways.sort_by_key(|gateway| {
        let created = gateway
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.creation_timestamp.clone());
        (created, gateway.name())
    });
    let mut report_problem = |gateway: &str, message: String| {
        let gateway = gateway.to_owned();
        problems.insert(Problem { gateway, message });
    };
    let mut regions: Vec<Region<'a>> = gateways
        .into_iter()
        .map(|gateway| parse_region(gateway, &mut |message| report_problem(gateway.name(), message)))
        .collect();

    // Collect the endpoints' public addresses, which are never routed into the tunnel. Routing them would cut off the
    // tunnel itself, or an API server that runs beside a public gateway.
    let endpoints = regions.iter().filter_map(|region| region.endpoint.as_ref());
    let public = endpoints.flat_map(|endpoint| {
        let in_place_of_public = endpoint
            .private
            .iter()
            .filter(|_| !endpoint.under_nat && endpoint.public.is_empty());
        endpoint.public.iter().chain(in_place_of_public)
    });
    let public: BTreeSet<Ipv4Addr> = public.map(|it| *it.ip()).collect();
    let local = regions.iter().filter(|region| region.name == own);
    let local: BTreeSet<Ipv4Addr> = local.flat_map(|it| &it.nodes).filter_map(|it| it.ip).collect();

    let mut order: Vec<&mut Region<'a>> = regions.iter_mut().collect();
    order.sort_by_key(|region| region.name != own);
    let mut keys = BTreeMap::new();
    for region in order {
        let name = region.name;
        let Some(endpoint) = &mut region.endpoint else {
            continue;
        };
        if let Some(key) = endpoint.key {
            let owner = *keys.entry(key).or_insert(name);
            if owner != name {
                report_problem(
                    name,
                    format!("publicKey \"{key}\" is also used by Gateway {owner:?}"),
                );
                endpoint.key = None;
            }
        }
        if forward_node_ip {
            for node in &mut region.nodes {
                // Do not route the address of an on-link neighbor into the tunnel, because it is reached directly.
                // With such a route, a strict reverse path filter would drop the neighbor's ARP requests.
                let is_neighbor =
                    |ip: &Ipv4Addr| name != own && host.addresses.iter().any(|it| it.contains(ip));
                let ip = node.ip.filter(|ip| !public.contains(ip) && !is_neighbor(ip));
                node.subnets.extend(ip.map(Ipv4Net::from));
            }
        }
    }

    let mut claimed = SubnetMap::<&str>::default();
    for claim in take_claims(&mut regions, own) {
        let (subnet, region) = (claim.subnet, &mut regions[claim.region]);
        let (name, node) = (region.name, &mut region.nodes[claim.node]);
        let range = subnet.network()..=subnet.broadcast();
        let overlapping = claimed.all_overlapping(subnet).find(|(_, owner)| *owner != name);
        let conflict = if let Some((other, owner)) = overlapping.copied() {
            format!("overlaps {other} of Gateway {owner:?}")
        } else if let Some(ip) = local.range(range.clone()).next().filter(|_| claim.is_remote) {
            format!("contains the node address {ip} of Gateway {own:?}")
        } else if let Some(ip) = public.range(range).next().filter(|_| claim.is_remote) {
            format!("contains the public address {ip} of a tunnel endpoint")
        } else {
            claimed.merge(subnet, name);
            node.subnets.push(subnet);
            continue;
        };
        let source = if claim.is_extra_cidr {
            format!("the annotation {EXTRA_CIDRS_ANNOTATION}")
        } else {
            format!("node {:?}", node.name)
        };
        report_problem(name, format!("subnet {subnet} of {source} {conflict}"));
        region.unrouted.push(subnet);
    }
    for region in regions.iter_mut().filter(|region| region.endpoint.is_some()) {
        let subnets = region.nodes.iter().flat_map(|node| &node.subnets);
        region.subnets = Ipv4Net::aggregate(&subnets.copied().collect());
    }
    regions
}

fn extra_cidrs(gateway: &Gateway, report_problem: &mut dyn FnMut(String)) -> Vec<Ipv4Net> {
    let metadata = gateway.metadata.as_ref();
    let list = metadata.and_then(|it| it.annotations.as_ref()?.get(EXTRA_CIDRS_ANNOTATION));
    let items = list.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let items = items.filter(|it| !it.is_empty());
    parse_subnets(
        items,
        format_args!("the annotation {EXTRA_CIDRS_ANNOTATION}"),
        report_problem,
    )
}

/// The IPv4 subnets among `texts`.
fn parse_subnets<'a>(
    texts: impl Iterator<Item = &'a str>,
    source: std::fmt::Arguments<'_>,
    report_problem: &mut dyn FnMut(String),
) -> Vec<Ipv4Net> {
    let mut subnets = Vec::new();
    for text in texts {
        match text.trim().parse() {
            Ok(IpNet::V4(subnet)) => subnets.push(subnet.trunc()),
            Ok(IpNet::V6(_)) => {}
            Err(_) => report_problem(format!("subnet {text:?} of {source} is not a CIDR")),
        }
    }
    subnets
}

fn parse_region<'a>(gateway: &'a Gateway, report_problem: &mut dyn FnMut(String)) -> Region<'a> {
    let nodes: Vec<Node<'a>> = gateway
        .nodes()
        .iter()
        .map(|it| parse_node(it, report_problem))
        .collect();
    let elected = gateway.active(TUNNEL).next();
    let config = gateway.spec.as_ref().and_then(|spec| spec.tunnel_config.as_ref());
    Region {
        name: gateway.name(),
        has_tunnel: elected.is_some() || config.is_some_and(|config| config.replicas > 0),
        endpoint: elected.map(|elected| parse_endpoint(gateway, elected, &nodes, report_problem)),
        nodes,
        subnets: Vec::new(),
        unrouted: Vec::new(),
        extra: extra_cidrs(gateway, report_problem),
    }
}

fn parse_node<'a>(info: &'a gateway::NodeInfo, report_problem: &mut dyn FnMut(String)) -> Node<'a> {
    let name = info.node_name.as_str();
    let texts = info.subnets.iter().map(String::as_str);
    let subnets = parse_subnets(texts, format_args!("node {name:?}"), report_problem);
    let ip = info.private_ip.trim().parse().ok();
    if ip.is_none() {
        let text = &info.private_ip;
        report_problem(format!(
            "privateIP {text:?} of node {name:?} is not an IPv4 address"
        ));
    }
    Node { name, ip, subnets }
}

fn parse_endpoint<'a>(
    gateway: &Gateway,
    elected: &'a gateway::Endpoint,
    nodes: &[Node<'_>],
    report_problem: &mut dyn FnMut(String),
) -> Endpoint<'a> {
    let node = elected.node_name.as_str();
    let agent = gateway.status.as_ref().and_then(|status| status.agents.get(node));
    let mut port = |field: &str, value: Option<i64>| {
        let value = value.filter(|value| *value != 0)?;
        let port = u16::try_from(value).ok();
        if port.is_none() {
            report_problem(format!("{field} {value} of endpoint {node:?} is not a port"));
        }
        port
    };
    let listen_port = port("port", elected.port).unwrap_or(TUNNEL_PORT);
    let mut addresses = vec![(&elected.public_ip, listen_port)];
    if elected.under_nat {
        addresses[0].1 = port("publicPort", elected.public_port).unwrap_or(listen_port);
        addresses.extend(agent.map(|agent| {
            let mapped = port("publicPort", agent.public_port);
            (&agent.public_ip, mapped.unwrap_or(listen_port))
        }));
    }
    let mut public = Vec::new();
    for (text, port) in addresses.into_iter().filter(|(text, _)| !text.is_empty()) {
        match text.trim().parse() {
            Ok(ip) => public.push(SocketAddrV4::new(ip, port)),
            Err(_) => report_problem(format!(
                "publicIP {text:?} of endpoint {node:?} is not an IPv4 address"
            )),
        }
    }
    public.dedup();
    let key = elected.config.get(PUBLIC_KEY).and_then(|text| {
        let key = PublicKey::parse(text);
        if key.is_none() {
            // Omit the value, which may be a private key.
            report_problem(format!(
                "publicKey of endpoint {node:?} is not 32 bytes in base64"
            ));
        }
        key
    });
    let private = nodes.iter().find(|it| it.name == node).and_then(|it| it.ip);
    let mtu = agent.and_then(|agent| u32::try_from(agent.mtu?).ok());
    Endpoint {
        node,
        key,
        private: private.map(|ip| SocketAddrV4::new(ip, listen_port)),
        public,
        under_nat: elected.under_nat,
        nat: NatType::parse(&elected.nat_type),
        mtu: mtu.filter(|mtu| MTU_RANGE.contains(mtu)),
    }
}
