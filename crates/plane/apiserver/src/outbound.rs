//! Outbound calls to webhooks, aggregated API servers and identity providers, always over verified TLS. Resolves
//! Services and treats payloads as opaque. The entry type is [`HttpsClient`].

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use codec::MemoryBudget;
use http::{Method, Request, Response, StatusCode, Uri, header};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube_http::body::{Body, ReadError};
use kube_http::pki::{self, Identity, PkiError};
use machinery::json::items;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use storage_api::{Key, Object, ObjectSource, Resource};

use crate::stored;

/// The TCP connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time before TCP keepalive probes. Without them, a watch on a dead peer would hang forever.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The label by which an EndpointSlice names its Service.
pub(crate) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// An outbound call failure.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL or the Service name is invalid.
    #[error("{0:?} is not a valid address")]
    InvalidAddress(String),
    /// The CA bundle is invalid.
    #[error("the CA bundle is invalid")]
    InvalidCaBundle(#[from] PkiError),
    #[error("service {:?} not found", .0.name)]
    NoService(Key),
    /// The Service has no such port.
    #[error("service {name:?} has no port {1}", name = .0.name)]
    NoPort(Key, u16),
    /// The Service has no EndpointSlices.
    #[error("no endpoints available for service {:?}", .0.name)]
    NoEndpointSlices(Key),
    /// The named Service port has no ready endpoints.
    #[error("no endpoints available for service {:?}", .0.name)]
    NoEndpoints(Key, String),
    #[error("the object store is unavailable")]
    Source(#[from] storage_api::Error),
    /// Connection, handshake or request failed.
    #[error("the request to {0} failed")]
    Request(Uri, #[source] hyper_util::client::legacy::Error),
    /// The response has a non-success status.
    #[error("the response status is {0}")]
    Status(StatusCode),
    /// The response is truncated or too large.
    #[error("cannot read the response")]
    Body(#[from] ReadError),
    /// The response is not valid JSON.
    #[error("cannot decode the response as JSON")]
    Json(#[from] serde_json::Error),
    /// The request to this URL timed out.
    #[error("no response from {0} within {1:?}: context deadline exceeded")]
    Timeout(String, Duration),
}

impl Error {
    /// Formats the error with its causes, for the message of a `Status`.
    pub(crate) fn with_causes(&self) -> String {
        let chain = std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }
}

/// A peer's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    /// A host, as `HOST[:PORT]`.
    Host(String),
    /// A Service port. The peer's certificate is for `NAME.NAMESPACE.svc`.
    Service { key: Key, port: u16 },
}

impl Address {
    /// Parses the `ServiceReference` of a webhook or an APIService.
    pub(crate) fn from_service(reference: &Value) -> Self {
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        let port = reference["port"].as_u64().and_then(|port| port.try_into().ok());
        Self::Service {
            key: Key::new(&Resource::new("", "services"), text("namespace"), text("name")),
            port: port.unwrap_or(443),
        }
    }

    /// Parses a URL. Also returns its path and query.
    pub(crate) fn from_url(url: &str) -> Result<(Self, String), Error> {
        let uri = url
            .parse::<Uri>()
            .ok()
            .filter(|uri| uri.scheme_str() == Some("https"));
        let parts = uri
            .as_ref()
            .and_then(|uri| uri.authority().zip(uri.path_and_query()));
        let (host, path) = parts.ok_or_else(|| Error::InvalidAddress(url.to_owned()))?;
        Ok((Self::Host(host.to_string()), path.to_string()))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => f.write_str(host),
            Self::Service { key, port } => write!(f, "{}.{}.svc:{port}", key.name, key.namespace),
        }
    }
}

/// A client for one peer, with a connection pool. Reuse it while its configuration is unchanged.
#[derive(Debug)]
pub(crate) struct HttpsClient {
    source: Arc<dyn ObjectSource>,
    address: Address,
    client: Client<HttpsConnector<HttpConnector>, Body>,
    round_robin_counter: AtomicUsize,
}

impl HttpsClient {
    /// Creates a client that resolves Services in `source`. The client uses HTTP/1.1, which supports connection
    /// upgrades and spreads calls over a Service's endpoints.
    pub(crate) fn new(
        source: Arc<dyn ObjectSource>,
        address: Address,
        tls: ClientConfig,
    ) -> Result<Self, Error> {
        let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_only();
        if let Address::Service { key, .. } = &address {
            let name = format!("{}.{}.svc", key.name, key.namespace);
            let name = name.clone().try_into().map_err(|_| Error::InvalidAddress(name))?;
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .build(https.enable_http1().wrap_connector(tcp));
        Ok(Self {
            source,
            address,
            client,
            round_robin_counter: AtomicUsize::new(0),
        })
    }

    /// The peer of a `WebhookClientConfig`, and the request path.
    pub(crate) fn for_webhook(
        source: Arc<dyn ObjectSource>,
        config: &Value,
    ) -> Result<(Self, String), Error> {
        let (address, path) = match config["url"].as_str() {
            Some(url) => Address::from_url(url)?,
            None => {
                let path = config["service"]["path"].as_str().filter(|path| !path.is_empty());
                (
                    Address::from_service(&config["service"]),
                    path.unwrap_or("/").to_owned(),
                )
            }
        };
        let tls = tls_config(ca_bundle(&config["caBundle"]).as_deref(), None)?;
        Ok((Self::new(source, address, tls)?, path))
    }

    /// Sends a request, using only the path and query of its URI. The response is streamed and may be upgraded.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Error> {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str())
            .to_owned();
        let url = format!("https://{}{path}", self.next_host().await?);
        let uri: Uri = url.parse().map_err(|_| Error::InvalidAddress(url))?;
        *request.uri_mut() = uri.clone();
        *request.version_mut() = http::Version::HTTP_11;
        let response = self.client.request(request).await;
        Ok(response
            .map_err(|error| Error::Request(uri, error))?
            .map(Body::new))
    }

    /// Sends a POST with JSON, or a GET without a payload. Reads a JSON response of at most `limit` bytes.
    pub(crate) async fn call_json(
        &self,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
        limit: usize,
    ) -> Result<Value, Error> {
        let payload = body.map(|body| Bytes::from(body.to_string()));
        let budget = payload
            .as_deref()
            .map(MemoryBudget::for_response)
            .unwrap_or_default();
        let request = Request::builder()
            .method(body.map_or(Method::GET, |_| Method::POST))
            .uri(path)
            .header(header::HOST, self.address.to_string())
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json")
            .body(payload.map_or_else(Body::empty, Into::into))
            .map_err(|_| Error::InvalidAddress(path.to_owned()))?;
        self.request_json(request, timeout, limit, budget).await
    }

    /// Sends a request and reads a JSON response of at most `limit` bytes, whose tree fits in `budget`.
    pub(crate) async fn request_json(
        &self,
        request: Request<Body>,
        timeout: Duration,
        limit: usize,
        budget: MemoryBudget,
    ) -> Result<Value, Error> {
        let path = request.uri().clone();
        let call = async move {
            let response = self.send(request).await?;
            if !response.status().is_success() {
                return Err(Error::Status(response.status()));
            }
            let response_body = response.into_body().read(limit).await?;
            let decoded = kube_http::decode::json_within(&response_body, &budget);
            Ok(decoded
                .map_err(|error| Error::Json(serde::de::Error::custom(error.message)))?
                .0)
        };
        tokio::time::timeout(timeout, call)
            .await
            .map_err(|_| Error::Timeout(format!("https://{}{path}", self.address), timeout))?
    }

    /// `HOST:PORT` for the next call. There is no kube-proxy, so calls go to a Service's endpoints round-robin.
    async fn next_host(&self) -> Result<String, Error> {
        let (key, port) = match &self.address {
            Address::Host(host) => return Ok(host.clone()),
            Address::Service { key, port } => (key, *port),
        };

        let service = self
            .source
            .get(key)
            .await?
            .ok_or_else(|| Error::NoService(key.clone()))?;
        let spec = &serde_json::from_slice::<Value>(&service.json)?["spec"];
        if let (Some("ExternalName"), Some(host)) = (spec["type"].as_str(), spec["externalName"].as_str()) {
            return Ok(format!("{host}:{port}"));
        }
        let service_port = items(&spec["ports"]).find(|service_port| service_port["port"] == port);
        let service_port = service_port.ok_or_else(|| Error::NoPort(key.clone(), port))?;
        let resource = Resource::new("discovery.k8s.io", "endpointslices");
        let belongs_to_service =
            |slice: &Object| slice.metadata.label(SERVICE_NAME_LABEL) == Some(key.name.as_str());
        let namespace = Some(key.namespace.as_str());
        let slices = stored::list_matching(self.source.as_ref(), &resource, namespace, &belongs_to_service)
            .await?
            .objects;
        if slices.is_empty() {
            return Err(Error::NoEndpointSlices(key.clone()));
        }
        let mut ready = Vec::new();
        for slice in slices {
            ready.extend(ready_endpoints(
                &serde_json::from_slice(&slice.json)?,
                service_port,
            ));
        }
        let index = self
            .round_robin_counter
            .fetch_add(1, Ordering::Relaxed)
            .checked_rem(ready.len());
        index.map(|index| ready[index].to_string()).ok_or_else(|| {
            Error::NoEndpoints(
                key.clone(),
                service_port["name"].as_str().unwrap_or_default().to_owned(),
            )
        })
    }
}

/// Returns an EndpointSlice's ready addresses for a Service port.
fn ready_endpoints(slice: &Value, service_port: &Value) -> Vec<SocketAddr> {
    let name = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let port = items(&slice["ports"]).find(|port| name(port) == name(service_port));
    let port = port.and_then(|port| u16::try_from(port["port"].as_u64()?).ok());
    items(&slice["endpoints"])
        .filter(|endpoint| endpoint["conditions"]["ready"] != false)
        .filter_map(|endpoint| {
            Some((endpoint["addresses"][0].as_str()?.parse::<IpAddr>().ok()?, port?).into())
        })
        .collect()
}

/// The PEM of a `caBundle`; `None` if it is not set. An undecodable bundle yields no certificates.
pub(crate) fn ca_bundle(field: &Value) -> Option<String> {
    let encoded = field.as_str().filter(|encoded| !encoded.is_empty())?;
    Some(String::from_utf8_lossy(&STANDARD.decode(encoded).unwrap_or_default()).into_owned())
}

/// Trusts only the given CAs, or else the system roots. Presents `identity` as the client certificate, if given.
pub(crate) fn tls_config(ca_pem: Option<&str>, identity: Option<&Identity>) -> Result<ClientConfig, Error> {
    let Some(pem) = ca_pem else {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(pki::client_config_with_roots(roots, identity)?);
    };
    let mut config = pki::client_config_with_roots(pki::roots(pem)?, identity)?;
    let cas = pki::certificates(pem)?.iter().map(|der| der.to_vec()).collect();
    let verifier = k8s_client::BundleVerifier::new(cas).expect("`roots` found a valid trust anchor");
    config.dangerous().set_certificate_verifier(verifier);
    Ok(config)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resolves_ready_endpoints_by_port_name() {
        let slice = json!({
            "ports": [{"name": "metrics", "port": 9090}, {"name": "", "port": 8443}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "conditions": {"ready": false}},
                {"addresses": ["10.0.0.2"]},
                {"addresses": ["fd00::3"], "conditions": {"ready": true}},
            ],
        });
        let resolve = |service_port| format!("{:?}", ready_endpoints(&slice, &service_port));
        assert_eq!(resolve(json!({"port": 443})), "[10.0.0.2:8443, [fd00::3]:8443]");
        assert_eq!(resolve(json!({"name": "other"})), "[]");
    }

    #[test]
    fn accepts_only_https_urls() {
        let (address, path) = Address::from_url("https://example.com:8443").unwrap();
        assert_eq!((address, &*path), (Address::Host("example.com:8443".into()), "/"));
        for url in ["http://example.com", "example.com", "/path", ""] {
            assert!(Address::from_url(url).is_err(), "{url}");
        }
    }
}
