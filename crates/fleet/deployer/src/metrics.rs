//! The deployer's Prometheus metrics. Labels are bounded and never hold object names.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// An action on an object in a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    Created,
    Changed,
    /// It was recreated or reverted after an outside change.
    Repaired,
    /// Its deletion was requested.
    Removed,
}

impl EncodeLabelValue for Action {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        let text = match self {
            Self::Created => "created",
            Self::Changed => "changed",
            Self::Repaired => "repaired",
            Self::Removed => "removed",
        };
        EncodeLabelValue::encode(&text, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ObjectLabels {
    action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProblemLabels {
    reason: &'static str,
}

/// The counters of deployers. Clones share them.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    objects: Family<ObjectLabels, Counter>,
    problems: Family<ProblemLabels, Counter>,
    passes: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        let objects = Family::default();
        let problems = Family::default();
        let passes = Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let mut registry = Registry::with_prefix("tombolo_deployer");
        registry.register(
            "objects",
            "Objects in member clusters, by action",
            objects.clone(),
        );
        registry.register(
            "problems",
            "Objects that failed to reconcile, by reason",
            problems.clone(),
        );
        registry.register(
            "pass_duration_seconds",
            "Duration of one reconcile of a Description",
            passes.clone(),
        );
        Self {
            registry: Arc::new(registry),
            objects,
            problems,
            passes,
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

    pub(crate) fn count_action(&self, action: Action) {
        self.objects.get_or_create(&ObjectLabels { action }).inc();
    }

    pub(crate) fn count_problem(&self, reason: &'static str) {
        self.problems.get_or_create(&ProblemLabels { reason }).inc();
    }

    pub(crate) fn observe_pass(&self, elapsed: Duration) {
        self.passes.observe(elapsed.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_all_metrics() {
        let metrics = Metrics::default();
        for action in [
            Action::Created,
            Action::Changed,
            Action::Repaired,
            Action::Removed,
        ] {
            metrics.count_action(action);
        }
        metrics.count_problem("Forbidden");
        metrics.observe_pass(Duration::from_millis(3));
        let text = metrics.render();
        for line in [
            "tombolo_deployer_objects_total{action=\"created\"} 1\n",
            "tombolo_deployer_objects_total{action=\"repaired\"} 1\n",
            "tombolo_deployer_problems_total{reason=\"Forbidden\"} 1\n",
            "tombolo_deployer_pass_duration_seconds_count 1\n",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }
}
