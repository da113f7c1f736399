//! Recognizes the objects that Kubernetes creates without an owner. Pure.

use machinery::meta;
use serde_json::Value;

/// Labels and annotations of what the API server, the add-on manager and the volume provisioners create.
const KEYS: [&str; 9] = [
    "addonmanager.kubernetes.io/mode",
    "apf.kubernetes.io/autoupdate-spec",
    "endpointslice.kubernetes.io/managed-by",
    "kube-aggregator.kubernetes.io/automanaged",
    "kubernetes.io/bootstrapping",
    "kubernetes.io/cluster-service",
    "kubernetes.io/config.mirror",
    "kubernetes.io/service-account.name",
    "pv.kubernetes.io/provisioned-by",
];
/// The names of the control plane's and kubeadm's objects in `kube-system`.
const SYSTEM_NAMES: [&str; 8] = [
    "coredns",
    "extension-apiserver-authentication",
    "kube-apiserver-legacy-service-account-token-tracking",
    "kube-dns",
    "kube-proxy",
    "kubeadm-certs",
    "kubeadm-config",
    "kubelet-config",
];
/// The ServiceAccounts of kube-controller-manager that do not end in `-controller`.
const CONTROLLER_ACCOUNTS: [&str; 9] = [
    "bootstrap-signer",
    "cloud-provider",
    "generic-garbage-collector",
    "horizontal-pod-autoscaler",
    "legacy-service-account-token-cleaner",
    "persistent-volume-binder",
    "pod-garbage-collector",
    "root-ca-cert-publisher",
    "token-cleaner",
];

pub(super) fn is_part_of_kubernetes(group: &str, object: &Value) -> bool {
    let (namespace, name) = (meta::namespace(object), meta::name(object));
    let in_system = namespace == "kube-system";
    let by_name = match (group, meta::kind(object)) {
        ("", "Node" | "Endpoints" | "Event" | "ComponentStatus")
        | ("coordination.k8s.io" | "events.k8s.io", _)
        | ("certificates.k8s.io", "CertificateSigningRequest")
        | ("networking.k8s.io", "IPAddress")
        | ("storage.k8s.io", "CSINode" | "VolumeAttachment") => true,
        ("", "Namespace") => ["default", "kube-system", "kube-public", "kube-node-lease"].contains(&name),
        ("", "ConfigMap") => {
            name == "kube-root-ca.crt" || (namespace, name) == ("kube-public", "cluster-info")
        }
        ("", "Secret") => in_system && name.starts_with("bootstrap-token-"),
        ("", "Service") | ("discovery.k8s.io", _) => (namespace, name) == ("default", "kubernetes"),
        ("", "ServiceAccount") => {
            name == "default"
                || in_system && (name.ends_with("-controller") || CONTROLLER_ACCOUNTS.contains(&name))
        }
        ("networking.k8s.io", "ServiceCIDR") => name == "kubernetes",
        ("rbac.authorization.k8s.io", _) => name.starts_with("kubeadm:") || name == "system:coredns",
        ("scheduling.k8s.io", _) => name.starts_with("system-"),
        _ => false,
    };
    let has = |key: &&str| {
        meta::label(object, key)
            .or(meta::annotation(object, key))
            .is_some()
    };
    by_name || in_system && SYSTEM_NAMES.contains(&name) || KEYS.iter().any(has)
}
