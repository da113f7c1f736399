//! Extracts the part of an EndpointSlice that is shared with other clusters, and keeps copies in sync with it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use fleet_api::{kubernetes, labels};
use machinery::{address, meta};
use serde_json::{Map, Value, json};

use crate::action::Action;

/// The maximum number of addresses that a message lists.
const MAX_LISTED: usize = 5;
/// The maximum length of an untrusted address in a message.
const MAX_ADDRESS_LENGTH: usize = 45;
/// The labels that are removed from a copy if they are not desired.
const OPTIONAL_LABELS: [&str; 4] = [
    labels::EXPORT_DELIVERED,
    labels::SUBSCRIPTION_NAMESPACE,
    labels::CLUSTER_ID,
    labels::CLUSTER_NAME,
];

/// A slice's addresses and ports, without cluster-local fields such as nodes, pods and hints.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Content {
    /// `IPv4` or `IPv6`.
    pub(super) address_type: &'static str,
    /// Each endpoint has at least one address.
    pub(super) endpoints: Vec<Value>,
    /// The ports, with the API server's defaults applied.
    pub(super) ports: Vec<Value>,
}

impl Content {
    /// Clears `serving` too, because kube-proxy falls back to terminating endpoints that still serve.
    pub(super) fn mark_not_ready(&mut self) {
        for endpoint in &mut self.endpoints {
            endpoint["conditions"]["ready"] = json!(false);
            endpoint["conditions"]["serving"] = json!(false);
        }
    }
}

/// Reads a slice, or returns `None` if it holds names instead of IP addresses. Invalid and host-local addresses are
/// added to `omitted`.
pub(super) fn read(slice: &Value, omitted: &mut BTreeSet<String>) -> Option<Content> {
    let address_type = match slice["addressType"].as_str() {
        Some("IPv4") => Some("IPv4"),
        Some("IPv6") => Some("IPv6"),
        Some(_) | None => None,
    };
    let mut endpoints = Vec::new();
    for endpoint in items(slice, "endpoints") {
        let addresses = items(endpoint, "addresses").filter_map(Value::as_str);
        let (kept, rejected): (Vec<&str>, Vec<&str>) =
            addresses.partition(|address| address_type.is_some_and(|kind| is_reachable(address, kind)));
        omitted.extend(
            rejected
                .iter()
                .map(|address| super::truncate(address, MAX_ADDRESS_LENGTH).to_owned()),
        );
        if kept.is_empty() {
            continue;
        }
        let mut copy = json!({"addresses": kept, "conditions": {}});
        for condition in ["ready", "serving", "terminating"] {
            if let Some(value) = endpoint["conditions"][condition].as_bool() {
                copy["conditions"][condition] = json!(value);
            }
        }
        for field in ["hostname", "zone"] {
            if let Some(text) = endpoint[field].as_str().filter(|text| !text.is_empty()) {
                copy[field] = json!(text);
            }
        }
        endpoints.push(copy);
    }
    Some(Content {
        address_type: address_type?,
        endpoints,
        ports: items(slice, "ports").map(port).collect(),
    })
}

/// Returns a port with the API server's defaults applied and unknown fields removed.
pub(super) fn port(port: &Value) -> Value {
    let text = |field: &str| port[field].as_str().filter(|text| !text.is_empty());
    let mut copy = json!({
        "name": text("name").unwrap_or_default(), "protocol": text("protocol").unwrap_or("TCP"),
    });
    if let Some(number) = port["port"].as_i64() {
        copy["port"] = json!(number);
    }
    if let Some(protocol) = text("appProtocol") {
        copy["appProtocol"] = json!(protocol);
    }
    copy
}

/// Returns the items of a list that may be null or absent.
pub(super) fn items<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    object[field].as_array().into_iter().flatten()
}

/// Returns whether an address is of the given family and can refer to the same host in two clusters.
fn is_reachable(address: &str, address_type: &str) -> bool {
    match (address.parse::<IpAddr>(), address_type) {
        (Ok(address @ IpAddr::V4(_)), "IPv4") | (Ok(address @ IpAddr::V6(_)), "IPv6") => {
            address::is_routable(address)
        }
        (Ok(_) | Err(_), _) => false,
    }
}

/// Returns the message about omitted addresses, or `None` if there are none.
pub(super) fn omitted_message(omitted: &BTreeSet<String>) -> Option<String> {
    let listed: Vec<&str> = omitted.iter().take(MAX_LISTED).map(String::as_str).collect();
    let more = match omitted.len().saturating_sub(MAX_LISTED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!listed.is_empty()).then(|| {
        format!(
            "{}{more}: only IP addresses that are not loopback, link-local, multicast or unspecified are used",
            listed.join(", ")
        )
    })
}

/// The desired state of a copy.
#[derive(Debug)]
pub(super) struct DesiredSlice {
    pub(super) labels: Map<String, Value>,
    /// The owner references, or `None` to leave them unchanged.
    pub(super) owner: Option<Value>,
    pub(super) content: Content,
}

/// Returns the actions that make a namespace's copies match the desired ones, by name. Stale copies are deleted last.
pub(super) fn sync(
    namespace: &str,
    desired: &BTreeMap<String, DesiredSlice>,
    current: &[&Arc<Value>],
) -> Vec<Action> {
    let slices = &kubernetes::ENDPOINT_SLICES;
    let mut actions = Vec::new();
    let by_name = BTreeMap::from_iter(current.iter().map(|it| (meta::name(it), *it)));
    for (name, copy) in desired {
        match by_name.get(name.as_str()) {
            Some(current) if current["addressType"] == copy.content.address_type => {
                let patch = slice_patch(current, copy);
                actions.extend(patch.map(|patch| Action::patch(slices, current, patch)));
            }
            // `addressType` is immutable.
            Some(current) => {
                actions.push(Action::delete(slices, current));
                actions.push(create(namespace, name, copy));
            }
            None => actions.push(create(namespace, name, copy)),
        }
    }
    let stale = current
        .iter()
        .filter(|it| !desired.contains_key(meta::name(it)) && !meta::is_deleting(it));
    actions.extend(stale.map(|it| Action::delete(slices, it)));
    actions
}

