//! The selectorless Services that route to active endpoints, and their Endpoints: the [internal](plan_internal)
//! Service for callers of the layer 7 proxy, and the [public](plan_public) load balancers for other regions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use edge_api::builtin::{ENDPOINTS, SERVICES};
use edge_api::gateway::{Endpoint, Gateway, ProxiedPorts};
use edge_api::raven::{
    ENABLE_PROXY, ENDPOINT_NODE_LABEL, EXPOSE_LOAD_BALANCER, EXTERNAL_IP_ANNOTATION, GATEWAY_LABEL,
    GATEWAY_TYPE_LABEL, INTERNAL_SERVICE, PROXY, PROXY_INSECURE_PORT, PROXY_PORT, PROXY_SECURE_PORT, TUNNEL,
    TUNNEL_PORT, is_enabled,
};
use machinery::json::items;
use machinery::meta;
use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::election::desired_endpoint_count;

/// The inputs for the Services, besides the Gateways.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The ConfigMap `raven-agent-config`, which has the ports that the agents listen on.
    pub agent_config: Option<&'a Value>,
    /// The stored Services: the internal one, or those with the Gateway's label.
    pub services: &'a [Arc<Value>],
    /// The stored Endpoints, selected in the same way.
    pub endpoints: &'a [Arc<Value>],
    pub namespace: &'a str,
}

impl Snapshot<'_> {
    /// The port of an address such as `:10262` in the agents' settings.
    fn listen_port(&self, key: &str, default: u16) -> u16 {
        let address = self.agent_config.and_then(|map| map["data"][key].as_str());
        let port = address.and_then(|address| address.trim().rsplit(':').next()?.parse().ok());
        port.filter(|port| *port > 0).unwrap_or(default)
    }
}

/// A desired Service and its Endpoints.
struct DesiredService<'a> {
    /// The Service, without its ports.
    service: Value,
    ports: Vec<Value>,
    /// Node names by InternalIP.
    addresses: BTreeMap<&'a str, &'a str>,
}

/// Plans the Service in front of the proxy servers, which exists while the proxy is enabled and a Gateway is exposed.
pub fn plan_internal(
    gateways: &[Arc<Gateway>],
    raven_config: Option<&Value>,
    snapshot: &Snapshot<'_>,
) -> Plan {
    let exposed: Vec<&Gateway> = gateways
        .iter()
        .map(|it| &**it)
        .filter(|it| it.is_exposed())
        .collect();
    if exposed.is_empty() || !is_enabled(raven_config, ENABLE_PROXY) {
        return plan_services(Vec::new(), snapshot);
    }
    let proxied = ProxiedPorts::of(exposed.iter().copied());
    let schemes = [
        (
            "http",
            proxied.http,
            snapshot.listen_port("proxy-internal-insecure-addr", PROXY_INSECURE_PORT),
        ),
        (
            "https",
            proxied.https,
            snapshot.listen_port("proxy-internal-secure-addr", PROXY_SECURE_PORT),
        ),
    ];
    let mut ports = Vec::new();
    for (scheme, numbers, target) in schemes {
        let port = |port| json!({"name": format!("{scheme}-{port}"), "protocol": "TCP", "port": port, "targetPort": target});
        ports.extend(numbers.into_iter().map(port));
    }
    ports.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    let addresses = exposed.iter().flat_map(|gateway| {
        gateway
            .active(PROXY)
            .filter_map(|it| private_ip_and_node(gateway, it))
    });
    let desired = DesiredService {
        service: json!({"metadata": {"name": INTERNAL_SERVICE, "labels": {"app": "raven"}}, "spec": {"type": "ClusterIP"}}),
        ports,
        addresses: addresses.collect(),
    };
    plan_services(vec![desired], snapshot)
}

