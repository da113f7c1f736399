//! The in-process transport from a client to an API server, which can fail like a network.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use apiserver::ApiServer;
use bytes::Bytes;
use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kube_http::{Body, BoxError, Caller, Peer, UserInfo};
use runtime::CancellationToken;
use tokio::sync::Notify;

use super::link::{Link, LinkBody, LinkStream};

/// The buffer size of a simulated connection.
const PIPE_BYTES: usize = 64 * 1024;

/// A running API server process.
#[derive(Debug, Clone)]
pub(crate) struct ServerProcess {
    pub(crate) server: Arc<ApiServer>,
    /// Cancelled when the process dies.
    pub(crate) dead: CancellationToken,
}

/// The stable address of a cluster's API server, across restarts of its process.
#[derive(Debug, Default)]
pub(crate) struct Endpoint(Mutex<Option<ServerProcess>>);

impl Endpoint {
    /// Routes requests to a process.
    pub(crate) fn open(&self, process: ServerProcess) {
        *self.0.locked() = Some(process);
    }

    /// Refuses connections from now on.
    pub(crate) fn close(&self) {
        *self.0.locked() = None;
    }

    /// Returns the current process, or a connection error if there is none.
    pub(crate) fn process(&self) -> io::Result<ServerProcess> {
        let refused_error =
            || io::Error::new(io::ErrorKind::ConnectionRefused, "the simulated server is down");
        self.0.locked().clone().ok_or_else(refused_error)
    }
}

/// How a client authenticates.
#[derive(Debug, Clone)]
pub(crate) enum Identity {
    /// As a user, without a credential check.
    User(UserInfo),
    /// With a token that is verified.
    Token(String),
}

/// The point in a write at which a role is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KillPoint {
    /// Before the write is sent.
    Before,
    /// After the write is committed and before the writer gets the response.
    After,
}

/// Kills a role at one of its writes.
#[derive(Debug, Default)]
pub(crate) struct KillSwitch {
    countdown: Mutex<Option<(u32, KillPoint)>>,
    triggered: Notify,
}

impl KillSwitch {
    /// Arms the switch to trigger at the given number of writes from now.
    pub(crate) fn arm(&self, writes: u32, point: KillPoint) {
        *self.countdown.locked() = Some((writes, point));
    }

    pub(crate) fn disarm(&self) {
        *self.countdown.locked() = None;
    }

    /// Waits until the switch triggers.
    pub(crate) async fn triggered(&self) {
        self.triggered.notified().await;
    }

    /// Counts a write, and returns the kill point if the role should die at this write.
    fn count_write(&self) -> Option<KillPoint> {
        let mut countdown = self.countdown.locked();
        match &mut *countdown {
            Some((left, point)) if *left <= 1 => {
                let point = *point;
                *countdown = None;
                Some(point)
            }
            Some((left, _)) => {
                *left -= 1;
                None
            }
            None => None,
        }
    }

    /// Triggers the switch and never returns; the waiting role is dropped.
    async fn trigger(&self) -> ! {
        self.triggered.notify_one();
        std::future::pending().await
    }
}

/// One client's transport to an endpoint. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Transport {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) identity: Identity,
    pub(crate) link: Link,
    pub(crate) kill_switch: Arc<KillSwitch>,
    /// The process that the client belongs to, if it is the server's own. Such a client must not reach the restarted
    /// server.
    pub(crate) process: Option<CancellationToken>,
}

impl Transport {
    async fn send(self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
        let Self {
            endpoint,
            identity,
            link,
            kill_switch,
            process,
        } = self;
        if process.is_some_and(|process| process.is_cancelled()) {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the simulated process is dead").into());
        }
        let kill_point = if is_write(request.method()) {
            kill_switch.count_write()
        } else {
            None
        };
        if kill_point == Some(KillPoint::Before) {
            kill_switch.trigger().await;
        }
        link.wait_latency().await;
        let ServerProcess { server, dead } = endpoint.process()?;
        let mut connection = link.connect(dead)?;
        let (mut request, loses_response) = (request, link.should_lose_response());
        if let Identity::Token(token) = &identity {
            let value = HeaderValue::try_from(format!("Bearer {token}"))?;
            request.headers_mut().insert(http::header::AUTHORIZATION, value);
        }
        let caller = || match &identity {
            Identity::User(user) => Caller::User(user.clone()),
            Identity::Token(_) => Caller::Peer(Peer::default()),
        };
        let watch = is_watch(&request);
        let duplicate = (is_write(request.method()) && link.should_duplicate()).then(|| request.clone());
        // A silent link delays a request that it has accepted, which is equivalent to losing it later.
        let handling = server.handle(request.map(Body::new), caller());
        let response = connection.transmit(handling).await?;
        if let Some(duplicate) = duplicate {
            // The response to the duplicate is discarded.
            drop(
                connection
                    .transmit(server.handle(duplicate.map(Body::new), caller()))
                    .await?,
            );
        }
        if kill_point == Some(KillPoint::After) {
            kill_switch.trigger().await;
        }
        connection.transmit(link.wait_latency()).await?;
        if loses_response {
            return Err(
                io::Error::new(io::ErrorKind::ConnectionReset, "the simulated answer was lost").into(),
            );
        }
        Ok(response.map(|body| Body::new(LinkBody::new(body, connection, watch))))
    }
}

fn is_watch<B>(request: &Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query
        .split('&')
        .any(|part| ["watch=true", "watch=1"].contains(&part))
}

fn is_write(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH, Method::DELETE].contains(method)
}

impl tower::Service<Request<Full<Bytes>>> for Transport {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Full<Bytes>>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// Opens sockets to an endpoint, each served by an HTTP/1.1 server.
#[derive(Debug, Clone)]
pub(crate) struct SocketConnector {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) link: Link,
}

impl tunnel::Connector for SocketConnector {
    fn connect(&self, _: &str, _: u16, _: bool) -> BoxFuture<'static, io::Result<tunnel::BoxIo>> {
        let Self { endpoint, link } = self.clone();
        Box::pin(async move {
            let mut handshake = link.connect(CancellationToken::new())?;
            handshake.transmit(link.wait_latency()).await?;
            let ServerProcess { server, dead } = endpoint.process()?;
            let (client_side, server_side) = tokio::io::duplex(PIPE_BYTES);
            let client_side = LinkStream::new(client_side, link.connect(dead.clone())?);
            let server_side = LinkStream::new(server_side, link.connect(dead.clone())?);
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let server = server.clone();
                async move {
                    let request = request.map(Body::new);
                    Ok::<_, Infallible>(server.handle(request, Caller::Peer(Peer::default())).await)
                }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(server_side), service)
                .with_upgrades();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = dead.cancelled() => {}
                    // The task ends with the connection, and the client sees any error.
                    _ = connection => {}
                }
            });
            Ok(Box::new(client_side) as tunnel::BoxIo)
        })
    }
}
