//! Checks one node's report against the reports of the other endpoints.
//!
//! One report alone is not reliable. An agent observes only the first hop of a path, and a dead agent's last report
//! still shows its paths as up.

use std::collections::BTreeMap;

use edge_api::gateway::Gateway;
use edge_api::raven::{PUBLIC_KEY, TUNNEL};

use crate::report::{Path, PathKind, Report};

/// Returns the elected node, unless it is a manually configured peer, which has a key but no agent.
pub fn elected_agent(gateway: &Gateway) -> Option<&str> {
    let elected = gateway.active(TUNNEL).next()?;
    let has_agent = gateway.status.as_ref()?.agents.contains_key(&elected.node_name);
    (has_agent || !elected.config.contains_key(PUBLIC_KEY)).then_some(elected.node_name.as_str())
}

/// The reports of the elected endpoints.
#[derive(Debug, Clone)]
pub struct EndpointReports {
    /// The reports by Gateway; `None` if the agent has not reported. A peer without an agent has no entry.
    pub reports: BTreeMap<String, Option<Report>>,
    /// The time, in seconds since the Unix epoch.
    pub now: i64,
}

/// The corrected kind and the cause for a path that other nodes' reports do not confirm.
type PathCorrection = (PathKind, String);

impl EndpointReports {
    /// Corrects the report of a node whose Gateway has this `elected` endpoint.
    #[must_use]
    pub fn check(&self, mut report: Report, elected: Option<&str>) -> Report {
        let is_stale = self.is_stale(&report);
        if is_stale {
            let error =
                "this report is stale: the agent is down or cannot reach the API server, or a clock is wrong";
            report.errors.push(error.to_owned());
        }
        if let Some(former) = report.endpoint.take_if(|it| Some(it.as_str()) != elected) {
            report.errors.push(format!(
                "this report is from before the last election, when {former} was the tunnel endpoint; check \
                 the node and its agent"
            ));
            report.paths.clear();
        }
        let mut paths = std::mem::take(&mut report.paths);
        for path in paths.iter_mut().filter(|path| path.kind.is_up()) {
            let confirmation = if is_stale {
                Err((PathKind::Unknown, "this report is stale".to_owned()))
            } else {
                self.confirm_path(&report, path)
            };
            if let Err((kind, cause)) = confirmation {
                (path.kind, path.idle, path.cause) = (kind, false, Some(cause));
                (path.relay, path.address, path.handshake) = (None, None, None);
            }
        }
        report.paths = paths;
        // Add the problems that other regions report about this Gateway. Another region may refuse to route a subnet
        // that this node accepts.
        for other in self.reports.values().flatten().filter(|it| !self.is_stale(it)) {
            for problem in &other.problems {
                if report.gateway.as_ref() == Some(&problem.gateway) && !report.problems.contains(problem) {
                    report.problems.push(problem.clone());
                }
            }
        }
        report
    }

    fn is_stale(&self, report: &Report) -> bool {
        self.now.saturating_sub(report.time).unsigned_abs() > report.max_age().as_secs()
    }

    fn fresh_report(&self, gateway: &str) -> Result<&Report, PathCorrection> {
        let cause = match self.reports.get(gateway).and_then(Option::as_ref) {
            Some(report) if !self.is_stale(report) => return Ok(report),
            Some(report) => format!("the report of node {:?} is stale; check its agent", report.node),
            None => format!("the endpoint of {gateway} has not reported"),
        };
        Err((PathKind::Unknown, cause))
    }

    fn confirm_path(&self, report: &Report, path: &Path) -> Result<(), PathCorrection> {
        if let Some(relay) = if path.idle { &report.relay } else { &path.relay } {
            self.check_relay(relay, &path.gateway, path.node.as_deref())?;
        }
        if !self.reports.contains_key(&path.gateway) {
            return Ok(());
        }
        let remote_report = self.fresh_report(&path.gateway)?;
        let return_path = remote_report
            .paths
            .iter()
            .find(|it| it.node.as_ref() == Some(&report.node));
        // Ignore a remote report that is older than this one, because it may predate the path coming up.
        let Some(return_path) = return_path.filter(|_| remote_report.time >= report.time) else {
            return Ok(());
        };
        let relay = if return_path.idle {
            &remote_report.relay
        } else {
            &return_path.relay
        };
        match relay {
            Some(relay) => self.check_relay(relay, &return_path.gateway, Some(&report.node)),
            None if return_path.kind.is_up() => Ok(()),
            None => Err((
                PathKind::Down,
                format!(
                    "node {:?} has since reported the return path as down; diagnose that node",
                    remote_report.node
                ),
            )),
        }
    }

    fn check_relay(&self, relay: &str, gateway: &str, node: Option<&str>) -> Result<(), PathCorrection> {
        let mut paths = self.fresh_report(relay)?.paths.iter();
        let relay_path = paths.find(|it| it.gateway == gateway && it.node.as_deref() == node);
        // A packet is relayed at most once.
        if relay_path.is_some_and(|relay_path| relay_path.kind.is_up() && relay_path.relay.is_none()) {
            return Ok(());
        }
        let cause = relay_path
            .and_then(|relay_path| relay_path.cause.as_ref())
            .map(|cause| format!(": {cause}"));
        let cause = cause.unwrap_or_default();
        Err((
            PathKind::Down,
            format!("the relay {relay} has no path to {gateway}{cause}"),
        ))
    }
}
