//! Forwards a caller's request to a node and the response back, including streams and upgrades.

use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use edge_api::builtin::PODS;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use kube_http::pki::{Identity, PkiError, ServingCertificate, provider};
use kube_http::{Body, BoxError, relay, respond};
use machinery::ApiError;
use runtime::Chain;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio_rustls::TlsConnector;
use tunnel::{BoxIo, Dialer as _, TcpDialer};

use super::Server;
use super::access::attributes;
use super::listen::Caller;
use super::route::{self, NODE_PARAMETER, Node, Route, Router, Target, unavailable};

/// The timeout for connecting to a node, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

impl Server {
    /// Handles a caller's request.
    pub(super) fn proxy(
        self: Arc<Self>,
        request: Request<Body>,
        caller: Caller,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let response = self.try_proxy(request, &caller).await.unwrap_or_else(|error| {
                tracing::debug!(%error, caller = ?caller.peer.address, "a request was not proxied");
                error_response(&error)
            });
            let mut request_counts = self.request_counts.locked();
            *request_counts.entry(response.status().as_u16()).or_default() += 1;
            response
        })
    }

    async fn try_proxy(
        &self,
        mut request: Request<Body>,
        caller: &Caller,
    ) -> Result<Response<Body>, ApiError> {
        let (agent, token) = (&self.agent, kube_http::authn::take_token(request.headers_mut()));
        let user = if caller.is_tls || !agent.config.allow_anonymous_http {
            Some(self.access.authenticate(&caller.peer, token).await?)
        } else {
            None
        };
        let (target, port) = route::target(&request, caller, |name| self.nodes.get(None, name).is_some())?;
        // An anonymous caller must not learn which Pods exist.
        if user.is_none() && matches!(target, Target::Pod(..)) {
            return Err(ApiError::bad_request("Pod streams are proxied only over HTTPS"));
        }
        let node = self.find_node(target).await;
        if let Some(user) = &user {
            // If no node was found, authorize the caller for all nodes. Only such a caller may learn why the lookup
            // failed.
            let attributes = attributes(&request, node.as_ref().map_or("", |node| &node.name));
            self.access.authorize(user, &attributes).await?;
        }
        let node = node?;
        let route = Router {
            own_node: &agent.config.node_name,
            gateways: &agent.gateways.borrow(),
            ports: &agent.roles.borrow().ports,
        }
        .route(&node, port, caller)?;
        self.forward_request(request, &route, caller)
            .await
            .map_err(|error| {
                let why = Chain(&*error);
                unavailable(format!(
                    "the Raven proxy cannot reach Node {:?} at {}: {why}",
                    node.name, route.address
                ))
            })
    }

    async fn find_node(&self, target: Target) -> Result<Arc<Node>, ApiError> {
        let name = match target {
            Target::Node(name) => name,
            Target::Address(address) => return route::node_by_address(address, self.nodes.list()),
            Target::Pod(namespace, name) => {
                let pod = self
                    .client
                    .get(&PODS, Some(&namespace), &name)
                    .await
                    .map_err(extension::to_api_error)?;
                pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()
            }
        };
        self.nodes
            .get(None, &name)
            .ok_or_else(|| route::unknown_node_error(&format!("there is no Node {name:?}")))
    }

    async fn connect(&self, route: &Route, caller: &Caller) -> Result<BoxIo, BoxError> {
        let address = route.address.to_string();
        let connected: Vec<&String> = route
            .via
            .iter()
            .filter(|it| self.tunnels.is_connected(it))
            .collect();
        let random_index = (self.agent.env.random_u64() as usize).checked_rem(connected.len());
        let socket: BoxIo = match random_index {
            Some(random_index) => Box::new(self.tunnels.dial(connected[random_index], "tcp", &address)?),
            None if route.via.is_empty() => TcpDialer.dial("tcp", &address).await?,
            None => {
                return Err(format!(
                    "the agent on {} has no tunnel to this server",
                    route.via.join(" or ")
                )
                .into());
            }
        };
        if !caller.is_tls {
            return Ok(socket);
        }
        Ok(Box::new(
            self.backend_tls
                .connect(route.address.ip().into(), socket)
                .await?,
        ))
    }

    async fn forward_request(
        &self,
        mut request: Request<Body>,
        route: &Route,
        caller: &Caller,
    ) -> Result<Response<Body>, BoxError> {
        let socket = tokio::time::timeout(CONNECT_TIMEOUT, self.connect(route, caller)).await??;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await?;
        tokio::spawn(
            self.stop
                .clone()
                .run_until_cancelled_owned(connection.with_upgrades()),
        );

        let upgrade = hyper::upgrade::on(&mut request);
        *request.uri_mut() = without_node_parameter(request.uri())?;
        relay::filter_request(request.headers_mut(), &["x-tunnel-proxy-"]);
        request
            .headers_mut()
            .insert(header::HOST, HeaderValue::try_from(route.address.to_string())?);
        let mut response = sender.send_request(request).await?;
        relay::filter_response(&mut response);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let splice = relay::splice(upgrade, hyper::upgrade::on(&mut response));
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(splice));
        }
        Ok(response.map(Body::new))
    }
}

/// Renders a proxy error as text, as the kubelet does. kube-apiserver shows the body of a 502, but not of a 503.
fn error_response(error: &ApiError) -> Response<Body> {
    let status = StatusCode::from_u16(error.code).ok();
    let status = status
        .filter(|it| !it.is_server_error())
        .unwrap_or(StatusCode::BAD_GATEWAY);
    respond::bytes(
        status,
        "text/plain; charset=utf-8",
        format!("{}\n", error.message).into(),
    )
}

fn without_node_parameter(uri: &Uri) -> Result<Uri, http::uri::InvalidUri> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let remaining: Vec<&str> = pairs
        .filter(|pair| !["", NODE_PARAMETER].contains(&pair.split('=').next().unwrap_or(pair)))
        .collect();
    let separator = if remaining.is_empty() { "" } else { "?" };
    format!("{}{separator}{}", uri.path(), remaining.join("&")).parse()
}

/// Builds the TLS connector for nodes. Like kube-apiserver by default, it does not verify their certificates, which
/// most kubelets sign themselves.
pub(super) fn tls_connector(client_identity: &Identity) -> Result<TlsConnector, PkiError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate {
            algorithms: provider().signature_verification_algorithms,
        }))
        .with_client_cert_resolver(ServingCertificate::new(client_identity)?);
    Ok(Arc::new(config).into())
}

#[derive(Debug)]
struct AcceptAnyCertificate {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
