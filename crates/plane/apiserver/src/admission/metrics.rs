//! Webhook and policy metrics, under Kubernetes' names. The configuration bounds label cardinality.

use std::time::Duration;

use admission::{Operation, Webhook};
use kube_http::metrics::Metrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallOutcome {
    Allowed,
    Denied,
    FailedOpen,
    FailedClosed,
}

#[derive(Debug)]
pub(super) struct AdmissionMetrics {
    durations: Family<Labels, Histogram>,
    rejections: Family<Labels, Counter>,
    failed_open: Family<Labels, Counter>,
    policy_enforcements: Family<Labels, Counter>,
}

impl AdmissionMetrics {
    pub(super) fn register(metrics: &Metrics) -> Self {
        let families = Self {
            durations: Family::new_with_constructor(|| {
                Histogram::new([0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0])
            }),
            rejections: Family::default(),
            failed_open: Family::default(),
            policy_enforcements: Family::default(),
        };
        metrics.register(|registry| {
            registry.register(
                "apiserver_validating_admission_policy_check",
                "Failed policy validations, by enforcement action",
                families.policy_enforcements.clone(),
            );
            let webhooks = registry.sub_registry_with_prefix("apiserver_admission_webhook");
            webhooks.register(
                "admission_duration_seconds",
                "Duration of webhook calls",
                families.durations.clone(),
            );
            webhooks.register(
                "rejection_count",
                "Webhook calls that rejected a request",
                families.rejections.clone(),
            );
            webhooks.register(
                "fail_open_count",
                "Calls whose failure was ignored",
                families.failed_open.clone(),
            );
        });
        families
    }

    pub(super) fn record_call(
        &self,
        webhook: &Webhook,
        operation: Operation,
        outcome: CallOutcome,
        duration: Duration,
    ) {
        let phase = if webhook.mutates { "admit" } else { "validating" };
        let labels_with = |extra: &[(&'static str, &str)]| {
            let common = [
                ("name", webhook.name.as_str()),
                ("type", phase),
                ("operation", operation.as_str()),
            ];
            labels(&[&common[..], extra].concat())
        };
        let rejected = matches!(outcome, CallOutcome::Denied | CallOutcome::FailedClosed).to_string();
        self.durations
            .get_or_create(&labels_with(&[("rejected", &rejected)]))
            .observe(duration.as_secs_f64());
        let (family, labels) = match outcome {
            CallOutcome::Allowed => return,
            CallOutcome::Denied => (&self.rejections, labels_with(&[("error_type", "no_error")])),
            CallOutcome::FailedClosed => (
                &self.rejections,
                labels_with(&[("error_type", "calling_webhook_error")]),
            ),
            CallOutcome::FailedOpen => (&self.failed_open, labels_with(&[])),
        };
        family.get_or_create(&labels).inc();
    }

    pub(super) fn record_enforcement(&self, policy: &str, binding: &str, action: &str) {
        let labels = labels(&[
            ("policy", policy),
            ("policy_binding", binding),
            ("enforcement_action", action),
        ]);
        self.policy_enforcements.get_or_create(&labels).inc();
    }
}

fn labels(pairs: &[(&'static str, &str)]) -> Labels {
    pairs
        .iter()
        .map(|(key, value)| (*key, (*value).to_owned()))
        .collect()
}
