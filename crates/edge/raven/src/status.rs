//! Health checks, metrics and the node's report over plain HTTP.

use std::net::SocketAddr;
use std::time::Duration;

use http::StatusCode;
use kube_http::{health, plain};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use raven_plan::report::Report;
use tokio::sync::watch;

type Reports = watch::Receiver<crate::publish::ReportWithOwner>;

/// Serves `/healthz` and `/readyz`, and with `reports` also `/metrics` and `/report`. Never returns.
pub(crate) async fn serve(address: SocketAddr, reports: Option<Reports>) {
    let listener = loop {
        match kube_http::listen::bind(address).await {
            Ok(listener) => break listener,
            Err(error) => tracing::warn!(%address, %error, "cannot listen; retrying"),
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
    };
    plain::serve(listener, 0, move |request| {
        let (content_type, body) = match (request.uri().path(), &reports) {
            ("/metrics", Some(reports)) => ("text/plain; charset=utf-8", metrics(&reports.borrow().report)),
            ("/report", Some(reports)) => (
                "application/json",
                serde_json::json!(reports.borrow().report).to_string(),
            ),
            (path, _) => return health::probe(path, None),
        };
        plain::respond(StatusCode::OK, content_type, body)
    })
    .await;
}

fn metrics(report: &Report) -> String {
    type ByGateway<M> = Family<Vec<(&'static str, String)>, M>;
    let (up, handshake) = (ByGateway::<Gauge>::default(), ByGateway::<Gauge>::default());
    let (sent, received) = (ByGateway::<Counter>::default(), ByGateway::<Counter>::default());
    for path in &report.paths {
        let mut labels = vec![("gateway", path.gateway.clone())];
        sent.get_or_create(&labels).inc_by(path.sent_bytes);
        received.get_or_create(&labels).inc_by(path.received_bytes);
        if let Some(time) = path.handshake {
            handshake.get_or_create(&labels).set(time);
        }
        labels.push(("path", path.kind.name().to_owned()));
        up.get_or_create(&labels).set(path.kind.is_up().into());
    }
    let errors = Gauge::<i64>::default();
    errors.set(report.errors.len().try_into().unwrap_or(i64::MAX));
    let mut registry = Registry::with_prefix("raven_tunnel");
    registry.register("up", "Whether there is a path to a region", up);
    registry.register(
        "last_handshake_timestamp_seconds",
        "The Unix time of the last WireGuard handshake on the path to a region",
        handshake,
    );
    registry.register("sent_bytes", "Bytes sent to a region's endpoint", sent);
    registry.register(
        "received_bytes",
        "Bytes received from a region's endpoint",
        received,
    );
    registry.register("errors", "The number of errors in this node's report", errors);
    kube_http::metrics::to_text(&registry) + &k8s_client::traffic_metrics()
}
