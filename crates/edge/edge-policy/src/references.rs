//! The objects that a node reads to start a pod, found from the pod's spec. The entry point is [`referenced_objects`].

use std::collections::BTreeSet;
use std::fmt;

use machinery::json::text;
use serde_json::Value;

/// A resource that pods refer to, or that the kubelet reads only when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Secret,
    ConfigMap,
    PersistentVolumeClaim,
    PersistentVolume,
    RuntimeClass,
    ResourceClaim,
    CsiDriver,
    VolumeAttachment,
    ServiceAccount,
    CsiNode,
}

impl Kind {
    /// The API group and the plural name.
    #[must_use]
    pub fn resource(self) -> (&'static str, &'static str) {
        match self {
            Self::Secret => ("", "secrets"),
            Self::ConfigMap => ("", "configmaps"),
            Self::PersistentVolumeClaim => ("", "persistentvolumeclaims"),
            Self::PersistentVolume => ("", "persistentvolumes"),
            Self::RuntimeClass => ("node.k8s.io", "runtimeclasses"),
            Self::ResourceClaim => ("resource.k8s.io", "resourceclaims"),
            Self::CsiDriver => ("storage.k8s.io", "csidrivers"),
            Self::VolumeAttachment => ("storage.k8s.io", "volumeattachments"),
            Self::ServiceAccount => ("", "serviceaccounts"),
            Self::CsiNode => ("storage.k8s.io", "csinodes"),
        }
    }

    /// Whether the kubelet must be able to read this kind to start a pod.
    ///
    /// VolumeAttachments and ServiceAccounts are not required, because the node authorizer denies them when the
    /// kubelet does not need them. It denies VolumeAttachments if the CSI driver does not attach volumes, and
    /// ServiceAccounts if Kubernetes does not use service account tokens for image pulls.
    #[must_use]
    pub fn is_required(self) -> bool {
        !matches!(self, Self::VolumeAttachment | Self::ServiceAccount)
    }
}

/// An object that a pod needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    pub kind: Kind,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        let (_, resource) = self.kind.resource();
        write!(f, "{resource} {}{slash}{}", self.namespace, self.name)
    }
}

/// The paths of object references in a container. `*` stands for every item of an array or value of an object.
const CONTAINER_REFERENCE_PATHS: [(Kind, &str); 4] = [
    (Kind::Secret, "env.*.valueFrom.secretKeyRef.name"),
    (Kind::Secret, "envFrom.*.secretRef.name"),
    (Kind::ConfigMap, "env.*.valueFrom.configMapKeyRef.name"),
    (Kind::ConfigMap, "envFrom.*.configMapRef.name"),
];

/// The paths of same-namespace object references in a pod.
const POD_REFERENCE_PATHS: [(Kind, &str); 12] = [
    (Kind::Secret, "spec.imagePullSecrets.*.name"),
    (Kind::Secret, "spec.volumes.*.*.secretName"),
    (Kind::Secret, "spec.volumes.*.*.secretRef.name"),
    (Kind::Secret, "spec.volumes.*.csi.nodePublishSecretRef.name"),
    (Kind::Secret, "spec.volumes.*.projected.sources.*.secret.name"),
    (Kind::ConfigMap, "spec.volumes.*.configMap.name"),
    (
        Kind::ConfigMap,
        "spec.volumes.*.projected.sources.*.configMap.name",
    ),
    (
        Kind::PersistentVolumeClaim,
        "spec.volumes.*.persistentVolumeClaim.claimName",
    ),
    (Kind::ResourceClaim, "spec.resourceClaims.*.resourceClaimName"),
    (
        Kind::ResourceClaim,
        "status.resourceClaimStatuses.*.resourceClaimName",
    ),
    (
        Kind::ResourceClaim,
        "status.extendedResourceClaimStatus.resourceClaimName",
    ),
    (Kind::ServiceAccount, "spec.serviceAccountName"),
];

/// The fields of a PersistentVolume's source that name a Secret for the kubelet. Fields that name a Secret for the CSI
/// controller are excluded.
const VOLUME_SECRET_FIELDS: [&str; 4] = [
    "secretRef",
    "nodePublishSecretRef",
    "nodeStageSecretRef",
    "nodeExpandSecretRef",
];

