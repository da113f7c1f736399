//! ManagedCluster: a registered member cluster.

use std::collections::BTreeMap;

use crd_derive::View;
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SyncMode;
use crate::feed::Feed;
use crate::patterns::UUID;

crd::kind! {
    /// A ManagedCluster is a member cluster that is registered with the hub.
    ManagedCluster {
        /// The desired state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<ManagedClusterSpec>,
        /// The state that the cluster's agent reports.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<ManagedClusterStatus>,
    }
}

/// The desired state of a ManagedCluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "!has(oldSelf.clusterInitBaseName) || has(self.clusterInitBaseName)",
    "message": "clusterInitBaseName cannot be removed",
}]))]
pub struct ManagedClusterSpec {
    /// The cluster's unique id: the UID of its agent's Lease. Immutable, so that no cluster can impersonate another.
    #[schemars(extend("pattern" = UUID, "x-kubernetes-validations" = [{
        "rule": "self == oldSelf",
        "message": "clusterId cannot be changed",
    }]))]
    pub cluster_id: String,
    /// Type of the cluster, such as `EdgeCluster` or `StandardCluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_type: Option<String>,
    /// Who applies objects: the agent (`Pull`), the hub (`Push`), or the hub if the agent allows it and otherwise the
    /// agent (`Dual`).
    pub sync_mode: SyncMode,
    /// Taints, which repel Subscriptions that do not tolerate them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<Taint>,
    /// Name of the Base that holds the cluster's init workload. Immutable once set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxLength" = 512, "x-kubernetes-validations" = [{
        "rule": "self == oldSelf",
        "message": "clusterInitBaseName cannot be changed once it is set",
    }]))]
    pub cluster_init_base_name: Option<String>,
}

/// The status that a member's agent reports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ManagedClusterStatus {
    /// When the agent last collected this status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_observed_time: Option<Time>,
    /// Kubernetes version of the cluster.
    #[serde(default, rename = "k8sVersion", skip_serializing_if = "Option::is_none")]
    pub k8s_version: Option<String>,
    /// The API versions that the cluster serves, each followed by its kinds, such as `batch/v1 CronJob Job`.
    #[serde(default, rename = "servedAPIs", skip_serializing_if = "Vec::is_empty")]
    pub served_apis: Vec<String>,
    /// Version of the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_version: Option<String>,
    /// Operating system and architecture of the API server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// URL of the API server, as the agent sees it.
    #[serde(default, rename = "apiserverURL", skip_serializing_if = "Option::is_none")]
    pub apiserver_url: Option<String>,
    /// Whether the API server's `/healthz` check passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthz: Option<bool>,
    /// Whether the API server's `/livez` check passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub livez: Option<bool>,
    /// Whether the API server's `/readyz` check passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readyz: Option<bool>,
    /// Whether the agent allows the hub to push.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_pusher: Option<bool>,
    /// Whether the agent keeps a tunnel to the hub open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub use_socket: Option<bool>,
    /// Requests per second that the hub may send to the cluster.
    #[serde(default, rename = "kubeQPS", skip_serializing_if = "Option::is_none")]
    pub kube_qps: Option<f64>,
    /// Burst of requests that the hub may send to the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kube_burst: Option<i32>,
    /// Allocatable resources, summed over all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub allocatable: BTreeMap<String, Quantity>,
    /// Capacity, summed over all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacity: BTreeMap<String, Quantity>,
    /// CIDR range of the cluster's pods.
    #[serde(default, rename = "clusterCIDR", skip_serializing_if = "Option::is_none")]
    pub cluster_cidr: Option<String>,
    /// CIDR range of the cluster's Services.
    #[serde(default, rename = "serviceCIDR", skip_serializing_if = "Option::is_none")]
    pub service_cidr: Option<String>,
    /// Node counts by readiness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_statistics: Option<NodeStatistics>,
    /// Pod counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_statistics: Option<PodStatistics>,
    /// Current resource usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_usage: Option<ResourceUsage>,
    /// The conditions `Ready` and `ClusterInit`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<crd::Condition>,
    /// Seconds between the agent's status reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_frequency_seconds: Option<i64>,
    /// Whether the cluster has a predictor, which estimates how many replicas fit in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictor_enabled: Option<bool>,
    /// URL of the predictor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictor_address: Option<String>,
    /// Whether the predictor can be reached without the tunnel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictor_direct_access: Option<bool>,
    /// The X25519 public key, in base64, that Secrets in Descriptions are encrypted to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key: Option<String>,
    /// The number of nodes whose condition OfflineReady is False or Unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge_nodes_at_risk: Option<i32>,
    /// The problems of the cluster's sites and ServiceExports. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem_report: Option<crate::problems::ProblemReport>,
    /// The start of the SHA-256 fingerprint of each CA of the ConfigMap `tombolo-agent-cas` that the agent has.
    #[serde(default, rename = "trustedCAs", skip_serializing_if = "Vec::is_empty")]
    pub trusted_cas: Vec<String>,
    /// The agent's `--tls-*` flags that are not in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_problem: Option<String>,
    /// What the agent has enabled, such as `teams`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub features: Vec<String>,
    /// The data that stays in the cluster although no Description lists it, with the earliest deadline first. At most 500
    /// entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained_data: Vec<RetainedData>,
}

/// An object or Helm release that its application has dropped, and that stays in a member cluster for now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct RetainedData {
    /// The object.
    #[serde(flatten)]
    pub feed: Feed,
    /// The object's UID in the member cluster.
    pub uid: String,
    /// The Subscription that delivered it, as `NAMESPACE/NAME`, or only its name if that is all that the cluster knows.
    pub subscription: String,
    /// When it is deleted. Unset if it must stay, or if a rollback left it and it stays until a later revision drops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// The Subscription that needs it, or may take it over or replace it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_for: Option<String>,
    /// Why it stays, unless that is its deadline, a rollback or `heldFor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether that also prevents a purge.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
}

/// Node counts by readiness.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatistics {
    /// Number of nodes whose `Ready` condition is `True`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_nodes: Option<i32>,
    /// Number of nodes whose `Ready` condition is `False`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready_nodes: Option<i32>,
    /// Number of nodes whose `Ready` condition is `Unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_nodes: Option<i32>,
    /// Number of nodes without a `Ready` condition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_nodes: Option<i32>,
}

/// Pod counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PodStatistics {
    /// Number of running pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_pods: Option<i32>,
    /// Total number of pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_pods: Option<i32>,
}

/// Current resource usage.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ResourceUsage {
    /// Processors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_usage: Option<Quantity>,
    /// Memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_usage: Option<Quantity>,
}

impl NodeStatisticsView<'_> {
    /// Returns the number of ready nodes, and that of all nodes.
    pub fn ready_and_total(self) -> (i64, i64) {
        let others = [self.not_ready_nodes(), self.unknown_nodes(), self.lost_nodes()];
        let ready = self.ready_nodes().unwrap_or(0);
        (ready, ready + others.into_iter().flatten().sum::<i64>())
    }
}
