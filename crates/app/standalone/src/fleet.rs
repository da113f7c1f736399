//! Computes the status of the sample application from the hub's objects alone: which object runs where, and what is
//! missing. No I/O.

use std::collections::BTreeSet;

use fleet_api::apps::{AggregatedStatus, Subscription};
pub use fleet_api::clusters::is_ready;
use fleet_api::feed::Feed;
use serde_json::Value;

/// One object in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub cluster: String,
    /// `Kind namespace/name`.
    pub object: String,
    /// `ready/desired`, empty for objects without replicas.
    pub ready: String,
    /// Whether the object is available with all its replicas.
    pub done: bool,
}

/// Returns a row for each of a Subscription's clusters and feeds. `desired` returns a feed's replicas per cluster, or
/// `None` if it has none.
pub fn rows(subscription: &Value, clusters: &[&str], desired: impl Fn(&Feed) -> Option<i64>) -> Vec<Row> {
    let subscription = Subscription::view(subscription);
    let statuses = subscription.status().aggregated_statuses();
    let bound: BTreeSet<&str> = subscription.status().bound_clusters().map(|it| it.1).collect();
    let mut rows = Vec::new();
    for cluster in clusters {
        for feed in subscription.spec().feeds() {
            let status = statuses.iter().find(|status| status.feed() == feed);
            let status = status.unwrap_or(AggregatedStatus::view(&Value::Null));
            let (replicas, summary) = (desired(&feed), status.feed_status_summary());
            let mut details = status.feed_status_details().iter();
            let (available, ready) = match details.find(|it| it.cluster_name() == Some(*cluster)) {
                Some(detail) => (
                    detail.available() == Some(true),
                    detail.replica_status().ready_replicas(),
                ),
                // The status of a large fleet is truncated, so its summary applies to every bound cluster.
                None if summary.available() == Some(true) && bound.contains(cluster) => (true, replicas),
                None => (false, None),
            };
            rows.push(Row {
                cluster: (*cluster).to_owned(),
                object: feed.to_string(),
                ready: replicas.map_or(String::new(), |replicas| {
                    format!("{}/{replicas}", ready.unwrap_or(0))
                }),
                done: available && replicas.is_none_or(|replicas| ready == Some(replicas)),
            });
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_what_runs_and_what_is_missing() {
        let subscription = json!({
            "spec": {"feeds": [
                {"apiVersion": "v1", "kind": "Namespace", "name": "web"},
                {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "web", "name": "nginx"},
            ]},
            "status": {"aggregatedStatuses": [
                {"apiVersion": "v1", "kind": "Namespace", "name": "web", "feedStatusDetails": [
                    {"clusterName": "a", "available": true}, {"clusterName": "b", "available": true},
                ]},
                {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "web", "name": "nginx",
                 "feedStatusDetails": [
                    {"clusterName": "a", "available": true, "replicaStatus": {"readyReplicas": 2}},
                    {"clusterName": "b", "available": true, "replicaStatus": {"readyReplicas": 1}},
                ]},
            ]},
        });
        let rows = rows(&subscription, &["a", "b", "c"], |feed| {
            (feed.kind == "Deployment").then_some(2)
        });
        let shown: Vec<String> = rows
            .iter()
            .map(|row| format!("{} {} {} {}", row.cluster, row.object, row.ready, row.done))
            .collect();
        assert_eq!(
            shown,
            [
                "a Namespace web  true",
                "a Deployment web/nginx 2/2 true",
                "b Namespace web  true",
                "b Deployment web/nginx 1/2 false",
                "c Namespace web  false",
                "c Deployment web/nginx 0/2 false",
            ]
        );
    }

    #[test]
    fn a_shortened_status_counts_for_every_bound_cluster() {
        for available in [true, false] {
            let subscription = json!({
                "spec": {"feeds": [{"kind": "Deployment"}]},
                "status": {"bindingClusters": ["ns-a/a"],
                    "aggregatedStatuses": [{"kind": "Deployment", "feedStatusSummary": {"available": available}}]},
            });
            let rows = rows(&subscription, &["a", "unbound"], |_| Some(2));
            assert_eq!((rows[0].done, rows[1].done), (available, false));
        }
    }
}
