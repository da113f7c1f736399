//! ServiceExport and ServiceImport.

use crd_derive::View;
use k8s_openapi::api::core::v1::SessionAffinityConfig;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

crd::kind! {
    /// A ServiceExport exports the Service of the same name to other clusters.
    ServiceExport {
        /// The observed state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<ServiceExportStatus>,
    }
}

/// The observed state of a ServiceExport.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ServiceExportStatus {
    /// The conditions `Valid` and `Conflict`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<crd::Condition>,
}

crd::kind! {
    /// A ServiceImport imports a Service that other clusters export.
    ServiceImport {
        /// The imported Service's type and ports.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<ServiceImportSpec>,
        /// The clusters that export the Service.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<ServiceImportStatus>,
    }
}

/// How an imported Service is reached.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ServiceImportSpec {
    /// The Service's ports.
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub ports: Vec<ServiceImportPort>,
    /// The Service's virtual IP addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("maxItems" = 1))]
    pub ips: Vec<String>,
    /// `ClusterSetIP` for one virtual IP address. `Headless` is not supported.
    pub r#type: ServiceImportType,
    /// `ClientIP` or `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_affinity: Option<String>,
    /// Session affinity settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_affinity_config: Option<SessionAffinityConfig>,
}

/// Whether a Service has one virtual IP address or is headless.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
pub enum ServiceImportType {
    /// One virtual address.
    ClusterSetIP,
    /// The pods' addresses.
    Headless,
}

/// A port of an imported Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ServiceImportPort {
    /// Name of the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `TCP`, `UDP` or `SCTP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The port's application protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_protocol: Option<String>,
    /// The port number.
    pub port: i32,
}

/// Where an imported Service comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ServiceImportStatus {
    /// The exporting clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["cluster"]))]
    pub clusters: Vec<SourceCluster>,
}

/// A cluster that exports a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SourceCluster {
    /// Name of the cluster.
    pub cluster: String,
    /// Set while the cluster is not ready. With `Silent` or `Unhealthy` its addresses stay as it last reported them. With
    /// `Fenced` or `ReplicasMoved` none of them is ready. A Tombolo extension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What the reason means for the Service's traffic. A Tombolo extension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
