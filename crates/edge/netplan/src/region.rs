//! Gateways parsed into regions. Whatever is malformed or overlaps is left out and becomes a [`Problem`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use edge_api::gateway::{self, Gateway};
use edge_api::raven::{PUBLIC_KEY, TUNNEL, TUNNEL_PORT};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::network::MTU_RANGE;
use crate::{Host, NatType, PublicKey, SubnetMap};

/// Something in a Gateway that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// The Gateway's name.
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
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, _| ["name", "uid", "creationTimestamp"].contains(&field.as_str()));
    }
    remove_nulls(&mut object);
    serde_json::from_value(object).map_err(|error| Problem {
        gateway: name,
        message: format!("the object cannot be decoded: {error}"),
    })
}

fn remove_nulls(value: &mut Value) {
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
    /// Known only where one of our agents runs.
    pub(crate) mtu: Option<u32>,
}

/// Parses all Gateways, oldest first. Where two claim a subnet or a key, `own` keeps it, or else the older one.
pub(crate) fn regions<'a>(
    gateways: &[&'a Gateway],
    own: &str,
    host: &Host,
    forward_node_ip: bool,
    problems: &mut BTreeSet<Problem>,
) -> Vec<Region<'a>> {
    let mut gateways = gateways.to_vec();
    gateways.sort_by_key(|it| {
        let created = it.metadata.as_ref().and_then(|it| it.creation_timestamp.clone());
        (created, it.name())
    });
    let mut report = |gateway: &str, message: String| {
        let gateway = gateway.to_owned();
        problems.insert(Problem { gateway, message });
    };
    let mut regions: Vec<Region<'a>> = gateways
        .into_iter()
        .map(|gateway| region(gateway, &mut |message| report(gateway.name(), message)))
        .collect();

    // Routing these into the tunnel would cut off the tunnel itself, or the API server beside a public gateway.
    let endpoints = regions.iter().filter_map(|region| region.endpoint.as_ref());
    let public = endpoints.flat_map(|it| {
        let in_place_of_public = it
            .private
            .iter()
            .filter(|_| !it.under_nat && it.public.is_empty());
        it.public.iter().chain(in_place_of_public)
    });
    let public: BTreeSet<Ipv4Addr> = public.map(|it| *it.ip()).collect();
    let local = regions.iter().filter(|region| region.name == own);
    let local: BTreeSet<Ipv4Addr> = local.flat_map(|it| &it.nodes).filter_map(|it| it.ip).collect();

    let mut order: Vec<&mut Region<'a>> = regions.iter_mut().collect();
    order.sort_by_key(|region| region.name != own);
    let (mut claimed, mut keys) = (SubnetMap::default(), BTreeMap::new());
    for region in order {
        let name = region.name;
        let Some(endpoint) = &mut region.endpoint else {
            continue;
        };
        if let Some(key) = endpoint.key {
            let owner = *keys.entry(key).or_insert(name);
            if owner != name {
                report(
                    name,
                    format!("publicKey \"{key}\" is also that of Gateway {owner:?}"),
                );
                endpoint.key = None;
            }
        }
        for node in &mut region.nodes {
            if forward_node_ip {
                // A neighbor on our link is reached there. With a route into the tunnel, a strict reverse path
                // filter would drop its ARP requests.
                let is_neighbor =
                    |ip: &Ipv4Addr| name != own && host.addresses.iter().any(|it| it.contains(ip));
                let ip = node.ip.filter(|ip| !public.contains(ip) && !is_neighbor(ip));
                node.subnets.extend(ip.map(Ipv4Net::from));
            }
            node.subnets.retain(|subnet| {
                let range = subnet.network()..=subnet.broadcast();
                let conflict = if let Some((other, owner)) = claimed.overlapping(*subnet) {
                    format!("overlaps {other} of Gateway {owner:?}")
                } else if name == own {
                    return true;
                } else if let Some(ip) = local.range(range.clone()).next() {
                    format!("contains the node address {ip} of Gateway {own:?}")
                } else if let Some(ip) = public.range(range).next() {
                    format!("contains the public address {ip} of a tunnel endpoint")
                } else {
                    return true;
                };
                report(
                    name,
                    format!("subnet {subnet} of node {:?} {conflict}", node.name),
                );
                false
            });
        }
        let subnets = region.nodes.iter().flat_map(|node| &node.subnets);
        region.subnets = Ipv4Net::aggregate(&subnets.copied().collect());
        for subnet in &region.subnets {
            claimed.insert(*subnet, name);
        }
    }
    regions
}

fn region<'a>(gateway: &'a Gateway, report: &mut dyn FnMut(String)) -> Region<'a> {
    let nodes: Vec<Node<'a>> = gateway.nodes().iter().map(|it| node(it, report)).collect();
    let elected = gateway.active(TUNNEL).next();
    let config = gateway.spec.as_ref().and_then(|spec| spec.tunnel_config.as_ref());
    Region {
        name: gateway.name(),
        has_tunnel: elected.is_some() || config.is_some_and(|config| config.replicas > 0),
        endpoint: elected.map(|elected| endpoint(gateway, elected, &nodes, report)),
        nodes,
        subnets: Vec::new(),
    }
}

fn node<'a>(info: &'a gateway::NodeInfo, report: &mut dyn FnMut(String)) -> Node<'a> {
    let name = info.node_name.as_str();
    let mut subnets = Vec::new();
    for text in &info.subnets {
        match text.trim().parse() {
            Ok(IpNet::V4(subnet)) => subnets.push(subnet.trunc()),
            Ok(IpNet::V6(_)) => {}
            Err(_) => report(format!("subnet {text:?} of node {name:?} is not a CIDR")),
        }
    }
    let ip = info.private_ip.trim().parse().ok();
    if ip.is_none() {
        let text = &info.private_ip;
        report(format!(
            "privateIP {text:?} of node {name:?} is not an IPv4 address"
        ));
    }
    Node { name, ip, subnets }
}

fn endpoint<'a>(
    gateway: &Gateway,
    elected: &'a gateway::Endpoint,
    nodes: &[Node<'_>],
    report: &mut dyn FnMut(String),
) -> Endpoint<'a> {
    let node = elected.node_name.as_str();
    let agent = gateway.status.as_ref().and_then(|status| status.agents.get(node));
    let mut port = |field: &str, value: Option<i64>| {
        let value = value.filter(|value| *value != 0)?;
        let port = u16::try_from(value).ok();
        if port.is_none() {
            report(format!("{field} {value} of endpoint {node:?} is not a port"));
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
            Err(_) => report(format!(
                "publicIP {text:?} of endpoint {node:?} is not an IPv4 address"
            )),
        }
    }
    public.dedup();
    let key = elected.config.get(PUBLIC_KEY).and_then(|text| {
        let key = PublicKey::parse(text);
        if key.is_none() {
            // Without the value, which may be a private key.
            report(format!(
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
