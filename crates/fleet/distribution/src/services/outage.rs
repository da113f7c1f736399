//! What becomes of the addresses of an exporting cluster that is not ready.

use fleet_api::{clusters, reasons};
use machinery::conditions;
use serde_json::Value;

/// The state of an exporting cluster that is not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// Its agent sends no heartbeats.
    Silent,
    /// Its agent reports an unhealthy API server.
    Unhealthy,
    Fenced,
    /// The Service's replicas are all scheduled to other clusters.
    ReplicasMoved,
}

impl Outage {
    /// Returns the outage that a ManagedCluster shows by itself. There is none while its first heartbeat is due.
    pub fn of_cluster(cluster: &Value) -> Option<Self> {
        if clusters::is_fenced(cluster) {
            return Some(Self::Fenced);
        }
        match conditions::condition(cluster, reasons::READY)?["status"].as_str() {
            Some("True") => None,
            Some("False") => Some(Self::Unhealthy),
            Some(_) | None => Some(Self::Silent),
        }
    }

    /// Pods outlive their agent and their API server, so losing only those takes no traffic away.
    pub(super) fn keeps_traffic(self) -> bool {
        matches!(self, Self::Silent | Self::Unhealthy)
    }

    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Silent => "Silent",
            Self::Unhealthy => "Unhealthy",
            Self::Fenced => "Fenced",
            Self::ReplicasMoved => "ReplicasMoved",
        }
    }

    pub(super) fn message(self) -> &'static str {
        if self.keeps_traffic() {
            "its last reported addresses still get traffic; if the cluster is down, fence it"
        } else {
            "its addresses are not ready and get no traffic"
        }
    }
}
