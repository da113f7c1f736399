//! The proxy's listeners. `kube-http` serves TLS; this module serves plain HTTP.

use std::borrow::Borrow;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube_http::listen::{Handle, Limits, serve_connections};
use kube_http::{Body, Peer};
use tokio::net::{TcpListener, TcpStream};

/// The listener that received a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// Plain HTTP between two loopback addresses: the only listener whose callers get the node's identity.
    Loopback,
    /// Plain HTTP on any other address.
    Plain,
    /// TLS, for pods.
    Secure,
    /// TLS, for the other nodes of the pool.
    Pool,
}

/// The limits for a listener that is exposed to pods or other hosts. Each such listener may use only a share of the
/// file descriptors, so that the kubelet can always connect.
pub(crate) fn shared_limits() -> Limits {
    let defaults = Limits::default();
    Limits {
        connections: defaults.connections / 4,
        handshakes: defaults.handshakes / 4,
        // Watches never end by themselves.
        shutdown_drain: Duration::from_millis(200),
        ..defaults
    }
}

/// Serves HTTP/1.1 until the future is dropped, which closes its connections.
pub(crate) async fn serve_plain(
    listener: impl Borrow<TcpListener>,
    handler: Arc<dyn Handle>,
    limits: Limits,
) {
    let serve = |stream, address| serve_connection(stream, address, Arc::clone(&handler), limits);
    serve_connections(listener.borrow(), limits, serve).await;
}

/// A request extension: both ends of the connection are loopback addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OverLoopback;

async fn serve_connection(
    stream: TcpStream,
    address: SocketAddr,
    handler: Arc<dyn Handle>,
    limits: Limits,
) -> hyper::Result<()> {
    let local = stream.local_addr().map(|local| local.ip().to_canonical());
    let over_loopback = address.ip().is_loopback() && local.is_ok_and(|ip| ip.is_loopback());
    let peer = Peer {
        address: Some(address),
        ..Peer::default()
    };
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        if over_loopback {
            request.extensions_mut().insert(OverLoopback);
        }
        let response = Arc::clone(&handler).handle(request.map(Body::new), peer.clone());
        async { Ok::<_, Infallible>(response.await) }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(limits.header_bytes as usize);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    connection.with_upgrades().await
}
