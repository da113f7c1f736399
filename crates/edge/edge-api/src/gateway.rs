//! Gateway in its two versions: a region whose nodes reach each other, and the nodes that connect it to other regions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use crd::{Column, Crd, Scope, Version};
use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::raven::{GROUP, KUBELET_PORT};

crd::kind! {
    /// A region whose nodes reach each other, and the nodes that connect it to other regions.
    Gateway {
        /// The candidate endpoints, and how they are exposed.
        spec: Option<Spec>,
        /// The region's nodes and the elected endpoints.
        status: Option<Status>,
    }
}

crd::kind! {
    /// A region whose nodes reach each other, and the node that connects it to other regions.
    GatewayV1alpha1 {
        /// The candidate endpoints, and how they are exposed.
        spec: Option<SpecV1alpha1>,
        /// The region's nodes and the elected endpoint.
        status: Option<StatusV1alpha1>,
    }
}

/// The spec of v1beta1.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    /// Has no effect: nodes join a Gateway by their label `raven.openyurt.io/gateway`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_selector: Option<LabelSelector>,
    /// `PublicIP` or `LoadBalancer` if other regions can connect to this one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub expose_type: String,
    /// The candidate endpoints, in order of preference.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<Endpoint>,
    /// The layer 7 proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_config: Option<ProxyConfig>,
    /// The layer 3 tunnel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel_config: Option<TunnelConfig>,
}

/// The layer 7 proxy of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub struct ProxyConfig {
    /// How many proxy endpoints to elect.
    #[serde(rename = "Replicas")]
    #[schemars(schema_with = "integer")]
    pub replicas: i64,
    /// The node ports that are proxied as HTTP, separated by commas.
    #[serde(default, rename = "proxyHTTPPort", skip_serializing_if = "String::is_empty")]
    pub http_ports: String,
    /// The node ports that are proxied as HTTPS, separated by commas.
    #[serde(default, rename = "proxyHTTPSPort", skip_serializing_if = "String::is_empty")]
    pub https_ports: String,
}

/// The layer 3 tunnel of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub struct TunnelConfig {
    /// How many tunnel endpoints to elect: 0 or 1.
    #[serde(rename = "Replicas")]
    #[schemars(schema_with = "integer")]
    pub replicas: i64,
}

/// A node that can connect its region to others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Endpoint {
    /// The name of its Node.
    pub node_name: String,
    /// `tunnel` or `proxy`.
    pub r#type: String,
    /// The port that other regions connect to. Default 4500 for a tunnel, 10262 for a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "integer")]
    pub port: Option<i64>,
    /// The node is behind NAT.
    #[serde(default, rename = "underNAT", skip_serializing_if = "std::ops::Not::not")]
    pub under_nat: bool,
    /// The type of that NAT. Default: what the agent detects.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub nat_type: String,
    /// The address at which other regions see the node. Default: that of its load balancer, or what the agent detects.
    #[serde(default, rename = "publicIP", skip_serializing_if = "String::is_empty")]
    pub public_ip: String,
    /// The port that the NAT maps the tunnel's port to. Default: what the agent detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "integer")]
    pub public_port: Option<i64>,
    /// Settings for the agents, such as `publicKey`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
}

/// The status of v1beta1.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The region's nodes, sorted by name.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeInfo>,
    /// The elected endpoints, sorted by node name. Fields that the spec leaves empty are filled in from `agents`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub active_endpoints: Vec<Endpoint>,
    /// The reports of the candidates' agents, by node name. Each agent writes its own entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub agents: BTreeMap<String, AgentReport>,
    /// `TunnelElected`, `ProxyElected` and `Valid`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A node of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct NodeInfo {
    /// The name of its Node.
    pub node_name: String,
    /// The node's InternalIP; empty if it has none.
    #[serde(rename = "privateIP")]
    pub private_ip: String,
    /// The CIDRs that are routed to the node.
    #[serde(deserialize_with = "nullable")]
    pub subnets: Vec<String>,
}

/// How every message about an IPv6 or dual-stack region states the limit.
pub const IPV4_ONLY: &str = "the pod network across regions is IPv4 only";

impl NodeInfo {
    /// Whether its address is IPv6, so that it takes no part in the pod network.
    pub fn is_ipv6(&self) -> bool {
        self.private_ip.parse::<Ipv6Addr>().is_ok()
    }

    /// Returns what the pod network leaves out for being IPv6, if anything.
    pub fn ipv6_notice(&self) -> Option<String> {
        let name = &self.node_name;
        if self.is_ipv6() {
            return Some(format!(
                "{IPV4_ONLY}, and the first InternalIP of Node {name:?} is {}",
                self.private_ip
            ));
        }
        let subnet = self.subnets.iter().find(|subnet| subnet.contains(':'))?;
        Some(format!(
            "{IPV4_ONLY}, and does not route IPv6 subnets such as {subnet} of Node {name:?}"
        ))
    }
}

/// The values that the agent on a tunnel candidate has generated or detected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(default, rename_all = "camelCase")]
pub struct AgentReport {
    /// The agent's WireGuard public key, in base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub public_key: String,
    /// The address at which other regions see the node.
    #[serde(rename = "publicIP", skip_serializing_if = "String::is_empty")]
    pub public_ip: String,
    /// The port that the NAT maps the tunnel's port to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_port: Option<i64>,
    /// The largest tunnel MTU that the node's uplink allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<i64>,
    /// The type of the NAT.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub nat_type: String,
}

