//! The Node's conditions: `Autonomy`, whether the cloud keeps its pods through an outage, and `OfflineReady`, the
//! result of the offline readiness check.

use std::time::Duration;

use edge_api::autonomy::Autonomy;
use edge_api::builtin::NODES;
use edge_api::keys::AUTONOMY_CONDITION;
use edge_policy::check::{OFFLINE_READY_CONDITION, Report, Verdict};
use jiff::{SignedDuration, Timestamp};
use k8s_client::Patch;
use machinery::json::items;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::check::Trigger;
use crate::node::Daemon;

/// The number of probe intervals between checks.
const INTERVALS_PER_CHECK: u32 = 6;
/// How often an unchanged `OfflineReady` is rewritten, so that a stale condition can be detected.
const HEARTBEAT_PERIOD: SignedDuration = SignedDuration::from_mins(10);
/// The maximum number of findings listed in the condition.
const SHOWN_FINDINGS: usize = 5;

impl Daemon {
    /// Keeps the conditions current. Never returns. The Node is read from the mirror, so polling causes no cloud
    /// traffic.
    pub(crate) async fn report_conditions(&self) {
        let period: Duration = self.config.probing.interval;
        let (mut next_check, mut was_online) = (Instant::now(), false);
        loop {
            tokio::time::sleep(period).await;
            let node = self.own_node().await;
            if let Some(node) = &node {
                self.autonomy.send_replace(Autonomy::of(node));
            }
            let has_reconnected = !std::mem::replace(&mut was_online, self.cloud.is_online()) && was_online;
            if has_reconnected || Instant::now() >= next_check {
                self.check_offline_readiness(Trigger::Timer).await;
                next_check = Instant::now() + period * INTERVALS_PER_CHECK;
            }
            let Some(node) = node.filter(|_| self.cloud.is_online()) else {
                continue;
            };
            let (now, status) = (format!("{:.0}", self.env.now()), self.proxy.status());
            let report = self.check_results.last_report();
            let conditions = [
                autonomy_condition(&node, status.storage_error.as_deref(), &now),
                report.and_then(|report| offline_ready_condition(&node, &report, status.queued_writes, &now)),
            ];
            let conditions: Vec<Value> = conditions.into_iter().flatten().collect();
            if conditions.is_empty() {
                continue;
            }
            let (client, patch) = (
                self.cloud.client().with_metadata_responses(),
                json!({"status": {"conditions": conditions}}),
            );
            let name = &self.config.node_name;
            if let Err(error) = client
                .patch(&NODES, None, name, Some("status"), Patch::Strategic, &patch)
                .await
            {
                tracing::debug!(error = %runtime::Chain(&error), "cannot report the Node's conditions");
            }
        }
    }
}

/// Builds the `OfflineReady` condition. Each verdict has its own reason, so that users can search for nodes by the
/// reason alone. A search query cannot match a condition's type and status together.
fn offline_ready_condition(node: &Value, report: &Report, queued_writes: usize, now: &str) -> Option<Value> {
    let (status, reason) = match report.verdict {
        Verdict::Ok => ("True", "OfflineCheckPassed"),
        Verdict::Unknown => ("Unknown", "OfflineCheckIncomplete"),
        Verdict::Problem => ("False", "OfflineCheckFailed"),
    };
    let mut parts = vec![format!(
        "tombolo-edge {}, {queued_writes} queued writes",
        env!("CARGO_PKG_VERSION")
    )];
    let mut failures: Vec<_> = report
        .findings
        .iter()
        .filter(|finding| finding.verdict != Verdict::Ok)
        .collect();
    failures.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
    parts.extend(
        failures
            .iter()
            .take(SHOWN_FINDINGS)
            .map(|finding| finding.message.clone()),
    );
    if let more @ 1.. = failures.len().saturating_sub(SHOWN_FINDINGS) {
        parts.push(format!("{more} more in `tombolo edge check`"));
    }
    condition_if_changed(
        node,
        OFFLINE_READY_CONDITION,
        [status, reason, &parts.join("; ")],
        now,
    )
}

fn autonomy_condition(node: &Value, storage_error: Option<&str>, now: &str) -> Option<Value> {
    let is_enabled = Autonomy::of(node).is_on();
    let (status, reason, message) = match storage_error {
        _ if !is_enabled => (
            "False",
            "autonomy disabled",
            "The node lacks an autonomy annotation or the label openyurt.io/is-edge-worker=true.",
        ),
        Some(error) => ("Unknown", "cache failed", error),
        None => (
            "True",
            "autonomy enabled successfully",
            "The node's objects are stored on its disk.",
        ),
    };
    condition_if_changed(node, AUTONOMY_CONDITION, [status, reason, message], now)
}

