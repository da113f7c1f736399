//! Counters of a hub's tunnels.

use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The tunnel counters since the hub started.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    pub sessions: u64,
    pub sessions_total: u64,
    /// Sessions that a newer one of the same cluster replaced.
    pub replaced_total: u64,
    pub dials_total: u64,
    /// Streams that could not be opened.
    pub dial_failures_total: u64,
    durations: Durations,
}

/// How long sessions lasted, in seconds.
#[derive(Debug, Clone)]
struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(60.0, 4.0, 8)))
    }
}

impl Metrics {
    pub(crate) fn observe_session_end(&mut self, duration: Duration) {
        self.durations.0.observe(duration.as_secs_f64());
    }

    /// Renders the metrics in the OpenMetrics text format.
    pub fn render(&self) -> String {
        let mut registry = Registry::default();
        let sockets = registry.sub_registry_with_prefix("clusternet_socket_connections");
        sockets.register("count", "Open tunnel sessions", ConstGauge::new(self.sessions));
        sockets.register(
            "duration_seconds",
            "How long sessions lasted",
            self.durations.0.clone(),
        );
        let tunnel = registry.sub_registry_with_prefix("tombolo_tunnel");
        for (name, help, total) in [
            ("sessions", "Sessions accepted", self.sessions_total),
            (
                "replaced",
                "Sessions replaced by a newer one",
                self.replaced_total,
            ),
            ("dials", "Streams opened", self.dials_total),
            (
                "dial_failures",
                "Streams that could not be opened",
                self.dial_failures_total,
            ),
        ] {
            tunnel.register(name, help, ConstCounter::new(total));
        }
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_lengths_fall_into_their_bucket() {
        let mut metrics = Metrics::default();
        for seconds in [1, 60, 61, 2_000_000] {
            metrics.observe_session_end(Duration::from_secs(seconds));
        }
        let text = metrics.render();
        assert!(
            text.contains("duration_seconds_bucket{le=\"60.0\"} 2\n"),
            "{text}"
        );
        assert!(
            text.contains("duration_seconds_bucket{le=\"240.0\"} 3\n"),
            "{text}"
        );
        assert!(
            text.contains("duration_seconds_bucket{le=\"+Inf\"} 4\n"),
            "{text}"
        );
        assert!(text.contains("clusternet_socket_connections_count 0\n"), "{text}");
        let counter = "# TYPE tombolo_tunnel_dials counter\ntombolo_tunnel_dials_total 0\n";
        assert!(text.contains(counter), "{text}");
    }
}
