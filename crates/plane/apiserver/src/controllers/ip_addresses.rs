//! Shows each cluster IP as an IPAddress that names its Service. Allocation does not depend on these.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use machinery::ApiError;
use serde_json::json;
use source::{Key, Object, ObjectSource};
use strategy::formats::parse_ip;

use super::feed::Notice;
use super::local::{Local, only};
use super::work::{Controller, Next};
use crate::addresses::{IP_ADDRESSES, MIRROR, SERVICES, is_mirror};
use crate::error;
use crate::server::ApiServer;
use crate::stored::tree;

const COLLECTION: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// See the module.
pub(super) struct IpAddresses {
    source: Arc<dyn ObjectSource>,
    api: Local,
    /// The address that an IPAddress shows for a Service, which a Service that has given it up no longer tells.
    shown: Mutex<BTreeMap<Key, IpAddr>>,
}

fn cluster_ip(service: &Object) -> Option<IpAddr> {
    parse_ip(service.head.field("spec.clusterIP")?)
}

/// The Service that an IPAddress mirrors.
fn parent(address: &Object) -> Option<Key> {
    let address = is_mirror(address).then(|| tree(address))?;
    let parent = &address["spec"]["parentRef"];
    let (namespace, name) = (parent["namespace"].as_str()?, parent["name"].as_str()?);
    Some(Key::new(&SERVICES.into(), namespace, name))
}

impl IpAddresses {
    pub(super) fn new(server: &ApiServer, api: Local) -> Self {
        Self {
            source: server.source().clone(),
            api,
            shown: Mutex::default(),
        }
    }

    async fn tend(&self, service: &Key, address: IpAddr) -> Result<Next, ApiError> {
        let name = address.to_string();
        let key = Key::new(&IP_ADDRESSES.into(), "", &name);
        let found = self.source.get(&key).await.map_err(error::of_source)?;
        let holder = self.source.get(service).await.map_err(error::of_source)?;
        let is_held = holder.is_some_and(|holder| cluster_ip(&holder) == Some(address));
        match found {
            None if is_held => {
                let labels = json!({"ipaddress.kubernetes.io/ip-family": "IPv4", MIRROR.0: MIRROR.1});
                let parent = json!({"resource": SERVICES, "namespace": service.namespace.as_str(), "name": service.name.as_str()});
                let object =
                    json!({"metadata": {"name": name, "labels": labels}, "spec": {"parentRef": parent}});
                self.api.create(COLLECTION, &object).await?;
            }
            None => {}
            Some(found) => match (parent(&found).as_ref() == Some(service), is_held) {
                (true, false) => {
                    self.api
                        .delete(&format!("{COLLECTION}/{name}"), &only(found.head.uid(), None))
                        .await?;
                }
                // That of the address's last holder has yet to go.
                (false, true) => return Ok(Next::Retry),
                (true, true) | (false, false) => {}
            },
        }
        Ok(Next::Done)
    }
}

impl Controller for IpAddresses {
    type Key = (Key, IpAddr);
    const NAME: &'static str = "ip addresses";

    fn observe(&self, notice: &Notice, wanted: &mut Vec<Self::Key>) {
        let mut shown = self.shown.lock().expect("no holder panics");
        match notice {
            Notice::Put(object) | Notice::Gone(object) if object.key.resource.as_str() == SERVICES => {
                let addresses = cluster_ip(object)
                    .into_iter()
                    .chain(shown.get(&object.key).copied());
                wanted.extend(addresses.map(|address| (object.key.clone(), address)));
            }
            Notice::Put(object) | Notice::Gone(object) => {
                let Some((service, address)) = parent(object).zip(parse_ip(&object.key.name)) else {
                    return;
                };
                if matches!(notice, Notice::Put(_)) {
                    shown.insert(service.clone(), address);
                } else if shown.get(&service) == Some(&address) {
                    shown.remove(&service);
                }
                wanted.push((service, address));
            }
            // Deletions may have been missed.
            Notice::Reset(resource) if resource.as_str() == SERVICES => wanted.extend(shown.clone()),
            Notice::Reset(_) => wanted.extend(std::mem::take(&mut *shown)),
            Notice::Synced => {}
        }
    }

    fn look<'a>(
        &'a self,
        (service, address): &'a Self::Key,
        _: &'a mut Vec<Self::Key>,
    ) -> BoxFuture<'a, Result<Next, ApiError>> {
        Box::pin(self.tend(service, *address))
    }
}
