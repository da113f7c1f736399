//! The ClusterRoles for the people who use a hub. The controllers bind those of Teams, and an administrator the others.

use serde_json::{Value, json};

use super::{APPS, CLUSTERS, PROXIES, READ, TOMBOLO, WRITE};
use crate::install::{GroupResources, cluster_role, named_rule, rule};
use crate::teams;

/// Bound to a Team's members in each of its namespaces.
pub const TEAM_MEMBER: &str = "tombolo:team-member";
/// Bound to a Team's viewers in each of its namespaces.
pub const TEAM_VIEWER: &str = "tombolo:team-viewer";
/// Bound to both, cluster-wide. Search shows its holders only their Teams' objects.
pub const TEAM_SEARCH: &str = "tombolo:team-search";
/// The verb on a resource of the shadow API that lets `skip-validating` skip the permission checks too.
pub const SKIP_AUTHORIZATION: &str = "skip-authorization";
/// The verbs that the HTTP methods of a proxied request map to.
pub const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

const SHADOW: &str = "shadow";

pub(super) fn roles() -> Vec<Value> {
    let mut aggregated = cluster_role(
        "tombolo:aggregate-to-view",
        vec![
            rule(&[APPS], &["subscriptions"], READ),
            rule(
                &[TOMBOLO],
                &["rollouts", "sources", "subscriptionrevisions"],
                READ,
            ),
        ],
    );
    // Kubernetes aggregates `view` into `edit`, and that into `admin`.
    aggregated["metadata"]["labels"] = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    // `own-teams` is the marker by which search confines a caller. The other names are the roots of its paths.
    let paths = [
        "own-teams",
        "any",
        "workloads",
        "kuberesources",
        "api",
        "apis",
        "clusters",
        "openapi",
        "version",
    ];
    vec![
        aggregated,
        cluster_role(TEAM_VIEWER, read_applications()),
        cluster_role(TEAM_MEMBER, team_member()),
        cluster_role(
            TEAM_SEARCH,
            vec![named_rule(
                &["clusterpedia.io"],
                &["*"],
                &paths,
                &["get", "create"],
            )],
        ),
        cluster_role(
            "tombolo:approver",
            vec![rule(
                &[TOMBOLO],
                &["rollouts"],
                &["get", "list", "watch", "patch", "approve"],
            )],
        ),
        cluster_role("tombolo:fleet-viewer", fleet_viewer()),
        cluster_role("tombolo:fleet-operator", fleet_operator()),
        cluster_role("tombolo:fleet-admin", fleet_admin()),
    ]
}

/// RBAC cannot exclude a resource, so this lists the templates' built-in kinds other than Secrets.
fn read_applications() -> Vec<Value> {
    let kinds = GroupResources::defaults();
    let kinds = kinds.iter().flat_map(|it| &it.resources).map(String::as_str);
    vec![
        rule(&[APPS], &["subscriptions", "feedinventories", "helmcharts"], READ),
        rule(
            &[TOMBOLO],
            &["rollouts", "sources", "subscriptionrevisions"],
            READ,
        ),
        rule(
            &[SHADOW],
            &Vec::from_iter(kinds.filter(|it| *it != "secrets")),
            READ,
        ),
        rule(&["", "events.k8s.io"], &["events"], READ),
        rule(&[""], &["namespaces"], READ),
    ]
}

fn team_member() -> Vec<Value> {
    let write = vec![
        rule(&[APPS], &["subscriptions", "helmcharts"], WRITE),
        rule(&[TOMBOLO], &["rollouts", "overrides", "sources"], WRITE),
        rule(&[SHADOW], &["*"], WRITE),
        // The content of revisions, and the pull secrets and values of charts.
        rule(&[""], &["secrets", "configmaps"], WRITE),
    ];
    [read_applications(), write].concat()
}

/// Manifests, Descriptions, HelmReleases and overrides are left out, because they can hold Secrets or chart values.
fn fleet_viewer() -> Vec<Value> {
    let fleet = vec![
        rule(&[APPS], &["bases"], READ),
        rule(&[CLUSTERS], &["managedclusters"], READ),
        rule(&[TOMBOLO], &["teams"], READ),
        super::site_health(),
        // `get` would open a cluster's tunnel.
        rule(&[PROXIES], &["sockets"], &["list"]),
        rule(&[PROXIES], &[teams::VIEW], &["get"]),
        // The member's RBAC decides what the caller may do there.
        rule(&[PROXIES], &[teams::AS_CALLER], PROXY_VERBS),
    ];
    [read_applications(), fleet].concat()
}

/// Steers Rollouts, scales workloads, and labels or cordons clusters.
fn fleet_operator() -> Vec<Value> {
    let operate = vec![
        rule(&[TOMBOLO], &["rollouts"], &["update", "patch", "approve"]),
        rule(&[CLUSTERS], &["managedclusters"], &["update", "patch"]),
        rule(
            &[SHADOW],
            &["deployments/scale", "replicasets/scale", "statefulsets/scale"],
            &["get", "update", "patch"],
        ),
    ];
    [fleet_viewer(), operate].concat()
}

fn fleet_admin() -> Vec<Value> {
    vec![
        rule(
            &[APPS, CLUSTERS, TOMBOLO, PROXIES, SHADOW, "multicluster.x-k8s.io"],
            &["*"],
            &["*"],
        ),
        rule(&["clusterpedia.io", "search.tombolo.io"], &["*"], READ),
        super::site_health(),
        rule(&[""], &["namespaces", "secrets"], WRITE),
        // For an Override's `valuesFrom`. Writing those of kube-system could reconfigure the hub cluster.
        rule(&[""], &["configmaps"], READ),
        // Commands use the deployer's credential for whoever may read it.
        named_rule(&[""], &["users"], &["clusternet"], &["impersonate"]),
        rule(
            &["authentication.k8s.io"],
            &["userextras/clusternet-token"],
            &["impersonate"],
        ),
        named_rule(
            &[""],
            &["serviceaccounts/token"],
            &[crate::names::HUB_PROXY],
            &["create"],
        ),
        rule(&["", "events.k8s.io"], &["events"], READ),
    ]
}
