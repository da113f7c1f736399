//! Approves the certificate requests of the edge proxy and of Raven, if the requester is entitled to the subject and
//! the names in them. It never denies: a request that it does not approve is left to an administrator.

mod request;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use edge_api::builtin::CSRS;
use edge_api::keys::EDGE_WORKER_LABEL;
use edge_api::raven;
use jiff::Timestamp;
use machinery::json::items;
use machinery::reconcile::{Action, Plan, Target};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use request::CertificateRequest;

pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
pub const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

const NODE_USER_PREFIX: &str = "system:node:";
const NODES_GROUP: &str = "system:nodes";
const PROXY_GROUP: &str = "openyurt:yurthub";
const TENANT_GROUP_PREFIX: &str = "openyurt:tenant:";
/// The DNS names with which Pods reach the API server. The edge proxy serves these names too.
const API_SERVER_NAMES: [&str; 4] = [
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];
/// The edge proxy's default IPv6 address on its dummy interface. IPv4 ones are link-local.
const DUMMY_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 2, 1);

/// The cluster state that a request is checked against.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The Node of the [requester](requesting_node), with all its addresses.
    pub node: Option<&'a Value>,
    pub nodes: &'a [Arc<Value>],
    /// The Service `default/kubernetes`.
    pub api_service: Option<&'a Value>,
    /// All Gateways, for a request [from a Raven agent](agent_node).
    pub gateways: &'a [Value],
    /// The namespace of Raven's ServiceAccount.
    pub working_namespace: &'a str,
    pub now: Timestamp,
}

#[derive(Debug, Clone, Copy)]
enum CertificateKind {
    NodeClient,
    NodeServer,
    RavenClient,
    RavenServer,
}

/// Whether a CSR is neither approved nor denied, and names one of the two signers that this controller handles.
pub fn is_pending(csr: &Value) -> bool {
    let signer = &csr["spec"]["signerName"];
    (signer == CLIENT_SIGNER || signer == SERVING_SIGNER)
        && !items(&csr["status"]["conditions"])
            .any(|it| matches!(it["type"].as_str(), Some("Approved" | "Denied" | "Failed")))
}

/// Projects a CSR for the informer cache. One that is not pending keeps only its name.
pub fn project(csr: Value) -> Value {
    if is_pending(&csr) {
        crate::project::strip_managed_fields(csr)
    } else {
        json!({"metadata": {"name": meta::name(&csr)}})
    }
}

/// The name of the node that made a request, if a node did.
pub fn requesting_node(csr: &Value) -> Option<&str> {
    let name = csr["spec"]["username"].as_str()?.strip_prefix(NODE_USER_PREFIX);
    name.filter(|name| !name.is_empty() && is_in_group(csr, NODES_GROUP))
}

/// The node of the Pod that made a request as Raven's ServiceAccount. Kubernetes before 1.30 does not record it.
pub fn agent_node(csr: &Value) -> Option<&str> {
    let account = csr["spec"]["username"].as_str()?.rsplit(':').next();
    let node = csr["spec"]["extra"][raven::NODE_NAME_EXTRA][0].as_str();
    node.filter(|_| account == Some(raven::SERVICE_ACCOUNT))
}

/// Approves a request, or records the reason for not approving in an event. Ignores requests of other components.
pub fn plan(csr: &Value, snapshot: &Snapshot<'_>) -> Plan {
    let request = csr["spec"]["request"]
        .as_str()
        .filter(|_| is_pending(csr))
        .and_then(CertificateRequest::parse);
    let Some((kind, request)) = request.and_then(|request| Some((classify(csr, &request)?, request))) else {
        return Plan::default();
    };
    let (purpose, validation) = match kind {
        CertificateKind::NodeClient => (
            "the edge proxy's client certificate",
            check_node_client(csr, &request),
        ),
        CertificateKind::NodeServer => (
            "a node's serving certificate",
            check_node_server(csr, &request, snapshot),
        ),
        CertificateKind::RavenClient => ("Raven's client certificate", check_raven(csr, &request, snapshot)),
        CertificateKind::RavenServer => (
            "Raven's serving certificate",
            check_raven(csr, &request, snapshot),
        ),
    };
    if let Err(problem) = validation {
        let note = format!("not approved as {purpose}: {problem}");
        return Plan::from_iter([Action::warning(csr, "NotAutoApproved", note)]);
    }
    let approved = json!({
        "type": "Approved", "status": "True", "reason": "AutoApproved", "message": format!("Approved as {purpose}."),
        "lastUpdateTime": conditions::time(snapshot.now),
    });
    let merged: Vec<&Value> = items(&csr["status"]["conditions"]).chain([&approved]).collect();
    Plan::from_iter([Action::Patch {
        resource: CSRS,
        target: Target::from_object(csr),
        subresource: Some("approval"),
        patch: json!({"metadata": {"resourceVersion": meta::resource_version(csr)}, "status": {"conditions": merged}}),
    }])
}

