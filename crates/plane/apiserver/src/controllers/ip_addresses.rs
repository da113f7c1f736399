//! Mirrors each cluster IP as an IPAddress that names its Service. Allocation does not depend on these.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use builtin_kinds::formats::parse_ip;
use clock::MutexExt as _;
use machinery::ApiError;
use serde_json::json;
use storage_api::{Key, Object, ObjectSource};

use super::loopback::{Loopback, delete_options};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::allocator::{IP_ADDRESSES, MANAGED_BY_ALLOCATOR, MANAGED_BY_LABEL, SERVICES, mirrors_service};
use crate::error;
use crate::server::ApiServer;
use crate::stored::parse;

const COLLECTION: &str = "/apis/networking.k8s.io/v1/ipaddresses";

pub(super) struct IpAddressController {
    source: Arc<dyn ObjectSource>,
    api: Loopback,
    /// The mirrored address of each Service, kept for cleanup after the Service releases it.
    mirrored: Mutex<BTreeMap<Key, IpAddr>>,
}

fn cluster_ip(service: &Object) -> Option<IpAddr> {
    parse_ip(service.metadata.field("spec.clusterIP")?)
}

/// The Service that an IPAddress mirrors.
fn parent_service(address: &Object) -> Option<Key> {
    let address = mirrors_service(address).then(|| parse(address))?;
    let parent = &address["spec"]["parentRef"];
    let (namespace, name) = (parent["namespace"].as_str()?, parent["name"].as_str()?);
    Some(Key::new(&SERVICES.into(), namespace, name))
}

impl IpAddressController {
    pub(super) fn new(server: &ApiServer, api: Loopback) -> Self {
        Self {
            source: server.source().clone(),
            api,
            mirrored: Mutex::default(),
        }
    }

    async fn sync(&self, service: &Key, address: IpAddr) -> Result<Requeue, ApiError> {
        let name = address.to_string();
        let key = Key::new(&IP_ADDRESSES.into(), "", &name);
        let ip_object = self.source.get(&key).await.map_err(error::from_source)?;
        let stored_service = self.source.get(service).await.map_err(error::from_source)?;
        let service_has_address =
            stored_service.is_some_and(|stored_service| cluster_ip(&stored_service) == Some(address));
        match ip_object {
            None if service_has_address => {
                let labels = json!({
                    "ipaddress.kubernetes.io/ip-family": "IPv4",
                    MANAGED_BY_LABEL: MANAGED_BY_ALLOCATOR,
                });
                let parent = json!({"resource": SERVICES, "namespace": service.namespace.as_str(), "name": service.name.as_str()});
                let object =
                    json!({"metadata": {"name": name, "labels": labels}, "spec": {"parentRef": parent}});
                self.api.create(COLLECTION, &object).await?;
            }
            None => {}
            Some(ip_object) => match (
                parent_service(&ip_object).as_ref() == Some(service),
                service_has_address,
            ) {
                (true, false) => {
                    self.api
                        .delete(
                            &format!("{COLLECTION}/{name}"),
                            &delete_options(ip_object.metadata.uid(), None),
                        )
                        .await?;
                }
                // The IPAddress still mirrors the Service that had this address before. Retry until it is deleted.
                (false, true) => return Ok(Requeue::Backoff),
                (true, true) | (false, false) => {}
            },
        }
        Ok(Requeue::No)
    }
}

impl Controller for IpAddressController {
    type Key = (Key, IpAddr);
    const NAME: &'static str = "ip addresses";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<Self::Key>) {
        let mut mirrored = self.mirrored.locked();
        match event {
            WatchEvent::Put(object) | WatchEvent::Deleted(object)
                if object.key.resource.as_str() == SERVICES =>
            {
                let addresses = cluster_ip(object)
                    .into_iter()
                    .chain(mirrored.get(&object.key).copied());
                dirty.extend(addresses.map(|address| (object.key.clone(), address)));
            }
            WatchEvent::Put(object) | WatchEvent::Deleted(object) => {
                let Some((service, address)) = parent_service(object).zip(parse_ip(&object.key.name)) else {
                    return;
                };
                if matches!(event, WatchEvent::Put(_)) {
                    mirrored.insert(service.clone(), address);
                } else if mirrored.get(&service) == Some(&address) {
                    mirrored.remove(&service);
                }
                dirty.push((service, address));
            }
            // Deletions may have been missed.
            WatchEvent::Reset(resource) if resource.as_str() == SERVICES => dirty.extend(mirrored.clone()),
            WatchEvent::Reset(_) => dirty.extend(std::mem::take(&mut *mirrored)),
            WatchEvent::Synced => {}
        }
    }

    async fn reconcile(
        &self,
        (service, address): &Self::Key,
        _: &mut Vec<Self::Key>,
    ) -> Result<Requeue, ApiError> {
        self.sync(service, *address).await
    }
}
