//! The built-in resources that the edge controllers use.

use machinery::ApiResource;

pub const NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");
pub const NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
pub const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
pub const CONFIG_MAPS: ApiResource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
pub const SERVICES: ApiResource = ApiResource::namespaced("", "v1", "services", "Service");
pub const ENDPOINTS: ApiResource = ApiResource::namespaced("", "v1", "endpoints", "Endpoints");
pub const ENDPOINT_SLICES: ApiResource =
    ApiResource::namespaced("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice");
pub const DEPLOYMENTS: ApiResource = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
pub const STATEFUL_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "statefulsets", "StatefulSet");
pub const DAEMON_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet");
pub const CONTROLLER_REVISIONS: ApiResource =
    ApiResource::namespaced("apps", "v1", "controllerrevisions", "ControllerRevision");
pub const JOBS: ApiResource = ApiResource::namespaced("batch", "v1", "jobs", "Job");
pub const LEASES: ApiResource = ApiResource::namespaced("coordination.k8s.io", "v1", "leases", "Lease");
pub const CSRS: ApiResource = ApiResource::cluster(
    "certificates.k8s.io",
    "v1",
    "certificatesigningrequests",
    "CertificateSigningRequest",
);
pub const CLUSTER_ROLES: ApiResource =
    ApiResource::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole");
pub const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
pub const MUTATING_WEBHOOKS: ApiResource = ApiResource::cluster(
    "admissionregistration.k8s.io",
    "v1",
    "mutatingwebhookconfigurations",
    "MutatingWebhookConfiguration",
);
pub const VALIDATING_WEBHOOKS: ApiResource = ApiResource::cluster(
    "admissionregistration.k8s.io",
    "v1",
    "validatingwebhookconfigurations",
    "ValidatingWebhookConfiguration",
);