/// Plans one LoadBalancer Service for each active endpoint, if the Gateway's `exposeType` is `LoadBalancer`. A deleted
/// Gateway gets none. After a failover, the existing Service is reassigned to the new endpoint, so that its address
/// does not change.
pub fn plan_public(gateway: Option<&Gateway>, snapshot: &Snapshot<'_>) -> Plan {
    let wants_load_balancer = |gateway: &&Gateway| {
        gateway
            .spec
            .as_ref()
            .is_some_and(|spec| spec.expose_type == EXPOSE_LOAD_BALANCER)
    };
    let Some(gateway) = gateway.filter(wants_load_balancer) else {
        return plan_services(Vec::new(), snapshot);
    };
    let mut desired = Vec::new();
    for (r#type, protocol, key, default) in [
        (PROXY, "TCP", "proxy-external-addr", PROXY_PORT),
        (TUNNEL, "UDP", "tunnel-bind-addr", TUNNEL_PORT),
    ] {
        let active = Vec::from_iter(gateway.active(r#type).cloned());
        let (assigned, spare) = assign_services(snapshot.services, r#type, &active);
        let missing_endpoints = desired_endpoint_count(gateway, r#type).saturating_sub(active.len());
        desired.extend(spare.into_iter().take(missing_endpoints).map(|service| DesiredService {
            service: json!({"metadata": {"name": meta::name(service), "labels": service["metadata"]["labels"]}}),
            ports: items(&service["spec"]["ports"]).cloned().collect(),
            addresses: BTreeMap::new(),
        }));
        for endpoint in &active {
            let name = assigned.get(&endpoint.node_name).map_or_else(
                || public_service_name(gateway.name(), endpoint, snapshot.services),
                |it| meta::name(it).to_owned(),
            );
            let labels = json!({GATEWAY_LABEL: gateway.name(), GATEWAY_TYPE_LABEL: r#type, ENDPOINT_NODE_LABEL: endpoint.node_name});
            let port = endpoint.port.filter(|port| (1..=65_535).contains(port));
            desired.push(DesiredService {
                service: json!({
                    "metadata": {"name": name, "labels": labels, "annotations": {"svc.openyurt.io/discard": "true"}},
                    "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"},
                }),
                ports: vec![json!({
                    "protocol": protocol, "port": port.unwrap_or(default.into()),
                    "targetPort": snapshot.listen_port(key, default),
                })],
                addresses: private_ip_and_node(gateway, endpoint).into_iter().collect(),
            });
        }
    }
    plan_services(desired, snapshot)
}

/// Whether a Service or Endpoints with a Gateway's label is one that [`plan_public`] manages.
pub fn is_public(object: &Value) -> bool {
    meta::label(object, GATEWAY_TYPE_LABEL).is_some() && meta::label(object, ENDPOINT_NODE_LABEL).is_some()
}

pub(super) fn load_balancer_address(service: &Value) -> Option<String> {
    let ingress = || items(&service["status"]["loadBalancer"]["ingress"]).find_map(|it| it["ip"].as_str());
    let address = meta::annotation(service, EXTERNAL_IP_ANNOTATION).or_else(ingress)?;
    Some(address.trim().to_owned())
}

/// Assigns the existing Services of one type to endpoints. An endpoint keeps the Service that it has, or else takes
/// over the Service of a former endpoint.
///
/// Returns the assigned Services by node name, and the Services that are left over.
pub(super) fn assign_services<'a>(
    services: &'a [Arc<Value>],
    r#type: &str,
    endpoints: &[Endpoint],
) -> (BTreeMap<String, &'a Value>, Vec<&'a Value>) {
    let mut unassigned = BTreeSet::from_iter(endpoints.iter().map(|it| it.node_name.clone()));
    let (mut assigned, mut spare) = (BTreeMap::new(), Vec::new());
    let public = services.iter().map(|it| &**it).filter(|it| is_public(it));
    for service in public.filter(|it| meta::label(it, GATEWAY_TYPE_LABEL) == Some(r#type)) {
        if let Some(node) = meta::label(service, ENDPOINT_NODE_LABEL).and_then(|node| unassigned.take(node)) {
            assigned.insert(node, service);
        } else if !meta::is_deleting(service) {
            spare.push(service);
        }
    }
    let mut spare = spare.into_iter();
    assigned.extend(unassigned.into_iter().zip(&mut spare));
    (assigned, spare.collect())
}

/// Derives a DNS label from the endpoint, so that a retry creates no second load balancer.
fn public_service_name(gateway: &str, endpoint: &Endpoint, services: &[Arc<Value>]) -> String {
    let mut digest = Sha256::digest(format!("{gateway}/{}", endpoint.node_name));
    let prefix = format!("x-raven-{}-svc-{}", endpoint.r#type, gateway.replace('.', "-"));
    loop {
        let suffix = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
        let name = format!("{prefix:.54}-{suffix:08x}");
        // Try another name if this one is in use. The endpoint's earlier Service may have been reassigned to another
        // endpoint.
        if services.iter().all(|it| meta::name(it) != name) {
            return name;
        }
        digest = Sha256::digest(digest);
    }
}

fn private_ip_and_node<'a>(gateway: &'a Gateway, endpoint: &Endpoint) -> Option<(&'a str, &'a str)> {
    let node = gateway
        .nodes()
        .iter()
        .find(|it| it.node_name == endpoint.node_name)?;
    node.private_ip.parse::<IpAddr>().ok()?;
    Some((&node.private_ip, &node.node_name))
}

fn plan_services(desired: Vec<DesiredService<'_>>, snapshot: &Snapshot<'_>) -> Plan {
    let mut plan = Plan::default();
    for (resource, stored) in [(&SERVICES, snapshot.services), (&ENDPOINTS, snapshot.endpoints)] {
        let is_desired = |name: &str| desired.iter().any(|it| meta::name(&it.service) == name);
        let surplus = stored
            .iter()
            .filter(|it| !is_desired(meta::name(it)) && !meta::is_deleting(it));
        plan.actions
            .extend(surplus.map(|it| Action::delete(resource, it)));
    }
    for mut desired in desired {
        desired.service["metadata"]["namespace"] = json!(snapshot.namespace);
        let [service, endpoints] = [snapshot.services, snapshot.endpoints].map(|stored| {
            let existing = stored
                .iter()
                .find(|it| meta::name(it) == meta::name(&desired.service));
            existing.map(|it| &**it)
        });
        plan.actions.extend(plan_service(&desired, service));
        plan.actions.extend(plan_endpoints(&desired, endpoints));
    }
    plan
}

fn plan_service(desired: &DesiredService<'_>, stored: Option<&Value>) -> Option<Action> {
    let mut object = desired.service.clone();
    // Keep the port fields that the API server assigned.
    let with_assigned = |port: &Value| {
        let mut old = stored.into_iter().flat_map(|it| items(&it["spec"]["ports"]));
        let old = old.find(|it| it["name"] == port["name"]);
        let mut merged = old.cloned().unwrap_or_default();
        merge_patch(&mut merged, port);
        merged
    };
    object["spec"]["ports"] = desired.ports.iter().map(with_assigned).collect();
    let Some(stored) = stored else {
        merge_patch(&mut object, &json!({"apiVersion": "v1", "kind": "Service"}));
        let resource = SERVICES;
        return Some(Action::Create { resource, object });
    };
    let mut patched = stored.clone();
    merge_patch(&mut patched, &object);
    object["metadata"]["resourceVersion"] = json!(meta::resource_version(stored));
    (patched != *stored).then(|| Action::patch(&SERVICES, stored, object))
}

fn plan_endpoints(desired: &DesiredService<'_>, stored: Option<&Value>) -> Option<Action> {
    let addresses = desired.addresses.iter();
    let addresses: Vec<Value> = addresses
        .map(|(ip, node)| json!({"ip": ip, "nodeName": node}))
        .collect();
    let port = |service_port: &Value| {
        let mut port = json!({"protocol": service_port["protocol"], "port": service_port["targetPort"]});
        merge_patch(&mut port, &json!({"name": service_port["name"]}));
        port
    };
    let ports: Vec<Value> = desired.ports.iter().map(port).collect();
    let subsets =
        Value::from_iter((!addresses.is_empty()).then(|| json!({"addresses": addresses, "ports": ports})));
    let Some(stored) = stored else {
        let mut metadata = desired.service["metadata"].clone();
        merge_patch(&mut metadata, &json!({"annotations": null}));
        return Some(Action::Create {
            resource: ENDPOINTS,
            object: json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets}),
        });
    };
    // The API server may reorder both lists.
    let entries = |subsets: &Value| -> BTreeSet<String> {
        let all = items(subsets).flat_map(|it| items(&it["addresses"]).chain(items(&it["ports"])));
        let fields = ["ip", "nodeName", "name", "protocol", "port"];
        all.map(|it| json!(fields.map(|field| &it[field])).to_string())
            .collect()
    };
    let metadata = json!({"labels": desired.service["metadata"]["labels"]});
    (entries(&stored["subsets"]) != entries(&subsets)).then(|| {
        Action::patch(
            &ENDPOINTS,
            stored,
            json!({"metadata": metadata, "subsets": subsets}),
        )
    })
}
