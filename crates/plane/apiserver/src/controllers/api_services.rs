//! APIServices take effect: each is registered with the aggregator, its backend is probed, and its condition
//! `Available` says what was found.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use machinery::{ApiError, conditions};
use rest::pki::ServingCertificate;
use serde_json::{Value, json};
use smol_str::{SmolStr, format_smolstr};
use source::{Key, Resource};

use super::feed::Notice;
use super::local::Local;
use super::work::{Controller, Next};
use crate::aggregation::{API_SERVICES, Backend, COLLECTION, Registration, local};
use crate::outbound::{self, Address, SERVICE_NAME};
use crate::server::ApiServer;
use crate::{error, stored};

/// Between two probes of a backend that is available.
const PROBE_PERIOD: Duration = Duration::from_secs(30);

/// See the module.
pub(super) struct ApiServices {
    server: Weak<ApiServer>,
    certificate: Arc<ServingCertificate>,
}

impl ApiServices {
    /// Registers those that are stored: from the first request on, their groups are unavailable rather than unknown,
    /// and no namespace ends without them.
    pub(super) async fn load(
        server: &Arc<ApiServer>,
        certificate: Arc<ServingCertificate>,
    ) -> Result<Self, ApiError> {
        let this = Self {
            server: Arc::downgrade(server),
            certificate,
        };
        let page = stored::all(server.source().as_ref(), &Resource::from(API_SERVICES)).await;
        for object in page.map_err(error::of_source)?.objects {
            this.register(server, &object.key.name, &stored::tree(&object)["spec"]);
        }
        Ok(this)
    }

    /// Connections, and what is known of the backend, are kept for as long as the way to it stays.
    fn register(&self, server: &ApiServer, name: &str, spec: &Value) -> Registration {
        const WAY: [&str; 3] = ["service", "caBundle", "insecureSkipTLSVerify"];
        let mut registration = Registration::new(spec);
        let known = server.aggregator.get(name);
        registration.conditions = known.as_ref().map(|known| known.conditions.clone()).into();
        let Registration { group, version, .. } = &registration;
        let ours = local::built_in(group, version).is_some() || server.group(group, version).is_some();
        if !ours && !spec["service"].is_null() {
            let known = known.filter(|known| WAY.iter().all(|field| known.spec[field] == spec[field]));
            let fresh = || Backend::new(spec, server.source().clone(), self.certificate.clone());
            registration.backend = Some(
                known
                    .and_then(|known| known.backend.clone())
                    .unwrap_or_else(fresh),
            );
        }
        server.aggregator.set(name, Some(registration.clone()));
        registration
    }

    async fn tend(&self, name: &str) -> Result<Next, ApiError> {
        let Some(server) = self.server.upgrade() else {
            return Ok(Next::Done);
        };
        let key = Key::new(&Resource::from(API_SERVICES), "", name);
        let Some(object) = server.source().get(&key).await.map_err(error::of_source)? else {
            server.aggregator.set(name, None);
            return Ok(Next::Done);
        };
        let mut object = stored::tree(&object);
        let mut registration = self.register(&server, name, &object["spec"]);
        let (mut found, next) = examine(&server, &mut registration).await;
        found["lastTransitionTime"] = conditions::time(server.env().now()).into();
        let before = object["status"]["conditions"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        let after = conditions::merge(before, found);
        registration.conditions = json!(after);
        server.aggregator.set(name, Some(registration));
        if after != before {
            object["status"] = json!({ "conditions": after });
            Local::new(&server)
                .replace(
                    &format!("{COLLECTION}/{name}/status?fieldManager=kube-apiserver"),
                    &object,
                )
                .await?;
        }
        Ok(next)
    }
}

/// Notes what a probe finds; answers with the condition, and when to look again.
async fn examine(server: &ApiServer, registration: &mut Registration) -> (Value, Next) {
    let Some(backend) = &mut registration.backend else {
        return (
            condition("True", "Local", "Local APIServices are always available"),
            Next::Done,
        );
    };
    // A missing Service is told before anything else that keeps the backend from being called.
    let found = if let Address::Service { key, .. } = Address::of_service(&registration.spec["service"])
        && matches!(server.source().get(&key).await, Ok(None))
    {
        Err(outbound::Error::NoService(key).into())
    } else {
        backend.probe(&registration.group, &registration.version).await
    };
    backend.available = found.is_ok();
    match found {
        Ok(offer) => {
            backend.offer = Some(offer);
            (
                condition("True", "Passed", "all checks passed"),
                Next::After(PROBE_PERIOD),
            )
        }
        Err(why) => {
            let next = if backend.remote.is_ok() {
                Next::Retry
            } else {
                Next::Done
            };
            (condition("False", why.reason, &why.message), next)
        }
    }
}

fn condition(status: &str, reason: &str, message: &str) -> Value {
    json!({"type": "Available", "status": status, "reason": reason, "message": message})
}

impl Controller for ApiServices {
    type Key = SmolStr;
    const NAME: &'static str = "apiservices";

    fn observe(&self, notice: &Notice, wanted: &mut Vec<SmolStr>) {
        let Some(server) = self.server.upgrade() else {
            return;
        };
        let name = |one: &Arc<Registration>| format_smolstr!("{}.{}", one.version, one.group);
        match notice {
            Notice::Reset(_) => {}
            Notice::Synced => wanted.extend(server.aggregator.all().iter().map(name)),
            Notice::Put(object) | Notice::Gone(object) if object.key.resource.as_str() != API_SERVICES => {
                let service = object.head.label(SERVICE_NAME).unwrap_or(&object.key.name);
                let behind = |one: &&Arc<Registration>| {
                    let reference = &one.spec["service"];
                    reference["name"] == service && reference["namespace"] == object.key.namespace.as_str()
                };
                wanted.extend(server.aggregator.all().iter().filter(behind).map(name));
            }
            Notice::Gone(object) => wanted.push(object.key.name.clone()),
            Notice::Put(object) => {
                // Our own write is no reason to probe: one that fails in ever new ways would set the pace.
                let known = server.aggregator.get(&object.key.name);
                let found = stored::tree(object);
                if known.is_none_or(|known| {
                    known.spec != found["spec"] || known.conditions != found["status"]["conditions"]
                }) {
                    wanted.push(object.key.name.clone());
                }
            }
        }
    }

    fn look<'a>(
        &'a self,
        key: &'a SmolStr,
        _: &'a mut Vec<SmolStr>,
    ) -> BoxFuture<'a, Result<Next, ApiError>> {
        Box::pin(self.tend(key))
    }
}
