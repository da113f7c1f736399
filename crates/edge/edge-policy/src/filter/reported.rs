//! Applies nodes' reports about their own pods to endpoints. The cloud writes the EndpointSlices, so during an outage
//! they would point at addresses that are gone and at pods that are not ready.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use machinery::json::items;
use memchr::memmem;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::rules::elements;

/// All pods of one node, by UID.
pub type PodStates = BTreeMap<String, PodState>;
/// The pods of the nodes whose reports override the cloud's endpoints, by node name.
pub type PodsByNode = BTreeMap<String, Arc<PodStates>>;

/// A pod's state as its kubelet last reported it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodState {
    pub ips: Vec<IpAddr>,
    pub ready: bool,
}

impl PodState {
    /// Reads a Pod. The condition `Ready` is not used: the cloud sets it to `False` when the node becomes unreachable.
    pub fn of(pod: &Value) -> Self {
        let status = &pod["status"];
        let has_ended = matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"));
        let ips = items(&status["podIPs"]).filter_map(|pod_ip| pod_ip["ip"].as_str()?.parse().ok());
        let gates = items(&pod["spec"]["readinessGates"]).filter_map(|gate| gate["conditionType"].as_str());
        let is_condition_true = |name| {
            items(&status["conditions"])
                .any(|condition| condition["type"] == name && condition["status"] == "True")
        };
        Self {
            ips: ips.filter(|_| !has_ended).collect(),
            ready: gates.chain(["ContainersReady"]).all(is_condition_true),
        }
    }
}

/// Whether kube-apiserver accepts an address in an EndpointSlice.
pub(crate) fn is_endpoint_address(ip: IpAddr) -> bool {
    let is_link_local = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let ip = ip.to_canonical();
    !(is_link_local || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
}

/// Whether an object's JSON contains any of the node names.
pub(super) fn mentions_any_node<'a>(json: &[u8], mut nodes: impl Iterator<Item = &'a String>) -> bool {
    nodes.any(|node| memmem::find(json, format!("\"{node}\"").as_bytes()).is_some())
}

/// Overwrites the addresses and readiness in an EndpointSlice or Endpoints object with the reported values. Returns
/// whether the object changed. `publishes_not_ready` is the Service's `publishNotReadyAddresses`.
pub(super) fn apply(reported: &PodsByNode, publishes_not_ready: bool, object: &mut Value) -> bool {
    let mut changed = false;
    for endpoint in elements(object, "/endpoints") {
        let before = endpoint.clone();
        if let Some(serving) = apply_to_endpoint(reported, endpoint, "/addresses/0") {
            let is_terminating = endpoint["conditions"]["terminating"] == true;
            let ready = serving.is_some_and(|serving| publishes_not_ready || (serving && !is_terminating));
            let conditions = json!({"conditions": {"ready": ready, "serving": serving == Some(true)}});
            machinery::patch::merge_patch(endpoint, &conditions);
            changed |= *endpoint != before;
        }
    }
    for subset in elements(object, "/subsets").filter(|subset| subset.is_object()) {
        let (mut ready, mut not_ready) = (Vec::new(), Vec::new());
        for (list, was_ready) in [("addresses", true), ("notReadyAddresses", false)] {
            for mut address in items(&subset[list]).cloned() {
                let is_ready = apply_to_endpoint(reported, &mut address, "/ip")
                    .map_or(was_ready, |serving| {
                        serving.is_some_and(|serving| publishes_not_ready || serving)
                    });
                if is_ready { &mut ready } else { &mut not_ready }.push(address);
            }
        }
        for (list, addresses) in [("addresses", ready), ("notReadyAddresses", not_ready)] {
            if addresses != machinery::json::list(&subset[list]) {
                (subset[list], changed) = (addresses.into(), true);
            }
        }
    }
    changed
}

/// Sets an endpoint's address to the pod IP that the endpoint's own node has reported. `pointer` is the JSON pointer
/// of the address within the endpoint.
///
/// Returns `Some(Some(ready))` with the pod's readiness, or `Some(None)` if the report has no address for the pod.
/// Returns `None` if no report applies to the endpoint.
fn apply_to_endpoint(reported: &PodsByNode, endpoint: &mut Value, pointer: &str) -> Option<Option<bool>> {
    let pods = reported.get(endpoint["nodeName"].as_str()?)?;
    let target = &endpoint["targetRef"];
    let pod = pods.get(target["uid"].as_str().filter(|_| target["kind"] == "Pod")?);
    let address = endpoint.pointer_mut(pointer)?;
    let old: IpAddr = address.as_str()?.parse().ok()?;
    Some(pod.and_then(|pod| {
        let new = pod.ips.iter().find(|new| new.is_ipv4() == old.is_ipv4())?;
        if *new != old {
            *address = json!(new);
        }
        Some(pod.ready)
    }))
}
