//! The table of the hub's controllers: name, watches and RBAC rules. The `controllers` crate runs them.

use machinery::ApiResource;
use serde_json::Value;

use super::{APPS, CLUSTERS, PROXIES, RBAC_GROUP, READ, TOMBOLO, WRITE, events, people};
use crate::install::{cluster_role, named_rule, reviews, rule};
use crate::{apps, clusters, kubernetes, mcs, names, payloads, rollouts, teams};

const MULTI_CLUSTER: &str = "multicluster.x-k8s.io";
const STATUS: &[&str] = &["get", "list", "watch", "update", "patch"];

/// A controller that `--controllers` can enable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    Approver,
    Lifecycle,
    Deployer,
    ServiceImport,
    ClusterDiscovery,
    ClusterProfile,
}

/// A controller's row in the table.
#[derive(Debug)]
pub struct Registration {
    /// Its name in `--controllers`.
    pub name: &'static str,
    /// The kinds that it reads from the shared informers.
    pub watches: Vec<ApiResource>,
    /// Its rules in the controllers' shared ClusterRole. A rule that several controllers need is listed only once.
    rules: Vec<Value>,
}

impl Controller {
    pub const ALL: [Self; 6] = [
        Self::Approver,
        Self::Lifecycle,
        Self::Deployer,
        Self::ServiceImport,
        Self::ClusterDiscovery,
        Self::ClusterProfile,
    ];

    pub fn registration(self) -> Registration {
        match self {
            Self::Approver => approver(),
            Self::Lifecycle => lifecycle(),
            Self::Deployer => deployer(),
            Self::ServiceImport => service_import(),
            Self::ClusterProfile => cluster_profile(),
            // It works in the Cluster API management cluster, with that cluster's kubeconfig.
            Self::ClusterDiscovery => Registration {
                name: "clusterdiscovery",
                watches: Vec::new(),
                rules: Vec::new(),
            },
        }
    }
}

pub(super) fn role() -> Value {
    let rules = Controller::ALL.into_iter().flat_map(|it| it.registration().rules);
    // Reviews authorize requests for the metrics.
    cluster_role(names::CONTROLLERS, rules.chain([reviews(), events()]).collect())
}

/// Returns the rules for managing resources, with their finalizers.
fn manage(group: &str, resources: &[&str]) -> [Value; 2] {
    let mut finalizers = rule(&[group], &[], &["update"]);
    finalizers["resources"] = resources.iter().map(|it| format!("{it}/finalizers")).collect();
    [rule(&[group], resources, WRITE), finalizers]
}

fn approver() -> Registration {
    let rbac = ["roles", "rolebindings", "clusterroles", "clusterrolebindings"];
    let sockets = [
        "sockets",
        "sockets/proxy",
        "sockets/payloads",
        "sockets/demand",
        crate::recovery::RECORD,
    ];
    let mut rules = vec![
        rule(&[CLUSTERS], &["clusterregistrationrequests/status"], STATUS),
        rule(&[""], &["namespaces", "serviceaccounts", "secrets"], WRITE),
        rule(&[RBAC_GROUP], &rbac, WRITE),
        // The CAs that members must trust.
        named_rule(
            &[""],
            &["configmaps"],
            &[names::ROOT_CA_CONFIG_MAP, crate::agent_cas::CONFIG_MAP],
            READ,
        ),
        // These are granted to members, and RBAC lets a user grant only what it holds.
        rule(&[""], &["serviceaccounts/token"], &["create"]),
        rule(&[PROXIES], &sockets, WRITE),
    ];
    rules.extend(manage(
        CLUSTERS,
        &["managedclusters", "clusterregistrationrequests"],
    ));
    Registration {
        name: "crrapprover",
        watches: vec![clusters::REGISTRATION_REQUESTS, clusters::MANAGED_CLUSTERS],
        rules,
    }
}

fn lifecycle() -> Registration {
    Registration {
        name: "clusterlifecycle",
        watches: vec![
            clusters::MANAGED_CLUSTERS,
            kubernetes::NAMESPACES,
            apps::SUBSCRIPTIONS,
            apps::BASES,
            apps::DESCRIPTIONS,
        ],
        rules: vec![
            rule(&[CLUSTERS], &["managedclusters/status"], STATUS),
            // Cleans up the Events that an expelled member leaves behind.
            rule(&[""], &["events"], &["list", "delete"]),
        ],
    }
}

