//! Connections to the API servers: which are healthy, which one gets a request, and under whose identity.
//!
//! This module does not interpret requests. The entry type is [`Cloud`].

mod client_config;
mod health;
mod server;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use http::{Method, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full};
use jiff::Timestamp;
use k8s_client::Client;
use kube_http::{Body, BoxError};
use tokio::sync::watch;

pub(crate) use self::client_config::ClientConfig;
pub(crate) use self::health::Problem;
use self::server::Server;
use crate::config::Balance;
use crate::metrics::Metrics;
use crate::status::ServerStatus;

/// Sends a request to one server.
type Transport = Arc<
    dyn Fn(Identity, Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, BoxError>> + Send + Sync,
>;

/// Whose credential a request carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// The node's credential, in place of any `Authorization` header.
    Node,
    /// Only the request's own `Authorization` header.
    Caller,
}

/// A request extension that selects a dedicated connection. A slow reader could otherwise exhaust the shared
/// connection's flow-control window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DedicatedConnection;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum CloudError {
    /// No API server is healthy; nothing was sent.
    #[error("no API server is reachable")]
    Offline,
    /// The request may have been sent.
    #[error("the request to the API server failed")]
    Failed(#[source] BoxError),
}

/// Whether the cloud is reachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connectivity {
    /// Whether an API server is healthy.
    pub online: bool,
    /// When `online` last changed, or the proxy started.
    pub since: Timestamp,
}

/// The API servers. Cheap to clone.
#[derive(Clone)]
pub struct Cloud(Arc<Inner>);

struct Inner {
    env: Env,
    servers: Vec<Arc<Server>>,
    balance: Balance,
    /// The next round-robin index.
    next_index: AtomicUsize,
    connectivity: watch::Sender<Connectivity>,
    client_config: Mutex<Arc<ClientConfig>>,
    /// Byte counters for request and response bodies.
    traffic: Metrics,
    /// A fake transport for tests.
    fake_transport: Option<Transport>,
}

impl fmt::Debug for Cloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cloud").field(&self.servers()).finish()
    }
}

impl Cloud {
    /// Creates the clients without connecting.
    pub(crate) fn new(
        urls: &[String],
        balance: Balance,
        client_config: ClientConfig,
        env: Env,
    ) -> Result<Self, BoxError> {
        let server = |url: &String| Ok(Server::new(url.clone(), connect(&client_config, url)?));
        let servers = urls.iter().map(server).collect::<Result<_, BoxError>>()?;
        Ok(Self::from_servers(servers, balance, client_config, None, env))
    }

