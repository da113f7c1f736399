//! Label keys and values.

/// The component that created an object. The values are the `CREATED_BY_*` constants.
pub const CREATED_BY: &str = "clusternet.io/created-by";
/// Value of [`CREATED_BY`]: created by or for the agent.
pub const CREATED_BY_AGENT: &str = "clusternet-agent";
/// Value of [`CREATED_BY`]: created through the hub's shadow API.
pub const CREATED_BY_HUB: &str = "clusternet-hub";
/// Value of [`CREATED_BY`]: created by the controllers.
pub const CREATED_BY_CONTROLLERS: &str = "clusternet-controller-manager";

/// On a ClusterRegistrationRequest: the requesting component. The value is [`CREATED_BY_AGENT`].
pub const REGISTERED_BY: &str = "clusters.clusternet.io/registered-by";
/// The member's id (the UID of its agent's Lease).
pub const CLUSTER_ID: &str = "clusters.clusternet.io/cluster-id";
pub const CLUSTER_NAME: &str = "clusters.clusternet.io/cluster-name";
/// The purpose of an object that was created during registration.
pub const BOOTSTRAPPING: &str = "clusters.clusternet.io/bootstrapping";
/// Value of [`BOOTSTRAPPING`] on secrets.
pub const CREDENTIALS_AUTO: &str = "credentials-auto";
/// Value of [`BOOTSTRAPPING`] on roles and bindings.
pub const RBAC_DEFAULTS: &str = "rbac-defaults";

/// The API group of the source object.
pub const CONFIG_GROUP: &str = "apps.clusternet.io/config.group";
/// The API version of the source object.
pub const CONFIG_VERSION: &str = "apps.clusternet.io/config.version";
/// The kind of the source object or owner.
pub const CONFIG_KIND: &str = "apps.clusternet.io/config.kind";
/// The name of the source object or owner.
pub const CONFIG_NAME: &str = "apps.clusternet.io/config.name";
/// The namespace of the source object or owner.
pub const CONFIG_NAMESPACE: &str = "apps.clusternet.io/config.namespace";
/// The UID of the owner.
pub const CONFIG_UID: &str = "apps.clusternet.io/config.uid";

/// The UID of the originating Subscription.
pub const SUBSCRIPTION_UID: &str = "apps.clusternet.io/subs.uid";
/// The name of the originating Subscription.
pub const SUBSCRIPTION_NAME: &str = "apps.clusternet.io/subs.name";
/// The namespace of the originating Subscription.
pub const SUBSCRIPTION_NAMESPACE: &str = "apps.clusternet.io/subs.namespace";

/// The name of the exported Service that an EndpointSlice or ServiceImport belongs to.
pub const MULTI_CLUSTER_SERVICE_NAME: &str = "services.clusternet.io/multi-cluster-service-name";
/// The namespace of the exported Service that an EndpointSlice or ServiceImport belongs to.
pub const MULTI_CLUSTER_SERVICE_NAMESPACE: &str = "services.clusternet.io/multi-cluster-service-namespace";
/// On an exported EndpointSlice: the hub has delivered its ServiceExport.
pub const EXPORT_DELIVERED: &str = "services.tombolo.io/delivered";

/// On a Secret that stores part of a version: `index`, `template` or `globalization`, or `override` for an `ApplyLater`
/// override that is in effect. A Tombolo extension.
pub const REVISION: &str = "apps.tombolo.io/revision";

/// Default prefix of the node labels that are promoted to labels of the ManagedCluster.
pub const NODE_PREFIX: &str = "node.clusternet.io/";
/// Marks a control plane node.
pub const NODE_ROLE_CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Marks a control plane node in older Kubernetes versions.
pub const NODE_ROLE_MASTER: &str = "node-role.kubernetes.io/master";

/// The prefix of the labels that [`scope`] returns.
pub const SCOPE_PREFIX: &str = "subscriptions.tombolo.io/";
/// The value of a [`scope`] label on a template that was written through the Subscription's kubeconfig.
pub const SCOPE_WRITTEN: &str = "true";
/// The value of a [`scope`] label on the Subscription's other feeds.
pub const SCOPE_FEED: &str = "feed";

/// Returns the label of the Manifests that the kubeconfig of the Subscription `NAMESPACE/NAME` lists.
pub fn scope(subscription: &str) -> String {
    format!("{SCOPE_PREFIX}{:016x}", clock::fnv1a(subscription.bytes()))
}
