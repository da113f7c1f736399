//! Health checks and metrics over plain HTTP, as Yurt-Manager's probes and scrape configurations expect them.

use http::StatusCode;
use rest::metrics::Metrics;
use rest::{plain, respond};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves `/healthz`, `/readyz` (once the webhooks are `registered`) and, with `metrics`, `/metrics`. Never returns.
pub async fn serve_status(
    listener: TcpListener,
    registered: watch::Receiver<bool>,
    metrics: Option<Metrics>,
) {
    plain::serve(listener, 0, move |request| {
        let text = |code, text: &'static str| respond::bytes(code, "text/plain; charset=utf-8", text.into());
        match (request.uri().path(), &metrics) {
            ("/readyz", _) if !*registered.borrow() => text(
                StatusCode::SERVICE_UNAVAILABLE,
                "the webhooks are not registered yet",
            ),
            ("/healthz" | "/readyz", _) => text(StatusCode::OK, "ok"),
            ("/metrics", Some(metrics)) => metrics.respond(request.headers()),
            _ => text(StatusCode::NOT_FOUND, "not found"),
        }
    })
    .await;
}
