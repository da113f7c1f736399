//! Forwarding between hub replicas.
//!
//! Each replica advertises its address in a Lease and serves streams to the clusters whose tunnels it holds. A replica
//! with no tunnel to a cluster asks all others at once, so that a dead one delays nothing.
//!
//! Replicas use mutual TLS with certificates from the hub's CA, and each stream is an upgraded HTTP/1.1 request. A
//! peer's request is never forwarded again, which prevents loops.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clock::Env;
use fleet_api::kubernetes::LEASES;
use fleet_api::labels::{CREATED_BY, CREATED_BY_HUB};
use fleet_api::names::SYSTEM_NAMESPACE;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::request::Builder;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use jiff::{SignedDuration, Timestamp};
use k8s_client::{Cache, CacheOptions, Client, Patch};
use kube_http::listen::Handle;
use kube_http::query::Query;
use kube_http::{Body, Peer};
use machinery::{ApiError, Reason, meta};
use serde_json::{Value, json};
use tunnel::{BoxIo, Connector, DialFailure, Registry};

use crate::respond;

const LEASE_PREFIX: &str = "clusternet-hub-peer-";

const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// How long a Lease stays valid without renewal. Clock skew must be well below this.
const LEASE_SECONDS: i64 = 30;

/// Leases not renewed for this long are deleted.
const LEASE_GC_AGE: SignedDuration = SignedDuration::from_mins(10);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const CLUSTERS_PATH: &str = "/clusters";

/// The size limit of a peer's cluster list, enough for about 400,000 clusters.
const MAX_CLUSTERS_BYTES: usize = 16 << 20;

const PROTOCOL: HeaderValue = HeaderValue::from_static("tombolo-stream");

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    /// The name of the replica's Lease, which is unique.
    pub id: String,
    /// A host name or IP address that the replica's certificate covers.
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid hub replica address {text:?}: missing {field}")]
pub struct InvalidPeer {
    text: String,
    field: &'static str,
}

impl PeerAddress {
    pub fn parse(text: &str) -> Result<Self, InvalidPeer> {
        let missing = |field| InvalidPeer {
            text: text.to_owned(),
            field,
        };
        let value: Value = serde_json::from_str(text).map_err(|_| missing("JSON object"))?;
        let string_field = |field| {
            let string = value[field].as_str().filter(|it| !it.is_empty());
            string.map(str::to_owned).ok_or_else(|| missing(field))
        };
        let port = value["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        Ok(Self {
            id: string_field("id")?,
            host: string_field("host")?,
            port: port.filter(|port| *port > 0).ok_or_else(|| missing("port"))?,
        })
    }

    pub(crate) fn holder_identity(&self) -> String {
        let Self { id, host, port } = self;
        json!({"identity": id, "id": id, "host": host, "port": port}).to_string()
    }
}

pub struct Peers {
    list_peers: Box<dyn Fn() -> Vec<PeerAddress> + Send + Sync>,
    connector: Arc<dyn Connector>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").finish_non_exhaustive()
    }
}

impl Peers {
    pub fn new(
        list_peers: impl Fn() -> Vec<PeerAddress> + Send + Sync + 'static,
        connector: Arc<dyn Connector>,
    ) -> Self {
        Self {
            list_peers: Box::new(list_peers),
            connector,
        }
    }

    /// Opens a stream to an address in a cluster through the replica that holds its tunnel, if any does.
    pub(crate) async fn dial(&self, cluster_id: &str, address: &str) -> Option<BoxIo> {
        let peers = (self.list_peers)();
        let mut attempts = FuturesUnordered::from_iter(
            peers
                .iter()
                .map(|peer| with_timeout(peer, self.stream(peer, cluster_id, address))),
        );
        while let Some(stream) = attempts.next().await {
            if let Some(stream) = stream.flatten() {
                return Some(stream);
            }
        }
        None
    }

    /// Returns the IDs of the clusters connected to other replicas, skipping replicas that do not respond.
    pub(crate) async fn connected(&self) -> BTreeSet<String> {
        let peers = (self.list_peers)();
        let requests = peers.iter().map(|peer| with_timeout(peer, self.clusters(peer)));
        let responses = futures::future::join_all(requests).await;
        responses.into_iter().flatten().flatten().collect()
    }

    async fn clusters(&self, peer: &PeerAddress) -> io::Result<Vec<String>> {
        let request = Request::get(CLUSTERS_PATH).header(HOST, &peer.host);
        let response = self.send(peer, request).await?;
        if response.status() != StatusCode::OK {
            return Err(io::Error::other(format!("it answers {}", response.status())));
        }
        let body = Body::new(response.into_body()).read(MAX_CLUSTERS_BYTES).await;
        Ok(serde_json::from_slice(&body.map_err(io::Error::other)?)?)
    }