fn deployer() -> Registration {
    let mut watches = vec![
        apps::SUBSCRIPTIONS,
        apps::BASES,
        apps::DESCRIPTIONS,
        apps::MANIFESTS,
        apps::HELM_CHARTS,
        apps::HELM_RELEASES,
        apps::LOCALIZATIONS,
        apps::GLOBALIZATIONS,
        apps::FEED_INVENTORIES,
    ];
    let statuses = [
        "subscriptions/status",
        "descriptions/status",
        "helmcharts/status",
        "helmreleases/status",
    ];
    let mut rules = vec![
        rule(&[APPS], &statuses, STATUS),
        // For the checks of Rollouts.
        named_rule(&["clusterpedia.io"], &["collectionresources"], &["any"], &["get"]),
        rule(&["search.tombolo.io"], &["*"], &["list"]),
        // For the fleet's metrics.
        rule(&["cluster.clusterpedia.io"], &["pediaclusters"], &["list"]),
        rule(&[""], &["nodes"], &["list"]),
        super::site_health(),
        serde_json::json!({"nonResourceURLs": [names::HUB_STATE_PATH], "verbs": ["get"]}),
        rule(&[TOMBOLO], &["payloads", "subscriptionrevisions"], WRITE),
        rule(&[TOMBOLO], &["overrides"], READ),
        // Those that Overrides take values from.
        rule(&[""], &["configmaps"], READ),
        rule(
            &[TOMBOLO],
            &["rollouts", "sources"],
            &["get", "list", "watch", "patch"],
        ),
        // The applications that have left a root.
        rule(&[TOMBOLO], &["sources"], &["delete"]),
        rule(&[TOMBOLO], &["rollouts/status", "sources/status"], &["patch"]),
        named_rule(
            &[""],
            &["serviceaccounts"],
            &[crate::sources::ACCOUNT, crate::sources::HUB_ACCOUNT],
            &["impersonate"],
        ),
    ];
    let managed: Vec<&str> = watches.iter().map(|it| &*it.plural).collect();
    rules.extend(manage(APPS, &managed));
    rules.extend(team_rules());
    watches.extend([
        teams::TEAMS,
        crate::overrides::OVERRIDES,
        crate::revisions::REVISIONS,
    ]);
    watches.extend([payloads::PAYLOADS, rollouts::ROLLOUTS, kubernetes::SECRETS]);
    watches.extend([clusters::MANAGED_CLUSTERS, kubernetes::NAMESPACES]);
    Registration {
        name: "deployer",
        watches,
        rules,
    }
}

fn team_rules() -> Vec<Value> {
    let policies = ["validatingadmissionpolicies", "validatingadmissionpolicybindings"];
    let roles = [people::TEAM_MEMBER, people::TEAM_VIEWER, people::TEAM_SEARCH];
    vec![
        rule(&[TOMBOLO], &["teams"], READ),
        rule(&[TOMBOLO], &["teams/status"], &["patch"]),
        rule(&["admissionregistration.k8s.io"], &policies, WRITE),
        // These are granted to a Team's people.
        named_rule(&[RBAC_GROUP], &["clusterroles"], &roles, &["bind"]),
        rule(&[PROXIES], &[teams::VIEW], &["get"]),
        rule(&[PROXIES], &[teams::AS_CALLER], people::PROXY_VERBS),
    ]
}

fn cluster_profile() -> Registration {
    Registration {
        name: "clusterprofile",
        watches: vec![clusters::MANAGED_CLUSTERS, kubernetes::NAMESPACES],
        rules: vec![
            named_rule(
                &["apiextensions.k8s.io"],
                &["customresourcedefinitions"],
                &[names::CLUSTER_PROFILE_CRD],
                READ,
            ),
            rule(&[MULTI_CLUSTER], &["clusterprofiles"], WRITE),
            rule(&[MULTI_CLUSTER], &["clusterprofiles/status"], &["patch"]),
        ],
    }
}

fn service_import() -> Registration {
    let mut watches = vec![
        mcs::SERVICE_IMPORTS,
        kubernetes::SERVICES,
        kubernetes::ENDPOINT_SLICES,
    ];
    watches.extend([clusters::MANAGED_CLUSTERS, kubernetes::NAMESPACES]);
    watches.extend([apps::MANIFESTS, apps::SUBSCRIPTIONS]);
    Registration {
        name: "serviceimport",
        watches,
        rules: vec![
            rule(&[MULTI_CLUSTER], &["serviceimports"], READ),
            rule(&[MULTI_CLUSTER], &["serviceimports/status"], &["update", "patch"]),
            rule(&[""], &["services"], WRITE),
            rule(&["discovery.k8s.io"], &["endpointslices"], WRITE),
            rule(&["discovery.k8s.io"], &["endpointslices"], &["deletecollection"]),
        ],
    }
}
