//! `proxies.clusternet.io/v1alpha1`: accepts tunnels and proxies requests through them.
//!
//! - `GET sockets/{id}` with a WebSocket upgrade opens an agent's tunnel. RBAC on `sockets` authorizes it by name.
//! - `sockets/{id}/proxy/direct/…`, `…/proxy/http/{host[:port]}/…` and `…/proxy/https/{host[:port]}/…` forward a
//!   request into the cluster. It authenticates with the member credential in the caller's impersonation extras
//!   ([`credentials`]). The caller's own credential is never forwarded.
//! - `members/{id}/proxy/…` forwards a request to the cluster's API server as the caller ([`as_caller`]).
//! - `POST members/{id}/token` issues a token for `people/{id}/proxy/…`, which forwards as an administrator ([`people`]).
//! - `GET sockets/{id}/payloads?description=NAME&digests=PREFIX,…` returns payloads that were rendered into one of the
//!   cluster's Descriptions, compressed.
//! - `GET sockets/{id}/demand` returns the objects that Subscriptions require in the cluster ([`deployer::demand`]).
//! - `GET sockets/{id}/record?key=KEY` signs a cluster's record, which it presents to `recoveries` ([`recovery`]).
//! - `templates/{name}/proxy/…` is the [templates endpoint](crate::shadow::endpoint_path).
//! - `teams/{name}/proxy/…` is a [Team's view](team_view) of the hub.

mod access;
mod as_caller;
mod clusters;
mod credentials;
mod forward;
mod members;
mod payloads;
mod people;
mod pool;
mod recovery;
mod target;
pub mod team_view;
mod tls;

use std::collections::BTreeSet;
use std::sync::Arc;

use deployer::demand::{self, Source as _};
use fleet_api::clusters::{ManagedCluster, is_ready};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use k8s_client::Client;
use kube_http::{Body, GroupHandler, RequestInfo, UserInfo};
use machinery::{ApiError, Reason};
use runtime::CancellationToken;
use serde_json::{Value, json};

pub(crate) use self::clusters::Clusters;
pub(crate) use self::credentials::Credentials;
pub(crate) use self::members::Members;
pub(crate) use self::target::Target;
use crate::Config;
use crate::peers::Peers;
use crate::respond;
use crate::shadow::{ENDPOINT, Shadow};

const UPGRADE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

const MAX_ID_LEN: usize = 253;

pub struct Proxy {
    config: Arc<Config>,
    members: Arc<Members>,
    client: Client,
    cluster_labels: team_view::ClusterLabels,
    demand: demand::Reader,
    payloads: payloads::Payloads,
    shadow: Arc<Shadow>,
    access: access::Access,
    people: people::Verdicts,
    env: clock::Env,
    shutdown: CancellationToken,
}

