//! Names, namespaces, ports and timings that the hub and its members share.

use std::time::Duration;

/// The prefix of every generated name.
pub const PREFIX: &str = "clusternet-";
/// Namespace of the components, their leases and the agent's state.
pub const SYSTEM_NAMESPACE: &str = "clusternet-system";
/// The ConfigMap that Kubernetes publishes in every namespace, with the API server's CA bundle in `ca.crt`.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
/// The CRD of SIG Multicluster's inventory API, which Tombolo does not install.
pub const CLUSTER_PROFILE_CRD: &str = "clusterprofiles.multicluster.x-k8s.io";
/// Default namespace of the Manifests.
pub const RESERVED_NAMESPACE: &str = "clusternet-reserved";
/// The Secret in a member with its agent's address and credentials for the hub.
pub const PARENT_CLUSTER_SECRET: &str = "parent-cluster";
/// The Secret in a cluster namespace with the hub's address and credentials for the member.
pub const CHILD_DEPLOYER_SECRET: &str = "child-cluster-deployer";
/// The Secret in a member, next to [`PARENT_CLUSTER_SECRET`], with the key that delivered Secrets are encrypted to.
pub const AGENT_KEY_SECRET: &str = "tombolo-agent-key";
/// The Secret in [`SYSTEM_NAMESPACE`] on the hub with the controllers' encryption key.
pub const CONTROLLERS_KEY_SECRET: &str = "tombolo-controllers-key";
/// The ServiceAccount in a member's [`SYSTEM_NAMESPACE`] that the hub deploys as.
pub const APP_DEPLOYER: &str = "clusternet-app-deployer";
/// The read-only ServiceAccount in a member that search uses.
pub const SEARCH_READER: &str = "tombolo-search-reader";
/// The ServiceAccount on the hub that proxied requests run as.
pub const HUB_PROXY: &str = "clusternet-hub-proxy";
/// The key of the API server's URL in [`PARENT_CLUSTER_SECRET`] and [`CHILD_DEPLOYER_SECRET`].
pub const ADVERTISE_URL_KEY: &str = "apiserver-advertise-url";
/// Name of the agent, of its Lease, and source of its events.
pub const AGENT: &str = "clusternet-agent";
/// The field manager for server-side apply.
pub const FIELD_MANAGER: &str = "tombolo";
/// The prefix of `status.agentVersion` for a Tombolo agent.
pub const AGENT_VERSION_PREFIX: &str = "tombolo/";
/// Name of the scheduler, of its Lease, and source of its events.
pub const SCHEDULER: &str = "clusternet-scheduler";
/// Name of the controllers, of their Lease, and source of their events.
pub const CONTROLLERS: &str = "clusternet-controller-manager";
/// Name of the hub, of its Lease, and source of its events.
pub const HUB: &str = "clusternet-hub";
/// The path at which the embedded control plane reports its state: `{"diskFull": BOOL}`.
pub const HUB_STATE_PATH: &str = "/tombolo/state";
/// Resource name of GPUs.
pub const GPU: &str = "nvidia.com/gpu";
/// Group that a bootstrap token's user belongs to.
pub const BOOTSTRAP_GROUP: &str = "system:bootstrappers:clusternet:register-cluster-token";
/// The group of all per-cluster tokens. It may create registration requests but not read them.
pub const JOIN_GROUP: &str = "system:bootstrappers:clusternet:join";
/// The Role in a cluster namespace.
pub const MANAGED_CLUSTER_ROLE: &str = "clusternet-managedcluster-role";
/// Length of a random suffix.
pub const SUFFIX_LENGTH: usize = 5;
/// The default interval between retries.
pub const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// Returns the group of the tokens for one cluster name (a DNS label). It may read the registration request for that
/// name.
pub fn join_group(cluster_name: &str) -> String {
    format!("{JOIN_GROUP}:{cluster_name}")
}

/// Returns the ServiceAccount in [`SYSTEM_NAMESPACE`] that replaces [`join_group`] on a hub without bootstrap tokens.
pub fn join_account(cluster_name: &str) -> String {
    format!("clusternet-join-{cluster_name}")
}

/// Returns the name of a member's ClusterRegistrationRequest, ClusterRole and ClusterRoleBinding on the hub.
pub fn for_cluster(cluster_id: &str) -> String {
    format!("{PREFIX}{cluster_id}")
}

/// Returns the name of the Event in which a role reports the TLS flags that it cannot use.
pub fn tls_event(role: &str) -> String {
    format!("{role}.tls")
}
