//! Registers each APIService with the aggregator, probes its backend and sets its `Available` condition.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kube_http::pki::ServingCertificate;
use machinery::json::list;
use machinery::{ApiError, conditions};
use serde_json::{Value, json};
use smol_str::{SmolStr, format_smolstr};
use storage_api::{Key, Resource};

use super::loopback::Loopback;
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::aggregation::{API_SERVICES, API_SERVICES_PATH, Backend, Registration, local};
use crate::outbound::{self, Address, SERVICE_NAME_LABEL};
use crate::server::ApiServer;
use crate::{error, stored};

/// The probe interval for an available backend.
const PROBE_PERIOD: Duration = Duration::from_secs(30);

pub(super) struct ApiServiceController {
    server: Weak<ApiServer>,
    certificate: Arc<ServingCertificate>,
}

impl ApiServiceController {
    /// Registers the stored APIServices at startup, so that their groups are unavailable rather than unknown, and
    /// namespace deletion does not skip them.
    pub(super) async fn load(
        server: &Arc<ApiServer>,
        certificate: Arc<ServingCertificate>,
    ) -> Result<Self, ApiError> {
        let this = Self {
            server: Arc::downgrade(server),
            certificate,
        };
        let page = stored::list_all(server.source().as_ref(), &Resource::from(API_SERVICES)).await;
        for object in page.map_err(error::from_source)?.objects {
            this.register(server, &object.key.name, &stored::parse(&object)["spec"]);
        }
        Ok(this)
    }

    /// Registers an APIService. Connections and probe results are kept while its connection settings are unchanged.
    fn register(&self, server: &ApiServer, name: &str, spec: &Value) -> Registration {
        const CONNECTION_FIELDS: [&str; 3] = ["service", "caBundle", "insecureSkipTLSVerify"];
        let mut registration = Registration::new(spec);
        let previous = server.aggregator.get(name);
        registration.conditions = previous
            .as_ref()
            .map(|previous| previous.conditions.clone())
            .into();
        let Registration { group, version, .. } = &registration;
        let is_local = local::built_in_priority(group, version).is_some()
            || server.virtual_group(group, version).is_some();
        if !is_local && !spec["service"].is_null() {
            let previous = previous.filter(|previous| {
                CONNECTION_FIELDS
                    .iter()
                    .all(|field| previous.spec[field] == spec[field])
            });
            let fresh = || Backend::new(spec, server.source().clone(), self.certificate.clone());
            registration.backend = Some(
                previous
                    .and_then(|previous| previous.backend.clone())
                    .unwrap_or_else(fresh),
            );
        }
        server.aggregator.set(name, Some(registration.clone()));
        registration
    }

    async fn sync(&self, name: &str) -> Result<Requeue, ApiError> {
        let Some(server) = self.server.upgrade() else {
            return Ok(Requeue::No);
        };
        let key = Key::new(&Resource::from(API_SERVICES), "", name);
        let Some(object) = server.source().get(&key).await.map_err(error::from_source)? else {
            server.aggregator.set(name, None);
            return Ok(Requeue::No);
        };
        let mut object = stored::parse(&object);
        let mut registration = self.register(&server, name, &object["spec"]);
        let (mut availability, requeue) = check_availability(&server, &mut registration).await;
        availability["lastTransitionTime"] = conditions::time(server.env().now()).into();
        let before = list(&object["status"]["conditions"]);
        let after = conditions::merge(before, availability);
        registration.conditions = json!(after);
        server.aggregator.set(name, Some(registration));
        if after != before {
            object["status"] = json!({ "conditions": after });
            Loopback::new(&server)
                .replace(
                    &format!("{API_SERVICES_PATH}/{name}/status?fieldManager=kube-apiserver"),
                    &object,
                )
                .await?;
        }
        Ok(requeue)
    }
}

/// Probes the backend and records the result. Returns the condition and when to requeue.
async fn check_availability(server: &ApiServer, registration: &mut Registration) -> (Value, Requeue) {
    let Some(backend) = &mut registration.backend else {
        return (
            condition("True", "Local", "Local APIServices are always available"),
            Requeue::No,
        );
    };
    // A missing Service is reported before any other connection problem.
    let probe_result = if let Address::Service { key, .. } =
        Address::from_service(&registration.spec["service"])
        && matches!(server.source().get(&key).await, Ok(None))
    {
        Err(outbound::Error::NoService(key).into())
    } else {
        backend.probe(&registration.group, &registration.version).await
    };
    backend.available = probe_result.is_ok();
    match probe_result {
        Ok(discovered_api) => {
            backend.discovered_api = Some(discovered_api);
            (
                condition("True", "Passed", "all checks passed"),
                Requeue::After(PROBE_PERIOD),
            )
        }
        Err(why) => {
            let requeue = if backend.client.is_ok() {
                Requeue::Backoff
            } else {
                Requeue::No
            };
            (condition("False", why.reason, &why.message), requeue)
        }
    }
}

fn condition(status: &str, reason: &str, message: &str) -> Value {
    json!({"type": "Available", "status": status, "reason": reason, "message": message})
}

impl Controller for ApiServiceController {
    type Key = SmolStr;
    const NAME: &'static str = "apiservices";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        let Some(server) = self.server.upgrade() else {
            return;
        };
        let name = |registration: &Arc<Registration>| {
            format_smolstr!("{}.{}", registration.version, registration.group)
        };
        match event {
            WatchEvent::Reset(_) => {}
            WatchEvent::Synced => dirty.extend(server.aggregator.registrations().iter().map(name)),
            WatchEvent::Put(object) | WatchEvent::Deleted(object)
                if object.key.resource.as_str() != API_SERVICES =>
            {
                let service = object
                    .metadata
                    .label(SERVICE_NAME_LABEL)
                    .unwrap_or(&object.key.name);
                let uses_service = |registration: &&Arc<Registration>| {
                    let reference = &registration.spec["service"];
                    reference["name"] == service && reference["namespace"] == object.key.namespace.as_str()
                };
                dirty.extend(
                    server
                        .aggregator
                        .registrations()
                        .iter()
                        .filter(uses_service)
                        .map(name),
                );
            }
            WatchEvent::Deleted(object) => dirty.push(object.key.name.clone()),
            WatchEvent::Put(object) => {
                // Do not reconcile in response to this controller's own status update. If a backend's error message
                // differs on every probe, that would cause a hot loop.
                let registered = server.aggregator.get(&object.key.name);
                let stored_value = stored::parse(object);
                if registered.is_none_or(|registered| {
                    registered.spec != stored_value["spec"]
                        || registered.conditions != stored_value["status"]["conditions"]
                }) {
                    dirty.push(object.key.name.clone());
                }
            }
        }
    }

    async fn reconcile(&self, key: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        self.sync(key).await
    }
}
