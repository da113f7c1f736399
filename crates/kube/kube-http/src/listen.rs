//! The TLS listener: accepts connections, bounds the resources that unauthenticated clients can hold, and passes each
//! request to a [`Handle`]. The entry point is [`serve`]; other servers accept through [`serve_connections`].

mod bind;
mod connections;
mod drain;
mod websocket;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::body::Body;
use crate::throttled_log::ThrottledLog;
use crate::user::Peer;

pub use bind::bind;
pub use connections::serve_connections;

/// The number of body bytes that an HTTP/2 client may send ahead of the reader.
const STREAM_WINDOW: u32 = 128 * 1024;

/// The connection limit if the process has enough file descriptors.
const MAX_CONNECTIONS: usize = 20_000;

/// Handles the requests of a listener.
pub trait Handle: Send + Sync + 'static {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>>;
}

/// The resource limits of a listener. The defaults for handshakes and connections shrink in proportion if file
/// descriptors are scarce.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of concurrent TLS handshakes (default 1,024). At the limit, a new handshake evicts the
    /// oldest.
    pub handshakes: usize,
    /// Default 10 s.
    pub handshake_timeout: Duration,
    /// Open connections (default 20,000). The last eighth is reserved for addresses with few connections.
    pub connections: usize,
    /// New connections are closed once the process has this many open files. The default is the process's file limit
    /// minus a reserve for the store and for outbound calls. The reserve is one eighth of the limit, but at most 256.
    pub file_descriptors: usize,
    /// How long an HTTP/1.1 client may take for a request's headers, and be idle between requests (default 60 s).
    pub header_timeout: Duration,
    /// How long to wait for the unread remainder of a body before closing the connection (default 5 s).
    pub body_drain: Duration,
    /// The maximum size of a request's headers (default 64 KiB).
    pub header_bytes: u32,
    /// HTTP/2 streams per connection (default 250, as in Go's server).
    pub streams: u32,
    /// How long requests may continue after shutdown begins (default 5 s).
    pub shutdown_drain: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let files = getrlimit(Resource::Nofile).current;
        Self::for_file_limit(
            files
                .and_then(|files| usize::try_from(files).ok())
                .unwrap_or(usize::MAX),
        )
    }
}

impl Limits {
    /// Lets a listener use the reserved file descriptors, so that probes still work when other listeners are full.
    #[must_use]
    pub fn with_reserved_descriptors(self) -> Self {
        Self {
            file_descriptors: usize::MAX,
            ..self
        }
    }

    fn for_file_limit(files: usize) -> Self {
        let file_descriptors = files - (files / 8).min(256);
        let connections = file_descriptors.min(MAX_CONNECTIONS);
        Self {
            handshakes: 1_024 * connections / MAX_CONNECTIONS,
            handshake_timeout: Duration::from_secs(10),
            connections,
            file_descriptors,
            header_timeout: Duration::from_secs(60),
            body_drain: Duration::from_secs(5),
            header_bytes: 64 * 1024,
            streams: 250,
            shutdown_drain: Duration::from_secs(5),
        }
    }
}

/// Serves a listener until `shutdown`, then waits up to [`Limits::shutdown_drain`] for requests in flight.
pub fn serve(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    handler: Arc<dyn Handle>,
    limits: Limits,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(listener, tls, handler, limits, shutdown))
}

async fn accept(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    handler: Arc<dyn Handle>,
    limits: Limits,
    shutdown: CancellationToken,
) {
    let (limiter, tasks) = (connections::Limiter::default(), TaskTracker::new());
    let acceptor = Arc::new(Acceptor {
        handler,
        tls: TlsAcceptor::from(tls),
        limits,
        shutdown: shutdown.clone(),
        abort: CancellationToken::new(),
        handshakes: Handshakes::default(),
        protocol_log: ThrottledLog::default(),
        too_large_log: Arc::default(),
    });
    loop {
        let (stream, address, permit) = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            accepted = limiter.accept(&listener, &limits) => accepted,
        };
        let (pending, evicted) = acceptor.handshakes.begin(limits.handshakes);
        if evicted {
            limiter.log.warn(
                "too many TLS handshakes in progress: closing the oldest",
                &address,
            );
        }
        let acceptor = acceptor.clone();
        tasks.spawn(async move {
            acceptor.serve_connection(stream, address, pending).await;
            drop(permit);
        });
        // After a restart the whole fleet reconnects at once. Waiting in the kernel's backlog is free, whereas
        // thousands of handshake tasks would delay every request in flight.
        tokio::task::yield_now().await;
    }
    drop(listener);
    tasks.close();
    if tokio::time::timeout(limits.shutdown_drain, tasks.wait())
        .await
        .is_err()
    {
        acceptor.abort.cancel();
        tasks.wait().await;
    }
}

