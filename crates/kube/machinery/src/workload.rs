//! Reads a workload's replica counts. Whether they mean that it is healthy is the caller's decision.

use serde_json::Value;

/// The replica counts in a workload's status. They are read as `Option`s, because Kubernetes omits a count of zero and
/// a custom kind may have no such field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts<T = i64> {
    /// The `observedGeneration` at which the counts were computed.
    pub observed_generation: T,
    /// The pods that exist, or for a DaemonSet the nodes that should run one.
    pub total: T,
    /// The pods that have the latest template.
    pub updated: T,
    /// A StatefulSet's pods of its current revision, or a DaemonSet's scheduled pods.
    pub current: T,
    pub ready: T,
    /// The pods that have been ready for `minReadySeconds`.
    pub available: T,
    pub unavailable: T,
}

impl Counts<Option<i64>> {
    /// Reads the status of a Deployment, StatefulSet or ReplicaSet, or of another kind with the same field names.
    pub fn from_status(status: &Value) -> Self {
        Self {
            observed_generation: status["observedGeneration"].as_i64(),
            total: status["replicas"].as_i64(),
            updated: status["updatedReplicas"].as_i64(),
            current: status["currentReplicas"].as_i64(),
            ready: status["readyReplicas"].as_i64(),
            available: status["availableReplicas"].as_i64(),
            unavailable: status["unavailableReplicas"].as_i64(),
        }
    }

    /// Reads the status of a DaemonSet.
    pub fn from_daemon_set_status(status: &Value) -> Self {
        Self {
            observed_generation: status["observedGeneration"].as_i64(),
            total: status["desiredNumberScheduled"].as_i64(),
            updated: status["updatedNumberScheduled"].as_i64(),
            current: status["currentNumberScheduled"].as_i64(),
            ready: status["numberReady"].as_i64(),
            available: status["numberAvailable"].as_i64(),
            unavailable: status["numberUnavailable"].as_i64(),
        }
    }

    /// Returns the counts with zero for each absent one.
    pub fn or_zero(self) -> Counts {
        Counts {
            observed_generation: self.observed_generation.unwrap_or(0),
            total: self.total.unwrap_or(0),
            updated: self.updated.unwrap_or(0),
            current: self.current.unwrap_or(0),
            ready: self.ready.unwrap_or(0),
            available: self.available.unwrap_or(0),
            unavailable: self.unavailable.unwrap_or(0),
        }
    }
}

/// Returns a workload's `spec.replicas`.
pub fn desired_replicas(workload: &Value) -> Option<i64> {
    workload["spec"]["replicas"].as_i64()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_daemon_set_has_the_same_counts_under_other_names() {
        let replicated = json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 3, "currentReplicas": 4,
            "readyReplicas": 5, "availableReplicas": 6, "unavailableReplicas": 7});
        let daemon_set = json!({"observedGeneration": 1, "desiredNumberScheduled": 2, "updatedNumberScheduled": 3,
            "currentNumberScheduled": 4, "numberReady": 5, "numberAvailable": 6, "numberUnavailable": 7});
        let expected: Counts = Counts {
            observed_generation: 1,
            total: 2,
            updated: 3,
            current: 4,
            ready: 5,
            available: 6,
            unavailable: 7,
        };
        assert_eq!(Counts::from_status(&replicated).or_zero(), expected);
        assert_eq!(Counts::from_daemon_set_status(&daemon_set).or_zero(), expected);
    }

    #[test]
    fn a_missing_or_malformed_count_is_absent() {
        let counts = Counts::from_status(&json!({"replicas": 0, "readyReplicas": "1"}));
        assert_eq!(
            (counts.total, counts.ready, counts.updated),
            (Some(0), None, None)
        );
        assert_eq!(counts.or_zero().ready, 0);
    }
}
