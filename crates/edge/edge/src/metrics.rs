//! Requests in flight, bytes served, the health of servers and disk, and the version, under YurtHub's names.
//!
//! The text is written here, because `prometheus_client` would add `_total` to the name of the counter.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::MutexExt as _;
use http::{Request, header};
use http_body::{Frame, SizeHint};
use kube_http::query::Query;
use kube_http::{Body, BoxError, RequestInfo};

use crate::status::ServerStatus;

/// The series limit. Clients control the labels, so further combinations share one series.
const MAX_SERIES: usize = 500;
const MAX_LABEL_LEN: usize = 63;

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    series_by_labels: Mutex<BTreeMap<String, Arc<Series>>>,
}

#[derive(Debug, Default)]
struct Series {
    in_flight: AtomicU64,
    bytes: AtomicU64,
}

impl Metrics {
    /// Counts a request until the returned guard, or the body that it wraps, is dropped.
    pub(crate) fn track_request<B>(&self, request: &Request<B>) -> InFlight {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(request.method(), request.uri().path(), &query);
        let agent = request
            .headers()
            .get(header::USER_AGENT)
            .and_then(|value| value.to_str().ok());
        let client = agent.unwrap_or_default().split('/').next().unwrap_or_default();
        let mut labels = labels([client, &info.resource, &info.subresource, &info.verb]);
        let mut all_series = self.series_by_labels.locked();
        if all_series.len() >= MAX_SERIES && !all_series.contains_key(&labels) {
            labels = self::labels(["other"; 4]);
        }
        let series = Arc::clone(all_series.entry(labels).or_default());
        series.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight { series }
    }

    /// Renders only the bytes, as the counter `name`.
    pub(crate) fn bytes_to_text(&self, name: &str) -> String {
        let mut text = format!("# TYPE {name} counter\n");
        for (labels, series) in self.series_by_labels.locked().iter() {
            let _infallible = writeln!(text, "{name}{labels} {}", series.bytes.load(Ordering::Relaxed));
        }
        text
    }

    /// Renders the metrics. `pool_scope` lists the pool-scope resources by plural name. Their lists and watches are
    /// also counted in YurtHub's `aggregated_*` metrics.
    pub(crate) fn to_text(
        &self,
        servers: &[ServerStatus],
        pool_scope: &[String],
        storage_error: Option<&str>,
    ) -> String {
        let all_series = self.series_by_labels.locked().clone();
        let samples_of = |value: fn(&Series) -> &AtomicU64| -> Vec<(String, u64)> {
            let sample = |(labels, series): (&String, &Arc<Series>)| {
                (labels.clone(), value(series).load(Ordering::Relaxed))
            };
            all_series.iter().map(sample).collect()
        };
        let in_flight = samples_of(|series| &series.in_flight);
        let is_shared = |labels: &str| {
            let has_resource_and_verb = |name: &String, verb| {
                labels.ends_with(&format!("\"{name}\",subresources=\"\",verb=\"{verb}\"}}"))
            };
            pool_scope
                .iter()
                .any(|name| has_resource_and_verb(name, "list") || has_resource_and_verb(name, "watch"))
        };
        let shared = Vec::from_iter(in_flight.iter().filter(|(labels, _)| is_shared(labels)).cloned());
        let single = |value: u64| vec![(String::new(), value)];
        let [total, shared_total] =
            [&in_flight, &shared].map(|all_series| single(all_series.iter().map(|(_, count)| count).sum()));
        let health = |server: &ServerStatus| {
            (
                format!("{{server={:?}}}", server.url),
                u64::from(server.problem.is_none()),
            )
        };
        let mut text = format!(
            "# TYPE openyurt_version_info gauge\nopenyurt_version_info{{component_name=\"{}\",git_version=\"v{}\"}} 1\n",
            crate::USER_AGENT,
            env!("CARGO_PKG_VERSION"),
        );
        for (name, kind, samples) in [
            (
                "server_healthy_status",
                "gauge",
                servers.iter().map(health).collect(),
            ),
            // Requests in flight: by label set, and in total.
            ("in_flight_requests_collector", "gauge", in_flight),
            ("in_flight_requests_total", "gauge", total),
            // The same for lists and watches of pool-scope resources only.
            ("aggregated_in_flight_requests_collector", "gauge", shared),
            ("aggregated_in_flight_requests_total", "gauge", shared_total),
            // 1 while writes to the disk fail, else 0.
            (
                "error_keys_count",
                "gauge",
                single(storage_error.is_some().into()),
            ),
            // 1 while writes to the disk succeed, else 0.
            (
                "error_keys_persistency_status",
                "gauge",
                single(storage_error.is_none().into()),
            ),
            // Bytes of response bodies served to clients.
            (
                "proxy_traffic_collector",
                "counter",
                samples_of(|series| &series.bytes),
            ),
        ] {
            let _infallible = writeln!(text, "# TYPE node_yurthub_{name} {kind}");
            for (labels, value) in samples {
                let _infallible = writeln!(text, "node_yurthub_{name}{labels} {value}");
            }
        }
        text
    }
}

