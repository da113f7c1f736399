//! The addresses that this node's pods got while it was offline. The cloud writes the EndpointSlices, so until it
//! learns of them a Service would point at addresses that are gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use memchr::memmem;
use serde_json::{Value, json};

use super::rules::elements;

/// New addresses by namespace and pod UID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodAddresses(BTreeMap<String, BTreeMap<String, Vec<IpAddr>>>);

impl PodAddresses {
    /// Takes the strategic merge patch from the cloud's state of a pod to its state here, with `metadata.uid`. Returns
    /// whether endpoints now filter differently.
    pub fn set(&mut self, namespace: &str, patch: &Value) -> bool {
        let (status, uid) = (
            &patch["status"],
            patch["metadata"]["uid"].as_str().unwrap_or_default(),
        );
        let listed = status["podIPs"].as_array().into_iter().flatten();
        let added = listed.filter(|it| it["$patch"].is_null()).map(|it| &it["ip"]);
        let addresses = added
            .chain([&status["podIP"]])
            .filter_map(|ip| ip.as_str()?.parse().ok());
        let addresses: Vec<IpAddr> = addresses.filter(|_| !uid.is_empty()).collect();
        let pods = self.0.entry(namespace.to_owned()).or_default();
        let changed = if addresses.is_empty() {
            pods.remove(uid).is_some()
        } else {
            pods.insert(uid.to_owned(), addresses.clone()) != Some(addresses)
        };
        self.0.retain(|_, pods| !pods.is_empty());
        changed
    }

    /// Whether no pod has a new address.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an object of a namespace mentions one of the pods.
    pub(super) fn may_affect(&self, namespace: &str, json: &[u8]) -> bool {
        let mut uids = self.0.get(namespace).into_iter().flat_map(BTreeMap::keys);
        uids.any(|uid| memmem::find(json, uid.as_bytes()).is_some())
    }

    /// Replaces the pods' addresses in an EndpointSlice or Endpoints object. Returns whether there were any.
    pub(super) fn replace(&self, object: &mut Value) -> bool {
        let Some(pods) = object["metadata"]["namespace"]
            .as_str()
            .and_then(|it| self.0.get(it))
        else {
            return false;
        };
        let replace = |endpoint: &mut Value, pointer: &str| {
            let known = pods.get(endpoint["targetRef"]["uid"].as_str()?)?;
            let address = endpoint.pointer_mut(pointer)?;
            let old: IpAddr = address.as_str()?.parse().ok()?;
            let new = known.iter().find(|new| new.is_ipv4() == old.is_ipv4())?;
            (*new != old).then(|| *address = json!(new))
        };
        let mut changed = false;
        for endpoint in elements(object, "/endpoints") {
            changed |= replace(endpoint, "/addresses/0").is_some();
        }
        for list in ["/addresses", "/notReadyAddresses"] {
            for address in elements(object, "/subsets").flat_map(|subset| elements(subset, list)) {
                changed |= replace(address, "/ip").is_some();
            }
        }
        changed
    }
}
