//! Installation manifests: [`hub_cluster()`] for the hub, and [`member()`] and [`agent()`] for a member cluster. By
//! default they grant no wildcard and bind nobody to cluster-admin.

pub mod admission;
mod agent;
mod hub_cluster;
pub mod limits;
mod member;

use serde_json::{Value, json};

pub use agent::{
    AgentOptions, BOOTSTRAP_SECRET, CONTAINER, UPGRADE, UPGRADE_JOB_VARIABLE, agent, agent_image,
    agent_node_affinity, bootstrap_secret,
};
pub use hub_cluster::controllers::{Controller, Registration};
pub use hub_cluster::{HubClusterOptions, hub_cluster, join_account, people, roles};
pub use member::{GroupResources, MemberOptions, agent_roles, member};

use crate::names::SYSTEM_NAMESPACE;

/// A hub needs Kubernetes 1.30 or later, for the ValidatingAdmissionPolicy of [`limits`].
pub const MIN_KUBERNETES_MINOR: u32 = 30;

const RBAC: &str = "rbac.authorization.k8s.io/v1";

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

fn service_account(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": name, "namespace": SYSTEM_NAMESPACE},
    })
}

/// TokenReviews and SubjectAccessReviews, for every role that serves requests.
fn reviews() -> Value {
    rule(
        &["authentication.k8s.io", "authorization.k8s.io"],
        &["tokenreviews", "subjectaccessreviews"],
        &["create"],
    )
}

/// Adds liveness and readiness probes on a port to a Deployment's container.
pub fn add_probes(deployment: &mut Value, port: u16) {
    let get =
        |path: &str| json!({"httpGet": {"path": path, "port": port, "scheme": "HTTPS"}, "timeoutSeconds": 5});
    let container = &mut deployment["spec"]["template"]["spec"]["containers"][0];
    container["livenessProbe"] = get("/livez");
    container["readinessProbe"] = get("/readyz");
}

fn rule(groups: &[&str], resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": groups, "resources": resources, "verbs": verbs})
}

fn named_rule(groups: &[&str], resources: &[&str], names: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": groups, "resources": resources, "resourceNames": names, "verbs": verbs})
}