struct Acceptor {
    handler: Arc<dyn Handle>,
    tls: TlsAcceptor,
    limits: Limits,
    /// Closes connections after their requests complete.
    shutdown: CancellationToken,
    /// Closes connections immediately.
    abort: CancellationToken,
    handshakes: Handshakes,
    protocol_log: ThrottledLog,
    too_large_log: Arc<ThrottledLog>,
}

impl Acceptor {
    async fn serve_connection(&self, stream: TcpStream, address: SocketAddr, pending: PendingHandshake) {
        let id = pending.id;
        let stream = tokio::select! {
            biased;
            () = self.abort.cancelled() => None,
            () = self.shutdown.cancelled() => None,
            () = pending.evicted.cancelled() => None,
            done = tokio::time::timeout(self.limits.handshake_timeout, self.tls.accept(stream)) => match done {
                Ok(Ok(stream)) => Some(stream),
                Ok(Err(error)) => {
                    tracing::debug!(%error, peer = %address, "a TLS handshake failed");
                    if error.kind() == std::io::ErrorKind::InvalidData {
                        self.protocol_log.warn("a TLS handshake failed", &format_args!("{address}: {error}"));
                    }
                    None
                }
                Err(_) => None,
            },
        };
        let was_not_evicted = self.handshakes.finish(id);
        let Some(stream) = stream.filter(|_| was_not_evicted) else {
            return;
        };
        let (_, session) = stream.get_ref();
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        let peer = Peer {
            address: Some(address),
            certificates: session
                .peer_certificates()
                .map(|chain| {
                    chain
                        .iter()
                        .map(|certificate| certificate.clone().into_owned())
                        .collect()
                })
                .unwrap_or_default(),
        };
        let served = if is_http2 {
            self.serve_http2(stream, peer).await
        } else {
            self.serve_http1(stream, peer).await
        };
        if let Err(error) = served {
            tracing::debug!(%error, peer = %address, "connection closed with an error");
            if is_protocol_error(&error) {
                self.protocol_log.warn(
                    "closed a connection after a protocol error",
                    &format_args!("{address}: {error}"),
                );
            }
        }
    }

    fn responder(&self) -> Responder {
        Responder {
            handler: self.handler.clone(),
            too_large_log: self.too_large_log.clone(),
        }
    }

    async fn serve_http1(&self, stream: TlsStream<TcpStream>, peer: Peer) -> Result<(), hyper::Error> {
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.header_timeout)
            .max_buf_size(
                usize::try_from(self.limits.header_bytes)
                    .unwrap_or(usize::MAX)
                    .max(8_192),
            )
            .max_headers(256);
        let drain_timeout = self.limits.body_drain;
        let pending_watch = websocket::PendingWatch::default();
        let websocket_watch = pending_watch.clone().run(self.shutdown.clone());
        let service = service_fn(move |request| {
            let response = respond_http1(
                self.responder(),
                request,
                peer.clone(),
                drain_timeout,
                pending_watch.clone(),
            );
            Box::pin(response)
        });
        let connection = builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        let mut connection = std::pin::pin!(connection);
        tokio::select! {
            biased;
            result = connection.as_mut() => {
                result?;
                return self.until_abort(websocket_watch).await;
            }
            () = self.shutdown.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        self.until_abort(connection).await
    }

    async fn serve_http2(&self, stream: TlsStream<TcpStream>, peer: Peer) -> Result<(), hyper::Error> {
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(self.limits.streams)
            .max_header_list_size(self.limits.header_bytes)
            // Allow many stream resets, because clients cancel watches in bursts. More than this closes the
            // connection.
            .max_pending_accept_reset_streams(200)
            .max_local_error_reset_streams(200)
            .initial_stream_window_size(STREAM_WINDOW)
            // Make the connection window large enough for all streams. Otherwise the unread bodies of queued requests
            // could fill it and stall the running requests that they are queued behind.
            .initial_connection_window_size(STREAM_WINDOW.saturating_mul(self.limits.streams).min(1 << 30))
            .max_send_buf_size(64 * 1024)
            // Ping less often than clients do. Pings from both ends would add to an idle client's traffic.
            .keep_alive_interval(Duration::from_mins(3))
            .keep_alive_timeout(Duration::from_secs(20));
        let responder = self.responder();
        let service = service_fn(move |request| respond_http2(responder.clone(), request, peer.clone()));
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            () = self.shutdown.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        self.until_abort(connection).await
    }

