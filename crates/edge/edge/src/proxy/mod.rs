//! The data path: forwards each request to the cloud.

use std::sync::Arc;

use clock::Env;
use futures::future::BoxFuture;
use http::{Request, Response, header};
use machinery::{ApiError, Reason};
use prometheus_client::registry::Registry;
use rest::negotiate::Encoding;
use rest::{Body, BoxError, Peer};
use runtime::Supervisor;

use crate::cloud::{Cloud, Identity};
use crate::config::Config;
use crate::listen::Listener;
use crate::status::ProxyStatus;

/// Answers the requests of all listeners.
#[derive(Debug)]
pub struct Proxy(Cloud);

impl Proxy {
    /// Starts it.
    pub async fn start(
        _: Arc<Config>,
        cloud: Cloud,
        _: Env,
        _: &mut Registry,
        _: &mut Supervisor,
    ) -> Result<Arc<Self>, BoxError> {
        Ok(Arc::new(Self(cloud)))
    }

    /// Answers one request.
    pub fn handle(
        self: Arc<Self>,
        request: Request<Body>,
        _: Peer,
        listener: Listener,
    ) -> BoxFuture<'static, Response<Body>> {
        let forward = async move {
            let (mut parts, body) = request.into_parts();
            let token = parts.headers.remove(header::AUTHORIZATION);
            let is_node = token.is_none() && listener == Listener::Loopback;
            let who = if is_node { Identity::Node } else { Identity::Caller };
            rest::relay::for_backend(&mut parts.headers, &[]);
            parts
                .headers
                .extend(token.map(|token| (header::AUTHORIZATION, token)));
            let request = Request::from_parts(parts, rest::read_body(body, "").await?);
            let sent = self.0.send(who, request).await;
            sent.map_err(|error| ApiError::new(Reason::ServiceUnavailable, error.to_string()))
        };
        Box::pin(async {
            forward
                .await
                .unwrap_or_else(|error| rest::respond::error(&error, Encoding::Json))
        })
    }

    /// Whether it can serve.
    pub fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    /// What it mirrors.
    pub fn status(&self) -> ProxyStatus {
        ProxyStatus::default()
    }
}