fn labels(values: [&str; 4]) -> String {
    let mut text = String::with_capacity(96);
    for (name, value) in ["{client=\"", "\",resource=\"", "\",subresources=\"", "\",verb=\""]
        .iter()
        .zip(values)
    {
        text.push_str(name);
        let sanitized = value
            .chars()
            .filter(|letter| letter.is_ascii_alphanumeric() || "-._".contains(*letter));
        text.extend(
            sanitized
                .take(MAX_LABEL_LEN)
                .map(|letter| letter.to_ascii_lowercase()),
        );
    }
    text + "\"}"
}

/// A guard that counts one in-flight request.
pub(crate) struct InFlight {
    series: Arc<Series>,
}

impl InFlight {
    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.series.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Wraps a body to count its bytes.
    pub(crate) fn wrap(self, body: Body) -> Body {
        Body::new(CountingBody { body, request: self })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.series.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

struct CountingBody {
    body: Body,
    request: InFlight,
}

impl http_body::Body for CountingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.request.add_bytes(data.len());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(agent: &str) -> Request<()> {
        Request::get("/api/v1/pods?watch=true")
            .header("user-agent", agent)
            .body(())
            .unwrap()
    }

    #[tokio::test]
    async fn a_request_is_in_flight_until_its_body_ends() {
        let metrics = Metrics::default();
        let body = metrics
            .track_request(&request("Kube\"let/v1.34.0 (linux)"))
            .wrap("12345".into());
        let labels = r#"{client="kubelet",resource="pods",subresources="",verb="watch"}"#;
        for (shared, storage_error, count) in [("pods", Some("full"), 1), ("services", None, 0)] {
            let text = metrics.to_text(&[], &[shared.to_owned()], storage_error);
            for line in [
                format!("in_flight_requests_collector{labels} 1"),
                format!("aggregated_in_flight_requests_total {count}"),
                format!("error_keys_count {count}"),
                format!("error_keys_persistency_status {}", 1 - count),
            ] {
                assert!(
                    text.contains(&format!("\nnode_yurthub_{line}\n")),
                    "{line}: {text}"
                );
            }
        }
        body.read(10).await.unwrap();
        let text = metrics.to_text(&[], &[], None);
        assert!(text.contains("yurthub_in_flight_requests_total 0\n"), "{text}");
        assert!(
            text.contains(&format!("proxy_traffic_collector{labels} 5\n")),
            "{text}"
        );
    }

    #[test]
    fn clients_cannot_add_unbounded_series() {
        let metrics = Metrics::default();
        (0..2 * MAX_SERIES).for_each(|index| drop(metrics.track_request(&request(&index.to_string()))));
        assert_eq!(metrics.series_by_labels.lock().unwrap().len(), MAX_SERIES + 1);
    }
}