impl Proxy {
    pub(crate) fn new(
        config: Arc<Config>,
        members: Arc<Members>,
        client: Client,
        shadow: Arc<Shadow>,
        env: clock::Env,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            demand: demand::Reader::new(client.clone(), &config.reserved_namespace),
            config,
            members,
            cluster_labels: team_view::ClusterLabels::default(),
            payloads: payloads::Payloads::new(client.clone()),
            access: access::Access::new(client.clone()),
            people: people::Verdicts::default(),
            client,
            shadow,
            env,
            shutdown,
        }
    }

    /// Sets the replicas to try for clusters with no local tunnel. Later calls have no effect.
    pub(crate) fn set_peers(&self, peers: Peers) {
        if self.members.peers.set(peers).is_err() {
            tracing::debug!("the peers are already set");
        }
    }

    async fn dispatch(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        if *info.resource == *fleet_api::teams::TEAMS.plural {
            return Box::pin(self.team_view(&info, user, request)).await;
        }
        if info.resource == ENDPOINT {
            return Box::pin(self.shadow.endpoint(&info, &user, request)).await;
        }
        if info.subresource == "payloads" && *info.resource == *fleet_api::proxies::SOCKETS.plural {
            if request.method() != Method::GET {
                return Err(kube_http::error::no_such_verb());
            }
            return self
                .payloads
                .get(&self.members.clusters, &info.name, request.uri())
                .await;
        }
        if info.subresource == "demand" && *info.resource == *fleet_api::proxies::SOCKETS.plural {
            if request.method() != Method::GET {
                return Err(kube_http::error::no_such_verb());
            }
            return self.demand(&info.name).await;
        }
        match (&*info.qualified_resource(), request.method()) {
            (fleet_api::recovery::RECORD, &Method::GET) => {
                return Box::pin(self.issue_record(&info.name, request)).await;
            }
            (fleet_api::recovery::RESOURCE, &Method::GET | &Method::POST) => {
                return Box::pin(self.recover(request)).await;
            }
            _ => {}
        }
        if !self.config.socket_connection {
            let text = "tunnels are disabled on this hub (feature gate SocketConnection)";
            return Err(ApiError::new(Reason::ServiceUnavailable, text));
        }
        match &*info.qualified_resource() {
            fleet_api::teams::AS_CALLER => return self.forward_as_caller(&info, &user, request).await,
            fleet_api::proxies::AS_PERSON => return self.forward_as_person(&info, &user, request).await,
            fleet_api::proxies::MEMBER_TOKEN if request.method() == Method::POST => {
                return Box::pin(self.issue_token(&info.name, &user)).await;
            }
            _ => {}
        }
        if *info.resource != *fleet_api::proxies::SOCKETS.plural {
            return Err(ApiError::not_found(
                fleet_api::proxies::GROUP,
                &info.resource,
                &info.name,
            ));
        }
        let id = info.name.as_str();
        if id.is_empty() {
            return match (info.verb.as_str(), info.subresource.as_str()) {
                ("list", "") => Ok(kube_http::respond::json(StatusCode::OK, &self.list().await)),
                _ => Err(ApiError::bad_request("the cluster id is empty")),
            };
        }
        if id.len() > MAX_ID_LEN {
            return Err(ApiError::bad_request(format!(
                "the cluster id is longer than {MAX_ID_LEN} bytes"
            )));
        }
        match info.subresource.as_str() {
            "" if request.method() != Method::GET => Err(kube_http::error::no_such_verb()),
            "" if tunnel::is_upgrade(request.headers()) => self.accept_tunnel(id, request),
            "" => self.get(id).await,
            "proxy" => match self.forward(id, user, request).await {
                // A missing tunnel takes precedence over other errors, regardless of the number of replicas.
                Err(_) if !self.is_connected(id).await => Err(not_connected(id)),
                result => result,
            },
            other => Err(ApiError::not_found(
                fleet_api::proxies::GROUP,
                &format!("sockets/{other}"),
                id,
            )),
        }
    }

    async fn cluster(&self, id: &str) -> Result<Arc<Value>, ApiError> {
        let cluster = self.members.clusters.find(id).await?;
        cluster.ok_or_else(|| ApiError::not_found("clusters.clusternet.io", "managedclusters", id))
    }

    /// Fails only with 503, because after a 403 or 404 an agent would delete objects without this check.
    async fn demand(&self, id: &str) -> Result<Response<Body>, ApiError> {
        let unavailable = |message: String| ApiError::new(Reason::ServiceUnavailable, message);
        let cluster = self.members.clusters.find(id).await?;
        let cluster = cluster.ok_or_else(|| unavailable(format!("cluster {id:?} has no ManagedCluster")))?;
        let demand = self
            .demand
            .demand(machinery::meta::namespace(&cluster))
            .await
            .map_err(unavailable)?;
        Ok(kube_http::respond::json(StatusCode::OK, &json!(demand)))
    }

    /// Responds with 101 and serves the tunnel on the upgraded connection.
    fn accept_tunnel(&self, id: &str, mut request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let response = tunnel::switch_protocols(request.headers())
            .map_err(|error| ApiError::bad_request(format!("no tunnel for cluster {id:?}: {error}")))?;
        let upgrade = hyper::upgrade::on(&mut request);
        let registry = self.members.registry.clone();
        let shutdown = self.shutdown.clone();
        let id = id.to_owned();
        tokio::spawn(async move {
            let upgraded = match tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
                Ok(Ok(upgraded)) => upgraded,
                Ok(Err(error)) => return tracing::warn!(cluster = id, %error, "tunnel was not upgraded"),
                Err(_) => {
                    return tracing::warn!(cluster = id, error = "timed out", "tunnel was not upgraded");
                }
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                _end = registry.serve(&id, TokioIo::new(upgraded)) => {}
            }
        });
        Ok(response.map(|()| Body::empty()))
    }

    /// Returns whether a cluster has a tunnel to any replica.
    async fn is_connected(&self, id: &str) -> bool {
        self.members.registry.is_connected(id) || self.connected_to_peers().await.contains(id)
    }

    async fn connected_to_peers(&self) -> BTreeSet<String> {
        match self.members.peers.get() {
            Some(peers) => peers.connected().await,
            None => BTreeSet::new(),
        }
    }

    async fn get(&self, id: &str) -> Result<Response<Body>, ApiError> {
        if self.is_connected(id).await {
            Ok(kube_http::respond::json(StatusCode::OK, &socket(id)))
        } else {
            Err(ApiError::not_found(
                fleet_api::proxies::GROUP,
                &fleet_api::proxies::SOCKETS.plural,
                id,
            ))
        }
    }

    async fn list(&self) -> Value {
        let mut ids = self.connected_to_peers().await;
        let local = self.members.registry.connected().into_iter();
        ids.extend(local.map(|connected| connected.cluster_id));
        let items: Vec<Value> = ids.iter().map(|id| socket(id)).collect();
        json!({
            "apiVersion": fleet_api::proxies::SOCKETS.api_version(), "kind": "SocketList",
            "metadata": {"resourceVersion": ""}, "items": items,
        })
    }

    /// Lets clients retry a request to a ready cluster without a tunnel, which is how it looks while a hub replica restarts.
    async fn retryable(&self, id: &str, error: ApiError) -> ApiError {
        let is_expected = |it: Arc<Value>| is_ready(&it) && ManagedCluster::view(&it).uses_tunnel();
        if error != not_connected(id)
            || self.members.peers.get().is_none()
            || !self
                .members
                .clusters
                .find(id)
                .await
                .is_ok_and(|it| it.is_some_and(is_expected))
        {
            return error;
        }
        ApiError {
            code: Reason::ServiceUnavailable.code(),
            reason: Reason::ServiceUnavailable,
            retry_after_seconds: 1,
            ..error
        }
    }

    async fn forward(
        &self,
        id: &str,
        user: UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let target = Target::parse(request.uri())?;
        let transport = self.members.transport();
        if !self.members.registry.is_connected(id) && transport.peers.is_none() {
            return Err(not_connected(id));
        }
        let credentials = Credentials::from_extra(&user.extra)?;
        let cluster = self.members.clusters.find(id).await?;
        let destination = target.resolve(id, cluster.as_deref())?;
        let ca = match (&cluster, destination.tls) {
            (Some(cluster), true) => Some(self.members.clusters.published(cluster).await?.ca),
            (None, true) => {
                return Err(ApiError::not_found(
                    "clusters.clusternet.io",
                    "managedclusters",
                    id,
                ));
            }
            (_, false) => None,
        };
        let call = forward::Call {
            cluster_id: id,
            destination: &destination,
            credentials: &credentials,
            ca,
        };
        forward::forward(transport, &call, request).await
    }
}

