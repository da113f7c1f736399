//! Local APIServices: one for each built-in or CRD version that this server serves itself.

use serde_json::{Value, json};

use super::Priority;

/// The label of the APIServices that the server creates and deletes itself.
pub(crate) const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

/// The API group of APIServices. It sorts first, and has no APIService of its own.
const OWN_GROUP: &str = "apiregistration.k8s.io";

/// Each row is a group, a version, the group priority and the version priority.
const BUILT_IN_PRIORITIES: [(&str, &str, i64, i64); 22] = [
    ("", "v1", 18_000, 1),
    (OWN_GROUP, "v1", i64::MAX, 15),
    ("apps", "v1", 17_800, 15),
    ("events.k8s.io", "v1", 17_750, 15),
    ("authentication.k8s.io", "v1", 17_700, 15),
    ("authorization.k8s.io", "v1", 17_600, 15),
    ("autoscaling", "v2", 17_500, 30),
    ("autoscaling", "v1", 17_500, 15),
    ("batch", "v1", 17_400, 15),
    ("certificates.k8s.io", "v1", 17_300, 15),
    ("networking.k8s.io", "v1", 17_200, 15),
    ("policy", "v1", 17_100, 15),
    ("rbac.authorization.k8s.io", "v1", 17_000, 15),
    ("storage.k8s.io", "v1", 16_800, 15),
    ("admissionregistration.k8s.io", "v1", 16_700, 15),
    ("apiextensions.k8s.io", "v1", 16_700, 15),
    ("scheduling.k8s.io", "v1", 16_600, 15),
    ("coordination.k8s.io", "v1", 16_500, 15),
    ("node.k8s.io", "v1", 16_300, 15),
    ("discovery.k8s.io", "v1", 16_200, 15),
    ("resource.k8s.io", "v1", 16_200, 21),
    ("flowcontrol.apiserver.k8s.io", "v1", 16_100, 21),
];

/// The priority of a built-in version; `None` for any other.
pub(crate) fn built_in_priority(group: &str, version: &str) -> Option<Priority> {
    let &(.., group, version) = BUILT_IN_PRIORITIES
        .iter()
        .find(|&&(known_group, known_version, ..)| (known_group, known_version) == (group, version))?;
    Some(Priority { group, version })
}

/// A version's default priority, which its APIService may override.
pub(crate) fn priority(group: &str, version: &str) -> Priority {
    built_in_priority(group, version).unwrap_or(Priority {
        group: 1_000,
        version: 100,
    })
}

/// The built-in groups and versions that have an APIService.
pub(crate) fn built_in_versions() -> impl Iterator<Item = (&'static str, &'static str)> {
    BUILT_IN_PRIORITIES
        .iter()
        .map(|&(group, version, ..)| (group, version))
        .filter(|(group, _)| *group != OWN_GROUP)
}

pub(crate) fn api_service(group: &str, version: &str) -> Value {
    // As in kube-apiserver, `onstart` marks an APIService that is synced only at startup, and `true` one that is
    // kept in sync.
    let managed = built_in_priority(group, version).map_or("true", |_| "onstart");
    let priority = priority(group, version);
    let mut spec = json!({
        "version": version, "groupPriorityMinimum": priority.group, "versionPriority": priority.version,
    });
    if !group.is_empty() {
        spec["group"] = group.into();
    }
    json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": format!("{version}.{group}"), "labels": {AUTOMANAGED_LABEL: managed}}, "spec": spec,
    })
}