fn classify(csr: &Value, request: &CertificateRequest) -> Option<CertificateKind> {
    let is_client = csr["spec"]["signerName"] == CLIENT_SIGNER;
    // Only RSA keys need key encipherment.
    let mut usages: Vec<&str> = items(&csr["spec"]["usages"]).filter_map(Value::as_str).collect();
    usages.retain(|usage| *usage != "key encipherment");
    usages.sort_unstable_by_key(|usage| *usage != "digital signature");
    if usages
        != [
            "digital signature",
            if is_client { "client auth" } else { "server auth" },
        ]
    {
        return None;
    }
    let (name, groups) = (request.common_name.as_str(), &request.organizations);
    let is_node = name
        .strip_prefix(NODE_USER_PREFIX)
        .is_some_and(|node| !node.is_empty());
    let is_proxy_group =
        |it: &String| it == NODES_GROUP || it == PROXY_GROUP || it.starts_with(TENANT_GROUP_PREFIX);
    if is_client && is_node {
        (groups.len() >= 2 && groups.iter().all(is_proxy_group)).then_some(CertificateKind::NodeClient)
    } else if is_client {
        let is_raven = [raven::PROXY_USER, raven::AGENT_USER].contains(&name);
        (is_raven && *groups == [raven::USER_GROUP]).then_some(CertificateKind::RavenClient)
    } else {
        let has_names = !request.dns_names.is_empty() || !request.addresses.is_empty();
        let kind = if name == raven::SERVER_USER {
            CertificateKind::RavenServer
        } else {
            CertificateKind::NodeServer
        };
        (is_node && has_names && *groups == [NODES_GROUP]).then_some(kind)
    }
}

fn is_in_group(csr: &Value, group: &str) -> bool {
    items(&csr["spec"]["groups"]).any(|it| it == group)
}

/// Returns the node named in the CSR's subject, if that node is the requester.
fn subject_node<'a>(csr: &'a Value, request: &CertificateRequest) -> Result<&'a str, String> {
    let user = &csr["spec"]["username"];
    let node = requesting_node(csr).filter(|_| *user == request.common_name);
    node.ok_or_else(|| format!("the requester {user} is not the node {:?}", request.common_name))
}

fn check_node_client(csr: &Value, request: &CertificateRequest) -> Result<(), String> {
    if !request.dns_names.is_empty() || !request.addresses.is_empty() {
        return Err("it has subject alternative names".to_owned());
    }
    // A bootstrap token may act for any node, as it does for kubelets.
    if is_in_group(csr, "system:bootstrappers") {
        return Ok(());
    }
    subject_node(csr, request)?;
    let mut tenants = request
        .organizations
        .iter()
        .filter(|it| it.starts_with(TENANT_GROUP_PREFIX));
    let missing_group = tenants.find(|tenant| !is_in_group(csr, tenant));
    missing_group.map_or(Ok(()), |tenant| {
        Err(format!("the requester is not in the group {tenant:?}"))
    })
}