/// Everything that a pod refers to, directly or through its claims and their volumes.
///
/// `lookup_object` returns a claim or a volume if it is known. `sha256` returns a text's hash in lower-case hex.
pub fn referenced_objects(
    pod: &Value,
    lookup_object: impl Fn(&Reference) -> Option<Value>,
    sha256: impl Fn(&str) -> String,
) -> BTreeSet<Reference> {
    let (namespace, name) = (
        text(&pod["metadata"]["namespace"]),
        text(&pod["metadata"]["name"]),
    );
    let mut references = ReferenceSet::default();
    for (kind, path) in POD_REFERENCE_PATHS {
        references.add_all(kind, namespace, pod, path);
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for (kind, path) in CONTAINER_REFERENCE_PATHS {
            references.add_all(kind, namespace, &pod["spec"][list], &format!("*.{path}"));
        }
    }
    references.add_all(Kind::RuntimeClass, "", pod, "spec.runtimeClassName");
    references.add_all(Kind::CsiDriver, "", pod, "spec.volumes.*.csi.driver");
    for volume in values_at_path(pod, "spec.volumes.*") {
        if volume["ephemeral"].is_object() {
            let claim = format!("{name}-{}", text(&volume["name"]));
            references.add(Kind::PersistentVolumeClaim, namespace, &claim);
        }
    }
    let objects = |references: &ReferenceSet, kind| -> Vec<Value> {
        let matching = references.items.iter().filter(|reference| reference.kind == kind);
        matching.filter_map(&lookup_object).collect()
    };
    for claim in objects(&references, Kind::PersistentVolumeClaim) {
        references.add_all(Kind::PersistentVolume, "", &claim, "spec.volumeName");
    }
    for volume in objects(&references, Kind::PersistentVolume) {
        for source in values_at_path(&volume, "spec.*") {
            for secret in VOLUME_SECRET_FIELDS.map(|field| &source[field]) {
                let namespace = secret["namespace"].as_str().unwrap_or(namespace);
                references.add(Kind::Secret, namespace, text(&secret["name"]));
            }
            let namespace = source["secretNamespace"].as_str().unwrap_or(namespace);
            references.add(Kind::Secret, namespace, text(&source["secretName"]));
        }
        if let Some(csi) = volume["spec"].get("csi") {
            references.add(Kind::CsiDriver, "", text(&csi["driver"]));
            // The name that the attach-detach controller gives the VolumeAttachment.
            let parts = [&csi["volumeHandle"], &csi["driver"], &pod["spec"]["nodeName"]];
            let hash = sha256(&parts.map(text).concat());
            references.add(Kind::VolumeAttachment, "", &format!("csi-{hash}"));
        }
    }
    references.items
}

/// Returns the objects, and the keys within objects, that a pod requires but that do not exist in the cloud.
///
/// `lookup_object` returns null for an object that is known not to exist, and `None` for an unknown one.
pub fn nonexistent_dependencies(
    pod: &Value,
    lookup_object: impl Fn(&Reference) -> Option<Value>,
) -> BTreeSet<String> {
    let in_containers = ["initContainers", "containers"].into_iter().flat_map(|list| {
        CONTAINER_REFERENCE_PATHS.map(|(kind, path)| (kind, format!("spec.{list}.*.{path}")))
    });
    // Without its pull Secret a pod still starts from a local image.
    let in_volumes = POD_REFERENCE_PATHS
        .iter()
        .filter(|(_, path)| path.starts_with("spec.volumes."));
    let mut absent_items = BTreeSet::new();
    for (kind, path) in in_containers.chain(in_volumes.map(|(kind, path)| (*kind, (*path).to_owned()))) {
        let (path, field) = path.rsplit_once('.').unwrap_or_default();
        for source in values_at_path(pod, path) {
            let reference = Reference {
                kind,
                namespace: text(&pod["metadata"]["namespace"]).to_owned(),
                name: text(&source[field]).to_owned(),
            };
            let is_required = source["optional"] != true && !reference.name.is_empty();
            match is_required.then(|| lookup_object(&reference)).flatten() {
                None => {}
                Some(Value::Null) => absent_items.extend([reference.to_string()]),
                Some(object) => {
                    let keys = [
                        values_at_path(source, "key"),
                        values_at_path(source, "items.*.key"),
                    ]
                    .concat();
                    let has_key = |key: &&str| {
                        ["data", "binaryData"]
                            .iter()
                            .any(|data_field| object[data_field].get(key).is_some())
                    };
                    let absent = keys.into_iter().map(text).filter(|key| !has_key(key));
                    absent_items.extend(absent.map(|key| format!("the key {key:?} of {reference}")));
                }
            }
        }
    }
    absent_items
}

