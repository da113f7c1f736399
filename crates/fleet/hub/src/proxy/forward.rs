//! Forwards one request through a tunnel.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HOST, LOCATION};
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kube_http::{Body, BoxError, relay, watch_keepalive};
use machinery::ApiError;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tunnel::{BoxIo, DialFailure, Registry};

use super::access::{self, Grant};
use super::credentials::Credentials;
use super::pool::{Key, Pool};
use super::target::Destination;
use crate::peers::Peers;
use crate::respond;

/// How long dialing and the TLS handshake may take together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

const READY_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) struct Transport<'a> {
    pub(crate) registry: &'a Registry,
    /// Other hub replicas, which may hold a tunnel that this one lacks.
    pub(crate) peers: Option<&'a Peers>,
    pub(crate) pool: &'a Arc<Pool>,
}

pub(crate) struct Call<'a> {
    pub(crate) cluster_id: &'a str,
    pub(crate) destination: &'a Destination,
    pub(crate) credentials: &'a Credentials,
    /// The CA that verifies the destination. Set only for TLS.
    pub(crate) ca: Option<Arc<[u8]>>,
}

impl Call<'_> {
    fn gateway_error(&self, what: &str, error: &dyn std::error::Error) -> ApiError {
        let Self {
            cluster_id,
            destination,
            ..
        } = self;
        respond::bad_gateway(format!(
            "cluster {cluster_id:?}: {what} {}: {}",
            destination.address(),
            root_cause(error)
        ))
    }
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Sends a request into a cluster, streaming both bodies. An upgraded connection is relayed as raw bytes.
pub(crate) async fn forward(
    transport: Transport<'_>,
    call: &Call<'_>,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let upgrading = relay::requested_upgrade(request.headers()).is_some();
    let caller = upgrading.then(|| hyper::upgrade::on(&mut request));
    let grant = request.extensions_mut().remove::<Grant>();
    let mut request = prepare(call, request)?;
    let needs_keep_alive = watch_keepalive::remove_bookmarks(&mut request);
    let key = Key {
        cluster_id: call.cluster_id.to_owned(),
        tls: call.destination.tls,
        address: call.destination.address(),
        ca: call.ca.clone(),
        identity: call.credentials.identity.clone(),
    };
    let (response, sender) = send(transport, call, &key, request).await?;
    // A client that followed the redirect would send its hub and cluster credentials to a host of the cluster's
    // choice.
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        return Err(respond::bad_gateway(format!(
            "cluster {:?}: {} attempted to redirect this request, which is not permitted",
            call.cluster_id,
            call.destination.address()
        )));
    }
    let response = into_response(response, sender, caller, grant, Arc::clone(transport.pool), key);
    Ok(if needs_keep_alive {
        watch_keepalive::keep_alive(response)
    } else {
        response
    })
}

fn prepare(call: &Call<'_>, request: Request<Body>) -> Result<Request<Body>, ApiError> {
    let (mut parts, body) = request.into_parts();
    parts.version = Version::HTTP_11;
    parts.extensions.clear();
    let path = PathAndQuery::try_from(call.destination.path_and_query.as_str())
        .map_err(|error| ApiError::bad_request(format!("cannot forward the path: {error}")))?;
    parts.uri = Uri::from(path);
    relay::filter_request(&mut parts.headers, &["clusternet-"]);
    let host = HeaderValue::try_from(call.destination.authority.as_str())
        .map_err(|_| ApiError::bad_request("cannot forward the host"))?;
    parts.headers.insert(HOST, host);
    for (name, value) in &call.credentials.headers {
        parts.headers.append(name.clone(), value.clone());
    }
    Ok(Request::from_parts(parts, body))
}

/// Sends on an idle connection, or on a new one if there is none or it closed before the request was written.
async fn send(
    transport: Transport<'_>,
    call: &Call<'_>,
    key: &Key,
    mut request: Request<Body>,
) -> Result<(Response<Incoming>, SendRequest<Body>), ApiError> {
    while let Some(mut sender) = transport.pool.take(key) {
        // A connection is briefly busy after a response, and stays so if its request body was not fully read.
        match tokio::time::timeout(READY_TIMEOUT, sender.ready()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => continue,
        }
        match sender.try_send_request(request).await {
            Ok(response) => return Ok((response, sender)),
            Err(mut error) => match error.take_message() {
                Some(unsent) => request = unsent,
                None => return Err(call.gateway_error("no response from", error.error())),
            },
        }
    }
    let mut sender = match tokio::time::timeout(CONNECT_TIMEOUT, connect(transport, call)).await {
        Ok(sender) => sender?,
        Err(_) => {
            return Err(call.gateway_error("cannot connect to", &io::Error::from(io::ErrorKind::TimedOut)));
        }
    };
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| call.gateway_error("no response from", &error))?;
    Ok((response, sender))
}