/// Returns the condition to write, or `None` if the Node is up to date.
fn condition_if_changed(
    node: &Value,
    kind: &str,
    [status, reason, message]: [&str; 3],
    now: &str,
) -> Option<Value> {
    let old = items(&node["status"]["conditions"])
        .find(|condition| condition["type"] == kind && condition["status"] == status);
    let age = |old: &Value| {
        let last_heartbeat: Timestamp = old["lastHeartbeatTime"].as_str()?.parse().ok()?;
        Some(
            now.parse::<Timestamp>()
                .ok()?
                .duration_since(last_heartbeat)
                .abs(),
        )
    };
    let is_fresh = |old: &Value| kind != OFFLINE_READY_CONDITION || age(old) < Some(HEARTBEAT_PERIOD);
    if old.is_some_and(|old| old["reason"] == reason && old["message"] == message && is_fresh(old)) {
        return None;
    }
    Some(json!({
        "type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now,
        "lastTransitionTime": old.and_then(|old| old["lastTransitionTime"].as_str()).unwrap_or(now),
    }))
}

#[cfg(test)]
mod tests {
    use edge_policy::check::Finding;

    use super::*;

    #[test]
    fn the_verdict_is_published_with_the_version_the_queue_and_the_worst_findings() {
        let report = |verdicts: &[Verdict]| Report {
            verdict: *verdicts.iter().max().unwrap(),
            findings: Vec::from_iter(verdicts.iter().map(|verdict| Finding {
                check: "mirror".to_owned(),
                verdict: *verdict,
                message: format!("{verdict:?}"),
            })),
        };
        let many = [[Verdict::Unknown; 6].as_slice(), &[Verdict::Problem]].concat();
        let shown = "; Problem; Unknown; Unknown; Unknown; Unknown; 2 more in `tombolo edge check`";
        for (verdicts, status, reason, findings) in [
            (&[Verdict::Ok][..], "True", "OfflineCheckPassed", ""),
            (
                &[Verdict::Ok, Verdict::Unknown],
                "Unknown",
                "OfflineCheckIncomplete",
                "; Unknown",
            ),
            (&many, "False", "OfflineCheckFailed", shown),
        ] {
            let report = report(verdicts);
            let condition = offline_ready_condition(&json!({}), &report, 3, "then").unwrap();
            let message = format!(
                "tombolo-edge {}, 3 queued writes{findings}",
                env!("CARGO_PKG_VERSION")
            );
            assert_eq!(
                ["status", "reason", "message"].map(|field| &condition[field]),
                [status, reason, &message]
            );
            let node = json!({"status": {"conditions": [condition]}});
            assert_eq!(offline_ready_condition(&node, &report, 3, "now"), None);
            let drained = offline_ready_condition(&node, &report, 0, "now").unwrap();
            assert_eq!(drained["lastTransitionTime"], "then");
        }
    }

    #[test]
    fn an_unchanged_verdict_is_renewed_every_ten_minutes_despite_clock_jumps() {
        let report = Report {
            verdict: Verdict::Ok,
            findings: Vec::new(),
        };
        let write = |node: &Value, time: &str| {
            offline_ready_condition(node, &report, 0, &format!("2030-01-01T{time}:00Z"))
        };
        let node = json!({"status": {"conditions": [write(&json!({}), "12:00")]}});
        assert_eq!(
            ["12:09", "12:10", "11:00"].map(|time| write(&node, time).is_some()),
            [false, true, true]
        );
    }

    #[test]
    fn the_autonomy_condition_reflects_annotations_and_storage_errors_and_is_written_once() {
        let old = json!({"node.beta.openyurt.io/autonomy": "true"});
        let new = json!({"node.openyurt.io/autonomy-duration": "0"});
        for (annotations, edge_worker, error, expected) in [
            (&json!({}), "true", None, "False"),
            (&json!({}), "true", Some("disk full"), "False"),
            (&old, "false", None, "False"),
            (&old, "", None, "False"),
            (&old, "true", None, "True"),
            (&new, "true", None, "True"),
            (&old, "true", Some("disk full"), "Unknown"),
        ] {
            let labels = json!({"openyurt.io/is-edge-worker": edge_worker});
            let mut node = json!({"metadata": {"annotations": annotations, "labels": labels}});
            let condition = autonomy_condition(&node, error, "then").unwrap();
            assert_eq!(condition["status"], expected, "{node} {error:?}");
            node["status"] = json!({"conditions": [condition]});
            assert_eq!(autonomy_condition(&node, error, "now"), None);
        }
    }
}
