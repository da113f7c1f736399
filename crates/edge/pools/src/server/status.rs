//! Health checks and metrics over plain HTTP, as Yurt-Manager's probes and scrape configurations expect them.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rest::metrics::Metrics;
use rest::respond;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Open connections. One more closes them all, so idle ones cannot starve the probes.
const CONNECTIONS: usize = 256;

/// Serves `/healthz`, `/readyz` (once the webhooks are `registered`) and, with `metrics`, `/metrics`. Never returns.
pub async fn serve_status(
    listener: TcpListener,
    registered: watch::Receiver<bool>,
    metrics: Option<Metrics>,
) {
    let answer = move |request: Request<Incoming>| {
        let text = |code, text: &'static str| respond::bytes(code, "text/plain; charset=utf-8", text.into());
        let response = match (request.uri().path(), &metrics) {
            ("/readyz", _) if !*registered.borrow() => text(
                StatusCode::SERVICE_UNAVAILABLE,
                "the webhooks are not registered yet",
            ),
            ("/healthz" | "/readyz", _) => text(StatusCode::OK, "ok"),
            ("/metrics", Some(metrics)) => metrics.answer(request.headers()),
            _ => text(StatusCode::NOT_FOUND, "not found"),
        };
        async { Ok::<_, Infallible>(response) }
    };
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS {
            connections.shutdown().await;
        }
        let mut builder = http1::Builder::new();
        // With a timer, an idle connection is closed after 30 s.
        builder.timer(TokioTimer::new());
        connections.spawn(builder.serve_connection(TokioIo::new(stream), service_fn(answer.clone())));
    }
}
