//! The built-in resources that the edge controllers use.

use machinery::ApiResource;

/// Nodes.
pub const NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");
/// Namespaces.
pub const NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
/// Pods.
pub const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
/// ConfigMaps.
pub const CONFIG_MAPS: ApiResource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
/// Services.
pub const SERVICES: ApiResource = ApiResource::namespaced("", "v1", "services", "Service");
/// Endpoints.
pub const ENDPOINTS: ApiResource = ApiResource::namespaced("", "v1", "endpoints", "Endpoints");
/// EndpointSlices.
pub const ENDPOINT_SLICES: ApiResource =
    ApiResource::namespaced("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice");
/// Deployments.
pub const DEPLOYMENTS: ApiResource = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
/// StatefulSets.
pub const STATEFUL_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "statefulsets", "StatefulSet");
/// DaemonSets.
pub const DAEMON_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet");
/// ControllerRevisions.
pub const CONTROLLER_REVISIONS: ApiResource =
    ApiResource::namespaced("apps", "v1", "controllerrevisions", "ControllerRevision");
/// Jobs.
pub const JOBS: ApiResource = ApiResource::namespaced("batch", "v1", "jobs", "Job");
/// Leases.
pub const LEASES: ApiResource = ApiResource::namespaced("coordination.k8s.io", "v1", "leases", "Lease");
/// CertificateSigningRequests.
pub const CSRS: ApiResource = ApiResource::cluster(
    "certificates.k8s.io",
    "v1",
    "certificatesigningrequests",
    "CertificateSigningRequest",
);
/// ClusterRoles.
pub const CLUSTER_ROLES: ApiResource =
    ApiResource::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole");
/// CustomResourceDefinitions.
pub const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
/// MutatingWebhookConfigurations.
pub const MUTATING_WEBHOOKS: ApiResource = ApiResource::cluster(
    "admissionregistration.k8s.io",
    "v1",
    "mutatingwebhookconfigurations",
    "MutatingWebhookConfiguration",
);
/// ValidatingWebhookConfigurations.
pub const VALIDATING_WEBHOOKS: ApiResource = ApiResource::cluster(
    "admissionregistration.k8s.io",
    "v1",
    "validatingwebhookconfigurations",
    "ValidatingWebhookConfiguration",
);
