//! The status of a Gateway: its nodes with their subnets, its active endpoints, and its conditions.
//!
//! The election is sticky: an active endpoint stays elected while it is a candidate and its node is ready, unless its
//! agent is down and another candidate's agent is running.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use edge_api::gateway::{AgentReport, Endpoint, Gateway, NodeInfo, SpecView};
use edge_api::raven::{
    AGENT_DOWN_REASON, ENABLE_PROXY, ENABLE_TUNNEL, EXPOSE_LOAD_BALANCER, EXTRA_CIDRS_ANNOTATION,
    GATEWAY_LABEL, GATEWAYS, PROXY, PROXY_ELECTED_CONDITION, PUBLIC_KEY, SWITCHES_CONFIG_MAP, TUNNEL,
    TUNNEL_ELECTED_CONDITION, VALID_CONDITION, is_enabled,
};
use edge_api::view::unsigned;
use ipnet::IpNet;
use jiff::Timestamp;
use machinery::json::items;
use machinery::reconcile::{Action, Plan};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::liveness::{AgentMonitor, Liveness};
use super::services::{assign_services, load_balancer_address};
use super::subnets::{GatewaySubnets, blocks_by_node};

/// The maximum number of problems listed in the `Valid` condition.
const MAX_LISTED_PROBLEMS: usize = 10;
pub(crate) const DISABLED_REASON: &str = "Disabled";

/// The inputs for a Gateway's status.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The Nodes with the Gateway's label, [projected](super::subnets::project_gateway_node) and sorted by name.
    pub members: &'a [Arc<Value>],
    /// The liveness of the nodes' agents.
    pub agents: &'a AgentMonitor,
    /// The ConfigMap `raven-cfg`.
    pub raven_config: Option<&'a Value>,
    /// The Gateway's Services of type LoadBalancer.
    pub services: &'a [Arc<Value>],
    /// Calico's BlockAffinities, if they are known.
    pub blocks: Option<&'a [Arc<Value>]>,
    /// The subnets of all Gateways.
    pub subnets: &'a [Arc<GatewaySubnets>],
    pub now: Timestamp,
}

