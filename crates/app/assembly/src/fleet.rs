//! Computes the status of the sample application from the hub's objects alone: which object runs where, and what is
//! missing. No I/O.

use std::collections::BTreeSet;

pub use api::clusters::is_ready;
use machinery::json::items;
use machinery::meta;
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
pub fn rows(subscription: &Value, clusters: &[&str], desired: impl Fn(&Value) -> Option<i64>) -> Vec<Row> {
    let statuses = api::apps::aggregated_statuses(subscription);
    let bound: BTreeSet<&str> = api::apps::bound_clusters(subscription).map(|it| it.1).collect();
    let mut rows = Vec::new();
    for cluster in clusters {
        for feed in api::apps::feeds(subscription) {
            let status = statuses.iter().find(|status| same_feed(status, feed));
            let status = status.unwrap_or(&Value::Null);
            let (replicas, summary) = (desired(feed), &status["feedStatusSummary"]);
            let (available, ready) =
                match items(&status["feedStatusDetails"]).find(|it| it["clusterName"] == *cluster) {
                    Some(detail) => (
                        detail["available"] == true,
                        detail["replicaStatus"]["readyReplicas"].as_i64(),
                    ),
                    // The status of a large fleet is truncated, so its summary applies to every bound cluster.
                    None if summary["available"] == true && bound.contains(cluster) => (true, replicas),
                    None => (false, None),
                };
            rows.push(Row {
                cluster: (*cluster).to_owned(),
                object: title(feed),
                ready: replicas.map_or(String::new(), |replicas| {
                    format!("{}/{replicas}", ready.unwrap_or(0))
                }),
                done: available && replicas.is_none_or(|replicas| ready == Some(replicas)),
            });
        }
    }
    rows
}

fn same_feed(status: &Value, feed: &Value) -> bool {
    ["apiVersion", "kind", "namespace", "name"]
        .iter()
        .all(|field| status[*field].as_str().unwrap_or_default() == feed[*field].as_str().unwrap_or_default())
}

fn title(feed: &Value) -> String {
    let text = |field: &str| feed[field].as_str().unwrap_or_default();
    if text("namespace").is_empty() {
        format!("{} {}", meta::kind(feed), text("name"))
    } else {
        format!("{} {}/{}", meta::kind(feed), text("namespace"), text("name"))
    }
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
            (feed["kind"] == "Deployment").then_some(2)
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
