//! A node's two Leases: what they hold, and how often they are written.
//!
//! The report Lease holds the node's report, and is written only when the report changes. The heartbeat Lease has the
//! node's name and is renewed periodically. Each renewal confirms the report, and carries the counters of the open
//! paths.
//!
//! The Leases are separate to save traffic. A report has a row for every region, and the API server returns an
//! object's annotations in the response to every write.

use std::collections::BTreeMap;
use std::time::Duration;

use edge_api::gateway::Gateway;
use edge_api::raven::{AGENT_DOWN_REASON, PROXY, REPORT_SUFFIX, TUNNEL};
use serde_json::{Value, json};

use crate::region::remove_nulls;
use crate::report::{ANNOTATION, Path, Report};

/// The annotation of a heartbeat Lease with [`Report::counters`].
pub const COUNTERS_ANNOTATION: &str = "raven.openyurt.io/counters";

/// The report time and, per Gateway, the last handshake, the bytes sent and the bytes received.
type Counters = (i64, BTreeMap<String, (Option<i64>, u64, u64)>);

/// Returns the name of the Lease that holds a node's report.
pub fn report_name(node: &str) -> String {
    format!("{node}{REPORT_SUFFIX}")
}

fn annotation<T: serde::de::DeserializeOwned>(lease: Option<&Value>, key: &str) -> Option<T> {
    serde_json::from_str(lease?["metadata"]["annotations"][key].as_str()?).ok()
}

fn is_direct(path: &Path) -> bool {
    path.kind.is_up() && path.relay.is_none()
}

impl Report {
    /// Reads a node's report from the Leases that `get` finds by name.
    pub fn from_leases<'a>(node: &str, get: impl Fn(&str) -> Option<&'a Value>) -> Option<Self> {
        let mut report: Self = annotation(get(&report_name(node)), ANNOTATION)?;
        let counters: Option<Counters> = annotation(get(node), COUNTERS_ANNOTATION);
        let Some((time, open_paths)) = counters.filter(|(time, _)| *time > report.time) else {
            return Some(report);
        };
        report.time = time;
        let relay_handshake = report.relay.as_ref().and_then(|relay| open_paths.get(relay)?.0);
        for path in report.paths.iter_mut().filter(|path| path.kind.is_up()) {
            let counters = open_paths.get(&path.gateway);
            path.idle = is_direct(path) && counters.is_none();
            match counters {
                Some(counters) => (path.handshake, path.sent_bytes, path.received_bytes) = *counters,
                None => path.handshake = relay_handshake,
            }
        }
        Some(report)
    }

    /// Returns the value of [`ANNOTATION`].
    pub fn to_annotation(&self) -> String {
        let mut report = json!(self);
        remove_nulls(&mut report);
        report.to_string()
    }

    /// Returns the value of [`COUNTERS_ANNOTATION`].
    pub fn counters(&self) -> String {
        let open_paths = self.paths.iter().filter(|path| is_direct(path) && !path.idle);
        let open_paths = open_paths.map(|path| {
            (
                path.gateway.clone(),
                (path.handshake, path.sent_bytes, path.received_bytes),
            )
        });
        let counters: Counters = (self.time, open_paths.collect());
        json!(counters).to_string()
    }

    /// Records whether an election in the node's Gateway depends on the node's Lease.
    ///
    /// A standby lets its Lease expire, and renews it when the Gateway reports `AgentDown`. The renewal proves that
    /// the standby is running and can reach the API server now, which a long-lived Lease would not.
    pub fn set_candidacy(&mut self, gateway: &Gateway) {
        let Some(status) = &gateway.status else { return };
        let mut must_renew = status.active_endpoints.iter().any(|it| it.node_name == self.node)
            || status.conditions.iter().any(|it| it.reason == AGENT_DOWN_REASON);
        for endpoint_type in [TUNNEL, PROXY] {
            let nodes = gateway.candidates(endpoint_type).map(|it| &it.node_name);
            let (this_node, others): (Vec<_>, Vec<_>) = nodes.partition(|it| **it == self.node);
            if this_node.is_empty() || others.is_empty() {
                continue;
            }
            self.is_contested = true;
            // A standby cannot rely on `AgentDown` in two cases, and must then renew continuously. The Gateway does
            // not report it while another replica is active, or when a candidate without a Lease takes over.
            must_renew |= gateway.active(endpoint_type).count() > 1
                || (others.len() > 1 && others.iter().any(|it| !status.agents.contains_key(*it)));
        }
        self.is_passive_standby = self.is_contested && !must_renew;
    }

    fn is_endpoint(&self) -> bool {
        self.endpoint.as_ref() == Some(&self.node)
    }

    /// Returns the age after which the report is stale.
    pub fn max_age(&self) -> Duration {
        Duration::from_secs(if self.is_endpoint() { 90 } else { 1800 })
    }

    /// Returns the time between two renewals of the heartbeat Lease, and its duration.
    ///
    /// If an election depends on the Lease, it is renewed before half of its duration has passed. This matters when a
    /// whole region loses the API server. The election then sees the standbys as late before it sees the endpoint as
    /// down, so the endpoint stays elected.
    pub fn lease_timing(&self) -> (Duration, Duration) {
        let renewal = if self.is_contested && !self.is_passive_standby {
            10
        } else if self.is_endpoint() {
            55
        } else {
            600
        };
        let duration = if self.is_contested {
            Duration::from_secs(22)
        } else {
            self.max_age()
        };
        (Duration::from_secs(renewal), duration)
    }
}