/// A condition of a Gateway.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The type of the condition.
    pub r#type: String,
    /// `True` or `False`.
    pub status: String,
    /// A machine-readable reason, in CamelCase.
    pub reason: String,
    /// A human-readable message.
    pub message: String,
    /// When the status last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<Time>,
    /// The generation of the Gateway that this was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
}

/// The spec of v1alpha1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SpecV1alpha1 {
    /// Has no effect: nodes join a Gateway by their label `raven.openyurt.io/gateway`.
    pub node_selector: Option<LabelSelector>,
    /// `PublicIP` or `LoadBalancer` if other regions can connect to this one.
    pub expose_type: Option<String>,
    /// The candidates for the tunnel, in order of preference.
    pub endpoints: Vec<EndpointV1alpha1>,
}

/// A node that can be its region's end of the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct EndpointV1alpha1 {
    /// The name of its Node.
    pub node_name: String,
    /// The node is behind NAT.
    #[serde(rename = "underNAT")]
    pub under_nat: Option<bool>,
    /// The address at which other regions see the node.
    #[serde(rename = "publicIP")]
    pub public_ip: Option<String>,
    /// Settings for the agents.
    pub config: Option<BTreeMap<String, String>>,
}

/// The status of v1alpha1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct StatusV1alpha1 {
    /// The region's nodes, sorted by name.
    pub nodes: Option<Vec<NodeInfo>>,
    /// The elected tunnel endpoint.
    pub active_endpoint: Option<EndpointV1alpha1>,
}

impl Gateway {
    /// Returns the Gateway's name.
    pub fn name(&self) -> &str {
        let name = self
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.name.as_deref());
        name.unwrap_or_default()
    }

    /// Whether other regions can connect to this Gateway.
    pub fn is_exposed(&self) -> bool {
        self.spec
            .as_ref()
            .is_some_and(|spec| !spec.expose_type.is_empty())
    }

    /// `status.nodes`.
    pub fn nodes(&self) -> &[NodeInfo] {
        self.status.as_ref().map_or(&[], |status| &status.nodes)
    }

    /// The candidates of a type: [`TUNNEL`](crate::raven::TUNNEL) or [`PROXY`](crate::raven::PROXY).
    pub fn candidates<'a>(&'a self, r#type: &'a str) -> impl Iterator<Item = &'a Endpoint> {
        let all = self.spec.iter().flat_map(|spec| &spec.endpoints);
        all.filter(move |endpoint| endpoint.r#type == r#type)
    }

    /// The elected endpoints of a type.
    pub fn active<'a>(&'a self, r#type: &'a str) -> impl Iterator<Item = &'a Endpoint> {
        let all = self.status.iter().flat_map(|status| &status.active_endpoints);
        all.filter(move |endpoint| endpoint.r#type == r#type)
    }
}

/// The node ports that the layer 7 proxy serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxiedPorts {
    /// The ports that are proxied as HTTP.
    pub http: BTreeSet<u16>,
    /// The ports that are proxied as HTTPS, including any listed as both.
    pub https: BTreeSet<u16>,
}

impl ProxiedPorts {
    /// Collects the ports of the exposed Gateways. The HTTPS ports default to the kubelet's port.
    pub fn of<'a>(gateways: impl IntoIterator<Item = &'a Gateway>) -> Self {
        let mut ports = Self::default();
        let exposed = gateways.into_iter().filter(|gateway| gateway.is_exposed());
        for config in exposed.filter_map(|gateway| gateway.spec.as_ref()?.proxy_config.as_ref()) {
            ports.http.extend(parse_ports(&config.http_ports).flatten());
            ports.https.extend(parse_ports(&config.https_ports).flatten());
        }
        if ports.https.is_empty() {
            ports.https.insert(KUBELET_PORT);
        }
        ports.http.retain(|port| !ports.https.contains(port));
        ports
    }
}

/// Parses a comma-separated list of ports. An invalid entry is returned as an error.
pub fn parse_ports(list: &str) -> impl Iterator<Item = Result<u16, &str>> {
    let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries.map(|entry| entry.parse().ok().filter(|port| *port > 0).ok_or(entry))
}

/// Deserializes `null` as an empty list, because Go encodes a nil slice as `null`.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// An integer without a `format`, as in OpenYurt's CRD.
fn integer(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "integer"})
}

pub(crate) fn crd() -> Value {
    let crd = Crd {
        group: GROUP,
        kind: "Gateway",
        plural: "gateways",
        scope: Scope::Cluster,
        short_names: &["gw"],
        categories: &["yurt"],
        versions: &[
            Version {
                status: true,
                columns: &[Column::text("ActiveEndpoint", ".status.activeEndpoint.nodeName")],
                ..Version::new("v1alpha1", GatewayV1alpha1::json_schema)
            },
            Version {
                storage: true,
                status: true,
                columns: &[
                    Column::text("Exposed", ".spec.exposeType"),
                    Column::text(
                        "Tunnel",
                        ".status.activeEndpoints[?(@.type==\"tunnel\")].nodeName",
                    ),
                    Column::text("Proxy", ".status.activeEndpoints[?(@.type==\"proxy\")].nodeName"),
                    Column::text("Valid", ".status.conditions[?(@.type==\"Valid\")].status"),
                    Column::age("Age"),
                ],
                ..Version::new("v1beta1", Gateway::json_schema)
            },
        ],
        conversion: crate::WEBHOOK_CONVERSION,
    };
    crd.generate().expect("v1beta1 is the one storage version")
}
