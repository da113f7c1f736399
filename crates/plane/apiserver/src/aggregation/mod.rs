//! Aggregated APIs: APIService registrations and the last probe result of their backends.
//!
//! The entry type is [`Aggregator`]. Discovery and the OpenAPI index come from its cache, so only requests to a
//! backend's own group wait for that backend. `controllers::api_services` keeps it current.

mod limiter;
pub(crate) mod local;
pub(crate) mod probe;
mod proxy;
pub(crate) mod swagger;

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use clock::RwLockExt as _;
use kube_http::discovery::Priority;
use kube_http::pki::ServingCertificate;
use kube_http::request_info::RequestInfo;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::ObjectSource;

use crate::outbound::{self, Address, HttpsClient};
use probe::{DiscoveredApi, Unavailable};

/// The storage name of APIServices.
pub(crate) const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
/// The collection path of APIServices.
pub(crate) const API_SERVICES_PATH: &str = "/apis/apiregistration.k8s.io/v1/apiservices";

/// The server behind an APIService, as of its last probe.
#[derive(Debug, Clone)]
pub(crate) struct Backend {
    /// The backend's client, or the reason why it cannot be called.
    pub(crate) client: Result<Arc<HttpsClient>, Unavailable>,
    limiter: Arc<limiter::RequestLimiter>,
    pub(crate) available: bool,
    /// The result of the last successful probe; `None` if there was none since this process started.
    pub(crate) discovered_api: Option<Arc<DiscoveredApi>>,
}

impl Backend {
    /// Creates an unprobed backend from an APIService's spec, with `certificate` as the client certificate.
    pub(crate) fn new(
        spec: &Value,
        source: Arc<dyn ObjectSource>,
        certificate: Arc<ServingCertificate>,
    ) -> Self {
        let connect = || {
            let mut tls = outbound::tls_config(outbound::ca_bundle(&spec["caBundle"]).as_deref(), None)?;
            tls.client_auth_cert_resolver = certificate;
            HttpsClient::new(source, Address::from_service(&spec["service"]), tls)
        };
        let client = if spec["insecureSkipTLSVerify"] == true {
            Err(Unavailable {
                reason: "InsecureSkipTLSVerify",
                message:
                    "backends are never called without TLS verification: unset spec.insecureSkipTLSVerify \
                          and put the certificate, or its CA, into spec.caBundle"
                        .to_owned(),
            })
        } else {
            connect().map(Arc::new).map_err(Unavailable::from)
        };
        Self {
            client,
            limiter: Arc::default(),
            available: false,
            discovered_api: None,
        }
    }
}

/// The registration of one APIService.
#[derive(Debug, Clone)]
pub(crate) struct Registration {
    pub(crate) group: SmolStr,
    pub(crate) version: SmolStr,
    pub(crate) priority: Priority,
    /// The APIService's spec.
    pub(crate) spec: Value,
    /// The conditions last written to the APIService.
    pub(crate) conditions: Value,
    /// `None` if this server serves the version.
    pub(crate) backend: Option<Backend>,
}

impl Registration {
    /// Creates a registration from an APIService's spec, without a backend.
    pub(crate) fn new(spec: &Value) -> Self {
        let text = |field: &str| SmolStr::new(spec[field].as_str().unwrap_or_default());
        let number = |field: &str| spec[field].as_i64().unwrap_or_default();
        Self {
            group: text("group"),
            version: text("version"),
            priority: Priority {
                group: number("groupPriorityMinimum"),
                version: number("versionPriority"),
            },
            spec: spec.clone(),
            conditions: Value::Null,
            backend: None,
        }
    }

    pub(crate) fn serves(&self, group: &str, version: &str) -> bool {
        self.group == group && self.version == version
    }

    /// The backend's resources, while it is available.
    pub(crate) fn discovered_api(&self) -> Option<&DiscoveredApi> {
        self.backend
            .as_ref()
            .filter(|backend| backend.available)?
            .discovered_api
            .as_deref()
    }
}

/// The APIServices with a backend or non-default priorities, by name.
#[derive(Debug, Default)]
pub(crate) struct Aggregator {
    by_name: RwLock<BTreeMap<SmolStr, Arc<Registration>>>,
}

impl Aggregator {
    pub(crate) fn registrations(&self) -> Vec<Arc<Registration>> {
        self.by_name.read_locked().values().cloned().collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Registration>> {
        self.by_name.read_locked().get(name).cloned()
    }

    /// Sets an APIService's registration; `None` removes it.
    pub(crate) fn set(&self, name: &str, registration: Option<Registration>) {
        let is_relevant = |entry: &Registration| {
            entry.backend.is_some() || entry.priority != local::priority(&entry.group, &entry.version)
        };
        let mut registrations = self.by_name.write_locked();
        match registration.filter(is_relevant) {
            Some(registration) => registrations.insert(name.into(), Arc::new(registration)),
            None => registrations.remove(name),
        };
    }

    /// Returns the backend for a resource, discovery or OpenAPI v3 request.
    pub(crate) fn backend_for(&self, info: &RequestInfo) -> Option<Backend> {
        let (group, version) = if info.is_resource_request {
            (info.group.as_str(), info.version.as_str())
        } else {
            let path = info.path.strip_prefix("/openapi/v3").unwrap_or(&info.path);
            path.strip_prefix("/apis/")?
                .trim_end_matches('/')
                .split_once('/')?
        };
        let registrations = self.by_name.read_locked();
        registrations
            .values()
            .find(|registration| registration.serves(group, version))?
            .backend
            .clone()
    }
}
