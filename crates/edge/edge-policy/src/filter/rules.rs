//! The implementation of each filter for one object.

use memchr::memmem;
use serde_json::{Value, json};

use super::{Filter, Node, Topology, cluster_ip, reported};

// Objects by namespace and name.
const KUBERNETES_SERVICE: (&str, &str) = ("default", "kubernetes");
const KUBE_PROXY_CONFIG_MAP: (&str, &str) = ("kube-system", "kube-proxy");
const TUNNEL_SERVICE: (&str, &str) = ("kube-system", "x-tunnel-server-internal-svc");
const DISCARD_ANNOTATION: &str = "svc.openyurt.io/discard";
const LISTEN_ANNOTATION: &str = "nodeport.openyurt.io/listen";

/// A filter's effect on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Changed,
    Hidden,
}

/// Whether [`apply`] should run. Most objects are ruled out without parsing them.
pub(super) fn may_match(
    filter: Filter,
    topology: &Topology,
    namespace: &str,
    name: &str,
    json: &[u8],
) -> bool {
    // Search only for the part of the key before the slash, because a JSON encoder may escape the slash.
    let mentions = |key: &str| memmem::find(json, key.split('/').next().unwrap_or(key).as_bytes()).is_some();
    match filter {
        Filter::ServiceTopology => {
            (topology.has_services_in(namespace) && topology.has_service_topology(json))
                || reported::mentions_any_node(json, topology.reported.keys())
        }
        Filter::MasterService | Filter::ForwardKubeSvcTraffic => (namespace, name) == KUBERNETES_SERVICE,
        Filter::DiscardCloudService => (namespace, name) == TUNNEL_SERVICE || mentions(DISCARD_ANNOTATION),
        Filter::InClusterConfig => (namespace, name) == KUBE_PROXY_CONFIG_MAP,
        Filter::NodePortIsolation => mentions(LISTEN_ANNOTATION),
        Filter::ServiceEnvUpdater => mentions("KUBERNETES_SERVICE_"),
    }
}

/// Runs a filter on an object for which [`may_match`] holds.
pub(super) fn apply(filter: Filter, node: &Node, topology: &Topology, object: &mut Value) -> Effect {
    let (changed, hidden) = match filter {
        Filter::ServiceTopology => (topology.apply(node, object), false),
        Filter::MasterService => (redirect_service(node, object), false),
        Filter::DiscardCloudService => (false, is_cloud_service(object)),
        Filter::InClusterConfig => (comment_out_kubeconfig(object), false),
        Filter::NodePortIsolation => (false, !pool_opens_node_ports(&node.pool, object)),
        Filter::ForwardKubeSvcTraffic => (redirect_slice(node, object), false),
        Filter::ServiceEnvUpdater => (redirect_environment(node, object), false),
    };
    match (hidden, changed) {
        (true, _) => Effect::Hidden,
        (false, true) => Effect::Changed,
        (false, false) => Effect::None,
    }
}

/// The elements of an array field; empty if the field is absent.
pub(super) fn elements<'a>(
    object: &'a mut Value,
    pointer: &str,
) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object
        .pointer_mut(pointer)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

fn set_https_port(object: &mut Value, ports: &str, number: u16) {
    for port in elements(object, ports).filter(|port| port["name"] == "https") {
        port["port"] = number.into();
    }
}

fn redirect_service(node: &Node, service: &mut Value) -> bool {
    let ip = node.proxy_ip(cluster_ip(service).as_slice());
    let Some(spec) = service.get_mut("spec").filter(|spec| spec.is_object()) else {
        return false;
    };
    spec["clusterIP"] = json!(ip);
    spec["clusterIPs"] = json!([ip]);
    set_https_port(spec, "/ports", node.proxy_port);
    true
}

fn redirect_slice(node: &Node, slice: &mut Value) -> bool {
    let mut ips = node.proxy_ips.iter();
    let Some(ip) = ips.find(|ip| slice["addressType"] == if ip.is_ipv4() { "IPv4" } else { "IPv6" }) else {
        return false;
    };
    slice["endpoints"] = json!([{"addresses": [ip], "conditions": {"ready": true}}]);
    set_https_port(slice, "/ports", node.proxy_port);
    true
}

fn redirect_environment(node: &Node, pod: &mut Value) -> bool {
    let mut changed = false;
    for containers in [
        "/spec/initContainers",
        "/spec/containers",
        "/spec/ephemeralContainers",
    ] {
        for variable in elements(pod, containers).flat_map(|container| elements(container, "/env")) {
            // The kubelet prefers `value` to `valueFrom`.
            variable["value"] = match variable["name"].as_str() {
                Some("KUBERNETES_SERVICE_HOST") => node.proxy_ip(&node.ips).to_string().into(),
                Some("KUBERNETES_SERVICE_PORT") => node.proxy_port.to_string().into(),
                _ => continue,
            };
            changed = true;
        }
    }
    changed
}

fn is_cloud_service(service: &Value) -> bool {
    let metadata = &service["metadata"];
    let (tunnel_namespace, tunnel_name) = TUNNEL_SERVICE;
    (metadata["namespace"] == tunnel_namespace && metadata["name"] == tunnel_name)
        || (service["spec"]["type"] == "LoadBalancer"
            && metadata["annotations"][DISCARD_ANNOTATION] == "true")
}

/// Whether the nodes of a pool open the Service's node ports.
fn pool_opens_node_ports(pool: &str, service: &Value) -> bool {
    let has_node_ports = matches!(
        service["spec"]["type"].as_str(),
        Some("NodePort" | "LoadBalancer")
    );
    let rule = service["metadata"]["annotations"][LISTEN_ANNOTATION].as_str();
    let Some(rule) = rule.filter(|_| has_node_ports && !pool.is_empty()) else {
        return true;
    };
    let first_mention = |name: &str| {
        let mut entries = rule.split(',').map(str::trim);
        entries.find(|entry| entry.strip_prefix('-').unwrap_or(entry) == name)
    };
    first_mention(pool)
        .or_else(|| first_mention("*"))
        .is_some_and(|entry| !entry.starts_with('-'))
}

fn comment_out_kubeconfig(config_map: &mut Value) -> bool {
    let Some(Value::String(config)) = config_map.pointer_mut("/data/config.conf") else {
        return false;
    };
    let lines = config.split_inclusive('\n').map(|line| {
        match line.trim_start_matches(' ').strip_prefix("kubeconfig:") {
            Some(path) if !path.contains(':') => line.replacen("kubeconfig", "#kubeconfig", 1),
            _ => line.to_owned(),
        }
    });
    let edited: String = lines.collect();
    let changed = edited != *config;
    *config = edited;
    changed
}
