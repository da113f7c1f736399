//! `cluster.clusterpedia.io/v1alpha2`: the clusters that are searched, and what is synchronized from them.

use std::fmt;

use crd_derive::View;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

crd::kind! {
    /// A cluster whose objects are synchronized into search.
    PediaCluster {
        /// How to reach the cluster and what to synchronize.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<PediaClusterSpec>,
        /// The state of the synchronization.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<PediaClusterStatus>,
    }
}

/// How to reach a cluster and what to synchronize.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PediaClusterSpec {
    /// A kubeconfig in base64. It takes precedence over the other credentials and over `apiserver`.
    #[schemars(schema_with = "crd::schema::bytes")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kubeconfig: String,
    /// The URL of the cluster's API server.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub apiserver: String,
    /// A bearer token in base64.
    #[schemars(schema_with = "crd::schema::bytes")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token_data: String,
    /// The API server's CA certificate: PEM in base64.
    #[schemars(schema_with = "crd::schema::bytes")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca_data: String,
    /// A client certificate: PEM in base64.
    #[schemars(schema_with = "crd::schema::bytes")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cert_data: String,
    /// The client certificate's key: PEM in base64.
    #[schemars(schema_with = "crd::schema::bytes")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_data: String,
    /// Secrets that hold the credentials. Used when the spec itself has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication_from: Option<AuthenticationFrom>,
    /// A member of this fleet. It is reached through the hub and needs no credential here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_cluster: Option<ManagedClusterRef>,
    /// The resources to synchronize.
    pub sync_resources: Vec<SyncResources>,
    /// Also synchronize every custom resource.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sync_all_custom_resources: bool,
    /// A ClusterSyncResources whose list is appended to `syncResources`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sync_resources_ref_name: String,
    /// Store the values of synchronized Secrets. By default they are left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sync_secret_values: bool,
    /// The shard that synchronizes this cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sharding_name: String,
}

/// Leaves out the credentials, and `apiserver`, as a URL may hold a password.
impl fmt::Debug for PediaClusterSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PediaClusterSpec")
            .field("authentication_from", &self.authentication_from)
            .field("managed_cluster", &self.managed_cluster)
            .field("sync_resources", &self.sync_resources)
            .field("sync_all_custom_resources", &self.sync_all_custom_resources)
            .field("sync_resources_ref_name", &self.sync_resources_ref_name)
            .field("sync_secret_values", &self.sync_secret_values)
            .field("sharding_name", &self.sharding_name)
            .finish_non_exhaustive()
    }
}

/// Credentials that are kept in Secrets, in the namespace that search runs in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct AuthenticationFrom {
    /// A kubeconfig. It takes precedence over the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<SecretKey>,
    /// The API server's CA certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<SecretKey>,
    /// A client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert: Option<SecretKey>,
    /// The client certificate's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<SecretKey>,
    /// A bearer token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<SecretKey>,
}

/// One key of a Secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SecretKey {
    /// The Secret's name.
    pub name: String,
    /// The key in its data.
    pub key: String,
}

/// A ManagedCluster of this fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ManagedClusterRef {
    /// The ManagedCluster's namespace.
    pub namespace: String,
    /// The ManagedCluster's name.
    pub name: String,
}

/// Resources of one API group that are synchronized.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SyncResources {
    /// The API group: empty for the core group, `*` for all groups.
    pub group: String,
    /// Plural or singular resource names in any case, or `*` for all of the group.
    #[schemars(extend("minItems" = 1))]
    pub resources: Vec<String>,
    /// The versions to choose from. By default, any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    /// Resources whose Events are stored with their objects, or `*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events_involved_resources: Vec<String>,
    /// Resources that are left out although a wildcard matches them. In a name, `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude_resources: Vec<String>,
    /// The only namespaces that are read, each by itself, so that a Role in each is enough. By default, all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub include_namespaces: Vec<String>,
    /// Namespaces whose objects are left out. In a name, `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude_namespaces: Vec<String>,
    /// Only objects that match this label selector are synchronized.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label_selector: String,
    /// Paths of fields that are removed before an object is stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prune_fields: Vec<String>,
}

/// The state of a cluster's synchronization.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PediaClusterStatus {
    /// The URL that the cluster is reached at.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub apiserver: String,
    /// For a member of the fleet, its cluster ID.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// The cluster's Kubernetes version.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The shard that owns the cluster now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharding_name: Option<String>,
    /// `Validated`, `SynchroRunning`, `ClusterHealthy`, `ResourcesSynced` and `Ready`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<crd::Condition>,
    /// The state of each resource, by API group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sync_resources: Vec<GroupStatus>,
    /// The entries of `syncResources` that match nothing in the cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unmatched: String,
    /// Resources that the cluster serves but that are not synchronized, as `resource.group`, separated by spaces. `*`
    /// stands for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsynchronized_resources: Option<String>,
}

/// The synchronized resources of one API group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct GroupStatus {
    /// The API group.
    pub group: String,
    /// The group's resources.
    pub resources: Vec<ResourceStatus>,
}

/// One synchronized resource.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ResourceStatus {
    /// The plural name.
    pub name: String,
    /// The kind of its objects.
    pub kind: String,
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    /// The state of each version.
    pub sync_conditions: Vec<SyncCondition>,
}

/// The state of one version of a synchronized resource.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SyncCondition {
    /// The version.
    pub version: String,
    /// `Pending`, `Syncing`, `Stop`, `Error` or `Unknown`.
    pub status: String,
    /// When the status last changed.
    pub last_transition_time: Time,
    /// The version that is watched, if different.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sync_version: String,
    /// The resource that is watched, if different.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sync_resource: String,
    /// The version that is stored.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub storage_version: String,
    /// The resource that is stored, if different.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub storage_resource: String,
    /// A machine-readable reason in CamelCase.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// A human-readable message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// True while the first list is being stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub initial_list_phase: bool,
    /// The scope of the stored objects.
    #[serde(flatten)]
    pub details: SyncDetails,
}

/// The scope of the objects stored for one version of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct SyncDetails {
    /// The versions that the cluster serves and that search can convert the stored objects to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub served_versions: Vec<String>,
    /// The short names of a custom resource.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_names: Vec<String>,
    /// The categories of a custom resource.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub categories: Vec<String>,
    /// The only namespaces that are synchronized.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub include_namespaces: Vec<String>,
    /// Patterns of the namespaces that are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude_namespaces: Vec<String>,
    /// Paths of the fields that are removed from its objects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prune_fields: Vec<String>,
    /// How many objects cannot be stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstored_count: Option<i64>,
    /// The first few objects that cannot be stored, as `namespace/name` or `name`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unstored_objects: Vec<String>,
}

/// The ClusterSyncResources that applies to every member of the fleet.
pub const FLEET_RESOURCES: &str = "fleet-members";

crd::kind! {
    /// A list of resources that several PediaClusters share.
    ClusterSyncResources {
        /// The shared list of resources.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<ClusterSyncResourcesSpec>,
    }
}

/// A shared list of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSyncResourcesSpec {
    /// The resources to synchronize.
    pub sync_resources: Vec<SyncResources>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn debug_prints_no_credential() {
        for field in ["kubeconfig", "apiserver", "tokenData", "certData", "keyData"] {
            let written = json!({field: "c2VjcmV0", "syncResources": [], "shardingName": "east"});
            let spec: PediaClusterSpec = serde_json::from_value(written.clone()).unwrap();
            assert_eq!(json!(spec), written);
            let debug = format!("{spec:?}");
            assert!(debug.contains("east") && !debug.contains("c2VjcmV0"), "{debug}");
        }
    }
}
