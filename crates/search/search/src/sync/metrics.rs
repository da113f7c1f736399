//! The synchronization's metrics, under Clusterpedia's names.

use std::time::Duration;

use catalog::WriteCounts;
use kube_http::pki::expiry;
use machinery::json::{items, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use serde_json::Value;

/// The sync metrics. Clones share the same values.
#[derive(Debug, Clone)]
pub struct Metrics {
    added: Counter,
    updated: Counter,
    deleted: Counter,
    pub(super) storage_failures: Counter,
    pub(super) unstorable_objects: Counter,
    commit_durations: Histogram,
    credential_expiry: Family<[(&'static str, String); 2], Gauge>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            added: Counter::default(),
            updated: Counter::default(),
            deleted: Counter::default(),
            storage_failures: Counter::default(),
            unstorable_objects: Counter::default(),
            credential_expiry: Family::default(),
            commit_durations: Histogram::new([
                0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 1.0, 1.5, 3.0, 5.0, 8.0, 15.0,
            ]),
        }
    }
}

impl Metrics {
    pub(super) fn record_commit(&self, written: &WriteCounts, elapsed: Duration) {
        self.added.inc_by(written.added);
        self.updated.inc_by(written.updated);
        self.deleted.inc_by(written.deleted);
        self.commit_durations.observe(elapsed.as_secs_f64());
    }

    /// Exports the expiry times of the credentials in a PediaCluster's kubeconfig. A null `kubeconfig` removes the
    /// cluster's metrics.
    pub(super) fn set_credential_expiry(&self, cluster: &str, kubeconfig: &Value) {
        let entry = |list: &str, name: &Value| {
            items(&kubeconfig[list])
                .find(|it| it["name"] == *name)
                .unwrap_or(&Value::Null)
        };
        let context = &entry("contexts", &kubeconfig["current-context"])["context"];
        let (user, server) = (
            &entry("users", &context["user"])["user"],
            &entry("clusters", &context["cluster"])["cluster"],
        );
        let pem = |data: &Value| super::endpoint::decode_base64_field("", text(data)).unwrap_or_default();
        for (credential, expires) in [
            ("token", expiry::token(text(&user["token"]))),
            (
                "client-certificate",
                expiry::certificate(&pem(&user["client-certificate-data"])),
            ),
            ("ca", expiry::bundle(&pem(&server["certificate-authority-data"]))),
        ] {
            let labels = [
                ("name", cluster.to_owned()),
                ("credential", credential.to_owned()),
            ];
            if let Some(expires) = expires {
                self.credential_expiry.get_or_create(&labels).set(expires);
            } else {
                self.credential_expiry.remove(&labels);
            }
        }
    }

    /// Adds the metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "tombolo_search_credential_expiration_timestamp_seconds",
            "When a credential of a PediaCluster expires",
            self.credential_expiry.clone(),
        );
        let registry = registry.sub_registry_with_prefix("clustersynchro_resourcesynchro");
        registry.register("resource_added", "Objects added to storage", self.added.clone());
        registry.register(
            "resource_updated",
            "Objects updated in storage",
            self.updated.clone(),
        );
        registry.register(
            "resource_deleted",
            "Objects deleted from storage",
            self.deleted.clone(),
        );
        registry.register(
            "resource_failed",
            "Storage operations that failed and are retried",
            self.storage_failures.clone(),
        );
        registry.register(
            "failed_resource",
            "Objects that cannot be stored",
            self.unstorable_objects.clone(),
        );
        registry.register(
            "storage_duration_seconds",
            "How long a batch took to commit",
            self.commit_durations.clone(),
        );
    }
}
