//! Determines a request's target node and port, and the agents that can dial them. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use edge_api::gateway::{Gateway, ProxiedPorts};
use edge_api::raven::{KUBELET_PORT, PROXY};
use http::Request;
use http::uri::Authority;
use kube_http::query::Query;
use machinery::json::items;
use machinery::{ApiError, Reason, meta, names};
use serde_json::Value;

use super::listen::Caller;
use crate::roles::gateway_of;

/// The query parameter that names the node.
pub(super) const NODE_PARAMETER: &str = "nodeName";

/// The Node fields that the server caches.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) name: String,
    address: Option<IpAddr>,
    kubelet_port: u16,
}

impl Node {
    pub(super) fn from_object(node: Value) -> Self {
        let status = &node["status"];
        let mut internal = items(&status["addresses"]).filter(|it| it["type"] == "InternalIP");
        let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        Self {
            name: meta::name(&node).to_owned(),
            address: internal.find_map(|it| it["address"].as_str()?.parse().ok()),
            kubelet_port: port
                .and_then(|it| u16::try_from(it).ok())
                .filter(|it| *it > 0)
                .unwrap_or(KUBELET_PORT),
        }
    }
}

/// How a request names its node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    Node(String),
    /// The node's InternalIP.
    Address(IpAddr),
    /// The namespace and name of a Pod on the node.
    Pod(String, String),
}

/// Returns a request's target node and port; a `None` port means the kubelet's port. `is_node` tests whether a name
/// belongs to a node.
pub(super) fn target<B>(
    request: &Request<B>,
    caller: &Caller,
    is_node: impl Fn(&str) -> bool,
) -> Result<(Target, Option<u16>), ApiError> {
    let header = |name: &str| {
        request
            .headers()
            .get(name)?
            .to_str()
            .ok()?
            .parse::<Authority>()
            .ok()
    };
    let (proxy_host, host) = (header("x-tunnel-proxy-host"), header("host"));
    let port = [header("x-tunnel-proxy-dest"), proxy_host.clone()]
        .iter()
        .find_map(|it| it.as_ref()?.port_u16());
    let host_port = port.or(host.as_ref().and_then(Authority::port_u16));
    if let Some(node) = Query::parse(request.uri().query().unwrap_or_default()).get(NODE_PARAMETER) {
        return Ok((Target::Node(node.to_owned()), host_port));
    }
    // The Host header is not reliable for a Pod's streams or for `nodes/NAME/proxy`. For those, kube-apiserver passes
    // on the Host that its own client sent.
    let pod = pod_target(request.uri().path());
    if let Some(proxy_host) = proxy_host {
        return Ok((
            Target::Node(proxy_host.host().to_owned()),
            if pod.is_some() { port } else { host_port },
        ));
    }
    if let Some(pod) = pod {
        return Ok((pod, port));
    }
    let name = host
        .as_ref()
        .map(|it| it.host().trim_matches(['[', ']']).to_ascii_lowercase());
    match (
        caller
            .server_name
            .as_ref()
            .filter(|it| Some(*it) != name.as_ref() && is_node(it)),
        name,
    ) {
        (Some(sni_name), _) => Ok((Target::Node(sni_name.clone()), port)),
        (None, Some(name)) => Ok((
            name.parse().map_or(Target::Node(name), Target::Address),
            host_port,
        )),
        (None, None) => Err(unknown_node_error("the request has no Host header")),
    }
}

fn pod_target(path: &str) -> Option<Target> {
    let mut segments = path.split('/').skip(1);
    let (verb, namespace, name) = (segments.next()?, segments.next()?, segments.next()?);
    let is_pod = ["exec", "attach", "portForward", "containerLogs"].contains(&verb)
        && names::is_dns1123_label(namespace).is_ok()
        && names::is_dns1123_subdomain(name).is_ok();
    is_pod.then(|| Target::Pod(namespace.to_owned(), name.to_owned()))
}

/// Finds the node with an InternalIP. Regions may reuse addresses, so the match must be unique.
pub(super) fn node_by_address(address: IpAddr, mut nodes: Vec<Arc<Node>>) -> Result<Arc<Node>, ApiError> {
    nodes.retain(|node| node.address == Some(address));
    match &nodes[..] {
        [node] => Ok(node.clone()),
        all => Err(unknown_node_error(&format!(
            "{} nodes have the InternalIP {address}",
            all.len()
        ))),
    }
}

/// Returns the 400 error for a request that identifies no node.
pub(super) fn unknown_node_error(why: &str) -> ApiError {
    ApiError::bad_request(format!(
        "{why}: name the node in the Host header or with ?{NODE_PARAMETER}=NAME"
    ))
}

/// The destination of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) address: SocketAddr,
    /// The nodes whose tunnels reach the target; empty if the server dials it directly.
    pub(super) via: Vec<String>,
}

/// Routes requests for one server.
#[derive(Debug, Clone, Copy)]
pub(super) struct Router<'a> {
    pub(super) own_node: &'a str,
    pub(super) gateways: &'a [Gateway],
    pub(super) ports: &'a ProxiedPorts,
}

