//! The PediaCluster of each member of the fleet. Pure.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use k8s_client::ObjectKey;
use k8s_client::controller::{Action, Plan};
use machinery::meta;
use search_api::{IMPORT_LABEL, PEDIA_CLUSTERS, PediaCluster};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// With the value `true`, marks the PediaClusters that this controller creates. It deletes no others.
const AUTOMATIC_LABEL: &str = "search.tombolo.io/automatic";

/// Reduces a ManagedCluster to the fields used here. Heartbeats change none of them, so the informer reports no change.
pub(crate) fn strip_unused_fields(member: Value) -> Value {
    let desired = meta::label(&member, IMPORT_LABEL) != Some("false") && !meta::is_deleting(&member);
    json!({"metadata": {"namespace": meta::namespace(&member), "name": meta::name(&member)}, "shouldImport": desired})
}

/// The member that a PediaCluster represents, if any.
pub(crate) fn member_of(cluster: &Value) -> Vec<ObjectKey> {
    let member = PediaCluster::view(cluster).spec().managed_cluster();
    Vec::from_iter(
        member
            .is_present()
            .then(|| ObjectKey::new(member.namespace(), member.name())),
    )
}

/// Plans one member's PediaCluster. `member` comes from [`strip_unused_fields`], `clusters` are its existing
/// PediaClusters, and `by_name` looks up any PediaCluster.
pub(crate) fn plan(
    key: &ObjectKey,
    member: Option<&Value>,
    clusters: &[Arc<Value>],
    by_name: impl Fn(&str) -> Option<Arc<Value>>,
) -> Plan {
    if member.is_none_or(|it| it["shouldImport"] != true) {
        let auto_imported = clusters
            .iter()
            .filter(|it| meta::label(it, AUTOMATIC_LABEL) == Some("true") && !meta::is_deleting(it));
        return auto_imported
            .map(|it| Action::delete(&PEDIA_CLUSTERS, it))
            .collect();
    }
    if !clusters.is_empty() {
        return Plan::default();
    }
    let mut name = key.name.clone();
    let mut hash = key.to_string();
    while let Some(existing) = by_name(&name) {
        // The PediaCluster appeared after `clusters` was read.
        if member_of(&existing).contains(key) {
            return Plan::default();
        }
        hash = digest(&hash);
        name = name_with_suffix(&key.name, &hash[..8]);
    }
    let object = json!({
        "apiVersion": PEDIA_CLUSTERS.api_version(), "kind": PEDIA_CLUSTERS.kind,
        "metadata": {"name": name, "labels": {AUTOMATIC_LABEL: "true"}},
        "spec": {
            "managedCluster": {"namespace": key.namespace, "name": key.name},
            "syncResources": [
                {"group": "apps", "resources": ["deployments", "statefulsets", "daemonsets", "replicasets"]},
                {"group": "batch", "resources": ["jobs", "cronjobs"]},
                {"group": "", "resources": ["pods", "services", "nodes", "namespaces"]},
            ],
        },
    });
    Plan::from_iter([Action::Create {
        resource: PEDIA_CLUSTERS,
        object,
    }])
}

/// 32 hex digits of a text's SHA-256.
pub(crate) fn digest(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text)[..16])
}

/// `NAME-SUFFIX`, with the name cut so that it is a valid object name.
pub(crate) fn name_with_suffix(name: &str, suffix: &str) -> String {
    let name = &name[..name.floor_char_boundary(252 - suffix.len())];
    format!("{}-{suffix}", name.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_changes_no_cached_field() {
        let member = |heartbeat: u32| {
            let metadata = json!({"namespace": "n", "name": "a", "resourceVersion": heartbeat.to_string()});
            strip_unused_fields(json!({"metadata": metadata, "status": {"lastObservedTime": heartbeat}}))
        };
        assert_eq!(member(1), member(2));
    }

    #[test]
    fn a_suffixed_name_is_valid_after_truncation() {
        for length in 240..=251 {
            let name = name_with_suffix(&format!("{}.b", "a".repeat(length)), "01234567");
            assert_eq!(machinery::names::is_dns1123_subdomain(&name), Ok(()), "{length}");
        }
    }
}
