//! Derives a node's proxy roles from the Gateways. No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use edge_api::gateway::{Endpoint, Gateway, ProxiedPorts};
use edge_api::raven::{PROXY, PROXY_PORT};

/// A node's roles in the layer 7 proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// Whether the node accepts requests and tunnels.
    pub(crate) is_server: bool,
    /// The servers that the node keeps a tunnel to.
    pub(crate) servers: BTreeSet<SocketAddr>,
    /// The addresses that the node may dial for the servers: the private IPs of its region's nodes.
    dialable_ips: BTreeSet<IpAddr>,
    pub(crate) ports: ProxiedPorts,
}

/// Strips the fields that only layer 3 needs from a Gateway.
pub(crate) fn project(gateway: &Gateway) -> Gateway {
    let mut gateway = gateway.clone();
    if let Some(status) = &mut gateway.status {
        status.agents.clear();
        status.conditions = Vec::new();
        status.nodes.iter_mut().for_each(|node| node.subnets = Vec::new());
    }
    gateway
}

/// Returns the Gateway that lists a node.
pub(crate) fn gateway_of<'a>(node: &str, gateways: &'a [Gateway]) -> Option<&'a Gateway> {
    gateways
        .iter()
        .find(|gateway| gateway.nodes().iter().any(|it| it.node_name == node))
}

impl Roles {
    pub(crate) fn of(node: &str, node_ip: IpAddr, gateways: &[Gateway]) -> Self {
        let own = gateway_of(node, gateways);
        if own.is_some_and(|gateway| !gateway.active(PROXY).any(|it| it.node_name == node)) {
            return Self::default();
        }
        let others = gateways
            .iter()
            .filter(|it| it.is_exposed() && own.map(Gateway::name) != Some(it.name()));
        let region = own.into_iter().flat_map(Gateway::nodes);
        Self {
            is_server: own.is_some_and(Gateway::is_exposed),
            servers: others
                .flat_map(|gateway| gateway.active(PROXY).filter_map(|it| server_address(gateway, it)))
                .collect(),
            dialable_ips: region
                .filter_map(|it| it.private_ip.parse().ok())
                .chain([node_ip])
                .collect(),
            ports: ProxiedPorts::of(gateways),
        }
    }

    /// Whether a server may have this node dial an address.
    pub(crate) fn may_dial(&self, address: SocketAddr) -> bool {
        let ProxiedPorts { http, https } = &self.ports;
        self.dialable_ips.contains(&address.ip())
            && (http.contains(&address.port()) || https.contains(&address.port()))
    }
}

/// Returns a server's public address, or else its private address, which works within one network.
fn server_address(gateway: &Gateway, endpoint: &Endpoint) -> Option<SocketAddr> {
    let private = || {
        gateway
            .nodes()
            .iter()
            .find(|it| it.node_name == endpoint.node_name)?
            .private_ip
            .parse()
            .ok()
    };
    let port = endpoint
        .port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port > 0);
    Some(SocketAddr::new(
        endpoint.public_ip.parse().ok().or_else(private)?,
        port.unwrap_or(PROXY_PORT),
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The exposed regions `cloud` and `second`, `edge` behind NAT, and two without a proxy endpoint.
    pub(crate) fn gateways() -> Vec<Gateway> {
        let gateway = |name: &str, expose_type: &str, nodes: &[(&str, &str)], active: Value| {
            let nodes = nodes
                .iter()
                .map(|(name, ip)| json!({"nodeName": name, "privateIP": ip, "subnets": null}));
            let object = json!({
                "metadata": {"name": name},
                "spec": {"exposeType": expose_type, "proxyConfig": {"Replicas": 1, "proxyHTTPPort": "9100", "proxyHTTPSPort": "10250,9445"}},
                "status": {"nodes": Value::from_iter(nodes), "activeEndpoints": active},
            });
            project(&serde_json::from_value(object).unwrap())
        };
        let proxy = |node: &str, ip: &str| json!({"nodeName": node, "type": "proxy", "publicIP": ip});
        let tunnel = json!({"nodeName": "t1", "type": "tunnel", "publicIP": "192.0.2.9"});
        vec![
            gateway(
                "cloud",
                "PublicIP",
                &[("c1", "10.0.0.1"), ("c2", "10.0.0.2")],
                json!([proxy("c1", "192.0.2.1")]),
            ),
            gateway(
                "second",
                "LoadBalancer",
                &[("s1", "10.1.0.1")],
                json!([proxy("s1", "")]),
            ),
            gateway(
                "edge",
                "",
                &[("e1", "10.2.0.1"), ("e2", "10.2.0.2")],
                json!([proxy("e1", "192.0.2.2")]),
            ),
            gateway("tunnel-only", "PublicIP", &[("t1", "10.3.0.1")], json!([tunnel])),
            gateway("idle", "", &[("i1", "10.4.0.1")], Value::Null),
        ]
    }

    fn roles(node: &str) -> Roles {
        Roles::of(node, [10, 9, 0, 1].into(), &gateways())
    }

    #[test]
    fn proxy_endpoints_and_nodes_without_a_gateway_connect_to_the_other_exposed_gateways() {
        for (node, is_server, servers) in [
            ("c1", true, "{10.1.0.1:10262}"),
            ("c2", false, "{}"),
            ("e1", false, "{10.1.0.1:10262, 192.0.2.1:10262}"),
            ("e2", false, "{}"),
            ("t1", false, "{}"),
            ("i1", false, "{}"),
            ("alone", false, "{10.1.0.1:10262, 192.0.2.1:10262}"),
        ] {
            let roles = roles(node);
            assert_eq!(
                (roles.is_server, &*format!("{:?}", roles.servers)),
                (is_server, servers),
                "{node}"
            );
        }
    }

    #[test]
    fn only_the_proxied_ports_of_the_own_region_are_dialed() {
        for (node, address, allowed) in [
            ("e1", "10.2.0.2:10250", true),
            ("e1", "10.2.0.1:9100", true),
            ("e1", "10.2.0.2:22", false),
            ("e1", "10.0.0.1:10250", false),
            ("e2", "10.2.0.2:10250", false),
            ("alone", "10.9.0.1:10250", true),
            ("alone", "10.2.0.1:10250", false),
        ] {
            assert_eq!(
                roles(node).may_dial(address.parse().unwrap()),
                allowed,
                "{node} {address}"
            );
        }
    }
}