    async fn stream(&self, peer: &PeerAddress, cluster_id: &str, address: &str) -> io::Result<Option<BoxIo>> {
        let parameters = crate::shadow::Parameters::default()
            .add("cluster", cluster_id)
            .add("address", address);
        let request = Request::get(format!("/connect{parameters}"))
            .header(HOST, &peer.host)
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, PROTOCOL);
        let response = self.send(peer, request).await?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => {
                let stream = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
                Ok(Some(Box::new(TokioIo::new(stream))))
            }
            StatusCode::NOT_FOUND => Ok(None),
            other => Err(io::Error::other(format!("it answers {other}"))),
        }
    }

    async fn send(&self, peer: &PeerAddress, request: Builder) -> io::Result<Response<Incoming>> {
        let socket = self.connector.connect(&peer.host, peer.port, true).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket))
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        let request = request.body(Body::empty()).map_err(io::Error::other)?;
        sender.send_request(request).await.map_err(io::Error::other)
    }
}

/// Awaits a peer's response. Logs an error or a timeout and returns `None`.
async fn with_timeout<T>(peer: &PeerAddress, response: impl Future<Output = io::Result<T>>) -> Option<T> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
    let response = response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    response
        .inspect_err(|error| {
            tracing::warn!(peer = peer.id, host = peer.host, error = %runtime::Chain(error), "a hub replica is unreachable");
        })
        .ok()
}

/// Serves other replicas. The listener has already verified their client certificates against the hub's CA.
pub(crate) struct PeerHandler(pub(crate) Registry);

impl Handle for PeerHandler {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(std::future::ready(handle_request(&self.0, request)))
    }
}

/// Handles a peer's request for the list of connected clusters, or for a stream into one of them.
pub(crate) fn handle_request(registry: &Registry, mut request: Request<Body>) -> Response<Body> {
    if request.uri().path() == CLUSTERS_PATH {
        let connected = registry.connected().into_iter();
        let ids: Vec<String> = connected.map(|connected| connected.cluster_id).collect();
        return kube_http::respond::json(StatusCode::OK, &json!(ids));
    }
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let (cluster_id, address) = (
        query.get("cluster").unwrap_or_default(),
        query.get("address").unwrap_or_default(),
    );
    if request.uri().path() != "/connect" || request.headers().get(UPGRADE) != Some(&PROTOCOL) {
        return respond::error(&ApiError::bad_request(
            "the peer port serves only cluster lists and streams for other hub replicas",
        ));
    }
    let mut stream = match registry.dial(cluster_id, "tcp", address) {
        Ok(stream) => stream,
        Err(DialFailure::NotConnected { .. }) => {
            return respond::error(&ApiError::not_found(
                fleet_api::proxies::GROUP,
                "sockets",
                cluster_id,
            ));
        }
        Err(error @ DialFailure::Session { .. }) => {
            let text = runtime::Chain(&error).to_string();
            return respond::error(&ApiError::new(Reason::ServiceUnavailable, text));
        }
    };
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let upgraded = match upgrade.await {
            Ok(upgraded) => upgraded,
            Err(error) => return tracing::debug!(%error, "a peer's stream was not upgraded"),
        };
        let mut peer = TokioIo::new(upgraded);
        if let Err(error) = tokio::io::copy_bidirectional(&mut peer, &mut stream).await {
            tracing::debug!(%error, "a peer's stream failed");
        }
    });
    let mut response = Response::new(Body::from(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, PROTOCOL);
    response
}

/// Maintains this replica's Lease and watches those of the others.
pub(crate) struct PeerLeases {
    client: Client,
    cache: Cache,
    own: PeerAddress,
    env: Env,
}

impl PeerLeases {
    pub(crate) fn start(client: Client, host: String, port: u16, env: Env) -> Self {
        let mut options = CacheOptions::namespace(SYSTEM_NAMESPACE);
        options.label_selector = format!("{CREATED_BY}={CREATED_BY_HUB}");
        let id = format!("{LEASE_PREFIX}{}", env.suffix(fleet_api::names::SUFFIX_LENGTH));
        Self {
            cache: Cache::start(client.clone(), LEASES, options),
            client,
            own: PeerAddress { id, host, port },
            env,
        }
    }

    pub(crate) fn peers(&self) -> Vec<PeerAddress> {
        let leases = self.cache.list();
        live_peers(leases.iter().map(AsRef::as_ref), &self.own.id, self.env.now())
    }

