//! A member's RBAC permissions on the hub, limited to its own namespace, request and tunnel.

use fleet_api::{annotations, labels, names};
use machinery::meta;
use serde_json::{Value, json};

const RBAC: &str = "rbac.authorization.k8s.io";

/// Returns a member's cluster-wide rules: register itself, open its own tunnel and get the payloads of its own
/// Descriptions.
pub fn cluster_rules(cluster_id: &str) -> Value {
    json!([
        {"apiGroups": ["clusters.clusternet.io"], "resources": ["clusterregistrationrequests"], "verbs": ["create"]},
        read_request(cluster_id),
        {"apiGroups": ["proxies.clusternet.io"], "resources": ["sockets"], "resourceNames": [cluster_id],
         "verbs": ["create", "get", "update", "patch", "delete"]},
        {"apiGroups": ["proxies.clusternet.io"], "resources": ["sockets/payloads", "sockets/demand", fleet_api::recovery::RECORD],
         "resourceNames": [cluster_id], "verbs": ["get"]},
    ])
}

/// The rule for reading a cluster's own registration request.
pub fn read_request(cluster_id: &str) -> Value {
    json!({"apiGroups": ["clusters.clusternet.io"], "resources": ["clusterregistrationrequests"],
        "resourceNames": [names::for_cluster(cluster_id)], "verbs": ["get"]})
}

/// Returns a member's rules in its cluster namespace: exactly what Tombolo's or Clusternet's agent does there, plus
/// renewing its ServiceAccount's token.
pub fn namespace_rules(account: &str) -> Value {
    let all = ["create", "delete", "get", "list", "patch", "update", "watch"];
    let modify = ["get", "list", "patch", "update", "watch"];
    let status = ["get", "patch", "update"];
    json!([
        {"apiGroups": ["apps.clusternet.io"], "resources": ["descriptions", "helmreleases"], "verbs": modify},
        {"apiGroups": ["apps.clusternet.io"], "resources": ["descriptions/status", "helmreleases/status"], "verbs": status},
        // Clusternet's agents wait for this informer to sync, although the namespace has no HelmCharts.
        {"apiGroups": ["apps.clusternet.io"], "resources": ["helmcharts"], "verbs": ["get", "list", "watch"]},
        // No delete: by registering again, a cluster would shed the taints and labels that operators gave it.
        {"apiGroups": ["clusters.clusternet.io"], "resources": ["managedclusters"], "verbs": modify},
        {"apiGroups": ["clusters.clusternet.io"], "resources": ["managedclusters/status"], "verbs": status},
        {"apiGroups": [""], "resources": ["secrets"], "verbs": all},
        {"apiGroups": ["", "events.k8s.io"], "resources": ["events"], "verbs": ["create", "patch", "update"]},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": all},
        // Clusternet's agents withdraw an export by label selector.
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["deletecollection"]},
        {"apiGroups": [""], "resources": ["serviceaccounts/token"], "resourceNames": [account], "verbs": ["create"]},
    ])
}

fn metadata(name: &str, namespace: Option<&str>, cluster_id: &str) -> Value {
    let mut metadata = json!({
        "name": name,
        "annotations": {annotations::AUTO_UPDATE: "true"},
        "labels": {
            labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS,
            labels::BOOTSTRAPPING: labels::RBAC_DEFAULTS,
            labels::CLUSTER_ID: cluster_id,
        },
    });
    if let Some(namespace) = namespace {
        metadata["namespace"] = json!(namespace);
    }
    metadata
}

fn subject(account: &Value) -> Value {
    json!({"kind": "ServiceAccount", "name": meta::name(account), "namespace": meta::namespace(account)})
}

/// Returns the subjects of a member's ClusterRole: its ServiceAccount, and the holders of a join token for its name,
/// who read the account's credential from the request's status.
pub fn cluster_subjects(account: &Value, cluster_name: &str) -> Value {
    let [group, join_account] = join_subjects(cluster_name);
    json!([subject(account), group, join_account])
}

/// Returns the subjects that a `tombolo join` token for a cluster name authenticates as.
pub fn join_subjects(cluster_name: &str) -> [Value; 2] {
    [
        json!({"apiGroup": RBAC, "kind": "Group", "name": names::join_group(cluster_name)}),
        json!({"kind": "ServiceAccount", "name": names::join_account(cluster_name), "namespace": names::SYSTEM_NAMESPACE}),
    ]
}

