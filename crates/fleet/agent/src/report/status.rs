//! Builds the status of a ManagedCluster.

use std::sync::Arc;

use jiff::Timestamp;
use machinery::conditions;
use serde_json::{Value, json};

use super::cidr::Cidrs;
use super::{nodes, ready};
use crate::config::Config;

/// Which health endpoints of the member's API server return 200.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Health {
    pub healthz: bool,
    pub livez: bool,
    pub readyz: bool,
}

/// Pod counts and resource usage.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Usage {
    /// Running pods and all pods, if they were counted.
    pub pods: Option<(usize, usize)>,
    /// The CPU and memory in use, if they were measured.
    pub resources: Option<(String, String)>,
}

/// One sample of the member's state.
#[derive(Debug, Clone)]
pub struct Snapshot<'a> {
    pub now: Timestamp,
    /// The time until the next report, at the latest.
    pub interval: std::time::Duration,
    /// The response of `/version`.
    pub version: &'a Value,
    pub nodes: &'a [Arc<Value>],
    pub health: Health,
    pub cidrs: &'a Cidrs,
    pub usage: &'a Usage,
    /// The optional features that this agent supports.
    pub features: &'a [&'a str],
    /// The key that Secrets are encrypted to.
    pub encryption_key: Option<String>,
    /// The conditions that the ManagedCluster has now.
    pub conditions: &'a [Value],
}

/// Returns the status that the agent reports. It omits the fields of other writers, except for conditions, which are
/// merged.
pub fn status(config: &Config, snapshot: &Snapshot<'_>) -> Value {
    let Snapshot {
        now,
        interval,
        version,
        nodes: all_nodes,
        health,
        cidrs,
        usage,
        features,
        encryption_key,
        conditions: old_conditions,
    } = snapshot;
    let Health {
        healthz,
        livez,
        readyz,
    } = *health;
    let mut status = json!({
        "lastObservedTime": conditions::time(*now),
        "k8sVersion": version["gitVersion"],
        "platform": version["platform"],
        "agentVersion": config.version,
        "apiserverURL": config.member_url,
        "healthz": healthz,
        "livez": livez,
        "readyz": readyz,
        "appPusher": config.gates.app_pusher,
        "useSocket": config.gates.socket_connection,
        "kubeQPS": number(config.kube_qps),
        "kubeBurst": config.kube_burst,
        "allocatable": nodes::sums(all_nodes, "allocatable"),
        "capacity": nodes::sums(all_nodes, "capacity"),
        "nodeStatistics": nodes::statistics(all_nodes),
        "heartbeatFrequencySeconds": interval.as_secs(),
        "predictorEnabled": config.gates.predictor,
        "predictorAddress": config.predictor_address(),
        "features": features,
        "encryptionKey": encryption_key,
        "predictorDirectAccess": config.predictor.direct_access && config.built_in_predictor().is_none(),
        "conditions": conditions::merge(old_conditions, ready::ready(*health, *now)),
    });
    for (field, found, configured) in [
        ("clusterCIDR", &cidrs.cluster, &config.cluster_cidr),
        ("serviceCIDR", &cidrs.service, &config.service_cidr),
    ] {
        if let Some(cidr) = found.as_ref().or(configured.as_ref()) {
            status[field] = json!(cidr);
        }
    }
    if let Some((running, all)) = usage.pods {
        status["podStatistics"] = json!({"runningPods": running, "totalPods": all});
    }
    if let Some((cpu, memory)) = &usage.resources {
        status["resourceUsage"] = json!({"cpuUsage": cpu, "memoryUsage": memory});
    }
    // Omit fields that the server did not report, such as its version, because they are not nullable.
    if let Some(status) = status.as_object_mut() {
        status.retain(|_, value| !value.is_null());
    }
    // Null removes the field, which Clusternet's CRD does not have.
    status["edgeNodesAtRisk"] =
        json!(Some(fleet_api::clusters::nodes_at_risk(all_nodes).count()).filter(|it| *it > 0));
    status
}

/// Encodes a whole number without a decimal point, as Go does.
fn number(value: f64) -> Value {
    if value.fract() == 0.0 && value.abs() < 1e15 {
        // The cast is exact: the value is whole and small.
        return json!(value as i64);
    }
    json!(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_every_status_field() {
        let mut config = Config::new("https://parent", "abcdef.0123456789abcdef", "host_1");
        config.member_url = "https://10.0.0.1:6443".to_owned();
        config.service_cidr = Some("10.96.0.0/12".to_owned());
        let cidrs = Cidrs {
            cluster: Some("10.0.0.0/8".to_owned()),
            service: None,
        };
        let usage = Usage {
            pods: Some((3, 4)),
            resources: Some(("1500m".to_owned(), "2Gi".to_owned())),
        };
        let node = Arc::new(json!({"status": {"capacity": {"cpu": "2"}, "allocatable": {"cpu": "1"}}}));
        let snapshot = Snapshot {
            now: "2026-01-01T00:00:00.5Z".parse().unwrap(),
            interval: std::time::Duration::from_mins(3),
            version: &json!({"gitVersion": "v1.34.0", "platform": "linux/amd64"}),
            nodes: &[node],
            health: Health {
                healthz: true,
                livez: true,
                readyz: true,
            },
            cidrs: &cidrs,
            usage: &usage,
            features: &["demand"],
            encryption_key: Some("key".to_owned()),
            conditions: &[],
        };
        let status = status(&config, &snapshot);
        for field in [
            "lastObservedTime",
            "k8sVersion",
            "agentVersion",
            "platform",
            "apiserverURL",
            "healthz",
            "livez",
            "readyz",
            "appPusher",
            "useSocket",
            "kubeQPS",
            "kubeBurst",
            "allocatable",
            "capacity",
            "clusterCIDR",
            "serviceCIDR",
            "nodeStatistics",
            "podStatistics",
            "resourceUsage",
            "conditions",
            "heartbeatFrequencySeconds",
            "predictorEnabled",
            "predictorAddress",
            "predictorDirectAccess",
            "features",
            "encryptionKey",
        ] {
            assert!(
                status.get(field).is_some_and(|value| !value.is_null()),
                "{field}: {status}"
            );
        }
        assert_eq!(status["kubeQPS"], json!(50));
        assert_eq!(status["heartbeatFrequencySeconds"], 180);
        // The built-in predictor has no listener, so direct access is never reported for it.
        for (address, direct) in [("", false), ("http://10.0.0.9:8080", true)] {
            config.predictor.address = address.to_owned();
            config.predictor.direct_access = true;
            let status = super::status(&config, &snapshot);
            assert_eq!(status["predictorDirectAccess"], direct, "{address:?}");
        }
        // The status fits the typed API.
        let typed: fleet_api::clusters::ManagedClusterStatus =
            serde_json::from_value(status).expect("a valid ManagedClusterStatus");
        assert_eq!(typed.capacity["cpu"].0, "2");
    }
}
