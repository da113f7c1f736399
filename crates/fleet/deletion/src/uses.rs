//! Finds the objects that a pod, a workload or a claim uses.

use machinery::json::{entries, items, text};
use machinery::meta;
use serde_json::Value;

use crate::ObjectId;

pub(crate) const CLAIM: &str = "PersistentVolumeClaim";
pub(crate) const VOLUME: &str = "PersistentVolume";
pub(crate) const SECRET: &str = "Secret";

/// The kinds that use objects, with the path of their pod spec. Dependents precede their owners.
const USERS: [(&str, &str, &str); 9] = [
    ("", CLAIM, "/spec"),
    ("", "Pod", "/spec"),
    ("apps", "ReplicaSet", "/spec/template/spec"),
    ("batch", "Job", "/spec/template/spec"),
    ("", "ReplicationController", "/spec/template/spec"),
    ("apps", "Deployment", "/spec/template/spec"),
    ("apps", "StatefulSet", "/spec/template/spec"),
    ("apps", "DaemonSet", "/spec/template/spec"),
    ("batch", "CronJob", "/spec/jobTemplate/spec/template/spec"),
];

/// The paths of the names in such a spec. `*` stands for each item or field.
const REFERENCES: [(&str, &str); 14] = [
    (VOLUME, "volumeName"),
    (CLAIM, "volumes.*.persistentVolumeClaim.claimName"),
    ("ServiceAccount", "serviceAccountName"),
    ("ConfigMap", "*.*.env.*.valueFrom.configMapKeyRef.name"),
    ("ConfigMap", "*.*.envFrom.*.configMapRef.name"),
    ("ConfigMap", "volumes.*.configMap.name"),
    ("ConfigMap", "volumes.*.projected.sources.*.configMap.name"),
    (SECRET, "imagePullSecrets.*.name"),
    (SECRET, "*.*.env.*.valueFrom.secretKeyRef.name"),
    (SECRET, "*.*.envFrom.*.secretRef.name"),
    (SECRET, "volumes.*.*.secretName"),
    (SECRET, "volumes.*.*.secretRef.name"),
    (SECRET, "volumes.*.csi.nodePublishSecretRef.name"),
    (SECRET, "volumes.*.projected.sources.*.secret.name"),
];

/// Returns whether objects of a kind can use others. If so, lists must be read in the order of the result, so that an owner that
/// they lack is gone.
pub fn is_user(group: &str, kind: &str) -> Option<usize> {
    USERS.iter().position(|it| (it.0, it.1) == (group, kind))
}

/// What an object refers to.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    namespace: String,
    names: Vec<(&'static str, String)>,
    /// The names of a StatefulSet's claims, without the ordinal.
    claim_prefixes: Vec<String>,
    /// Whether it has finished, or is a workload's earlier revision.
    pub(crate) is_idle: bool,
}

impl Uses {
    pub(crate) fn of(object: &Value) -> Self {
        let kind = meta::gvk(object);
        let Some(spec) = is_user(&kind.group, &kind.kind).and_then(|it| object.pointer(USERS[it].2)) else {
            return Self::default();
        };
        let mut names = Vec::new();
        for (kind, path) in REFERENCES {
            visit(spec, path, &mut |name| names.push((kind, name.to_owned())));
        }
        let status = &object["status"];
        let is_idle = match kind.kind.as_str() {
            "Pod" => ["Succeeded", "Failed"].contains(&text(&status["phase"])),
            "Job" => items(&status["conditions"])
                .any(|it| ["Complete", "Failed"].contains(&text(&it["type"])) && it["status"] == "True"),
            "ReplicaSet" => {
                meta::controller(object).is_some()
                    && object["spec"]["replicas"] == 0
                    && status["replicas"].as_i64() <= Some(0)
            }
            _ => false,
        };
        let templates = items(&object["spec"]["volumeClaimTemplates"]);
        Self {
            namespace: meta::namespace(object).to_owned(),
            names,
            claim_prefixes: templates
                .map(|it| format!("{}-{}", meta::name(it), meta::name(object)))
                .collect(),
            is_idle,
        }
    }

    /// Returns the names of the objects, and those of a StatefulSet's claims without the ordinal.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names
            .iter()
            .map(|it| &it.1)
            .chain(&self.claim_prefixes)
            .map(String::as_str)
    }

    pub(crate) fn has(&self, id: &ObjectId) -> bool {
        let (kind, name) = (id.kind.kind.as_str(), &id.key.name);
        let is_from_template = |(prefix, ordinal): (&str, &str)| {
            ordinal.parse::<u32>().is_ok() && self.claim_prefixes.iter().any(|it| it == prefix)
        };
        (self.names.iter().any(|it| it.1 == *name && it.0 == kind)
            || kind == CLAIM && name.rsplit_once('-').is_some_and(is_from_template))
            && id.kind.group.is_empty()
            && (kind == VOLUME || id.key.namespace == self.namespace)
    }

    pub(crate) fn has_claims(&self) -> bool {
        !self.claim_prefixes.is_empty() || self.names.iter().any(|it| it.0 == CLAIM)
    }
}

/// Calls `found` with each text at a path.
fn visit(value: &Value, path: &str, found: &mut impl FnMut(&str)) {
    match path.split_once('.') {
        None => value[path].as_str().into_iter().for_each(found),
        Some(("*", rest)) => items(value)
            .chain(entries(value).map(|it| it.1))
            .for_each(|it| visit(it, rest, found)),
        Some((field, rest)) => value.get(field).into_iter().for_each(|it| visit(it, rest, found)),
    }
}
