//! The agent's Prometheus metrics: the deployer's, and the predictor's under Clusternet's names.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The only prediction profile.
const PROFILE: &str = "default";

/// The result of a prediction request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum PredictResult {
    Success,
    Error,
}

impl EncodeLabelValue for PredictResult {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        let text = match self {
            Self::Success => "success",
            Self::Error => "error",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AttemptLabels {
    result: PredictResult,
    profile: &'static str,
}

/// The counters of an agent. Clones share them.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    attempts: Family<AttemptLabels, Counter>,
    request_duration: Family<AttemptLabels, Histogram>,
    algorithm_duration: Histogram,
    pub(crate) deployer: deployer::Metrics,
}

impl Default for Metrics {
    fn default() -> Self {
        let duration = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let attempts = Family::default();
        let request_duration = Family::new_with_constructor(duration as fn() -> Histogram);
        let algorithm_duration = duration();
        let mut registry = Registry::with_prefix("clusternet_predictor");
        registry.register(
            "predictor_attempts",
            "Prediction requests, by result",
            attempts.clone(),
        );
        registry.register(
            "e2e_predictor_duration_seconds",
            "Latency of prediction requests",
            request_duration.clone(),
        );
        registry.register(
            "predictor_algorithm_duration_seconds",
            "Latency of summing the free capacity of all nodes",
            algorithm_duration.clone(),
        );
        Self {
            registry: Arc::new(registry),
            attempts,
            request_duration,
            algorithm_duration,
            deployer: deployer::Metrics::default(),
        }
    }
}

impl Metrics {
    /// Renders the metrics in the Prometheus text format, to be joined with those of other components.
    pub fn render(&self) -> String {
        let mut text = self.deployer.render();
        encode_registry(&mut text, &self.registry).expect("writing to a String cannot fail");
        text
    }

    pub(crate) fn observe_request(&self, result: PredictResult, elapsed: Duration) {
        let labels = AttemptLabels {
            result,
            profile: PROFILE,
        };
        self.attempts.get_or_create(&labels).inc();
        self.request_duration
            .get_or_create(&labels)
            .observe(elapsed.as_secs_f64());
    }

    pub(crate) fn observe_algorithm(&self, elapsed: Duration) {
        self.algorithm_duration.observe(elapsed.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_predictor_and_deployer_metrics() {
        let metrics = Metrics::default();
        metrics.observe_request(PredictResult::Success, Duration::from_millis(3));
        metrics.observe_request(PredictResult::Error, Duration::from_millis(3));
        metrics.observe_algorithm(Duration::from_millis(1));
        let text = metrics.clone().render();
        for line in [
            "clusternet_predictor_predictor_attempts_total{result=\"success\",profile=\"default\"} 1\n",
            "clusternet_predictor_predictor_attempts_total{result=\"error\",profile=\"default\"} 1\n",
            "clusternet_predictor_e2e_predictor_duration_seconds_count{result=\"success\",profile=\"default\"} 1\n",
            "clusternet_predictor_predictor_algorithm_duration_seconds_count 1\n",
            "tombolo_deployer_pass_duration_seconds_count 0\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