fn cluster_role(name: &str, rules: Vec<Value>) -> Value {
    json!({"apiVersion": RBAC, "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules})
}

fn role(name: &str, namespace: &str, rules: Vec<Value>) -> Value {
    json!({
        "apiVersion": RBAC, "kind": "Role", "metadata": {"name": name, "namespace": namespace}, "rules": rules,
    })
}

fn account_subject(account: &str) -> Value {
    json!({"kind": "ServiceAccount", "name": account, "namespace": SYSTEM_NAMESPACE})
}

fn group_subject(group: &str) -> Value {
    json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": group})
}

fn cluster_binding(name: &str, cluster_role: &str, subjects: Vec<Value>) -> Value {
    json!({
        "apiVersion": RBAC, "kind": "ClusterRoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": cluster_role},
        "subjects": subjects,
    })
}

fn binding(name: &str, namespace: &str, role_kind: &str, role: &str, subjects: Vec<Value>) -> Value {
    json!({
        "apiVersion": RBAC, "kind": "RoleBinding", "metadata": {"name": name, "namespace": namespace},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": role},
        "subjects": subjects,
    })
}

/// Gives a Deployment with a read-only root file system a `/tmp` for Helm's downloads.
fn add_scratch_volume(deployment: &mut Value) {
    let push =
        |list: &mut Value, item: Value| *list = machinery::json::items(list).cloned().chain([item]).collect();
    let pod = &mut deployment["spec"]["template"]["spec"];
    push(&mut pod["volumes"], json!({"name": "tmp", "emptyDir": {}}));
    push(
        &mut pod["containers"][0]["volumeMounts"],
        json!({"name": "tmp", "mountPath": "/tmp"}),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verbs that a ClusterRole grants on a resource.
    fn verbs(objects: &[Value], role: &str, group: &str, resource: &str) -> String {
        let is_role = |it: &&Value| it["kind"] == "ClusterRole" && it["metadata"]["name"] == role;
        let rules = objects
            .iter()
            .filter(is_role)
            .flat_map(|it| it["rules"].as_array());
        let has = |list: &Value, word: &str| list.as_array().is_some_and(|it| it.contains(&json!(word)));
        let granted = rules
            .flatten()
            .filter(|rule| has(&rule["apiGroups"], group) && has(&rule["resources"], resource));
        let verbs: std::collections::BTreeSet<&str> = granted
            .flat_map(|rule| rule["verbs"].as_array())
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        let verbs: Vec<&str> = verbs.into_iter().collect();
        verbs.join(" ")
    }

    #[test]
    fn grants_no_wildcard_and_no_cluster_admin() {
        let options = HubClusterOptions {
            compat_anonymous_proxy: true,
            ..HubClusterOptions::default()
        };
        let objects = hub_cluster(&options)
            .into_iter()
            .chain(member(&MemberOptions::default()));
        // These are for people and must cover custom kinds. The manifests bind none of them.
        let unbound = [people::TEAM_MEMBER, people::TEAM_SEARCH, "tombolo:fleet-admin"];
        let objects = objects.filter(|it| !unbound.contains(&machinery::meta::name(it)));
        for object in objects.filter(|object| object["apiVersion"] == RBAC) {
            assert!(!unbound.iter().any(|role| object["roleRef"]["name"] == *role));
            let mut text = object.to_string();
            if machinery::meta::name(&object) == crate::sources::ACCOUNT {
                // A Source writes templates of any kind.
                text = text.replace(r#""apiGroups":["shadow"],"resources":["*"]"#, "");
            }
            if machinery::meta::name(&object) == crate::names::CONTROLLERS {
                // A Rollout's check may search for any kind.
                let rule = r#""apiGroups":["search.tombolo.io"],"resources":["*"],"verbs":["list"]"#;
                text = text.replace(rule, "");
            }
            assert!(!text.contains("\"*\""), "{text}");
            assert!(!text.contains("cluster-admin"), "{text}");
        }
    }

    #[test]
    fn grants_the_permissions_for_multi_cluster_services() {
        use crate::names::CONTROLLERS;
        let objects: Vec<Value> = hub_cluster(&HubClusterOptions::default())
            .into_iter()
            .chain(member(&MemberOptions::default()))
            .collect();
        let (read, change) = ("get list watch", "patch update");
        for (role, group, resource, expected) in [
            (
                "clusternet:agent",
                "multicluster.x-k8s.io",
                "serviceexports",
                "get list patch update watch",
            ),
            (
                "clusternet:agent",
                "multicluster.x-k8s.io",
                "serviceexports/status",
                change,
            ),
            ("clusternet:agent", "", "services", read),
            ("clusternet:agent", "discovery.k8s.io", "endpointslices", read),
            (CONTROLLERS, "multicluster.x-k8s.io", "serviceimports", read),
            (
                CONTROLLERS,
                "multicluster.x-k8s.io",
                "serviceimports/status",
                change,
            ),
            (
                CONTROLLERS,
                "",
                "services",
                "create delete get list patch update watch",
            ),
        ] {
            assert_eq!(
                verbs(&objects, role, group, resource),
                expected,
                "{role} {group} {resource}"
            );
        }
    }

    /// Covers every user extra that `kubectl clusternet --cluster-id` sends, as the API server names it.
    #[test]
    fn every_user_extra_of_the_proxy_may_be_impersonated() {
        let objects = hub_cluster(&HubClusterOptions::default());
        for key in [
            "token",
            "certificate",
            "privatekey",
            "impersonate-user",
            "impersonate-uid",
            "impersonate-group",
        ] {
            let resource = format!("userextras/clusternet-{key}");
            let role = "clusternet:system:socketsproxy-impersonator";
            let granted = verbs(&objects, role, "authentication.k8s.io", &resource);
            assert_eq!(granted, "impersonate", "{resource}");
        }
    }

    #[test]
    fn pods_need_no_privileged_port_and_no_fixed_user() {
        for (hub_port, expected) in [(443, 8_443), (1_023, 8_443), (9_443, 9_443)] {
            let objects = hub_cluster(&HubClusterOptions {
                image: Some("tombolo".into()),
                hub_port,
                ..HubClusterOptions::default()
            });
            let first = |kind: &str| &objects.iter().find(|it| it["kind"] == kind).unwrap()["spec"];
            assert_eq!(
                first("Service")["ports"],
                json!([{"port": hub_port, "targetPort": expected}])
            );
            let hub = &first("Deployment")["template"]["spec"]["containers"][0];
            assert_eq!(hub["args"][2], expected.to_string());
            assert_eq!(hub["readinessProbe"]["httpGet"]["port"], expected);
            assert!(!json!(objects).to_string().contains("runAsUser"));
        }
    }

    #[test]
    fn namespaces_precede_their_objects() {
        let objects = hub_cluster(&HubClusterOptions::default());
        for (index, object) in objects.iter().enumerate() {
            let Some(needed) = object["metadata"]["namespace"]
                .as_str()
                .filter(|name| *name != "kube-system")
            else {
                continue;
            };
            let is_created = objects[..index]
                .iter()
                .any(|earlier| earlier["kind"] == "Namespace" && earlier["metadata"]["name"] == needed);
            assert!(is_created, "{object} comes before its namespace");
        }
    }
}