    /// Renews this replica's Lease until `shutdown`, then deletes it.
    pub(crate) async fn run(&self, shutdown: impl Future<Output = ()>) {
        tokio::pin!(shutdown);
        loop {
            if let Err(error) = self.renew().await {
                tracing::warn!(error = %runtime::Chain(&error), "failed to renew this replica's Lease; other hub replicas cannot find it");
            }
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                () = tokio::time::sleep(RENEW_INTERVAL) => {}
            }
        }
        self.remove(&self.own.id).await;
    }

    async fn renew(&self) -> Result<(), k8s_client::Error> {
        let now = self.env.now();
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {
                "name": self.own.id, "namespace": SYSTEM_NAMESPACE, "labels": {CREATED_BY: CREATED_BY_HUB},
            },
            "spec": {
                "holderIdentity": self.own.holder_identity(), "leaseDurationSeconds": LEASE_SECONDS,
                "renewTime": now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
            },
        });
        let apply = Patch::Apply {
            manager: fleet_api::names::HUB.to_owned(),
            force: true,
        };
        self.client
            .patch(&LEASES, Some(SYSTEM_NAMESPACE), &self.own.id, None, apply, &lease)
            .await?;
        for lease in self.cache.list() {
            if meta::name(&lease).starts_with(LEASE_PREFIX)
                && renew_time(&lease).is_some_and(|time| now.duration_since(time) > LEASE_GC_AGE)
            {
                self.remove(meta::name(&lease)).await;
            }
        }
        Ok(())
    }

    async fn remove(&self, name: &str) {
        let options = k8s_client::DeleteOptions::default();
        let removed = self
            .client
            .delete(&LEASES, Some(SYSTEM_NAMESPACE), name, &options)
            .await;
        if let Err(error) = removed
            && !error.is_not_found()
        {
            tracing::debug!(name, error = %runtime::Chain(&error), "failed to delete a hub replica's Lease");
        }
    }
}

fn renew_time(lease: &Value) -> Option<Timestamp> {
    lease["spec"]["renewTime"].as_str()?.parse().ok()
}

/// Returns the other replicas that hold unexpired Leases, sorted by ID.
fn live_peers<'a>(leases: impl Iterator<Item = &'a Value>, own_id: &str, now: Timestamp) -> Vec<PeerAddress> {
    let limit = SignedDuration::from_secs(LEASE_SECONDS);
    let mut peers: Vec<PeerAddress> = leases
        .filter(|lease| meta::name(lease).starts_with(LEASE_PREFIX))
        .filter(|lease| renew_time(lease).is_some_and(|time| now.duration_since(time) < limit))
        .filter_map(|lease| {
            let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
            PeerAddress::parse(holder)
                .inspect_err(
                    |error| tracing::debug!(name = meta::name(lease), %error, "skipping an invalid Lease"),
                )
                .ok()
        })
        .filter(|peer| peer.id != own_id)
        .collect();
    peers.sort();
    peers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_holder_identity() {
        let address = PeerAddress {
            id: "clusternet-hub-peer-abcde".to_owned(),
            host: "10.0.0.7".to_owned(),
            port: 8_123,
        };
        assert_eq!(PeerAddress::parse(&address.holder_identity()), Ok(address));
        for (text, field) in [
            ("junk", "JSON object"),
            ("{}", "id"),
            (r#"{"id":"a"}"#, "host"),
            (r#"{"id":"a","host":"b"}"#, "port"),
            (r#"{"id":"a","host":"b","port":0}"#, "port"),
            (r#"{"id":"a","host":"b","port":70000}"#, "port"),
        ] {
            assert_eq!(PeerAddress::parse(text).unwrap_err().field, field, "{text}");
        }
    }

    #[test]
    fn lists_only_other_live_replicas() {
        let lease = |name: &str, id: &str, renew_time: &str| {
            let holder = json!({"id": id, "host": "h", "port": 1}).to_string();
            json!({"metadata": {"name": name}, "spec": {"holderIdentity": holder, "renewTime": renew_time}})
        };
        let leases = [
            lease("clusternet-hub-peer-b", "b", "2026-01-01T00:00:50.000000Z"),
            lease("clusternet-hub-peer-a", "a", "2026-01-01T00:00:55Z"),
            lease("clusternet-hub-peer-own", "own", "2026-01-01T00:00:55Z"),
            lease("clusternet-hub-peer-old", "old", "2026-01-01T00:00:00Z"),
            lease("clusternet-scheduler", "x", "2026-01-01T00:00:55Z"),
            json!({"metadata": {"name": "clusternet-hub-peer-c"}, "spec": {"holderIdentity": "junk",
                "renewTime": "2026-01-01T00:00:55Z"}}),
        ];
        let now = "2026-01-01T00:01:00Z".parse().unwrap();
        let found = live_peers(leases.iter(), "own", now);
        let ids: Vec<&str> = found.iter().map(|peer| peer.id.as_str()).collect();
        assert_eq!(ids, ["a", "b"]);
    }
}
