//! The agent's writes to the API server. They run concurrently with the agent's loop, so they never block it.

use std::time::Duration;

use edge_api::builtin::LEASES;
use edge_api::gateway::AgentReport;
use edge_api::raven::GATEWAYS;
use jiff::Timestamp;
use k8s_client::{Client, Error, Patch};
use raven_plan::lease::{COUNTERS_ANNOTATION, report_name};
use raven_plan::report::{ANNOTATION, NAMESPACE, Report};
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// The minimum time between two writes of one kind.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// This node's report, with the UID of the Gateway that owns its Leases.
#[derive(Clone, Default)]
pub(crate) struct ReportWithOwner {
    pub(crate) report: Report,
    pub(crate) gateway_uid: Option<String>,
}

/// Writes this node's entry in `status.agents` of a Gateway for as long as `pending` holds one.
pub(crate) async fn write_agent_status(
    client: Client,
    node: String,
    mut pending: watch::Receiver<Option<(String, AgentReport)>>,
) {
    let mut log = FailureLog::default();
    loop {
        let Ok(entry) = pending.wait_for(Option::is_some).await.map(|it| it.clone()) else {
            return;
        };
        let Some((gateway, agent)) = entry else { continue };
        // A merge patch removes only the fields that are explicitly null.
        let mut fields = json!({"publicIP": null, "publicPort": null, "natType": null});
        if let (Some(fields), Value::Object(reported)) = (fields.as_object_mut(), json!(agent)) {
            fields.extend(reported);
        }
        let patch = json!({"status": {"agents": {&node: fields}}});
        let written = client
            .patch(&GATEWAYS, None, &gateway, Some("status"), Patch::Merge, &patch)
            .await;
        sleep(log.log_and_get_delay("the Gateway's status", written)).await;
    }
}

/// Keeps this node's report and heartbeat in its Leases, which the Gateway of the given UID owns. The election treats
/// an agent whose Lease has expired as down.
pub(crate) async fn write_reports(client: Client, mut reports: watch::Receiver<ReportWithOwner>) {
    let mut log = FailureLog::default();
    let mut leases = LeaseWriter { client, stored: None };
    loop {
        let Ok(ReportWithOwner {
            report,
            gateway_uid: uid,
        }) = reports
            .wait_for(|it| it.gateway_uid.is_some())
            .await
            .map(|it| it.clone())
        else {
            return;
        };
        let owner = json!({
            "apiVersion": GATEWAYS.api_version(), "kind": "Gateway", "name": report.gateway, "uid": uid,
        });
        let (renewal_interval, _) = report.lease_timing();
        let renew_at = Instant::now() + renewal_interval;
        let written = leases.write(&report, owner).await;
        let is_written = written.is_ok();
        sleep(log.log_and_get_delay("the node's report", written)).await;
        if is_written {
            let stable_report = report.without_counters();
            let changed = reports
                .wait_for(|new| new.report.without_counters() != stable_report || new.gateway_uid != uid);
            let _has_changed = timeout_at(renew_at, changed).await.is_ok();
        }
    }
}

/// Writes the [two Leases](raven_plan::lease) of this node.
struct LeaseWriter {
    client: Client,
    /// The report without counters, and its owner, as they were last stored.
    stored: Option<(Report, Value)>,
}

impl LeaseWriter {
    async fn write(&mut self, report: &Report, gateway: Value) -> Result<(), Error> {
        let renewed = format!("{:.6}", Timestamp::from_second(report.time).unwrap_or_default());
        let mut heartbeat = json!({
            "metadata": {"annotations": {COUNTERS_ANNOTATION: report.counters()}},
            "spec": {"renewTime": renewed},
        });
        let current = Some((report.without_counters(), gateway.clone()));
        if self.stored == current {
            match self.patch(&report.node, heartbeat.clone()).await {
                Err(error) if error.is_not_found() => {}
                outcome => return outcome.map(drop),
            }
        }
        self.stored = None;
        let name = report_name(&report.node);
        let metadata =
            json!({"annotations": {ANNOTATION: report.to_annotation()}, "ownerReferences": [gateway]});
        let lease = self.upsert(&name, json!({"metadata": metadata})).await?;
        // Make the report Lease own the heartbeat Lease. If the report is deleted, the heartbeat is deleted too, and the
        // next renewal notices that and recreates both.
        heartbeat["metadata"]["ownerReferences"] = json!([{
            "apiVersion": LEASES.api_version(), "kind": "Lease", "name": name, "uid": lease["metadata"]["uid"],
        }]);
        heartbeat["spec"]["holderIdentity"] = json!(report.node);
        let (_, lease_duration) = report.lease_timing();
        heartbeat["spec"]["leaseDurationSeconds"] = json!(lease_duration.as_secs());
        self.upsert(&report.node, heartbeat).await?;
        self.stored = current;
        Ok(())
    }

    async fn patch(&self, name: &str, mut patch: Value) -> Result<Value, Error> {
        // Turn managed-field tracking off, because it would double the size of each response.
        patch["metadata"]["managedFields"] = json!([{}]);
        self.client
            .patch(&LEASES, Some(NAMESPACE), name, None, Patch::Merge, &patch)
            .await
    }

    async fn upsert(&self, name: &str, patch: Value) -> Result<Value, Error> {
        match self.patch(name, patch.clone()).await {
            Err(error) if error.is_not_found() => {}
            outcome => return outcome,
        }
        let empty = json!({"apiVersion": LEASES.api_version(), "kind": "Lease", "metadata": {"name": name}});
        self.client.create(&LEASES, Some(NAMESPACE), &empty).await?;
        self.patch(name, patch).await
    }
}

/// Logs the first failure of a series.
#[derive(Default)]
struct FailureLog {
    failing: bool,
}

impl FailureLog {
    fn log_and_get_delay<T>(&mut self, what: &str, written: Result<T, Error>) -> Duration {
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        let Err(error) = written else {
            return MIN_WRITE_INTERVAL;
        };
        if !was_failing {
            tracing::warn!(what, error = %Chain(&error), "a write to the API server failed and will be retried");
        }
        RETRY_DELAY
    }
}
