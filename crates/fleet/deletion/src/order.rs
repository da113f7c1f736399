//! The order in which kinds are applied; they are deleted in the reverse order.

use crate::ObjectId;

/// Objects of one stage depend on those of earlier stages only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Namespaces,
    Crds,
    /// Objects that workloads refer to, such as ServiceAccounts, Roles, ConfigMaps, PVCs, Services and quotas.
    Dependencies,
    /// Role bindings. They follow their roles, which the API server checks for privilege escalation.
    Bindings,
    Workloads,
    /// Admission webhooks and `APIService`s. Workloads serve them, and they block requests when those are gone.
    Extensions,
    /// Helm releases. Their hooks may need all of the above, and they may install operators.
    Releases,
    /// Custom resources and Ingresses, whose webhooks and finalizers need their operators.
    CustomResources,
}

impl Stage {
    /// All stages in apply order.
    pub const ALL: [Self; 8] = [
        Self::Namespaces,
        Self::Crds,
        Self::Dependencies,
        Self::Bindings,
        Self::Workloads,
        Self::Extensions,
        Self::Releases,
        Self::CustomResources,
    ];

    pub fn for_object(id: &ObjectId) -> Self {
        match (id.kind.group.as_str(), id.kind.kind.as_str()) {
            ("", "Namespace") => Self::Namespaces,
            ("apiextensions.k8s.io", _) => Self::Crds,
            ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => Self::Bindings,
            ("apps" | "batch" | "autoscaling", _) | ("", "Pod" | "ReplicationController") => Self::Workloads,
            ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => Self::Extensions,
            ("networking.k8s.io", "Ingress") => Self::CustomResources,
            _ if id.is_release() => Self::Releases,
            _ if id.is_built_in() => Self::Dependencies,
            _ => Self::CustomResources,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletes_in_reverse_dependency_order() {
        let deletion = [
            ("gateway.networking.k8s.io/v1", "Gateway"),
            ("helm.sh/v1", "Release"),
            (
                "admissionregistration.k8s.io/v1",
                "ValidatingWebhookConfiguration",
            ),
            ("apps/v1", "Deployment"),
            ("rbac.authorization.k8s.io/v1", "RoleBinding"),
            ("v1", "ServiceAccount"),
            ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
            ("v1", "Namespace"),
        ];
        let stages = deletion.map(|(api, kind)| {
            Stage::for_object(&ObjectId::from_object(&json!({"apiVersion": api, "kind": kind})))
        });
        assert!(stages.iter().eq(Stage::ALL.iter().rev()), "{stages:?}");
    }
}
