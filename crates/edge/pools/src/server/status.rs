//! Health checks and metrics over plain HTTP, as Yurt-Manager's probes and scrape configurations expect them.

use kube_http::metrics::Metrics;
use kube_http::{health, plain};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves `/healthz`, `/readyz` (once the webhooks are `registered`) and, with `metrics`, `/metrics`. Never returns.
pub async fn serve_status(
    listener: TcpListener,
    registered: watch::Receiver<bool>,
    metrics: Option<Metrics>,
) {
    plain::serve(listener, 0, move |request| {
        let unready = (!*registered.borrow()).then_some("the webhooks are not registered yet");
        match (request.uri().path(), &metrics) {
            ("/metrics", Some(metrics)) => metrics.respond(request.headers()),
            (path, _) => health::probe(path, unready).map(Into::into),
        }
    })
    .await;
}
