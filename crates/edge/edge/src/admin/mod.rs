//! The proxy's own server (port 10267): health, metrics, status, the node's pods, upgrades and the bootstrap token.
//!
//! It has no authentication, so every endpoint except health and metrics is served only on loopback.

mod upgrade;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube_http::body::ReadError;
use kube_http::listen::Handle;
use kube_http::{Body, Peer, respond};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

use self::upgrade::internal_error;
use crate::certs::{RECOVERY_HINT, client_cert_validity};
use crate::check::Trigger;
use crate::config::is_bootstrap_token;
use crate::listen::OverLoopback;
use crate::node::Daemon;
use crate::status::Status;

/// The maximum request body size, in bytes.
const BODY_LIMIT: usize = 4_096;

/// An HTTP status code and an error message.
type HttpError = (StatusCode, String);

pub(crate) struct AdminHandler {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) registry: Registry,
}

impl Handle for AdminHandler {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            self.route_request(request)
                .await
                .unwrap_or_else(|(code, why)| text_response(code, why + "\n"))
        })
    }
}

/// Serves requests in place of [`AdminHandler`] until the node has its first certificate.
pub(crate) struct BootstrapHandler;

impl Handle for BootstrapHandler {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        let (code, message) = match request.uri().path() {
            "/v1/healthz" => (StatusCode::OK, "OK"),
            _ => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "the proxy has no client certificate yet; its log says why\n",
            ),
        };
        Box::pin(std::future::ready(text_response(code, message.to_owned())))
    }
}