pub fn cluster_role(cluster_id: &str) -> Value {
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole",
        "metadata": metadata(&names::for_cluster(cluster_id), None, cluster_id), "rules": cluster_rules(cluster_id),
    })
}

pub fn cluster_role_binding(cluster_id: &str, account: &Value, cluster_name: &str) -> Value {
    let name = names::for_cluster(cluster_id);
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRoleBinding",
        "metadata": metadata(&name, None, cluster_id),
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": name},
        "subjects": cluster_subjects(account, cluster_name),
    })
}

pub fn role(cluster_id: &str, namespace: &str, account: &Value) -> Value {
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "Role",
        "metadata": metadata(names::MANAGED_CLUSTER_ROLE, Some(namespace), cluster_id),
        "rules": namespace_rules(meta::name(account)),
    })
}

/// Returns the ServiceAccount whose token a Role allows renewing, or an empty string.
pub fn renewable_account(role: &Value) -> &str {
    let rules = role["rules"].as_array().into_iter().flatten();
    let mut names = rules
        .filter(|rule| rule["resources"] == json!(["serviceaccounts/token"]))
        .filter_map(|rule| rule["resourceNames"][0].as_str());
    names.next().unwrap_or_default()
}

pub fn role_binding(cluster_id: &str, namespace: &str, account: &Value) -> Value {
    let name = names::MANAGED_CLUSTER_ROLE;
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
        "metadata": metadata(name, Some(namespace), cluster_id),
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name}, "subjects": [subject(account)],
    })
}

/// Returns the patch that sets `field` to its desired value. Returns `None` if it is up to date, or if the object was
/// frozen by removing the auto-update annotation.
pub fn update_patch(current: &Value, desired: &Value, field: &str) -> Option<Value> {
    let auto_update = meta::annotation(current, annotations::AUTO_UPDATE) == Some("true");
    (auto_update && current[field] != desired[field])
        .then(|| json!({field: distribution::replacing(&current[field], &desired[field])}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_no_wildcards_and_no_reach_beyond_the_own_namespace() {
        for rules in [cluster_rules("id"), namespace_rules("account")] {
            assert!(!rules.to_string().contains("\"*\""));
        }
        for rule in cluster_rules("id").as_array().unwrap() {
            let named = rule["resourceNames"].is_array();
            assert!(named || rule["verbs"] == json!(["create"]), "{rule}");
            assert_ne!(rule["resources"], json!(["secrets"]));
        }
    }

    #[test]
    fn grants_what_agents_do_in_their_namespace() {
        // The requests of Clusternet's agent, as observed against a real API server, and of ours.
        let required = [
            (
                "apps.clusternet.io",
                "descriptions",
                "list watch get update patch",
            ),
            ("apps.clusternet.io", "descriptions/status", "update patch"),
            ("apps.clusternet.io", "helmreleases", "list watch get update"),
            ("apps.clusternet.io", "helmreleases/status", "update patch"),
            ("apps.clusternet.io", "helmcharts", "list watch"),
            (
                "clusters.clusternet.io",
                "managedclusters",
                "list watch get patch",
            ),
            ("clusters.clusternet.io", "managedclusters/status", "update patch"),
            ("", "secrets", "get create update"),
            ("", "events", "create patch"),
            ("events.k8s.io", "events", "create patch"),
            (
                "discovery.k8s.io",
                "endpointslices",
                "list watch get create update patch delete deletecollection",
            ),
        ];
        let rules = namespace_rules("account");
        let has = |list: &Value, word: &str| list.as_array().unwrap().contains(&json!(word));
        for (group, resource, verbs) in required {
            for verb in verbs.split(' ') {
                let granted = rules.as_array().unwrap().iter().any(|rule| {
                    has(&rule["apiGroups"], group)
                        && has(&rule["resources"], resource)
                        && has(&rule["verbs"], verb)
                });
                assert!(granted, "{verb} {resource}.{group}");
            }
        }
    }

    #[test]
    fn leaves_frozen_objects_alone() {
        let desired = role("id", "ns", &json!({"metadata": {"name": "account"}}));
        let mut current = desired.clone();
        assert_eq!(update_patch(&current, &desired, "rules"), None);
        current["rules"] = json!([]);
        assert_eq!(
            update_patch(&current, &desired, "rules"),
            Some(json!({"rules": namespace_rules("account")}))
        );
        current["metadata"]["annotations"] = json!({});
        assert_eq!(update_patch(&current, &desired, "rules"), None);
    }
}