#[derive(Default)]
struct ReferenceSet {
    items: BTreeSet<Reference>,
}

impl ReferenceSet {
    /// Adds a reference, unless its name or namespace is not a valid URL path segment. The API server does not
    /// validate all of the fields that the names come from.
    fn add(&mut self, kind: Kind, namespace: &str, name: &str) {
        let is_segment = |part| machinery::names::path_segment_problems(part).is_empty();
        if !name.is_empty() && is_segment(name) && is_segment(namespace) {
            self.items.insert(Reference {
                kind,
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            });
        }
    }

    fn add_all(&mut self, kind: Kind, namespace: &str, root: &Value, path: &str) {
        for name in values_at_path(root, path) {
            self.add(kind, namespace, text(name));
        }
    }
}

fn values_at_path<'a>(root: &'a Value, path: &str) -> Vec<&'a Value> {
    path.split('.').fold(vec![root], |values, step| {
        let children = |value: &'a Value| match (step, value) {
            ("*", Value::Array(items)) => items.iter().collect(),
            ("*", Value::Object(fields)) => fields.values().collect(),
            _ => Vec::from_iter(value.get(step)),
        };
        values.into_iter().flat_map(children).collect()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Asserts the references of a pod `ns/p` on the node `n`, given the spec of each stored object by name.
    fn assert_references(mut pod: Value, specs: &Value, expected: &str) {
        pod["metadata"] = json!({"namespace": "ns", "name": "p"});
        pod["spec"]["nodeName"] = "n".into();
        let lookup_object = |reference: &Reference| Some(json!({"spec": specs.get(&reference.name)?}));
        let references = referenced_objects(&pod, lookup_object, |text| format!("({text})"));
        let references: Vec<_> = references.iter().map(Reference::to_string).collect();
        assert_eq!(references.join(", "), expected, "{pod}");
    }

    #[test]
    fn finds_env_references_in_all_container_types() {
        let env = json!([
            {"valueFrom": {"secretKeyRef": {"name": "a"}}}, {"valueFrom": {"configMapKeyRef": {"name": "b"}}}, {"value": "x"},
        ]);
        let from = json!([{"secretRef": {"name": "c", "optional": true}}, {"configMapRef": {"name": "d"}}]);
        for list in ["initContainers", "containers", "ephemeralContainers"] {
            let pod = json!({"spec": {list: [{}, {"env": env, "envFrom": from}]}});
            let expected = "secrets ns/a, secrets ns/c, configmaps ns/b, configmaps ns/d";
            assert_references(pod, &json!({}), expected);
        }
    }

    #[test]
    fn finds_references_in_all_volume_types() {
        let sources = json!([{"secret": {"name": "a"}}, {"configMap": {"name": "b"}}, {"downwardAPI": {}}]);
        for (volume, expected) in [
            (json!({"secret": {"secretName": "a"}}), "secrets ns/a"),
            (json!({"azureFile": {"secretName": "a"}}), "secrets ns/a"),
            (json!({"iscsi": {"secretRef": {"name": "a"}}}), "secrets ns/a"),
            (json!({"configMap": {"name": "a"}}), "configmaps ns/a"),
            (
                json!({"projected": {"sources": sources}}),
                "secrets ns/a, configmaps ns/b",
            ),
            (
                json!({"csi": {"driver": "d", "nodePublishSecretRef": {"name": "a"}}}),
                "secrets ns/a, csidrivers d",
            ),
            (
                json!({"name": "v", "ephemeral": {}}),
                "persistentvolumeclaims ns/p-v",
            ),
            (json!({"name": "v", "emptyDir": {}}), ""),
        ] {
            assert_references(json!({"spec": {"volumes": [volume]}}), &json!({}), expected);
        }
    }

    #[test]
    fn resolves_a_pvc_to_its_volume_and_secrets() {
        let pod = json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]}});
        let secret = |name| json!({"name": name, "namespace": "storage"});
        let csi = json!({
            "driver": "d", "volumeHandle": "h", "nodePublishSecretRef": secret("a"), "nodeStageSecretRef": secret("b"),
            "nodeExpandSecretRef": secret("e"), "controllerPublishSecretRef": secret("not-for-nodes"),
        });
        let bound = "persistentvolumeclaims ns/c, persistentvolumes v";
        assert_references(pod.clone(), &json!({"c": {}}), "persistentvolumeclaims ns/c");
        for (volume, before, after) in [
            (json!({"local": {"path": "/x"}}), "", ""),
            (json!({"rbd": {"secretRef": {"name": "a"}}}), "secrets ns/a, ", ""),
            (
                json!({"azureFile": {"secretName": "a", "secretNamespace": "storage"}}),
                "secrets storage/a, ",
                "",
            ),
            (
                json!({"csi": csi}),
                "secrets storage/a, secrets storage/b, secrets storage/e, ",
                ", csidrivers d, volumeattachments csi-(hdn)",
            ),
        ] {
            let specs = json!({"c": {"volumeName": "v"}, "v": volume});
            assert_references(pod.clone(), &specs, &format!("{before}{bound}{after}"));
        }
    }

    #[test]
    fn reports_nonexistent_required_objects_and_keys() {
        let objects = json!({"gone": null, "a": {"data": {"k": ""}, "binaryData": {"b": ""}}});
        let env = |source| json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": source}}]}]});
        let volume = |source| json!({"volumes": [source]});
        let items = json!([{"key": "k"}, {"key": "b"}, {"key": "x"}]);
        for (spec, expected) in [
            (env(json!({"name": "a", "key": "k"})), ""),
            (
                env(json!({"name": "a", "key": "x"})),
                r#"the key "x" of secrets ns/a"#,
            ),
            (env(json!({"name": "a", "key": "x", "optional": true})), ""),
            (env(json!({"name": "unknown", "key": "k"})), ""),
            (
                json!({"initContainers": [{"envFrom": [{"configMapRef": {"name": "gone"}}]}]}),
                "configmaps ns/gone",
            ),
            (json!({"imagePullSecrets": [{"name": "gone"}]}), ""),
            (
                volume(json!({"secret": {"secretName": "gone"}})),
                "secrets ns/gone",
            ),
            (
                volume(json!({"secret": {"secretName": "gone", "optional": true}})),
                "",
            ),
            (
                volume(json!({"configMap": {"name": "a", "items": items}})),
                r#"the key "x" of configmaps ns/a"#,
            ),
            (
                volume(json!({"projected": {"sources": [{"secret": {"name": "gone"}}]}})),
                "secrets ns/gone",
            ),
            (
                volume(json!({"persistentVolumeClaim": {"claimName": "gone"}})),
                "persistentvolumeclaims ns/gone",
            ),
        ] {
            let pod = json!({"metadata": {"namespace": "ns"}, "spec": spec});
            let absent_items =
                nonexistent_dependencies(&pod, |reference| objects.get(&reference.name).cloned());
            assert_eq!(Vec::from_iter(absent_items).join(", "), expected, "{pod}");
        }
    }

    #[test]
    fn finds_the_other_references_and_skips_invalid_names() {
        let pod = json!({
            "spec": {
                "imagePullSecrets": [{"name": "pull"}, {}, {"name": ""}, {"name": ".."}, {"name": "a/b"}],
                "serviceAccountName": "app", "runtimeClassName": "kata",
                "resourceClaims": [{"resourceClaimName": "gpu"}, {"resourceClaimTemplateName": "t"}],
            },
            "status": {"resourceClaimStatuses": [{"resourceClaimName": "made"}]},
        });
        let expected = "secrets ns/pull, runtimeclasses kata, resourceclaims ns/gpu, resourceclaims ns/made, serviceaccounts ns/app";
        assert_references(pod, &json!({}), expected);
    }
}
