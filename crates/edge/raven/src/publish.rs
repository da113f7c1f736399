//! The agent's two writes to the API server. They run beside the agent's loop, which therefore never waits for one.

use std::time::Duration;

use edge_api::builtin::LEASES;
use edge_api::gateway::AgentReport;
use edge_api::raven::GATEWAYS;
use jiff::Timestamp;
use k8s_client::{Client, Patch};
use raven_plan::report::{ANNOTATION, NAMESPACE, Report};
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The least time between two writes of one kind.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);

/// Writes this node's entry in `status.agents` of a Gateway for as long as `pending` holds one.
pub(crate) async fn agent_status(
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
        // A merge patch removes only what it names.
        let mut fields = json!({"publicIP": null, "publicPort": null, "natType": null});
        if let (Some(fields), Value::Object(known)) = (fields.as_object_mut(), json!(agent)) {
            fields.extend(known);
        }
        let patch = json!({"status": {"agents": {&node: fields}}});
        let written = client
            .patch(&GATEWAYS, None, &gateway, Some("status"), Patch::Merge, &patch)
            .await;
        sleep(log.pause_after("the Gateway's status", written)).await;
    }
}

/// Keeps this node's report in its Lease, which the Gateway of the given UID owns. The election takes an
/// agent whose Lease has expired to be down.
pub(crate) async fn report(client: Client, mut reports: watch::Receiver<(Report, Option<String>)>) {
    let mut log = FailureLog::default();
    loop {
        let Ok((report, uid)) = reports
            .wait_for(|(_, uid)| uid.is_some())
            .await
            .map(|it| it.clone())
        else {
            return;
        };
        let owner = json!({
            "apiVersion": GATEWAYS.api_version(), "kind": "Gateway", "name": report.gateway, "uid": uid,
        });
        let (renewal, duration) = report.lease();
        let renewed = format!("{:.6}", Timestamp::from_second(report.time).unwrap_or_default());
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {
                "name": report.node,
                "annotations": {ANNOTATION: json!(report).to_string()},
                "ownerReferences": [owner],
            },
            "spec": {"holderIdentity": report.node, "renewTime": renewed, "leaseDurationSeconds": duration.as_secs()},
        });
        let apply = Patch::Apply {
            manager: "tombolo-raven".into(),
            force: true,
        };
        let written = client
            .patch(&LEASES, Some(NAMESPACE), &report.node, None, apply, &lease)
            .await;
        let is_written = written.is_ok();
        sleep(log.pause_after("the node's report", written)).await;
        if is_written {
            let essence = report.without_counters();
            let changed = reports.wait_for(|(new, _)| new.without_counters() != essence);
            let _due = timeout(renewal.saturating_sub(PAUSE), changed).await.is_ok();
        }
    }
}

/// Logs the first failure of a series.
#[derive(Default)]
struct FailureLog {
    failing: bool,
}

impl FailureLog {
    fn pause_after(&mut self, what: &str, written: Result<Value, k8s_client::Error>) -> Duration {
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        let Err(error) = written else { return PAUSE };
        if !was_failing {
            tracing::warn!(what, error = %Chain(&error), "a write to the API server failed and will be retried");
        }
        RETRY
    }
}
