//! The well-known names and ports of Raven, OpenYurt's network between regions. Manifests, CoreDNS and dashboards
//! depend on their spelling.

use machinery::ApiResource;
use serde_json::Value;

/// The API group of Gateways.
pub const GROUP: &str = "raven.openyurt.io";
pub const GATEWAYS: ApiResource = ApiResource::cluster(GROUP, "v1beta1", "gateways", "Gateway");

/// The type of a layer 3 endpoint.
pub const TUNNEL: &str = "tunnel";
/// The type of a layer 7 endpoint.
pub const PROXY: &str = "proxy";
/// `spec.exposeType`: the endpoints have public addresses.
pub const EXPOSE_PUBLIC_IP: &str = "PublicIP";
/// `spec.exposeType`: each active endpoint gets a Service of type LoadBalancer.
pub const EXPOSE_LOAD_BALANCER: &str = "LoadBalancer";
/// In an endpoint's `config`: its WireGuard public key, in base64.
pub const PUBLIC_KEY: &str = "publicKey";

/// A Gateway condition: it has an active tunnel endpoint.
pub const TUNNEL_ELECTED_CONDITION: &str = "TunnelElected";
/// A Gateway condition: it has an active proxy endpoint.
pub const PROXY_ELECTED_CONDITION: &str = "ProxyElected";
/// The reason of either condition when the elected agents' Leases have expired. Standby agents then renew their Leases
/// immediately.
pub const AGENT_DOWN_REASON: &str = "AgentDown";
/// A Gateway condition: its subnets, addresses and keys are well formed, and no subnet overlaps another Gateway's.
pub const VALID_CONDITION: &str = "Valid";

/// On a Node or a public Service: its Gateway.
pub const GATEWAY_LABEL: &str = "raven.openyurt.io/gateway";
/// On a public Service: the type of its endpoint.
pub const GATEWAY_TYPE_LABEL: &str = "raven.openyurt.io/gateway-type";
/// On a public Service: the node of its endpoint.
pub const ENDPOINT_NODE_LABEL: &str = "raven.openyurt.io/endpoints-name";
/// On a Gateway: more CIDRs that are routed to its tunnel endpoint, separated by commas.
pub const EXTRA_CIDRS_ANNOTATION: &str = "raven.openyurt.io/extra-allowed-source-cidrs";
/// On a public Service: the address that other regions connect to, if the Service's status does not have it.
pub const EXTERNAL_IP_ANNOTATION: &str = "raven.openyurt.io/public-service-external-ip";

/// The ConfigMap that enables the tunnel and the proxy.
pub const SWITCHES_CONFIG_MAP: &str = "raven-cfg";
/// The key that enables the layer 3 tunnel.
pub const ENABLE_TUNNEL: &str = "enable-l3-tunnel";
/// The key that enables the layer 7 proxy.
pub const ENABLE_PROXY: &str = "enable-l7-proxy";
/// The ConfigMap with the agents' settings.
pub const AGENT_CONFIG_MAP: &str = "raven-agent-config";
/// The ConfigMap with a hosts file of node names, for CoreDNS.
pub const HOSTS_CONFIG_MAP: &str = "edge-tunnel-nodes";
/// The key of the hosts file in [`HOSTS_CONFIG_MAP`].
pub const HOSTS_KEY: &str = "tunnel-nodes";
/// The Service through which the cloud reaches the layer 7 proxy.
pub const INTERNAL_SERVICE: &str = "x-raven-proxy-internal-svc";
/// The agents' DaemonSet.
pub const DAEMON_SET: &str = "raven-agent-ds";
/// The agents' ServiceAccount.
pub const SERVICE_ACCOUNT: &str = "raven-agent-account";
/// The namespace of the Leases in which the agents report their network paths.
pub const REPORT_NAMESPACE: &str = "raven-system";
/// The suffix after the node name in the name of a report Lease.
pub const REPORT_SUFFIX: &str = ".raven-report";
/// The Secret with the optional pre-shared key.
pub const SECRET: &str = "raven-agent-secret";
/// The key of the pre-shared key in [`SECRET`].
pub const SECRET_PSK_KEY: &str = "vpn-connection-psk";

/// The subject of an agent's client certificate, whose DNS name is its node.
pub const AGENT_USER: &str = "tunnel-agent-client";
/// The user as which the layer 7 proxy calls kubelets and the API server.
pub const PROXY_USER: &str = "tunnel-proxy-client";
/// The group of [`AGENT_USER`] and [`PROXY_USER`].
pub const USER_GROUP: &str = "openyurt:yurttunnel";
/// The subject of the layer 7 proxy's serving certificate.
pub const SERVER_USER: &str = "system:node:tunnel-proxy-server";
/// In a user's `extra`: the node of the Pod that its token is bound to.
pub const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

/// The kubelet's default port.
pub const KUBELET_PORT: u16 = 10_250;
/// The UDP port of WireGuard.
pub const TUNNEL_PORT: u16 = 4500;
/// The UDP port of VXLAN.
pub const VXLAN_PORT: u16 = 4472;
/// The port to which the agents of other regions connect for layer 7.
pub const PROXY_PORT: u16 = 10_262;
/// The port on which the layer 7 proxy accepts HTTPS requests.
pub const PROXY_SECURE_PORT: u16 = 10_263;
/// The port on which the layer 7 proxy accepts HTTP requests.
pub const PROXY_INSECURE_PORT: u16 = 10_264;
/// The port of the agent's `/metrics`.
pub const METRICS_PORT: u16 = 10_265;
/// The port of the agent's `/healthz` and `/readyz`.
pub const HEALTH_PORT: u16 = 10_275;

/// Whether a switch in the ConfigMap [`SWITCHES_CONFIG_MAP`] is on. Without the ConfigMap or the key, it is off.
pub fn is_enabled(switches: Option<&Value>, key: &str) -> bool {
    let value = switches.and_then(|map| map["data"][key].as_str());
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}
