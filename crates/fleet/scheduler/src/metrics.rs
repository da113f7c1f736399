//! The scheduler's metrics, under Clusternet's names. Labels are bounded, because profiles come from the configuration.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The binding was written or was already current.
    Scheduled,
    Unschedulable,
    /// The decision or its write failed.
    Error,
}

impl EncodeLabelValue for Outcome {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), fmt::Error> {
        let text = match self {
            Self::Scheduled => "scheduled",
            Self::Unschedulable => "unschedulable",
            Self::Error => "error",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Predict,
    Bind,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AttemptLabels {
    result: Outcome,
    profile: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ExtensionPointLabels {
    extension_point: &'static str,
    status: &'static str,
    profile: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WorkLabels {
    work: &'static str,
}

/// The scheduler's metrics. Clones share them.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    attempts: Family<AttemptLabels, Counter>,
    end_to_end: Family<AttemptLabels, Histogram>,
    algorithm: Histogram,
    points: Family<ExtensionPointLabels, Histogram>,
    work: Family<WorkLabels, Gauge>,
}

impl Default for Metrics {
    fn default() -> Self {
        let decision = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let point = || Histogram::new(exponential_buckets(0.0001, 2.0, 12));
        let attempts = Family::default();
        let end_to_end = Family::new_with_constructor(decision as fn() -> Histogram);
        let algorithm = decision();
        let points = Family::new_with_constructor(point as fn() -> Histogram);
        let work = Family::default();
        let mut registry = Registry::with_prefix("clusternet_scheduler");
        registry.register(
            "schedule_attempts",
            "Scheduling attempts, by result",
            attempts.clone(),
        );
        registry.register(
            "e2e_scheduling_duration_seconds",
            "Latency from dequeuing a Subscription to its binding",
            end_to_end.clone(),
        );
        registry.register(
            "scheduling_algorithm_duration_seconds",
            "Latency from dequeuing a Subscription to the scheduling decision",
            algorithm.clone(),
        );
        registry.register(
            "framework_extension_point_duration_seconds",
            "Latency of the extension points that make requests",
            points.clone(),
        );
        registry.register(
            "scheduler_goroutines",
            "Running tasks, by kind of work",
            work.clone(),
        );
        Self {
            registry: Arc::new(registry),
            attempts,
            end_to_end,
            algorithm,
            points,
            work,
        }
    }
}

impl Metrics {
    /// Renders the metrics in the Prometheus text format, to be joined with those of other components.
    pub fn render(&self) -> String {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry).expect("writing to a String cannot fail");
        text
    }

    pub(crate) fn observe_attempt(&self, result: Outcome, profile: &str, elapsed: Duration) {
        let labels = AttemptLabels {
            result,
            profile: profile.to_owned(),
        };
        self.attempts.get_or_create(&labels).inc();
        self.end_to_end
            .get_or_create(&labels)
            .observe(elapsed.as_secs_f64());
    }

    pub(crate) fn observe_algorithm(&self, elapsed: Duration) {
        self.algorithm.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn observe_phase(&self, phase: Phase, succeeded: bool, profile: &str, elapsed: Duration) {
        let extension_point = match phase {
            Phase::Predict => "Predict",
            Phase::Bind => "Bind",
        };
        let labels = ExtensionPointLabels {
            extension_point,
            status: if succeeded { "Success" } else { "Error" },
            profile: profile.to_owned(),
        };
        self.points.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub(crate) fn set_predicting(&self, count: usize) {
        let labels = WorkLabels { work: "predict" };
        self.work
            .get_or_create(&labels)
            .set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_clusternet_metric_names() {
        let metrics = Metrics::default();
        metrics.observe_attempt(Outcome::Scheduled, "default", Duration::from_millis(3));
        metrics.observe_algorithm(Duration::from_millis(1));
        metrics.observe_phase(Phase::Predict, true, "default", Duration::from_millis(1));
        metrics.observe_phase(Phase::Bind, false, "default", Duration::from_millis(1));
        metrics.set_predicting(2);
        let text = metrics.clone().render();
        for line in [
            "clusternet_scheduler_schedule_attempts_total{result=\"scheduled\",profile=\"default\"} 1",
            "clusternet_scheduler_e2e_scheduling_duration_seconds_count{result=\"scheduled\",profile=\"default\"} 1",
            "clusternet_scheduler_scheduling_algorithm_duration_seconds_count 1",
            "clusternet_scheduler_framework_extension_point_duration_seconds_count\
             {extension_point=\"Predict\",status=\"Success\",profile=\"default\"} 1",
            "clusternet_scheduler_framework_extension_point_duration_seconds_count\
             {extension_point=\"Bind\",status=\"Error\",profile=\"default\"} 1",
            "clusternet_scheduler_scheduler_goroutines{work=\"predict\"} 2",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
