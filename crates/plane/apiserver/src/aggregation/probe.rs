//! Probes a backend for availability and discovery. The result goes into documents that all clients share, so it is
//! bounded and validated before it is cached.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use kube_http::body::Body;
use kube_http::user::{MASTERS, UserInfo};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::swagger::SwaggerFragment;
use super::{Backend, proxy};
use crate::outbound::{Error, HttpsClient};

/// The timeout for fetching one document.
const TIMEOUT: Duration = Duration::from_secs(5);
const DISCOVERY_LIMIT_BYTES: usize = 1 << 20;
const SWAGGER_LIMIT_BYTES: usize = 16 << 20;
const MAX_MESSAGE_CHARS: usize = 1_024;

/// Why a backend is not available, as reported in the `Available` condition.
#[derive(Debug, Clone)]
pub(crate) struct Unavailable {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl From<Error> for Unavailable {
    fn from(error: Error) -> Self {
        let describe =
            |service: &storage_api::Key| format!("service/{} in {:?}", service.name, service.namespace);
        let (reason, message) = match &error {
            Error::NoService(service) => ("ServiceNotFound", format!("{} is not present", describe(service))),
            Error::NoPort(service, port) => (
                "ServicePortError",
                format!("{} is not listening on port {port}", describe(service)),
            ),
            Error::NoEndpointSlices(service) => (
                "EndpointsNotFound",
                format!("cannot find endpointslices for {}", describe(service)),
            ),
            Error::NoEndpoints(service, port) => (
                "MissingEndpoints",
                format!(
                    "endpointslices for {} have no addresses with port name {port:?}",
                    describe(service)
                ),
            ),
            Error::Source(_) => ("ServiceAccessError", error.with_causes()),
            Error::InvalidAddress(_)
            | Error::InvalidCaBundle(_)
            | Error::Request(..)
            | Error::Status(_)
            | Error::Body(_)
            | Error::Json(_)
            | Error::Timeout(..) => (
                "FailedDiscoveryCheck",
                format!(
                    "failing or missing response: {:.MAX_MESSAGE_CHARS$}",
                    error.with_causes()
                ),
            ),
        };
        Self { reason, message }
    }
}

/// An `APIResource`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Resource {
    pub(crate) name: String,
    pub(crate) namespaced: bool,
    singular_name: String,
    group: String,
    version: String,
    kind: String,
    verbs: Option<Vec<String>>,
    short_names: Option<Vec<String>>,
    categories: Option<Vec<String>>,
}

impl Resource {
    pub(crate) fn supports_verb(&self, verb: &str) -> bool {
        self.verbs.iter().flatten().any(|allowed| allowed == verb)
    }
}

/// The maximum number of resources, roughly what fits into `DISCOVERY_LIMIT_BYTES`. A byte limit alone is not enough,
/// because an empty `{}` entry grows fiftyfold in the discovery document.
const MAX_RESOURCES: usize = 10_000;

/// The resources of an `APIResourceList`. Null fields count as absent.
fn parse_resources(list: &Value) -> Result<Vec<Resource>, serde_json::Error> {
    let listed = machinery::json::items(&list["resources"]);
    if listed.len() > MAX_RESOURCES {
        let why = format!(
            "it lists {} resources, the limit is {MAX_RESOURCES}",
            listed.len()
        );
        return Err(serde::de::Error::custom(why));
    }
    let parse = |mut resource: Value| {
        if let Some(fields) = resource.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
            for values in fields.values_mut().filter_map(Value::as_array_mut) {
                values.retain(|item| !item.is_null());
            }
        }
        Resource::deserialize(resource)
    };
    listed
        .filter(|entry| !entry.is_null())
        .cloned()
        .map(parse)
        .collect()
}

/// The resources and OpenAPI documents that a backend serves in one version.
#[derive(Debug)]
pub(crate) struct DiscoveredApi {
    pub(crate) resources: Vec<Resource>,
    /// The hash of its OpenAPI v3 document, if it has one.
    pub(crate) openapi_hash: Option<String>,
    /// The backend's part of the OpenAPI v2 document, if it has one.
    pub(crate) swagger: Option<SwaggerFragment>,
}

impl Backend {
    /// Fetches the backend's discovery and OpenAPI documents.
    pub(crate) async fn probe(&self, group: &str, version: &str) -> Result<Arc<DiscoveredApi>, Unavailable> {
        let client = self.client.clone()?;
        let path = format!("/apis/{group}/{version}");
        // Calls go to endpoints round-robin, and one success is enough.
        let attempts = [(); 3].map(|()| Box::pin(get(&client, &path, DISCOVERY_LIMIT_BYTES)));
        let (list, _) = futures::future::select_ok(attempts).await?;
        let resources = parse_resources(&list).map_err(Error::Json)?;
        // A server without OpenAPI documents is still available.
        let index = get(&client, "/openapi/v3", DISCOVERY_LIMIT_BYTES)
            .await
            .unwrap_or_default();
        let openapi_hash = index["paths"][&path[1..]]["serverRelativeURL"]
            .as_str()
            .map(|url| {
                let (_, hash) = url.split_once("hash=").unwrap_or_default();
                hash.chars()
                    .take_while(char::is_ascii_alphanumeric)
                    .take(256)
                    .collect()
            });
        if let Some(cached) = &self.discovered_api
            && cached.swagger.is_some()
            && (&cached.resources, &cached.openapi_hash) == (&resources, &openapi_hash)
        {
            return Ok(cached.clone());
        }
        let swagger = get(&client, "/openapi/v2", SWAGGER_LIMIT_BYTES).await.ok();
        let swagger = swagger.and_then(|document| SwaggerFragment::from_document(document, group, version));
        Ok(Arc::new(DiscoveredApi {
            resources,
            openapi_hash,
            swagger,
        }))
    }
}

async fn get(client: &HttpsClient, path: &str, limit: usize) -> Result<Value, Error> {
    let request = Request::get(path).header(http::header::ACCEPT, "application/json");
    let request = proxy::with_user_headers(request, &UserInfo::new("system:kube-aggregator", &[MASTERS]));
    let request = request
        .body(Body::empty())
        .map_err(|_| Error::InvalidAddress(path.to_owned()))?;
    client
        .request_json(request, TIMEOUT, limit, codec::MemoryBudget::default())
        .await
}