async fn connect(transport: Transport<'_>, call: &Call<'_>) -> Result<SendRequest<Body>, ApiError> {
    let address = call.destination.address();
    let stream: BoxIo = match (
        transport.registry.dial(call.cluster_id, "tcp", &address),
        transport.peers,
    ) {
        (Ok(stream), _) => Box::new(stream),
        (Err(DialFailure::Session { source, .. }), _) => {
            return Err(call.gateway_error("cannot reach", &source));
        }
        (Err(DialFailure::NotConnected { .. }), None) => return Err(super::not_connected(call.cluster_id)),
        (Err(DialFailure::NotConnected { .. }), Some(peers)) => {
            peers
                .dial(call.cluster_id, &address)
                .await
                .ok_or_else(|| super::not_connected(call.cluster_id))?
        }
    };
    match &call.ca {
        None => handshake(call, stream).await,
        Some(ca) => {
            let config = transport.pool.tls.get(ca, call.credentials.identity.as_ref())?;
            let stream = connect_tls(call, config, stream).await?;
            handshake(call, stream).await
        }
    }
}

async fn connect_tls(
    call: &Call<'_>,
    config: Arc<rustls::ClientConfig>,
    stream: BoxIo,
) -> Result<tokio_rustls::client::TlsStream<BoxIo>, ApiError> {
    let name = ServerName::try_from(call.destination.host.clone()).map_err(|_| {
        ApiError::bad_request(format!("{:?} is not a valid host name", call.destination.host))
    })?;
    tokio_rustls::TlsConnector::from(config)
        .connect(name, stream)
        .await
        .map_err(|error| call.gateway_error("no verified TLS connection to", &error))
}

async fn handshake<S>(call: &Call<'_>, stream: S) -> Result<SendRequest<Body>, ApiError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| call.gateway_error("no HTTP with", &error))?;
    let cluster_id = call.cluster_id.to_owned();
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(cluster = cluster_id, %error, "proxied connection failed");
        }
    });
    Ok(sender)
}

fn into_response(
    mut response: Response<Incoming>,
    sender: SendRequest<Body>,
    caller: Option<OnUpgrade>,
    grant: Option<Grant>,
    pool: Arc<Pool>,
    key: Key,
) -> Response<Body> {
    let switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let (true, Some(caller)) = (switching, caller) {
        let cluster = hyper::upgrade::on(&mut response);
        let revoked = Box::pin(access::revoked(grant.clone()));
        tokio::spawn(futures::future::select(
            revoked,
            Box::pin(relay::splice(caller, cluster)),
        ));
    }
    relay::filter_response(&mut response);
    let (mut parts, body) = response.into_parts();
    parts.version = Version::HTTP_11;
    parts.extensions.clear();
    if switching {
        return Response::from_parts(parts, Body::empty());
    }
    let body = PooledBody {
        body,
        connection: Some((pool, key, sender)),
        revoked: Some(Box::pin(access::revoked(grant))),
    };
    Response::from_parts(parts, Body::new(body))
}

/// A response body that returns its connection to the pool when fully read. Dropping it earlier closes the connection.
struct PooledBody {
    body: Incoming,
    connection: Option<(Arc<Pool>, Key, SendRequest<Body>)>,
    /// Completes when the caller has lost access, and is `None` from then on.
    revoked: Option<BoxFuture<'static, ()>>,
}

impl PooledBody {
    fn release(&mut self) {
        if let Some((pool, key, sender)) = self.connection.take() {
            pool.put(key, sender);
        }
    }
}

impl http_body::Body for PooledBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self
            .revoked
            .as_mut()
            .is_none_or(|it| it.as_mut().poll(context).is_ready())
        {
            (self.revoked, self.connection) = (None, None);
            return Poll::Ready(Some(Err("the user has lost access to the cluster".into())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            None => self.release(),
            Some(Ok(_)) if http_body::Body::is_end_stream(&self.body) => self.release(),
            Some(Ok(_)) => {}
            Some(Err(_)) => self.connection = None,
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        http_body::Body::is_end_stream(&self.body)
    }

    fn size_hint(&self) -> SizeHint {
        http_body::Body::size_hint(&self.body)
    }
}

impl Drop for PooledBody {
    fn drop(&mut self) {
        if http_body::Body::is_end_stream(&self.body) {
            self.release();
        }
    }
}
