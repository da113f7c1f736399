//! The problems within a cluster that its agent reports, and how they are read from the edge controllers' Lease.
//!
//! That format is `edge_api::health`, which the fleet does not import. It is a Lease because every released agent may read those, so an
//! upgrade from the hub needs no new permission.

use crd_derive::View;
use jiff::Timestamp;
use machinery::json::text;
use machinery::meta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::clusters::ManagedCluster;

pub const LEASE_NAMESPACE: &str = "kube-system";
pub const LEASE: &str = "tombolo-site-health";
const ANNOTATION: &str = "edge.tombolo.io/problems";

/// The health of a cluster's sites is unknown.
pub const SITES_NOT_CHECKED: &str = "SitesNotChecked";
/// A cluster has ServiceExports, and its agent has the feature disabled.
pub const EXPORT_NOT_SERVED: &str = "ExportNotServed";

/// More than an agent reports. Members are not trusted, so readers ignore the rest.
const MAX_PROBLEMS: usize = 100;

/// The problems within a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ProblemReport {
    /// The version of the agent that wrote this. If it differs from `status.agentVersion`, the report is stale.
    pub agent_version: String,
    /// At most 100 problems.
    pub problems: Vec<ReportedProblem>,
}

/// One problem, with all node pools that have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ReportedProblem {
    /// The cause in CamelCase, such as `PoolOffline`.
    pub reason: String,
    /// The kind of the object, if it concerns one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The object's namespace.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The object's name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// A human-readable message.
    pub message: String,
    /// The first 20 pools by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// The number of all its pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_count: Option<i32>,
    /// When it was first seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

impl ReportedProblem {
    /// Returns a problem of the whole cluster.
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        Self {
            reason: reason.to_owned(),
            message: message.into(),
            ..Self::default()
        }
    }
}

/// Returns the problems that a ManagedCluster's running agent has reported.
pub fn reported(cluster: &Value) -> Vec<ReportedProblem> {
    let status = ManagedCluster::view(cluster).status();
    let report = status.problem_report();
    if !report.is_present() || status.agent_version() != Some(report.agent_version()) {
        return Vec::new();
    }
    let problems = report.problems().as_slice().iter().take(MAX_PROBLEMS);
    problems
        .filter_map(|it| ReportedProblem::deserialize(it).ok())
        .collect()
}

/// Returns the problems in the edge controllers' Lease, with [`SITES_NOT_CHECKED`] if it has expired or is malformed.
pub fn from_lease(lease: &Value, now: Timestamp) -> Vec<ReportedProblem> {
    let renewed = text(&lease["spec"]["renewTime"]).parse::<Timestamp>().ok();
    let duration = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or(0);
    let unchecked = |why: &str| {
        vec![ReportedProblem {
            since: renewed.map(machinery::conditions::time),
            ..ReportedProblem::new(
                SITES_NOT_CHECKED,
                format!("Lease {LEASE_NAMESPACE}/{LEASE} {why}"),
            )
        }]
    };
    let mut problems = serde_json::from_str(meta::annotation(lease, ANNOTATION).unwrap_or_default())
        .unwrap_or_else(|error| unchecked(&format!("has a malformed annotation {ANNOTATION}: {error}")));
    // The last problems stay, so that their alerts do not resolve.
    if renewed.is_none_or(|it| now.duration_since(it).as_secs() > duration) {
        problems.extend(unchecked(
            "has expired: the pool controllers are not running, and their last report is shown",
        ));
    }
    problems
}