impl Router<'_> {
    pub(super) fn route(&self, node: &Node, port: Option<u16>, caller: &Caller) -> Result<Route, ApiError> {
        let (name, port) = (&node.name, port.unwrap_or(node.kubelet_port));
        let (allowed_ports, field) = if caller.is_tls {
            (&self.ports.https, "proxyHTTPSPort")
        } else {
            (&self.ports.http, "proxyHTTPPort")
        };
        if !allowed_ports.contains(&port) {
            let message = format!("port {port} is not in spec.proxyConfig.{field} of an exposed Gateway");
            return Err(ApiError::new(Reason::Forbidden, message));
        }
        let address = node
            .address
            .ok_or_else(|| unavailable(format!("Node {name:?} has no InternalIP")))?;
        let via = match gateway_of(name, self.gateways) {
            None => vec![name.clone()],
            Some(gateway) if gateway.nodes().iter().any(|it| it.node_name == self.own_node) => Vec::new(),
            Some(gateway) if gateway.active(PROXY).next().is_none() => {
                return Err(unavailable(format!(
                    "no active proxy endpoint for gateway {}",
                    gateway.name()
                )));
            }
            Some(gateway) => gateway.active(PROXY).map(|it| it.node_name.clone()).collect(),
        };
        Ok(Route {
            address: SocketAddr::new(address, port),
            via,
        })
    }
}

pub(super) fn unavailable(message: String) -> ApiError {
    ApiError::new(Reason::ServiceUnavailable, message)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::roles::tests::gateways;

    #[test]
    fn the_target_node_is_resolved_from_query_header_pod_sni_or_host() {
        const POD: &str = r#"Pod("ns", "p") None"#;
        for (uri, headers, server_name, expected) in [
            ("/exec/ns/p/c", "host=api:6443", None, POD),
            ("/attach/ns/p/c", "host=api:6443", None, POD),
            ("/portForward/ns/p", "host=api:6443", None, POD),
            (
                "/containerLogs/ns/p/c?follow=true",
                "host=n1:10250",
                Some("n1"),
                POD,
            ),
            (
                "/exec/ns/p/c",
                "host=api:6443 x-tunnel-proxy-host=n2",
                None,
                r#"Node("n2") None"#,
            ),
            ("/exec/a", "host=n1:10250", None, r#"Node("n1") Some(10250)"#),
            (
                "/exec/../secrets/c",
                "host=n1:10250",
                None,
                r#"Node("n1") Some(10250)"#,
            ),
            ("/metrics", "host=N1:9445", Some("n1"), r#"Node("n1") Some(9445)"#),
            (
                "/metrics",
                "host=n1:9445",
                Some("x-raven"),
                r#"Node("n1") Some(9445)"#,
            ),
            ("/metrics", "host=n2:6443", Some("n1"), r#"Node("n1") None"#),
            (
                "/metrics?a=b&nodeName=n2",
                "host=10.96.0.9:9100",
                None,
                r#"Node("n2") Some(9100)"#,
            ),
            (
                "/",
                "host=a:1 x-tunnel-proxy-host=n2:2 x-tunnel-proxy-dest=10.0.0.1:3",
                None,
                r#"Node("n2") Some(3)"#,
            ),
            ("/", "host=[fd00::1]:10250", None, "Address(fd00::1) Some(10250)"),
            ("/", "", None, "400"),
        ] {
            let pairs = headers.split_whitespace().filter_map(|pair| pair.split_once('='));
            let request = pairs.fold(Request::get(uri), |request, (name, value)| {
                request.header(name, value)
            });
            let caller = Caller {
                server_name: server_name.map(str::to_owned),
                ..Caller::default()
            };
            let actual = match target(&request.body(()).unwrap(), &caller, |name| name.starts_with('n')) {
                Ok((target, port)) => format!("{target:?} {port:?}"),
                Err(error) => error.to_value()["code"].to_string(),
            };
            assert_eq!(actual, expected, "{uri} {headers}");
        }
    }

    fn node(name: &str, address: &str) -> Node {
        Node::from_object(
            json!({"metadata": {"name": name}, "status": {"addresses": [{"type": "InternalIP", "address": address}]}}),
        )
    }

    #[test]
    fn only_a_unique_address_resolves_to_a_node() {
        let nodes = || {
            [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.2")]
                .map(|(name, ip)| Arc::new(node(name, ip)))
                .to_vec()
        };
        let resolved = [1, 2, 3].map(|last| {
            node_by_address([10, 0, 0, last].into(), nodes())
                .ok()
                .map(|it| it.name.clone())
        });
        assert_eq!(resolved, [Some("a".to_owned()), None, None]);
    }

    #[test]
    fn other_regions_are_reached_through_their_proxy_endpoints() {
        let gateways = gateways();
        let router = Router {
            own_node: "c1",
            gateways: &gateways,
            ports: &ProxiedPorts::of(&gateways),
        };
        for (name, address, port, is_tls, expected) in [
            ("c2", "10.0.0.2", None, true, "10.0.0.2:10250 []"),
            ("e2", "10.2.0.2", Some(9_100), false, r#"10.2.0.2:9100 ["e1"]"#),
            ("alone", "10.9.0.1", None, true, r#"10.9.0.1:10250 ["alone"]"#),
            (
                "t1",
                "10.3.0.1",
                None,
                true,
                "no active proxy endpoint for gateway tunnel-only",
            ),
            (
                "i1",
                "10.4.0.1",
                None,
                true,
                "no active proxy endpoint for gateway idle",
            ),
            ("e2", "", None, true, "has no InternalIP"),
            (
                "c2",
                "10.0.0.2",
                Some(22),
                true,
                "port 22 is not in spec.proxyConfig.proxyHTTPSPort",
            ),
            (
                "c2",
                "10.0.0.2",
                None,
                false,
                "port 10250 is not in spec.proxyConfig.proxyHTTPPort",
            ),
        ] {
            let actual = match router.route(
                &node(name, address),
                port,
                &Caller {
                    is_tls,
                    ..Caller::default()
                },
            ) {
                Ok(Route { address, via }) => format!("{address} {via:?}"),
                Err(error) => error.to_string(),
            };
            assert!(actual.contains(expected), "{name}: {actual}");
        }
    }
}
