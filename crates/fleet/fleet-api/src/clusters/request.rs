//! ClusterRegistrationRequest: a cluster's request to join the hub.

use std::collections::BTreeMap;

use crd_derive::View;
use k8s_openapi::ByteString;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SyncMode;
use crate::patterns::{CLUSTER_NAME, UUID};

crd::kind! {
    /// A ClusterRegistrationRequest is a cluster's request to join the hub as a member.
    ClusterRegistrationRequest {
        /// The cluster's identity and requested settings.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<ClusterRegistrationRequestSpec>,
        /// The result of the registration.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<ClusterRegistrationRequestStatus>,
    }
}

/// The identity and requested settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRegistrationRequestSpec {
    /// The cluster's unique id: the UID of its agent's Lease.
    #[schemars(extend("pattern" = UUID))]
    pub cluster_id: String,
    /// Type of the cluster, such as `EdgeCluster` or `StandardCluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_type: Option<String>,
    /// The requested cluster name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = CLUSTER_NAME, "maxLength" = 60))]
    pub cluster_name: Option<String>,
    /// The requested dedicated namespace on the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "[a-z0-9]([-a-z0-9]*[a-z0-9])?", "maxLength" = 63))]
    pub cluster_namespace: Option<String>,
    /// Labels for its ManagedCluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_labels: BTreeMap<String, String>,
    /// Who applies objects: `Pull`, `Push` or `Dual`, as in the ManagedCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = "Pull"))]
    pub sync_mode: Option<SyncMode>,
}

/// The result of a registration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRegistrationRequestStatus {
    /// The cluster's dedicated namespace on the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedicated_namespace: Option<String>,
    /// Name of the cluster's ManagedCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_cluster_name: Option<String>,
    /// The token with which the agent authenticates to the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crd::schema::bytes")]
    pub token: Option<ByteString>,
    /// The CA certificate of the hub's API server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crd::schema::bytes")]
    pub ca_certificate: Option<ByteString>,
    /// `Approved`, `Denied` or `Failed`; unset while the request is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// Why the request was not approved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_message: Option<String>,
}
