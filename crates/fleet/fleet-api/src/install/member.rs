//! The ServiceAccounts and RBAC objects of a member cluster.

use serde_json::Value;

use super::{
    account_subject, binding, cluster_binding, cluster_role, group_subject, named_rule, namespace, reviews,
    role, rule, service_account,
};
use crate::names::{AGENT, APP_DEPLOYER, SEARCH_READER, SYSTEM_NAMESPACE};
use crate::teams;

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["get", "list", "watch", "create", "update", "patch", "delete"];

/// Resources of one group that the agent may apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupResources {
    /// The group, empty for core.
    pub group: String,
    /// Plural names.
    pub resources: Vec<String>,
}

impl GroupResources {
    fn new(group: &str, resources: &[&str]) -> Self {
        Self {
            group: group.to_owned(),
            resources: resources.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// Returns namespaces and the namespaced built-in kinds, excluding RBAC and webhooks.
    pub fn defaults() -> Vec<Self> {
        vec![
            Self::new(
                "",
                &[
                    "namespaces",
                    "pods",
                    "services",
                    "configmaps",
                    "secrets",
                    "serviceaccounts",
                    "persistentvolumeclaims",
                    "endpoints",
                    "limitranges",
                    "resourcequotas",
                    "podtemplates",
                    "replicationcontrollers",
                ],
            ),
            Self::new(
                "apps",
                &[
                    "deployments",
                    "replicasets",
                    "statefulsets",
                    "daemonsets",
                    "controllerrevisions",
                ],
            ),
            Self::new("batch", &["jobs", "cronjobs"]),
            Self::new("autoscaling", &["horizontalpodautoscalers"]),
            Self::new("networking.k8s.io", &["ingresses", "networkpolicies"]),
            Self::new("policy", &["poddisruptionbudgets"]),
            Self::new("discovery.k8s.io", &["endpointslices"]),
            Self::new("coordination.k8s.io", &["leases"]),
        ]
    }
}

/// Options of a member cluster's manifests.
#[derive(Debug, Clone)]
pub struct MemberOptions {
    /// The resources that the hub may deliver to the cluster.
    pub allow: Vec<GroupResources>,
    /// Gives the deployer every verb (`escalate` and `bind` too) on every resource and non-resource URL. RBAC lets it
    /// grant only what it holds, so it needs all of these to install an operator's roles.
    pub allow_all: bool,
    /// If set, the cluster supports Teams, whose `memberRole` may be `edit`, `view` or one of these ClusterRoles.
    pub team_roles: Option<Vec<String>>,
}

impl Default for MemberOptions {
    fn default() -> Self {
        Self {
            allow: GroupResources::defaults(),
            allow_all: false,
            team_roles: None,
        }
    }
}

const DEPLOYER: &str = "clusternet:app-deployer";
const COLLECTOR: &str = "clusternet:agent";
const PROXY_USER: &str = "clusternet:visitor";

/// Returns the agent's namespace, ServiceAccounts and RBAC objects, in creation order.
pub fn member(options: &MemberOptions) -> Vec<Value> {
    let mut manifests = vec![
        namespace(SYSTEM_NAMESPACE),
        service_account(AGENT),
        service_account(APP_DEPLOYER),
        deployer(options),
        collector(),
        proxy_user(&options.allow),
    ];
    manifests.extend([
        cluster_binding(
            "clusternet:parent-visits",
            PROXY_USER,
            vec![account_subject(APP_DEPLOYER)],
        ),
        cluster_binding("clusternet:agent-deploys", DEPLOYER, vec![account_subject(AGENT)]),
        cluster_binding(
            "clusternet:parent-deploys",
            DEPLOYER,
            vec![account_subject(APP_DEPLOYER)],
        ),
        cluster_binding(
            "clusternet:agent-observes",
            COLLECTOR,
            vec![account_subject(AGENT)],
        ),
    ]);
    manifests.extend(search_reader());
    manifests.extend(options.team_roles.iter().flat_map(|roles| team_support(roles)));
    manifests.extend(system_namespace_roles());
    manifests
}

/// Returns the ClusterRole for applying the objects that the hub delivers.
fn deployer(options: &MemberOptions) -> Value {
    if options.allow_all {
        let urls = serde_json::json!({"nonResourceURLs": ["*"], "verbs": ["*"]});
        return cluster_role(DEPLOYER, vec![rule(&["*"], &["*"], &["*"]), urls]);
    }
    let rules = options
        .allow
        .iter()
        .map(|allowed| {
            let resources: Vec<&str> = allowed.resources.iter().map(String::as_str).collect();
            rule(&[allowed.group.as_str()], &resources, WRITE)
        })
        .collect();
    cluster_role(DEPLOYER, rules)
}

/// Returns the objects with which the agent and the hub set up Teams, and act as them and as the hub's users. RBAC cannot
/// limit impersonation to a prefix, so this amounts to cluster-admin.
fn team_support(roles: &[String]) -> [Value; 5] {
    const NAME: &str = "tombolo:teams";
    let rbac = &["rbac.authorization.k8s.io"];
    let roles = Vec::from_iter(
        ["edit", "view"]
            .into_iter()
            .chain(roles.iter().map(String::as_str)),
    );
    let rules = vec![
        rule(rbac, &["rolebindings"], WRITE),
        named_rule(rbac, &["clusterroles"], &roles, &["bind"]),
        rule(&[""], &["users", "groups", "serviceaccounts"], &["impersonate"]),
    ];
    let administrators = || vec![group_subject(teams::ADMINISTRATORS_GROUP)];
    let mut holders = Vec::from([AGENT, APP_DEPLOYER].map(account_subject));
    holders.extend(administrators());
    let mut accounts = namespace(teams::ACCOUNTS_NAMESPACE);
    machinery::meta::set_annotation(&mut accounts, teams::ADMINISTRATORS_BOUND, "true");
    [
        cluster_binding("tombolo:administrators-deploy", DEPLOYER, administrators()),
        cluster_binding("tombolo:administrators-visit", PROXY_USER, administrators()),
        cluster_role(NAME, rules),
        cluster_binding(NAME, NAME, holders),
        // Last, because the agent announces support once this exists.
        accounts,
    ]
}

/// Returns the ClusterRole with which the agent collects the cluster's status.
fn collector() -> Value {
    let mut health = serde_json::json!({"verbs": ["get"]});
    health["nonResourceURLs"] = serde_json::json!(["/healthz", "/livez", "/readyz", "/version"]);
    cluster_role(
        COLLECTOR,
        vec![
            rule(&[""], &["nodes", "pods"], READ),
            // For the predictor.
            rule(&[""], &["resourcequotas", "limitranges"], &["list"]),
            rule(&["metrics.k8s.io"], &["nodes", "pods"], &["get", "list"]),
            rule(
                &["multicluster.x-k8s.io"],
                &["serviceexports"],
                &["get", "list", "watch", "update", "patch"],
            ),
            rule(
                &["multicluster.x-k8s.io"],
                &["serviceexports/status"],
                &["update", "patch"],
            ),
            // Exported Services and their endpoints.
            rule(&[""], &["services"], READ),
            rule(&["discovery.k8s.io"], &["endpointslices"], READ),
            rule(
                &["", "events.k8s.io"],
                &["events"],
                &["create", "patch", "update"],
            ),
            // Authorizes requests for the agent's metrics.
            reviews(),
            health,
        ],
    )
}

/// Returns the ClusterRole for users who connect through the hub's proxy. Permission to create pods already implies all
/// of it, and permission to write a workload implies scaling it.
fn proxy_user(allow: &[GroupResources]) -> Value {
    const SCALABLE: &[&str] = &["deployments", "replicasets", "statefulsets"];
    let mut rules = vec![
        rule(&["", "events.k8s.io"], &["nodes", "events"], READ),
        rule(&[""], &["pods/log", "pods/status"], &["get"]),
        rule(&["metrics.k8s.io"], &["nodes", "pods"], &["get", "list"]),
        rule(
            &[""],
            &["pods/exec", "pods/attach", "pods/portforward"],
            &["get", "create"],
        ),
        // The OpenYurt resources that the console shows.
        rule(&["apps.openyurt.io"], &["nodepools", "yurtappsets"], READ),
        rule(&["raven.openyurt.io"], &["gateways"], READ),
        rule(&["iot.openyurt.io"], &["devices"], READ),
    ];
    let scales: Vec<String> = allow
        .iter()
        .filter(|allowed| allowed.group == "apps")
        .flat_map(|allowed| &allowed.resources)
        .filter(|resource| SCALABLE.contains(&resource.as_str()))
        .map(|resource| format!("{resource}/scale"))
        .collect();
    if !scales.is_empty() {
        let scales: Vec<&str> = scales.iter().map(String::as_str).collect();
        rules.push(rule(&["apps"], &scales, &["get", "update", "patch"]));
    }
    cluster_role(PROXY_USER, rules)
}

/// Returns the ServiceAccount and RBAC objects with which search reads the resources that it syncs by default.
fn search_reader() -> [Value; 3] {
    let rules = vec![
        rule(&[""], &["namespaces", "nodes", "pods", "services"], READ),
        rule(
            &["apps"],
            &["daemonsets", "deployments", "replicasets", "statefulsets"],
            READ,
        ),
        rule(&["batch"], &["cronjobs", "jobs"], READ),
        // Search checks whether all versions of a synced custom resource have the same schema.
        rule(
            &["apiextensions.k8s.io"],
            &["customresourcedefinitions"],
            &["get"],
        ),
    ];
    [
        service_account(SEARCH_READER),
        cluster_role(SEARCH_READER, rules),
        cluster_binding(SEARCH_READER, SEARCH_READER, vec![account_subject(SEARCH_READER)]),
    ]
}

/// Returns the roles that every agent needs, whatever the hub may deliver.
pub fn agent_roles() -> [Value; 2] {
    [collector(), state_role()]
}

fn state_role() -> Value {
    role(
        "clusternet-agent-state",
        SYSTEM_NAMESPACE,
        vec![
            rule(&["coordination.k8s.io"], &["leases"], WRITE),
            rule(&[""], &["secrets", "serviceaccounts"], WRITE),
            rule(&[""], &["serviceaccounts/token"], &["create"]),
        ],
    )
}

/// Returns the Roles and RoleBindings for the agent's state in its own namespace.
fn system_namespace_roles() -> Vec<Value> {
    vec![
        state_role(),
        // The hub may exchange the published token for a short-lived or read-only one.
        role(
            "clusternet-app-deployer-token",
            SYSTEM_NAMESPACE,
            vec![named_rule(
                &[""],
                &["serviceaccounts/token"],
                &[APP_DEPLOYER, SEARCH_READER],
                &["create"],
            )],
        ),
        binding(
            "clusternet-app-deployer-token",
            SYSTEM_NAMESPACE,
            "Role",
            "clusternet-app-deployer-token",
            vec![account_subject(APP_DEPLOYER)],
        ),
        binding(
            "clusternet-agent-state",
            SYSTEM_NAMESPACE,
            "Role",
            "clusternet-agent-state",
            vec![account_subject(AGENT)],
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn administrators_have_every_cluster_role_of_the_deployer() {
        let manifests = member(&MemberOptions {
            team_roles: Some(Vec::new()),
            ..MemberOptions::default()
        });
        let roles_of = |subject: Value| {
            let bindings = manifests.iter().filter(|it| {
                it["kind"] == "ClusterRoleBinding"
                    && machinery::json::list(&it["subjects"]).contains(&subject)
            });
            std::collections::BTreeSet::from_iter(bindings.map(|it| it["roleRef"]["name"].as_str()))
        };
        let deployer = roles_of(account_subject(APP_DEPLOYER));
        assert!(deployer.contains(&Some(DEPLOYER)));
        assert_eq!(roles_of(group_subject(teams::ADMINISTRATORS_GROUP)), deployer);
    }

    #[test]
    fn grants_scale_for_writable_workloads() {
        let table: [(&[&str], &str, &[&str]); 3] = [
            (
                &["deployments", "daemonsets", "statefulsets", "replicasets"],
                "apps",
                &["deployments/scale", "statefulsets/scale", "replicasets/scale"],
            ),
            (&["deployments"], "apps", &["deployments/scale"]),
            (&["deployments"], "x.io", &[]),
        ];
        for (resources, group, expected) in table {
            let allow = vec![GroupResources::new(group, resources)];
            let manifests = member(&MemberOptions {
                team_roles: None,
                allow,
                allow_all: false,
            });
            let proxy_user = manifests
                .iter()
                .find(|it| it["kind"] == "ClusterRole" && it["metadata"]["name"] == PROXY_USER)
                .unwrap();
            let rules = proxy_user["rules"].as_array().unwrap();
            let scale = rules.iter().find(|rule| rule["apiGroups"][0] == "apps");
            let actual = scale.map(|rule| rule["resources"].clone());
            assert_eq!(
                actual.unwrap_or_else(|| serde_json::json!([])),
                serde_json::json!(expected)
            );
            if let Some(rule) = scale {
                assert_eq!(rule["verbs"], serde_json::json!(["get", "update", "patch"]));
            }
        }
    }
}