fn check_node_server(
    csr: &Value,
    request: &CertificateRequest,
    snapshot: &Snapshot<'_>,
) -> Result<(), String> {
    let name = subject_node(csr, request)?;
    let node_addresses: Vec<&str> = snapshot.node.into_iter().flat_map(addresses_of).collect();
    let mut allowed = node_addresses.clone();
    allowed.extend(API_SERVER_NAMES.into_iter().chain([name, "localhost"]));
    if let Some(dns) = request
        .dns_names
        .iter()
        .find(|dns| !allowed.iter().any(|it| it.eq_ignore_ascii_case(dns)))
    {
        return Err(format!("{dns:?} is not a name of Node {name:?}"));
    }
    let is_known = |ip: &IpAddr| {
        is_node_local(*ip)
            || has_ip(
                node_addresses.iter().copied().chain(api_service_ips(snapshot)),
                *ip,
            )
    };
    // A Node without addresses may claim one unknown address of each IP family. Its kubelet is behind the proxy, and
    // cannot register until the proxy has this certificate. The address must not belong to a cloud node. It may belong
    // to another edge node, because sites reuse private ranges.
    let mut claimed_families = BTreeSet::new();
    for ip in request.addresses.iter().filter(|ip| !is_known(ip)) {
        if !node_addresses.is_empty() || !claimed_families.insert(ip.is_ipv4()) {
            return Err(format!("{ip} is not in status.addresses of Node {name:?}"));
        }
        let mut cloud_nodes = snapshot
            .nodes
            .iter()
            .filter(|it| meta::label(it, EDGE_WORKER_LABEL) != Some("true"));
        if let Some(other) = cloud_nodes.find(|it| has_ip(addresses_of(it), *ip)) {
            return Err(format!("{ip} is the address of Node {:?}", meta::name(other)));
        }
    }
    Ok(())
}

/// Checks a request from Raven. Any DNS name or address is allowed unless it could impersonate the API server. A
/// stricter check is impossible, because no Node lists a gateway's public addresses.
fn check_raven(csr: &Value, request: &CertificateRequest, snapshot: &Snapshot<'_>) -> Result<(), String> {
    let (user, raven) = (
        &csr["spec"]["username"],
        format!(
            "system:serviceaccount:{}:{}",
            snapshot.working_namespace,
            raven::SERVICE_ACCOUNT
        ),
    );
    if *user != raven {
        return Err(format!("the requester {user} is not {raven:?}"));
    }
    if let Some(node) = agent_node(csr) {
        check_raven_node(node, request, snapshot)?;
    }
    let reserved =
        |dns: &&String| dns.contains('*') || API_SERVER_NAMES.iter().any(|it| it.eq_ignore_ascii_case(dns));
    let address = request
        .addresses
        .iter()
        .find(|ip| has_ip(api_service_ips(snapshot), **ip));
    let reserved_name = request
        .dns_names
        .iter()
        .find(reserved)
        .cloned()
        .or(address.map(IpAddr::to_string));
    reserved_name.map_or(Ok(()), |name| {
        Err(format!("{name:?} could be used to impersonate the API server"))
    })
}

/// Checks that a Raven agent's node is entitled to the requested certificate. The agent certificate may name only that
/// node. Any other certificate, such as the client certificate for kubelets, is approved only for a proxy server.
fn check_raven_node(node: &str, request: &CertificateRequest, snapshot: &Snapshot<'_>) -> Result<(), String> {
    if request.common_name == raven::AGENT_USER {
        let other = request.dns_names.iter().find(|name| *name != node);
        return other.map_or(Ok(()), |name| {
            Err(format!("the agent on Node {node:?} requests the name {name:?}"))
        });
    }
    let mut gateways = snapshot.gateways.iter().filter_map(crate::gateway::parse_gateway);
    if gateways.any(|it| it.is_exposed() && it.candidates(raven::PROXY).any(|it| it.node_name == node)) {
        return Ok(());
    }
    Err(format!(
        "Node {node:?} is not a proxy endpoint of an exposed Gateway"
    ))
}

fn addresses_of(node: &Value) -> impl Iterator<Item = &str> {
    items(&node["status"]["addresses"]).filter_map(|entry| entry["address"].as_str())
}

fn api_service_ips<'a>(snapshot: &Snapshot<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let specs = snapshot.api_service.into_iter().map(|service| &service["spec"]);
    specs
        .flat_map(|spec| items(&spec["clusterIPs"]).chain([&spec["clusterIP"]]))
        .filter_map(Value::as_str)
}

fn has_ip<'a>(mut texts: impl Iterator<Item = &'a str>, ip: IpAddr) -> bool {
    texts.any(|text| text.parse() == Ok(ip))
}

/// Returns whether an address is local to the node that dials it.
fn is_node_local(ip: IpAddr) -> bool {
    ip.is_loopback()
        || ip.is_unspecified()
        || ip == DUMMY_IPV6
        || matches!(ip, IpAddr::V4(v4) if v4.is_link_local())
}