    async fn until_abort(
        &self,
        connection: impl Future<Output = Result<(), hyper::Error>>,
    ) -> Result<(), hyper::Error> {
        tokio::select! {
            biased;
            result = connection => result,
            () = self.abort.cancelled() => Ok(()),
        }
    }
}

/// Returns whether the peer sent invalid HTTP, as opposed to disconnecting.
fn is_protocol_error(error: &hyper::Error) -> bool {
    let is_io = std::error::Error::source(error).is_some_and(|cause| cause.is::<std::io::Error>());
    !(is_io || error.is_incomplete_message() || error.is_canceled() || error.is_timeout())
}

#[derive(Clone)]
struct Responder {
    handler: Arc<dyn Handle>,
    too_large_log: Arc<ThrottledLog>,
}

impl Responder {
    async fn respond(self, request: Request<Body>, peer: Peer) -> Response<Body> {
        let address = peer.address;
        let response = self.handler.handle(request, peer).await;
        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let from = address.map_or_else(String::new, |address| address.to_string());
            self.too_large_log
                .warn("rejected a request that was too large", &from);
        }
        response
    }
}

async fn respond_http2(
    responder: Responder,
    request: Request<Incoming>,
    peer: Peer,
) -> Result<Response<Body>, Infallible> {
    if http_body::Body::is_end_stream(request.body()) {
        return Ok(responder.respond(request.map(Body::new), peer).await);
    }
    let (parts, body) = request.into_parts();
    let (borrowed, remainder) = drain::lend(body);
    let response = responder
        .respond(Request::from_parts(parts, Body::new(borrowed)), peer)
        .await;
    // After a client error, read the rest of the request body. Otherwise the HTTP/2 stream is reset, and curl loses
    // the error response.
    if response.status().is_client_error() {
        remainder.drain(false, Duration::from_secs(1)).await;
    }
    Ok(response)
}

/// In HTTP/1.1 the next request follows this one's body, so the body is drained or the connection closed.
async fn respond_http1(
    responder: Responder,
    request: Request<Incoming>,
    peer: Peer,
    drain_timeout: Duration,
    pending_watch: websocket::PendingWatch,
) -> Result<Response<Body>, Infallible> {
    let handshake = websocket::Handshake::from_request(&request);
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let (parts, body) = request.into_parts();
    let (borrowed, remainder) = drain::lend(body);
    let request = Request::from_parts(parts, Body::new(borrowed));
    let mut response = pending_watch.upgrade_if_watch(handshake, responder.respond(request, peer).await);
    if response.status() != StatusCode::SWITCHING_PROTOCOLS
        && !remainder.drain(expects_continue, drain_timeout).await
    {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    Ok(response)
}

/// The handshakes in progress, oldest first.
#[derive(Debug, Default)]
struct Handshakes {
    next: AtomicU64,
    running: Mutex<BTreeMap<u64, CancellationToken>>,
}

struct PendingHandshake {
    id: u64,
    evicted: CancellationToken,
}

impl Handshakes {
    /// Registers a handshake, and returns whether the oldest was evicted for it.
    fn begin(&self, limit: usize) -> (PendingHandshake, bool) {
        let pending = PendingHandshake {
            id: self.next.fetch_add(1, Ordering::Relaxed),
            evicted: CancellationToken::new(),
        };
        let mut running = self.running.locked();
        let oldest = if running.len() >= limit.max(1) {
            running.pop_first()
        } else {
            None
        };
        running.insert(pending.id, pending.evicted.clone());
        drop(running);
        let evicted = oldest.is_some();
        if let Some((_, token)) = oldest {
            token.cancel();
        }
        (pending, evicted)
    }

    /// Returns `false` if the handshake was already evicted.
    fn finish(&self, id: u64) -> bool {
        let mut running = self.running.locked();
        running.remove(&id).is_some()
    }
}

#[cfg(test)]
mod tests;
