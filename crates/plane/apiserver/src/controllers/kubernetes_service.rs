//! Maintains the four objects named `kubernetes`: the default ServiceCIDR, and this server's Service, Endpoints and
//! EndpointSlice.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};

use machinery::ApiError;
use machinery::patch::merge_patch;
use serde_json::{Value, json};
use storage_api::{Change, Expect, Key, Resource, Write};

use super::loopback::{Loopback, resource_path};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::allocator::{DEFAULT_SERVICE_CIDR, KUBERNETES, SERVICE_CIDRS, SERVICES};
use crate::server::ApiServer;
use crate::stored::parse;
use crate::{error, handlers, object};

const ENDPOINTS: &str = "endpoints";
const ENDPOINT_SLICES: &str = "discovery.k8s.io/endpointslices";
/// The resources of the four objects.
pub(super) const RESOURCES: [&str; 4] = [SERVICE_CIDRS, SERVICES, ENDPOINTS, ENDPOINT_SLICES];

pub(super) struct KubernetesServiceController {
    server: Weak<ApiServer>,
    address: SocketAddr,
}

impl KubernetesServiceController {
    /// Creates the controller for a listen address. A wildcard address is replaced by loopback.
    pub(super) fn new(server: &Arc<ApiServer>, mut address: SocketAddr) -> Self {
        if address.ip().is_unspecified() {
            address.set_ip(match address.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        Self {
            server: Arc::downgrade(server),
            address,
        }
    }

    /// Returns the object's initial content, and a merge patch of the fields that are kept reconciled.
    fn desired_state(&self, resource: &str, now: &str) -> (Value, Value) {
        let (ip, port) = (self.address.ip().to_string(), self.address.port());
        let ports = json!([{"name": "https", "protocol": "TCP", "port": port}]);
        match resource {
            SERVICE_CIDRS => {
                let ready = json!({
                    "type": "Ready", "status": "True", "lastTransitionTime": now,
                    "message": "Kubernetes default Service CIDR is ready",
                });
                (
                    json!({"spec": {"cidrs": [DEFAULT_SERVICE_CIDR]}, "status": {"conditions": [ready]}}),
                    json!({}),
                )
            }
            SERVICES => (
                json!({
                    "metadata": {"labels": {"component": "apiserver", "provider": KUBERNETES}},
                    "spec": {"clusterIP": "10.96.0.1"},
                }),
                json!({"spec": {"ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}]}}),
            ),
            ENDPOINTS => (
                json!({"metadata": {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}}}),
                json!({"subsets": [{"addresses": [{"ip": ip}], "ports": ports}]}),
            ),
            _ => (
                json!({"metadata": {"generation": 1, "labels": {"kubernetes.io/service-name": KUBERNETES}}}),
                json!({
                    "addressType": if self.address.is_ipv4() { "IPv4" } else { "IPv6" },
                    "endpoints": [{"addresses": [ip], "conditions": {"ready": true}}], "ports": ports,
                }),
            ),
        }
    }
}

impl Controller for KubernetesServiceController {
    type Key = Resource;
    const NAME: &'static str = "kubernetes service";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<Resource>) {
        match event {
            WatchEvent::Put(object) | WatchEvent::Deleted(object) if object.key.name == KUBERNETES => {
                dirty.push(object.key.resource.clone());
            }
            WatchEvent::Reset(resource) => dirty.push(resource.clone()),
            WatchEvent::Put(_) | WatchEvent::Deleted(_) | WatchEvent::Synced => {}
        }
    }

    async fn reconcile(&self, resource: &Resource, _: &mut Vec<Resource>) -> Result<Requeue, ApiError> {
        let Some(server) = self.server.upgrade() else {
            return Ok(Requeue::No);
        };
        let snapshot = server.registry.snapshot();
        let Some(served) = snapshot
            .resources()
            .iter()
            .find(|served| served.storage == *resource)
        else {
            return Ok(Requeue::No);
        };
        let namespace = if served.namespaced { "default" } else { "" };
        let key = Key::new(resource, namespace, KUBERNETES);
        let existing = server.source().get(&key).await.map_err(error::from_source)?;
        let now = handlers::timestamp(server.env().now());
        let (mut initial, reconciled_fields) = self.desired_state(resource.as_str(), &now);
        let metadata = json!({"name": KUBERNETES, "namespace": namespace, "uid": server.env().uuid(), "creationTimestamp": now});
        merge_patch(&mut initial, &json!({"metadata": metadata}));
        let old = existing.as_deref().map(parse);
        let mut new = old.clone().unwrap_or(initial);
        merge_patch(&mut new, &reconciled_fields);
        if old.as_ref() == Some(&new) {
            return Ok(Requeue::No);
        }
        if matches!(resource.as_str(), ENDPOINTS | ENDPOINT_SLICES) {
            // Bypass validation, which rejects loopback addresses.
            let write = Write {
                key,
                expect: existing.map_or(Expect::Absent, |existing| Expect::Revision(existing.revision)),
                change: Change::Put(object::draft(served, &new)),
            };
            server
                .source()
                .write(write)
                .await
                .map_err(|error| error::for_object(served, KUBERNETES, error))?;
        } else if old.is_some() {
            Loopback::new(&server)
                .replace(&resource_path(served, namespace, KUBERNETES), &new)
                .await?;
        } else {
            Loopback::new(&server)
                .create(&resource_path(served, namespace, ""), &new)
                .await?;
        }
        Ok(Requeue::No)
    }
}