fn socket(id: &str) -> Value {
    json!({
        "apiVersion": fleet_api::proxies::SOCKETS.api_version(), "kind": "Socket",
        "metadata": {"name": id}, "spec": {}, "status": {"connected": true},
    })
}

/// Returns a 400 error, which existing clients expect.
pub(crate) fn not_connected(id: &str) -> ApiError {
    ApiError::bad_request(format!(
        "cluster {id:?} is not connected: its agent has no tunnel to any hub replica; check that the agent is running, can \
         reach the hub, and can reach its own API server, where it holds a Lease"
    ))
    .with_details(fleet_api::proxies::GROUP, "sockets", id)
}

/// A placeholder for [`Proxy`] in a server that listens before its hub runs. On a 404 an agent would assume that there
/// is no hub to consult before it deletes objects.
#[derive(Debug)]
pub struct StartingProxy;

impl GroupHandler for StartingProxy {
    fn group(&self) -> &str {
        fleet_api::proxies::GROUP
    }

    fn version(&self) -> &str {
        fleet_api::proxies::VERSION
    }

    fn discovery(&self) -> Value {
        json!({
            "kind": "APIResourceList", "apiVersion": "v1",
            "groupVersion": fleet_api::proxies::SOCKETS.api_version(),
            "resources": [
                {
                    "name": "sockets", "singularName": "socket", "namespaced": false, "kind": "Socket",
                    "verbs": ["get", "list"], "shortNames": ["ss"], "categories": ["clusternet"],
                },
                {
                    "name": "sockets/proxy", "singularName": "", "namespaced": false, "kind": "Socket",
                    "verbs": ["create", "delete", "get", "patch", "update"],
                },
                {"name": "members", "singularName": "member", "namespaced": false, "kind": "Member", "verbs": []},
                {
                    "name": fleet_api::teams::AS_CALLER, "singularName": "", "namespaced": false, "kind": "Member",
                    "verbs": fleet_api::install::people::PROXY_VERBS,
                },
                {"name": fleet_api::proxies::MEMBER_TOKEN, "singularName": "", "namespaced": false, "kind": "Member", "verbs": ["create"]},
                {
                    "name": fleet_api::proxies::PAYLOADS, "singularName": "", "namespaced": false, "kind": "Socket",
                    "verbs": ["get"],
                },
                {
                    "name": fleet_api::proxies::DEMAND, "singularName": "", "namespaced": false, "kind": "Socket",
                    "verbs": ["get"],
                },
            ],
        })
    }

    fn handle(&self, _: RequestInfo, _: UserInfo, _: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async { respond::error(&ApiError::new(Reason::ServiceUnavailable, "the hub is starting")) })
    }
}

impl GroupHandler for Proxy {
    fn group(&self) -> &str {
        StartingProxy.group()
    }

    fn version(&self) -> &str {
        StartingProxy.version()
    }

    fn discovery(&self) -> Value {
        StartingProxy.discovery()
    }

    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            let id = info.name.clone();
            match self.dispatch(info, user, request).await {
                Ok(response) => response,
                Err(error) => respond::error(&self.retryable(&id, error).await),
            }
        })
    }
}
