//! The hosts file with which CoreDNS sends kube-apiserver to the layer 7 proxy instead of to a node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use edge_api::builtin::CONFIG_MAPS;
use edge_api::gateway::Gateway;
use edge_api::raven::{ENABLE_PROXY, HOSTS_CONFIG_MAP, HOSTS_KEY, PROXY, is_enabled};
use machinery::json::items;
use machinery::meta;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

/// The inputs for the hosts file.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The ConfigMap `raven-cfg`.
    pub raven_config: Option<&'a Value>,
    /// The internal Service.
    pub service: Option<&'a Value>,
    pub gateways: &'a [Arc<Gateway>],
    pub nodes: &'a [Arc<Value>],
    pub namespace: &'a str,
}

/// A Node's InternalIP, or else its ExternalIP.
pub fn node_address(node: &Value) -> Option<&str> {
    let external = || items(&node["status"]["addresses"]).find(|it| it["type"] == "ExternalIP");
    let ip = crate::node::internal_ip(node).or_else(|| external()?["address"].as_str());
    // Accept only IPs, so that a node cannot inject hosts entries.
    ip.filter(|address| address.parse::<IpAddr>().is_ok())
}

/// Keeps the ConfigMap `edge-tunnel-nodes` current. It is not created in a cluster without `raven-cfg`.
pub fn plan(stored: Option<&Value>, snapshot: &Snapshot<'_>) -> Plan {
    if stored.is_none() && snapshot.raven_config.is_none() {
        return Plan::default();
    }
    let proxy_ip = snapshot
        .service
        .and_then(|service| service["spec"]["clusterIP"].as_str());
    let proxy_ip =
        proxy_ip.filter(|ip| is_enabled(snapshot.raven_config, ENABLE_PROXY) && ip.parse::<IpAddr>().is_ok());
    // Nodes in the region of a proxy server resolve to their own addresses instead of the proxy. A client that can
    // reach the server's InternalIP can reach those nodes directly too.
    let proxy_gateways = snapshot.gateways.iter();
    let proxy_gateways = proxy_gateways.filter(|it| it.is_exposed() && it.active(PROXY).next().is_some());
    let directly_reachable: BTreeSet<&str> = proxy_gateways
        .flat_map(|it| it.nodes())
        .map(|it| it.node_name.as_str())
        .collect();
    let line = |node: &Arc<Value>| {
        let name = meta::name(node);
        let address = proxy_ip
            .filter(|_| !directly_reachable.contains(name))
            .or_else(|| node_address(node))?;
        Some(format!("{address}\t{name}"))
    };
    let lines: BTreeSet<String> = snapshot.nodes.iter().filter_map(line).collect();
    let text = Vec::from_iter(lines).join("\n");
    Plan::from_iter(match stored {
        Some(stored) if stored["data"][HOSTS_KEY] == text => None,
        Some(stored) => Some(Action::patch(
            &CONFIG_MAPS,
            stored,
            json!({"data": {HOSTS_KEY: text}}),
        )),
        None => Some(Action::Create {
            resource: CONFIG_MAPS,
            object: json!({
                "apiVersion": "v1", "kind": "ConfigMap", "data": {HOSTS_KEY: text},
                "metadata": {"namespace": snapshot.namespace, "name": HOSTS_CONFIG_MAP},
            }),
        }),
    })
}
