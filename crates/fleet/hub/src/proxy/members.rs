//! Reaches the API servers of member clusters through their tunnels, with the deployer's published token.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fleet_api::clusters::ManagedCluster;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, Request, Response};
use http_body_util::Full;
use k8s_client::{Client, ReadLimits};
use kube_http::Body;
use machinery::{ApiError, meta};
use serde_json::Value;
use tunnel::Registry;

use super::pool::Pool;
use super::{Clusters, Credentials, Target, forward};
use crate::peers::Peers;
use crate::respond;

const IMPERSONATE_USER: HeaderName = HeaderName::from_static("impersonate-user");
const MAX_RESPONSE_BYTES: usize = 8 << 20;

pub(crate) struct Members {
    pub(crate) clusters: Clusters,
    pub(super) registry: Registry,
    /// The replicas to try for clusters with no local tunnel.
    pub(super) peers: OnceLock<Peers>,
    pool: Arc<Pool>,
}

impl Members {
    pub(crate) fn start(client: Client, registry: Registry) -> Self {
        Self {
            clusters: Clusters::start(client),
            registry,
            peers: OnceLock::new(),
            pool: Arc::default(),
        }
    }

    pub(super) fn transport(&self) -> forward::Transport<'_> {
        forward::Transport {
            registry: &self.registry,
            peers: self.peers.get(),
            pool: &self.pool,
        }
    }

    /// Sends a request as the deployer, or as the user that `headers` impersonate.
    pub(super) async fn send(
        &self,
        cluster: &Value,
        path_and_query: String,
        mut headers: Vec<(HeaderName, HeaderValue)>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (id, name) = (
            ManagedCluster::view(cluster).spec().cluster_id(),
            meta::name(cluster),
        );
        let destination = Target::Direct { path_and_query }.resolve(id, Some(cluster))?;
        let published = self.clusters.published(cluster).await?;
        let authorization = published
            .authorization
            .ok_or_else(|| respond::bad_gateway(format!("cluster {name:?} has published no token")))?;
        headers.push((AUTHORIZATION, authorization));
        let call = forward::Call {
            cluster_id: id,
            destination: &destination,
            credentials: &Credentials {
                identity: None,
                headers,
            },
            ca: destination.tls.then_some(published.ca),
        };
        forward::forward(self.transport(), &call, request).await
    }

    /// Returns the deployer's client of a cluster. It can impersonate a user, but no groups.
    pub(crate) fn client(self: &Arc<Self>, cluster: &Arc<Value>) -> Client {
        let (members, cluster) = (Arc::clone(self), Arc::clone(cluster));
        let service = tower::service_fn(move |request: Request<Full<Bytes>>| {
            let (members, cluster) = (Arc::clone(&members), Arc::clone(&cluster));
            let user = request
                .headers()
                .get(IMPERSONATE_USER)
                .map(|it| (IMPERSONATE_USER, it.clone()));
            let (path, request) = (request.uri().to_string(), request.map(Body::new));
            async move { members.send(&cluster, path, Vec::from_iter(user), request).await }
        });
        Client::from_service(service).with_read_limits(ReadLimits {
            response_bytes: MAX_RESPONSE_BYTES,
            ..ReadLimits::default()
        })
    }
}