    /// Creates a cloud with one server backed by a function, for tests. The function also receives requests to peers,
    /// with the peer's address in the URI.
    pub fn from_fn(
        env: Env,
        ca_pem: String,
        send: impl Fn(Identity, Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, BoxError>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let send: Transport = Arc::new(send);
        let servers = vec![Server::new("https://cloud.invalid".to_owned(), Arc::clone(&send))];
        let mut client_config = ClientConfig::default();
        client_config.ca_pem = ca_pem;
        Self::from_servers(servers, Balance::Priority, client_config, Some(send), env)
    }

    fn from_servers(
        servers: Vec<Arc<Server>>,
        balance: Balance,
        client_config: ClientConfig,
        fake_transport: Option<Transport>,
        env: Env,
    ) -> Self {
        let connectivity = Connectivity {
            online: true,
            since: env.now(),
        };
        Self(Arc::new(Inner {
            env,
            servers,
            balance,
            next_index: AtomicUsize::new(0),
            connectivity: watch::Sender::new(connectivity),
            client_config: Mutex::new(Arc::new(client_config)),
            traffic: Metrics::default(),
            fake_transport,
        }))
    }

    /// Sends a request to a healthy server. The request's URI must consist of only a path and a query.
    ///
    /// A failed `GET` is retried on the other healthy servers. If the chosen server turns unhealthy, the call fails,
    /// and so does reading the response body.
    ///
    /// # Errors
    /// See [`CloudError`]. Any HTTP status is a response.
    pub async fn send(
        &self,
        identity: Identity,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, CloudError> {
        let (in_flight, request_bytes) = (self.0.traffic.track_request(&request), request.body().len());
        let response = self.send_to_any(identity, request).await?;
        in_flight.add_bytes(request_bytes);
        Ok(response.map(|body| in_flight.wrap(body)))
    }

    /// Renders the metrics of the traffic to the cloud.
    pub(crate) fn traffic_metrics(&self) -> String {
        self.0
            .traffic
            .bytes_to_text("tombolo_edge_cloud_body_bytes_total")
            + &k8s_client::traffic_metrics()
    }

    /// Whether the healthy servers use HTTP/2, whose pings detect a dead connection under an idle watch.
    pub(crate) fn is_multiplexed(&self) -> bool {
        self.0
            .servers
            .iter()
            .all(|server| !server.is_healthy() || server.uses_http2())
    }

    async fn send_to_any(
        &self,
        identity: Identity,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, CloudError> {
        let mut candidates = self.candidates();
        let mut server = candidates.next().ok_or(CloudError::Offline)?;
        if request.method() == Method::GET {
            for other in candidates {
                match server.send(identity, request.clone()).await {
                    Ok(response) => return Ok(response),
                    Err(_) => server = other,
                }
            }
        }
        server.send(identity, request).await.map_err(CloudError::Failed)
    }

    /// Returns the healthy servers in load-balancing order.
    fn candidates(&self) -> impl Iterator<Item = &Arc<Server>> {
        let Inner {
            servers, next_index, ..
        } = &*self.0;
        let start = match self.0.balance {
            Balance::RoundRobin => next_index.load(Ordering::Relaxed),
            Balance::Priority => 0,
        };
        let order = (0..servers.len()).map(move |step| (start + step) % servers.len());
        let mut healthy = order.filter(move |index| servers[*index].is_healthy()).peekable();
        if let Some(first) = healthy.peek() {
            next_index.store(first + 1, Ordering::Relaxed);
        }
        healthy.map(move |index| &servers[index])
    }

    /// A JSON client with the node's identity.
    pub fn client(&self) -> Client {
        let cloud = self.clone();
        let service = tower::service_fn(move |request: Request<Full<Bytes>>| {
            let cloud = cloud.clone();
            async move {
                let (parts, body) = request.into_parts();
                let Ok(body) = body.collect().await;
                let request = Request::from_parts(parts, body.to_bytes());
                cloud.send(Identity::Node, request).await
            }
        });
        Client::from_service(service).with_user_agent(crate::USER_AGENT)
    }

    /// Returns whether an API server is healthy. True from startup until a probe fails.
    pub fn is_online(&self) -> bool {
        self.0.connectivity.borrow().online
    }

    /// Changes whenever the proxy goes online or offline.
    pub fn connectivity(&self) -> watch::Receiver<Connectivity> {
        self.0.connectivity.subscribe()
    }

    /// Waits until an API server is healthy.
    pub async fn wait_until_online(&self) {
        // The sender lives as long as `self`.
        drop(
            self.connectivity()
                .wait_for(|connectivity| connectivity.online)
                .await,
        );
    }

    /// Declares all servers healthy or unhealthy, until a probe finds otherwise.
    pub fn set_online(&self, online: bool) {
        for server in &self.0.servers {
            server.set_health_problem(
                (!online).then(|| Problem::Unreachable("declared unreachable".to_owned())),
            );
        }
        self.publish_connectivity();
    }

    fn publish_connectivity(&self) {
        self.0.connectivity.send_if_modified(|connectivity| {
            let online = self.0.servers.iter().any(|server| server.is_healthy());
            let changed = connectivity.online != online;
            if changed {
                let since = self.0.env.now();
                *connectivity = Connectivity { online, since };
            }
            changed
        });
    }

    pub fn servers(&self) -> Vec<ServerStatus> {
        self.describe_servers(Problem::to_string)
    }

    pub(crate) fn describe_servers(&self, describe: impl Fn(&Problem) -> String) -> Vec<ServerStatus> {
        let status = |server: &Arc<Server>| ServerStatus {
            url: server.url.clone(),
            problem: server.problem().as_ref().map(&describe),
        };
        self.0.servers.iter().map(status).collect()
    }

    /// The cluster CA, PEM.
    pub fn ca_pem(&self) -> String {
        self.client_config().ca_pem.clone()
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.client_config.locked())
    }

    /// Switches new requests to another credential or CA, without affecting those in flight. An invalid value changes
    /// nothing.
    pub(crate) fn set_client_config(&self, client_config: ClientConfig) -> Result<(), BoxError> {
        let transports = self
            .0
            .servers
            .iter()
            .map(|server| connect(&client_config, &server.url));
        let transports = transports.collect::<Result<Vec<_>, _>>()?;
        *self.0.client_config.locked() = Arc::new(client_config);
        for (server, transport) in self.0.servers.iter().zip(transports) {
            server.set_transport(transport);
            server.probe_now.notify_one();
        }
        Ok(())
    }

    /// Returns a client for another node's proxy. It verifies the peer against the cluster CA, and presents the node's
    /// certificate.
    ///
    /// # Errors
    /// If the CA or the certificate cannot be used.
    pub fn peer(&self, address: SocketAddr) -> Result<PeerClient, BoxError> {
        let peer_client = PeerClient {
            cloud: self.clone(),
            url: format!("https://{address}"),
            connections: Arc::default(),
        };
        peer_client.transport()?;
        Ok(peer_client)
    }
}

/// A client for another node's proxy. Clones share their connections.
#[derive(Clone)]
pub struct PeerClient {
    cloud: Cloud,
    url: String,
    connections: Arc<Mutex<Option<Connections>>>,
}

/// Connections, and the credential that they were made with.
struct Connections {
    client_config: Arc<ClientConfig>,
    transport: Transport,
}

impl fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerClient").field(&self.url).finish()
    }
}

