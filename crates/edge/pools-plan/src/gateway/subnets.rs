//! Finds a node's subnets, and detects overlaps between the subnets of two Gateways.

use std::collections::BTreeMap;
use std::sync::Arc;

use edge_api::gateway::Gateway;
use edge_api::raven::GATEWAY_LABEL;
use ipnet::IpNet;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::node;

/// Calico's BlockAffinities, which record the CIDR blocks allocated to each node.
pub const BLOCK_AFFINITIES: ApiResource =
    ApiResource::cluster("crd.projectcalico.org", "v1", "blockaffinities", "BlockAffinity");

/// Projects a Gateway's Node for the informer cache. It leaves out heartbeats, so equal projections need no reconcile.
pub fn project_gateway_node(node: Value) -> Value {
    let spec = &node["spec"];
    let cidrs: Vec<&Value> = match spec["podCIDRs"].as_array().filter(|all| !all.is_empty()) {
        Some(all) => all.iter().collect(),
        None => Vec::from_iter(spec.get("podCIDR")),
    };
    let mut annotations = meta::annotations(&node).into_iter().flatten();
    json!({
        "metadata": {"name": meta::name(&node)},
        "gateway": meta::label(&node, GATEWAY_LABEL),
        "ready": node::is_ready(&node) && !meta::is_deleting(&node),
        "address": node::internal_ip(&node),
        "podCIDRs": cidrs,
        "calico": annotations.any(|(key, _)| key.contains("projectcalico.org")),
    })
}

/// The confirmed blocks, by node name.
pub(super) fn blocks_by_node(affinities: &[Arc<Value>]) -> BTreeMap<&str, Vec<&str>> {
    let mut blocks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for spec in affinities.iter().map(|affinity| &affinity["spec"]) {
        if let (Some(node), Some(cidr)) = (spec["node"].as_str(), spec["cidr"].as_str())
            && spec["state"] == "confirmed"
        {
            blocks.entry(node).or_default().push(cidr);
        }
    }
    blocks
}

/// The subnets in the status of a Gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewaySubnets {
    pub gateway: String,
    /// The well-formed subnets.
    pub networks: Vec<IpNet>,
}

impl GatewaySubnets {
    /// Reads the subnets from `status.nodes`.
    pub fn of(gateway: &Value) -> Self {
        let all = Gateway::view(gateway)
            .status()
            .nodes()
            .iter()
            .flat_map(|node| node.subnets());
        Self {
            gateway: meta::name(gateway).to_owned(),
            networks: all.filter_map(|cidr| cidr.parse().ok()).collect(),
        }
    }

    /// Returns the first pair of overlapping subnets of two Gateways.
    pub fn overlap(&self, other: &Self) -> Option<(IpNet, IpNet)> {
        if self.gateway == other.gateway {
            return None;
        }
        self.networks.iter().find_map(|own| {
            let mut other_networks = other.networks.iter();
            let overlapping = other_networks.find(|it| own.contains(*it) || it.contains(own))?;
            Some((*own, *overlapping))
        })
    }
}