impl AdminHandler {
    async fn route_request(&self, request: Request<Body>) -> Result<Response<Body>, HttpError> {
        let (parts, body) = request.into_parts();
        let segments: Vec<&str> = parts.uri.path().split('/').skip(1).collect();
        let Daemon { config, cloud, .. } = &*self.daemon;
        let message = match (parts.method.as_str(), &segments[..]) {
            ("GET" | "HEAD", ["v1", "healthz"]) => "OK".to_owned(),
            ("GET" | "HEAD", ["v1", "readyz"]) => {
                self.ready()
                    .map_err(|why| (StatusCode::INTERNAL_SERVER_ERROR, why))?;
                "OK".to_owned()
            }
            ("GET", ["metrics"]) => {
                let Daemon { metrics, proxy, .. } = &*self.daemon;
                let storage_error = proxy.status().storage_error;
                let text = metrics.to_text(&cloud.servers(), &proxy.pool_scope(), storage_error.as_deref())
                    + &self.daemon.offline_check_metrics()
                    + &cloud.traffic_metrics()
                    + &kube_http::metrics::to_text(&self.registry);
                let content_type = "text/plain; version=0.0.4; charset=utf-8";
                return Ok(respond::bytes(StatusCode::OK, content_type, text.into()));
            }
            _ if parts.extensions.get::<OverLoopback>().is_none() => {
                let why = "only health and metrics are served to non-loopback addresses";
                return Err((StatusCode::FORBIDDEN, why.to_owned()));
            }
            ("GET", ["v1", "status"]) => return Ok(respond::json(StatusCode::OK, &json!(self.status()))),
            ("GET", ["v1", "check"]) => {
                return Ok(respond::json(
                    StatusCode::OK,
                    &json!(self.daemon.check_offline_readiness(Trigger::Request).await),
                ));
            }
            ("GET", ["pods"]) => {
                let node = &config.node_name;
                let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}&resourceVersion=0");
                let mut pods = self
                    .daemon
                    .local_client()
                    .get_path(&path)
                    .await
                    .map_err(internal_error)?;
                self.daemon.proxy.apply_queued_statuses(&mut pods);
                return Ok(respond::json(StatusCode::OK, &pods));
            }
            ("POST", ["v1", "resync"]) => self.resync().await?,
            ("POST" | "PUT", ["v1", "token"]) => self.set_bootstrap_token(body).await?,
            (
                "POST",
                [
                    "openyurt.io",
                    "v1",
                    "namespaces",
                    namespace,
                    "pods",
                    name,
                    action @ ("upgrade" | "imagepull"),
                ],
            ) => {
                for name in [namespace, name] {
                    let checked = machinery::names::is_dns1123_subdomain(name);
                    checked.map_err(|problem| (StatusCode::BAD_REQUEST, format!("{name:?}: {problem}")))?;
                }
                if !cloud.is_online() {
                    return Err((
                        StatusCode::SERVICE_UNAVAILABLE,
                        "no API server is reachable".to_owned(),
                    ));
                }
                match *action {
                    "upgrade" => upgrade::upgrade(config, &cloud.client(), namespace, name).await?,
                    _ => upgrade::pull_image(config, &cloud.client(), namespace, name).await?,
                }
            }
            _ => return Err((StatusCode::NOT_FOUND, "no such method or path".to_owned())),
        };
        Ok(text_response(StatusCode::OK, message))
    }

    fn ready(&self) -> Result<(), String> {
        let now = self.daemon.env.now();
        self.daemon.proxy.ready()?;
        let validity = client_cert_validity(&self.daemon.cloud.client_config());
        let expiry_problem = validity
            .filter(|validity| validity.not_after <= now)
            .and_then(|validity| validity.check(now).err());
        let client_problem =
            expiry_problem.map(|problem| format!("the client certificate {problem}: {RECOVERY_HINT}"));
        let problems = Vec::from_iter(
            client_problem
                .into_iter()
                .chain(self.daemon.serving_cert.ready(now).err()),
        );
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems.join("; "))
        }
    }

    fn status(&self) -> Status {
        let Daemon {
            config, cloud, proxy, ..
        } = &*self.daemon;
        let connectivity = cloud.connectivity().borrow().clone();
        Status {
            node: config.node_name.clone(),
            pool: proxy.pool(),
            online: connectivity.online,
            since: format!("{:.0}", connectivity.since),
            not_ready: self.ready().err(),
            servers: cloud.describe_servers(|problem| self.daemon.credentials.explain(problem)),
            proxy: proxy.status(),
        }
    }

    /// Runs a resync, which continues if the caller disconnects.
    async fn resync(&self) -> Result<String, HttpError> {
        let proxy = Arc::clone(&self.daemon.proxy);
        let task = tokio::spawn(async move {
            let result = proxy.resync().await;
            tracing::info!(error = result.as_ref().err(), "resync finished");
            result
        });
        let result = task.await.unwrap_or_else(|error| Err(error.to_string()));
        let postponed_users = result.map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why))?;
        // Report a conflict if a pod's token is still missing. A resync cannot fetch it, because only the kubelet
        // requests these tokens.
        if let Some((pod, token)) = self.daemon.proxy.missing_tokens().first() {
            let why = format!("the objects were read again, but pod {pod} still needs {token}");
            return Err((StatusCode::CONFLICT, why));
        }
        let lines = postponed_users.iter().map(|user| format!("\n{user}"));
        Ok(std::iter::once("OK".to_owned()).chain(lines).collect())
    }

    async fn set_bootstrap_token(&self, body: Body) -> Result<String, HttpError> {
        let body = body.read(BODY_LIMIT).await.map_err(|error| match error {
            ReadError::TooLarge(_) => (
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the body is too large: {error}"),
            ),
            ReadError::Transport(_) => (StatusCode::BAD_REQUEST, error.to_string()),
        })?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let Some(token) = body["jointoken"]
            .as_str()
            .filter(|token| is_bootstrap_token(token))
        else {
            let why = r#"the body must be of the form {"jointoken": "abcdef.0123456789abcdef"}"#;
            return Err((StatusCode::BAD_REQUEST, why.to_owned()));
        };
        self.daemon
            .credentials
            .set_bootstrap_token(token, &self.daemon.cloud)
            .map_err(internal_error)?;
        Ok("OK".to_owned())
    }
}

fn text_response(code: StatusCode, message: String) -> Response<Body> {
    respond::bytes(code, "text/plain; charset=utf-8", message.into())
}