impl PeerClient {
    /// Sends a request whose URI is a path and a query.
    ///
    /// # Errors
    /// [`CloudError::Failed`] if there is no response.
    pub async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Body>, CloudError> {
        // Do not reuse the connection after a failure: the leader may have died without closing it.
        request.extensions_mut().insert(DedicatedConnection);
        let sending = async {
            if self.cloud.0.fake_transport.is_some() {
                *request.uri_mut() = Uri::try_from(format!("{}{}", self.url, request.uri()))?;
            }
            self.transport()?(Identity::Node, request).await
        };
        sending.await.map_err(CloudError::Failed)
    }

    fn transport(&self) -> Result<Transport, BoxError> {
        if let Some(fake_transport) = &self.cloud.0.fake_transport {
            return Ok(Arc::clone(fake_transport));
        }
        let (client_config, mut connections) = (self.cloud.client_config(), self.connections.locked());
        let current = connections
            .take()
            .filter(|old| Arc::ptr_eq(&old.client_config, &client_config));
        let transport = match current {
            Some(current) => current.transport,
            None => connect(&client_config.for_peer(), &self.url)?,
        };
        Ok(Arc::clone(
            &connections
                .insert(Connections {
                    client_config,
                    transport,
                })
                .transport,
        ))
    }
}

/// Builds the transport to a server, with one connection pool for the node's identity and one for callers' tokens. The
/// pools are separate because the node's client certificate would override a caller's token.
fn connect(client_config: &ClientConfig, url: &str) -> Result<Transport, BoxError> {
    let clients = Arc::new((client_config.client(url)?, client_config.anonymous().client(url)?));
    Ok(Arc::new(move |identity, mut request| {
        let clients = Arc::clone(&clients);
        Box::pin(async move {
            // The caller's HTTP version says nothing about the connection to the server.
            *request.version_mut() = http::Version::HTTP_11;
            let (node_client, caller_client) = &*clients;
            let client = match identity {
                Identity::Node => {
                    request.headers_mut().remove(header::AUTHORIZATION);
                    node_client
                }
                Identity::Caller => caller_client,
            };
            // kube-apiserver closes an HTTP/2 connection after an anonymous request.
            let is_anonymous =
                identity == Identity::Caller && !request.headers().contains_key(header::AUTHORIZATION);
            let sending = if is_anonymous || request.extensions().get::<DedicatedConnection>().is_some() {
                client.forward(request)
            } else {
                client.forward_multiplexed(request)
            };
            Ok(sending.await?.map(Body::new))
        })
    }))
}

#[cfg(test)]
mod tests;