fn create(namespace: &str, name: &str, copy: &DesiredSlice) -> Action {
    let slices = kubernetes::ENDPOINT_SLICES;
    let Content {
        address_type,
        endpoints,
        ports,
    } = &copy.content;
    let mut object = json!({
        "apiVersion": slices.api_version(), "kind": slices.kind,
        "metadata": {"name": name, "namespace": namespace, "labels": copy.labels},
        "addressType": address_type, "endpoints": endpoints, "ports": ports,
    });
    if let Some(owner) = &copy.owner {
        object["metadata"]["ownerReferences"] = owner.clone();
    }
    Action::Create {
        resource: slices,
        object,
    }
}

/// Returns the patch that brings a copy up to date.
fn slice_patch(current: &Value, copy: &DesiredSlice) -> Option<Value> {
    let mut patch = json!({});
    let lists = [
        ("endpoints", &copy.content.endpoints),
        ("ports", &copy.content.ports),
    ];
    for (field, desired) in lists {
        if !items(current, field).eq(desired) {
            patch[field] = json!(desired);
        }
    }
    with_metadata(current, &copy.labels, copy.owner.as_ref(), patch)
}

/// Adds the label and owner changes to a patch. Returns `None` if the result is empty.
pub(super) fn with_metadata(
    current: &Value,
    desired: &Map<String, Value>,
    owner: Option<&Value>,
    mut patch: Value,
) -> Option<Value> {
    let mut changed = crate::labels::missing(current, desired);
    for key in OPTIONAL_LABELS {
        if !desired.contains_key(key) && meta::label(current, key).is_some() {
            changed.insert(key.to_owned(), Value::Null);
        }
    }
    if !changed.is_empty() {
        patch["metadata"]["labels"] = json!(changed);
    }
    if let Some(owner) = owner
        && current["metadata"]["ownerReferences"] != *owner
    {
        patch["metadata"]["ownerReferences"] = owner.clone();
    }
    if patch == json!({}) {
        return None;
    }
    if !meta::resource_version(current).is_empty() {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(current));
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_routable_addresses() {
        for (kind, address, expected) in [
            ("IPv4", "10.0.0.1", true),
            ("IPv4", "203.0.113.7", true),
            ("IPv4", "127.0.0.1", false),
            ("IPv4", "127.8.8.8", false),
            ("IPv4", "0.0.0.0", false),
            ("IPv4", "169.254.169.254", false),
            ("IPv4", "224.0.0.1", false),
            ("IPv4", "255.255.255.255", false),
            ("IPv4", "fd00::1", false),
            ("IPv4", "010.0.0.1", false),
            ("IPv4", "localhost", false),
            ("IPv4", "", false),
            ("IPv6", "fd00::1", true),
            ("IPv6", "2001:db8::7", true),
            ("IPv6", "::1", false),
            ("IPv6", "::", false),
            ("IPv6", "fe80::1", false),
            ("IPv6", "fe80::1%eth0", false),
            ("IPv6", "ff02::1", false),
            ("IPv6", "::ffff:127.0.0.1", false),
            ("IPv6", "::ffff:10.0.0.1", false),
            ("IPv6", "10.0.0.1", false),
            ("FQDN", "example.org", false),
        ] {
            let slice = json!({"addressType": kind, "endpoints": [{"addresses": [address]}]});
            let mut omitted = BTreeSet::new();
            let endpoints = read(&slice, &mut omitted).map_or(0, |content| content.endpoints.len());
            assert_eq!(endpoints == 1, expected, "{kind} {address}");
            assert_eq!(omitted.is_empty(), expected, "{kind} {address}: omitted");
        }
    }

    #[test]
    fn strips_cluster_local_fields() {
        let slice = json!({"addressType": "IPv4", "ports": [{"port": 80}, {"name": "m", "protocol": "UDP", "port": 53, "appProtocol": "x", "y": 1}],
            "endpoints": [{
                "addresses": ["10.0.0.1", "127.0.0.1"], "conditions": {"ready": true, "terminating": false, "x": 1},
                "hostname": "web-0", "zone": "z", "nodeName": "n", "hints": {"forZones": []},
                "targetRef": {"kind": "Pod", "name": "web-0"},
            }, {"addresses": ["127.0.0.1"]}, {"addresses": null}]});
        let mut omitted = BTreeSet::new();
        let content = read(&slice, &mut omitted).unwrap();
        let expected = [
            json!({"addresses": ["10.0.0.1"], "conditions": {"ready": true, "terminating": false}, "hostname": "web-0", "zone": "z"}),
        ];
        assert_eq!(content.endpoints, expected);
        let expected = [
            json!({"name": "", "protocol": "TCP", "port": 80}),
            json!({"name": "m", "protocol": "UDP", "port": 53, "appProtocol": "x"}),
        ];
        assert_eq!(content.ports, expected);
        assert_eq!(omitted.into_iter().collect::<Vec<_>>(), ["127.0.0.1"]);
    }

    #[test]
    fn lists_the_first_omitted_addresses() {
        let message_for =
            |count: u32| omitted_message(&(0..count).map(|number| format!("127.0.0.{number}")).collect());
        assert_eq!(message_for(0), None);
        assert!(message_for(1).unwrap().starts_with("127.0.0.0: only"));
        assert!(message_for(7).unwrap().contains("127.0.0.4 and 2 more: "));
    }
}
