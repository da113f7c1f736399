//! Finds the objects that pods and persistent volumes reference and a kubelet needs. No I/O.

use machinery::meta;
use serde_json::Value;
use storage_api::{Key, Resource};

pub(super) const PVCS: &str = "persistentvolumeclaims";
const RESOURCE_CLAIMS: &str = "resource.k8s.io/resourceclaims";

/// Each resource that a pod can reference, with the path of the field that holds the name. `*` matches every
/// item or field: `spec.*.*` covers the three container lists, and `spec.volumes.*.*` covers the volume
/// sources.
#[rustfmt::skip]
const POD_REFERENCES: [(&str, &str); 16] = [
    ("serviceaccounts", "spec.serviceAccountName"),
    ("secrets", "spec.imagePullSecrets.*.name"),
    ("secrets", "spec.*.*.env.*.valueFrom.secretKeyRef.name"),
    ("secrets", "spec.*.*.envFrom.*.secretRef.name"),
    ("secrets", "spec.volumes.*.*.secretName"),
    ("secrets", "spec.volumes.*.*.secretRef.name"),
    ("secrets", "spec.volumes.*.csi.nodePublishSecretRef.name"),
    ("secrets", "spec.volumes.*.projected.sources.*.secret.name"),
    ("configmaps", "spec.*.*.env.*.valueFrom.configMapKeyRef.name"),
    ("configmaps", "spec.*.*.envFrom.*.configMapRef.name"),
    ("configmaps", "spec.volumes.*.configMap.name"),
    ("configmaps", "spec.volumes.*.projected.sources.*.configMap.name"),
    (PVCS, "spec.volumes.*.persistentVolumeClaim.claimName"),
    (RESOURCE_CLAIMS, "spec.resourceClaims.*.resourceClaimName"),
    (RESOURCE_CLAIMS, "status.resourceClaimStatuses.*.resourceClaimName"),
    (RESOURCE_CLAIMS, "status.extendedResourceClaimStatus.resourceClaimName"),
];

/// The paths of a volume's Secret references, each with its namespace field and its name field. Nodes may not
/// read the Secrets of CSI controllers.
const VOLUME_REFERENCES: [(&str, &str, &str); 5] = [
    ("spec.*.secretRef", "namespace", "name"),
    ("spec.csi.nodePublishSecretRef", "namespace", "name"),
    ("spec.csi.nodeStageSecretRef", "namespace", "name"),
    ("spec.csi.nodeExpandSecretRef", "namespace", "name"),
    ("spec.azureFile", "secretNamespace", "secretName"),
];

fn any_value_at(value: &Value, path: &str, predicate: &dyn Fn(&Value) -> bool) -> bool {
    match path.split_once('.').unwrap_or((path, "")) {
        ("", _) => predicate(value),
        ("*", rest) => {
            let fields = value.as_object().into_iter().flat_map(serde_json::Map::values);
            fields
                .chain(value.as_array().into_iter().flatten())
                .any(|part| any_value_at(part, rest, predicate))
        }
        (field, rest) => value
            .get(field)
            .is_some_and(|part| any_value_at(part, rest, predicate)),
    }
}

/// Whether a pod is the mirror of a static pod.
pub(super) fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, "kubernetes.io/config.mirror").is_some()
}

/// Whether a pod needs an object of its namespace. Always false for a mirror pod, because a node can create
/// one with any references.
pub(super) fn pod_uses(pod: &Value, key: &Key) -> bool {
    let (resource, name) = (key.resource.as_str(), key.name.as_str());
    let mut paths = POD_REFERENCES
        .iter()
        .filter(|(referenced, _)| *referenced == resource);
    let is_named = paths.any(|(_, path)| any_value_at(pod, path, &|value| value == name));
    let is_claim_of = |volume: &Value| {
        let suffix = name
            .strip_prefix(meta::name(pod))
            .and_then(|rest| rest.strip_prefix('-'));
        volume["ephemeral"].is_object() && suffix.is_some_and(|suffix| volume["name"] == suffix)
    };
    !is_mirror(pod) && (is_named || (resource == PVCS && any_value_at(pod, "spec.volumes.*", &is_claim_of)))
}

/// The claim that a persistent volume is bound to.
pub(super) fn bound_claim(volume: &Value) -> Option<Key> {
    let claim = &volume["spec"]["claimRef"];
    Some(Key::new(
        &Resource::from(PVCS),
        claim["namespace"].as_str()?,
        claim["name"].as_str()?,
    ))
}

/// Whether a Secret is needed to mount a persistent volume. Its namespace defaults to the PVC's.
pub(super) fn volume_uses(volume: &Value, secret: &Key) -> bool {
    VOLUME_REFERENCES.iter().any(|(path, namespace, name)| {
        any_value_at(volume, path, &|reference| {
            let namespace = reference
                .get(namespace)
                .unwrap_or(&volume["spec"]["claimRef"]["namespace"]);
            namespace == secret.namespace.as_str() && reference[name] == secret.name.as_str()
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_non_mirror_pods_use_their_references() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "initContainers": [{"envFrom": [{"secretRef": {"name": "env"}}]}],
            "volumes": [
                {"name": "a", "ephemeral": {}},
                {"name": "b", "csi": {"volumeAttributes": {"secretName": "attribute"}}},
                {"name": "c", "projected": {"sources": [{"configMap": {"name": "map"}}]}},
            ],
        }});
        let mut mirror = pod.clone();
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": ""});
        for (resource, name, expected) in [
            ("secrets", "env", true),
            ("secrets", "map", false),
            ("secrets", "attribute", false),
            ("secrets", "p-a", false),
            ("configmaps", "map", true),
            (PVCS, "p-a", true),
            (PVCS, "p-b", false),
        ] {
            let key = Key::new(&Resource::from(resource), "shop", name);
            assert_eq!(pod_uses(&pod, &key), expected, "{key}");
            assert!(!pod_uses(&mirror, &key));
        }
    }
}