/// An endpoint type, tunnel or proxy, with the settings of its election.
struct EndpointType {
    r#type: &'static str,
    /// The key in `raven-cfg` that enables this type.
    enable_key: &'static str,
    condition_type: &'static str,
    config_field: &'static str,
    replicas: fn(SpecView<'_>) -> i64,
}

const ENDPOINT_TYPES: [EndpointType; 2] = [
    EndpointType {
        r#type: PROXY,
        enable_key: ENABLE_PROXY,
        condition_type: PROXY_ELECTED_CONDITION,
        config_field: "proxyConfig",
        replicas: |spec| spec.proxy_config().replicas(),
    },
    EndpointType {
        r#type: TUNNEL,
        enable_key: ENABLE_TUNNEL,
        condition_type: TUNNEL_ELECTED_CONDITION,
        config_field: "tunnelConfig",
        replicas: |spec| spec.tunnel_config().replicas(),
    },
];

/// A condition's reason and message: `Ok` if it is true, `Err` if it is false.
type ConditionResult = Result<(&'static str, String), (&'static str, String)>;

/// The reasons and messages that make the `Valid` condition false.
type Problems = Vec<(&'static str, String)>;

/// Updates the status, and records an event for each endpoint that is elected or lost.
pub fn plan(object: &Value, snapshot: &Snapshot<'_>) -> Plan {
    let Some(gateway) = super::parse_gateway(object).filter(|_| !meta::is_deleting(object)) else {
        return Plan::default();
    };
    let stored = gateway.status.clone().unwrap_or_default();
    let (mut active, mut problems) = (Vec::new(), Problems::new());
    let spec = Gateway::view(object).spec();
    let stored_conditions = Gateway::view(object).status().conditions().as_slice();
    let mut conditions = stored_conditions.to_vec();
    let mut set_condition = |r#type: &str, result: ConditionResult| {
        let status = if result.is_ok() { "True" } else { "False" };
        let (Ok((reason, message)) | Err((reason, message))) = result;
        let condition = json!({
            "type": r#type, "status": status, "reason": reason, "message": message,
            "observedGeneration": meta::generation(object), "lastTransitionTime": conditions::time(snapshot.now),
        });
        conditions = conditions::merge(&conditions, condition);
    };
    for endpoint_type in &ENDPOINT_TYPES {
        let replicas = unsigned((endpoint_type.replicas)(spec)).unwrap_or(0);
        let (elected, result) = elect(&gateway, endpoint_type, replicas, snapshot);
        set_condition(endpoint_type.condition_type, result);
        let (services, _) = assign_services(snapshot.services, endpoint_type.r#type, &elected);
        for mut endpoint in elected {
            if spec.expose_type() == EXPOSE_LOAD_BALANCER && endpoint.public_ip.is_empty() {
                let service = services.get(&endpoint.node_name).copied();
                endpoint.public_ip = service.and_then(load_balancer_address).unwrap_or_default();
            }
            if let Some(report) = stored.agents.get(&endpoint.node_name) {
                merge_agent_report(&mut endpoint, report);
            }
            drop_malformed_fields(&mut endpoint, &mut problems);
            endpoint
                .config
                .insert(endpoint_type.enable_key.to_owned(), "true".to_owned());
            active.push(endpoint);
        }
    }
    active.sort_by(|a, b| a.node_name.cmp(&b.node_name));
    let nodes = node_infos(object, &gateway, &active, snapshot, &mut problems);
    set_condition(
        VALID_CONDITION,
        valid_condition(&gateway, &nodes, snapshot, problems),
    );

    let is_candidate = |node: &String| gateway.candidates(TUNNEL).any(|it| it.node_name == *node);
    let obsolete = stored.agents.keys().filter(|node| !is_candidate(node));
    let obsolete: BTreeMap<&String, Value> = obsolete.map(|node| (node, Value::Null)).collect();
    if nodes == stored.nodes
        && active == stored.active_endpoints
        && conditions == stored_conditions
        && obsolete.is_empty()
    {
        return Plan::default();
    }
    let mut status = json!({"nodes": nodes, "activeEndpoints": active, "conditions": conditions});
    if !obsolete.is_empty() {
        status["agents"] = json!(obsolete);
    }
    let mut plan = Plan::from_iter([Action::patch_status(&GATEWAYS, object, status)]);
    plan.actions
        .extend(election_events(object, &stored.active_endpoints, &active));
    plan
}

/// Returns how many endpoints of a type are elected when all candidates are ready.
pub(super) fn desired_endpoint_count(gateway: &Gateway, r#type: &str) -> usize {
    let Some(endpoint_type) = ENDPOINT_TYPES.iter().find(|it| it.r#type == r#type) else {
        return 0;
    };
    let mut conditions = gateway.status.iter().flat_map(|status| &status.conditions);
    if conditions.any(|it| it.r#type == endpoint_type.condition_type && it.reason == DISABLED_REASON) {
        return 0;
    }
    let replicas = (endpoint_type.replicas)(Gateway::view(&json!(gateway)).spec());
    gateway
        .candidates(r#type)
        .take(unsigned(replicas).unwrap_or(0))
        .count()
}

fn elect(
    gateway: &Gateway,
    endpoint_type: &EndpointType,
    replicas: usize,
    snapshot: &Snapshot<'_>,
) -> (Vec<Endpoint>, ConditionResult) {
    let r#type = endpoint_type.r#type;
    let no_election = |reason, message| (Vec::new(), Err((reason, message)));
    if !is_enabled(snapshot.raven_config, endpoint_type.enable_key) {
        let message = format!(
            "{} is not \"true\" in ConfigMap {SWITCHES_CONFIG_MAP}",
            endpoint_type.enable_key
        );
        return no_election(DISABLED_REASON, message);
    }
    if replicas == 0 {
        return no_election(
            DISABLED_REASON,
            format!("spec.{}.Replicas is 0", endpoint_type.config_field),
        );
    }
    let (mut eligible, mut rejections, mut candidate_names) = (Vec::new(), Vec::new(), BTreeSet::new());
    for candidate in gateway
        .candidates(r#type)
        .filter(|it| candidate_names.insert(it.node_name.clone()))
    {
        let name = &candidate.node_name;
        match snapshot.members.iter().find(|node| meta::name(node) == name) {
            None => rejections.push(format!(
                "Node {name:?} does not exist, or lacks the label {GATEWAY_LABEL}={}",
                gateway.name()
            )),
            Some(node) if node["ready"] != true => rejections.push(format!("Node {name:?} is not ready")),
            Some(_) => eligible.push(candidate.clone()),
        }
    }
    if candidate_names.is_empty() {
        rejections.push(format!("spec.endpoints has no endpoint of type {type}"));
    }
    if eligible.is_empty() {
        return no_election("NoCandidate", rejections.join("; "));
    }
    let liveness = |endpoint: &Endpoint| snapshot.agents.liveness(&endpoint.node_name);
    // Rank the candidates; the lowest rank is elected first.
    eligible.sort_by_key(|candidate| {
        let is_active = gateway
            .active(r#type)
            .any(|it| it.node_name == candidate.node_name);
        match (is_active, liveness(candidate)) {
            (true, Liveness::Alive | Liveness::Late | Liveness::Unknown) => 0,
            (false, Liveness::Alive) => 1,
            (false, Liveness::Unknown) => 2,
            // An active endpoint that is down still ranks above standbys that are late or down. If they have all
            // stopped renewing, the region has probably lost the API server and would not see a failover.
            (true, Liveness::Down) => 3,
            (false, Liveness::Late) => 4,
            (false, Liveness::Down) => 5,
        }
    });
    eligible.truncate(if r#type == TUNNEL { 1 } else { replicas });
    let names: BTreeSet<&str> = eligible.iter().map(|it| it.node_name.as_str()).collect();
    let message = format!("active on {}", Vec::from_iter(names).join(", "));
    if eligible.iter().all(|it| liveness(it) == Liveness::Down) {
        let message = format!(
            "{message}, where the agent has stopped renewing its Lease; no other candidate has a live agent"
        );
        return (eligible, Err((AGENT_DOWN_REASON, message)));
    }
    (eligible, Ok(("Elected", message)))
}

/// Merges an agent's report into an endpoint. The reported public key overrides the spec. The other reported values
/// only fill in fields that the spec leaves empty.
fn merge_agent_report(endpoint: &mut Endpoint, report: &AgentReport) {
    if endpoint.public_ip.is_empty() {
        endpoint.public_ip.clone_from(&report.public_ip);
    }
    if endpoint.r#type != TUNNEL {
        return;
    }
    if endpoint.nat_type.is_empty() {
        endpoint.nat_type.clone_from(&report.nat_type);
    }
    endpoint.public_port = endpoint
        .public_port
        .filter(|port| *port != 0)
        .or(report.public_port);
    if !report.public_key.is_empty() {
        endpoint
            .config
            .insert(PUBLIC_KEY.to_owned(), report.public_key.clone());
    }
}

fn drop_malformed_fields(endpoint: &mut Endpoint, problems: &mut Problems) {
    let name = &endpoint.node_name;
    if !endpoint.public_ip.is_empty() && endpoint.public_ip.parse::<IpAddr>().is_err() {
        let address = std::mem::take(&mut endpoint.public_ip);
        let message = format!("publicIP {address:?} of endpoint {name:?} is not an IP address");
        problems.push(("MalformedAddress", message));
    }
    let is_key = |text: &String| STANDARD.decode(text.trim()).is_ok_and(|bytes| bytes.len() == 32);
    if endpoint.config.get(PUBLIC_KEY).is_some_and(|key| !is_key(key)) {
        endpoint.config.remove(PUBLIC_KEY);
        // Omit the value, which may be a private key that was pasted by mistake.
        let message = format!("the public key of endpoint {name:?} is not 32 bytes in base64");
        problems.push(("MalformedKey", message));
    }
}

fn node_infos(
    object: &Value,
    gateway: &Gateway,
    active: &[Endpoint],
    snapshot: &Snapshot<'_>,
    problems: &mut Problems,
) -> Vec<NodeInfo> {
    let mut parse = |cidr: &str, source: &str| {
        let parsed = cidr.parse::<IpNet>().map(|network| network.trunc().to_string());
        if parsed.is_err() {
            problems.push(("MalformedSubnet", format!("{cidr:?} in {source} is not a CIDR")));
        }
        parsed.ok()
    };
    let extra_cidrs = meta::annotation(object, EXTRA_CIDRS_ANNOTATION).unwrap_or_default();
    let extra_cidrs = extra_cidrs
        .split(',')
        .map(str::trim)
        .filter(|cidr| !cidr.is_empty());
    let source = format!("the annotation {EXTRA_CIDRS_ANNOTATION}");
    let extra_cidrs: Vec<String> = extra_cidrs.filter_map(|cidr| parse(cidr, &source)).collect();
    let blocks = snapshot.blocks.map(blocks_by_node);
    let node_info = |node: &Arc<Value>| {
        let name = meta::name(node);
        let calico_blocks: Vec<&str> = match &blocks {
            _ if node["calico"] != true => Vec::new(),
            Some(blocks) => blocks.get(name).cloned().unwrap_or_default(),
            // Keep the stored subnets until Calico's blocks have been listed, so that a restart of the controller does
            // not change any routes.
            None => {
                let stored = gateway.nodes().iter().filter(|it| it.node_name == name);
                let stored = stored
                    .flat_map(|it| &it.subnets)
                    .filter(|it| !extra_cidrs.contains(it));
                stored.map(String::as_str).collect()
            }
        };
        let cidrs = if calico_blocks.is_empty() {
            items(&node["podCIDRs"]).filter_map(Value::as_str).collect()
        } else {
            calico_blocks
        };
        let source = format!("the subnets of Node {name:?}");
        let cidrs = cidrs.into_iter().filter(|cidr| !cidr.is_empty());
        let mut subnets: Vec<String> = cidrs.filter_map(|cidr| parse(cidr, &source)).collect();
        if active
            .iter()
            .any(|it| it.r#type == TUNNEL && it.node_name == name)
        {
            subnets.extend(extra_cidrs.iter().cloned());
        }
        NodeInfo {
            node_name: name.to_owned(),
            private_ip: node["address"].as_str().unwrap_or_default().to_owned(),
            subnets,
        }
    };
    snapshot.members.iter().map(node_info).collect()
}

fn valid_condition(
    gateway: &Gateway,
    nodes: &[NodeInfo],
    snapshot: &Snapshot<'_>,
    mut problems: Problems,
) -> ConditionResult {
    let cidrs = nodes.iter().flat_map(|node| &node.subnets);
    let own = GatewaySubnets {
        gateway: gateway.name().to_owned(),
        networks: cidrs.filter_map(|cidr| cidr.parse().ok()).collect(),
    };
    for other in snapshot.subnets {
        if let Some((own_subnet, other_subnet)) = own.overlap(other) {
            let message = format!(
                "{own_subnet} overlaps {other_subnet} of Gateway {:?}",
                other.gateway
            );
            problems.push(("OverlappingSubnets", message));
        }
    }
    let unsupported = nodes
        .iter()
        .find(|node| node.is_ipv6())
        .and_then(NodeInfo::ipv6_notice);
    problems.extend(unsupported.map(|message| ("IPv6NotSupported", message)));
    let Some((reason, _)) = problems.first() else {
        return Ok(match nodes.iter().find_map(NodeInfo::ipv6_notice) {
            Some(message) => ("IPv4Only", message),
            None => ("Valid", "subnets, addresses and keys are well formed".to_owned()),
        });
    };
    let shown = problems.iter().take(MAX_LISTED_PROBLEMS);
    let mut messages: Vec<String> = shown.map(|(_, message)| message.clone()).collect();
    if problems.len() > MAX_LISTED_PROBLEMS {
        messages.push(format!("and {} more", problems.len() - MAX_LISTED_PROBLEMS));
    }
    Err((reason, messages.join("; ")))
}

fn election_events(gateway: &Value, before: &[Endpoint], after: &[Endpoint]) -> Vec<Action> {
    let [before, after] =
        [before, after].map(|all| BTreeSet::from_iter(all.iter().map(|it| (&it.node_name, &it.r#type))));
    let lost = before.difference(&after).map(|(node, endpoint_type)| {
        let note = format!("Node {node:?} is no longer a {endpoint_type} endpoint");
        Action::warning(gateway, "ActiveEndpointLost", note)
    });
    let elected = after.difference(&before).map(|(node, endpoint_type)| {
        let note = format!("Node {node:?} is now a {endpoint_type} endpoint");
        Action::normal(gateway, "ActiveEndpointElected", note)
    });
    lost.chain(elected).collect()
}
