//! The manifests of a hub cluster.

pub(super) mod controllers;
pub mod people;

use serde_json::{Value, json};

use super::{
    account_subject, add_probes, admission, binding, cluster_binding, cluster_role, group_subject, limits,
    named_rule, namespace, reviews, role, rule, service_account,
};
use crate::labels::NODE_PREFIX;
use crate::names::{
    BOOTSTRAP_GROUP, CHILD_DEPLOYER_SECRET, CONTROLLERS, HUB, HUB_PROXY, JOIN_GROUP, RESERVED_NAMESPACE,
    SCHEDULER, SYSTEM_NAMESPACE,
};

const APPS: &str = "apps.clusternet.io";
const CLUSTERS: &str = "clusters.clusternet.io";
const TOMBOLO: &str = "apps.tombolo.io";
const PROXIES: &str = "proxies.clusternet.io";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const JOIN_ROLE: &str = "clusternet:system:joining";
/// The hub's container port if its Service port is below 1024, which would require a capability.
const UNPRIVILEGED_HUB_PORT: u16 = 8_443;
const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["get", "list", "watch", "create", "update", "patch", "delete"];

/// Options of a hub cluster's manifests.
#[derive(Debug, Clone)]
pub struct HubClusterOptions {
    /// For a hub that runs outside the cluster: a DNS name that the cluster's API server can resolve.
    pub hub_external_name: Option<String>,
    pub hub_port: u16,
    /// The Tombolo container image. If set, the manifests include Deployments of the three roles.
    pub image: Option<String>,
    /// Allows anonymous requests to the cluster proxy, as Clusternet does for its kubeconfigs without a hub credential.
    /// The member still authorizes each request by its own credential.
    pub compat_anonymous_proxy: bool,
    /// The prefixes of the ManagedCluster labels that a member may change: those that agents aggregate from nodes.
    pub member_label_prefixes: Vec<String>,
    /// The controllers' `--admin-namespaces`.
    pub admin_namespaces: Option<Vec<String>>,
}

impl Default for HubClusterOptions {
    fn default() -> Self {
        Self {
            hub_external_name: None,
            hub_port: 443,
            image: None,
            compat_anonymous_proxy: false,
            member_label_prefixes: vec![NODE_PREFIX.to_owned()],
            admin_namespaces: None,
        }
    }
}

impl HubClusterOptions {
    fn container_port(&self) -> u16 {
        if self.image.is_some() && self.hub_port < 1_024 {
            UNPRIVILEGED_HUB_PORT
        } else {
            self.hub_port
        }
    }
}

/// Returns all objects that a hub cluster needs, in creation order.
pub fn hub_cluster(options: &HubClusterOptions) -> Vec<Value> {
    let mut objects = crate::crds();
    objects.extend(roles(options));
    objects.extend(limits::policy(&options.member_label_prefixes));
    objects.extend(admission::policies());
    objects.extend(admission::webhooks(options.hub_port));
    objects.extend(hub_service(options));
    if let Some(image) = &options.image {
        objects.extend(deployments(image, options));
    }
    objects
}

/// Returns the namespaces, ServiceAccounts and RBAC objects, which the embedded control plane needs besides the CRDs.
pub fn roles(options: &HubClusterOptions) -> Vec<Value> {
    let mut objects = vec![namespace(SYSTEM_NAMESPACE), namespace(RESERVED_NAMESPACE)];
    objects.extend([HUB, SCHEDULER, CONTROLLERS, HUB_PROXY].map(service_account));
    objects.extend(registration());
    objects.extend(scheduler());
    objects.push(controllers::role());
    objects.extend(hub());
    objects.extend(source_account());
    objects.extend(proxy_users(options));
    objects.extend(person_tokens());
    objects.extend(people::roles());
    for account in [HUB, SCHEDULER, CONTROLLERS] {
        objects.push(cluster_binding(account, account, vec![account_subject(account)]));
        objects.push(leases(account));
        objects.push(binding(
            &format!("{account}-leases"),
            SYSTEM_NAMESPACE,
            "Role",
            &format!("{account}-leases"),
            vec![account_subject(account)],
        ));
    }
    objects
}

/// Returns the permissions of the Sources outside Teams.
fn source_account() -> [Value; 4] {
    let (name, parent) = (crate::sources::ACCOUNT, crate::sources::HUB_ACCOUNT);
    let rules = vec![
        rule(
            &["shadow"],
            &["*"],
            &[WRITE, &[people::SKIP_AUTHORIZATION]].concat(),
        ),
        // For templates of roles and bindings. It cannot create real ones.
        rule(&[RBAC_GROUP], &["roles", "clusterroles"], &["bind", "escalate"]),
        rule(&[APPS], &["subscriptions", "helmcharts"], WRITE),
        rule(&[TOMBOLO], &["rollouts", "overrides"], WRITE),
        // Retained data does not expire while its Source cannot be synced.
        rule(&[TOMBOLO], &["sources"], &["list"]),
        // Admission requires it for an Override's `valuesFrom`.
        rule(&[""], &["secrets"], &["get"]),
        rule(&[APPS], &["globalizations", "localizations"], READ),
        rule(&[""], &["configmaps", "namespaces"], READ),
        rule(&[TOMBOLO], &["teams"], READ),
        rule(&[CLUSTERS], &["managedclusters"], READ),
    ];
    [
        cluster_role(name, rules),
        cluster_binding(name, name, vec![account_subject(name)]),
        cluster_role(
            parent,
            vec![rule(
                &[TOMBOLO],
                &["sources", "teams"],
                &["get", "create", "patch"],
            )],
        ),
        cluster_binding(parent, parent, vec![account_subject(parent)]),
    ]
}

/// Reads the health of the hub cluster's own sites.
fn site_health() -> Value {
    named_rule(
        &["coordination.k8s.io"],
        &["leases"],
        &[crate::problems::LEASE],
        &["get"],
    )
}

fn leases(account: &str) -> Value {
    let groups = &["coordination.k8s.io"];
    role(
        &format!("{account}-leases"),
        SYSTEM_NAMESPACE,
        vec![rule(
            groups,
            &["leases"],
            &["get", "list", "watch", "create", "update", "patch"],
        )],
    )
}

/// Returns the RBAC objects for registration. A shared token can read the result of any request whose name is known. A
/// per-cluster token can read only that cluster's request, a permission that the controllers grant.
fn registration() -> Vec<Value> {
    const REQUESTS: &[&str] = &["clusterregistrationrequests"];
    const SHARED: &str = "clusternet:system:bootstrapping";
    const RECOVERY: &str = "tombolo:recovery";
    vec![
        // Its token exists only while a recovery is open.
        cluster_role(
            RECOVERY,
            vec![rule(&[PROXIES], &[crate::recovery::RESOURCE], &["create", "get"])],
        ),
        cluster_binding(RECOVERY, RECOVERY, vec![group_subject(crate::recovery::GROUP)]),
        cluster_role(SHARED, vec![rule(&[CLUSTERS], REQUESTS, &["create", "get"])]),
        cluster_binding(SHARED, SHARED, vec![group_subject(BOOTSTRAP_GROUP)]),
        cluster_role(JOIN_ROLE, vec![rule(&[CLUSTERS], REQUESTS, &["create"])]),
        cluster_binding(JOIN_ROLE, JOIN_ROLE, vec![group_subject(JOIN_GROUP)]),
    ]
}

/// Returns the ServiceAccount and ClusterRoleBinding with which one cluster registers at a hub without bootstrap
/// tokens.
pub fn join_account(cluster_name: &str) -> [Value; 2] {
    let name = crate::names::join_account(cluster_name);
    [
        service_account(&name),
        cluster_binding(&name, JOIN_ROLE, vec![account_subject(&name)]),
    ]
}

fn events() -> Value {
    rule(
        &["", "events.k8s.io"],
        &["events"],
        &["create", "patch", "update"],
    )
}

fn scheduler() -> Vec<Value> {
    vec![cluster_role(
        SCHEDULER,
        vec![
            rule(&[APPS], &["subscriptions", "feedinventories"], READ),
            rule(&[APPS], &["subscriptions/status"], &["get", "update", "patch"]),
            rule(&[CLUSTERS], &["managedclusters"], READ),
            rule(&[TOMBOLO], &["teams"], READ),
            rule(&[""], &["namespaces"], READ),
            // Predictors are queried through the tunnels.
            rule(&[PROXIES], &["sockets/proxy"], &["create"]),
            // Authorizes requests for its metrics.
            reviews(),
            events(),
        ],
    )]
}

/// The user extras that the authorizers of Kubernetes, AKS, EKS, GKE, OpenShift and Rancher use. They are listed
/// because RBAC has no `userextras/*` wildcard.
const USER_EXTRAS: &[&str] = &[
    "userextras/authentication.kubernetes.io/credential-id",
    "userextras/authentication.kubernetes.io/node-name",
    "userextras/authentication.kubernetes.io/node-uid",
    "userextras/authentication.kubernetes.io/pod-name",
    "userextras/authentication.kubernetes.io/pod-uid",
    "userextras/oid",
    "userextras/accesskeyid",
    "userextras/arn",
    "userextras/canonicalarn",
    "userextras/principalid",
    "userextras/sessionname",
    "userextras/sigs.k8s.io/aws-iam-authenticator/principalid",
    "userextras/iam.gke.io/user-assertion",
    "userextras/user-assertion.cloud.google.com",
    "userextras/scopes.authorization.openshift.io",
    "userextras/username",
];

fn hub() -> Vec<Value> {
    const ENDPOINT: &str = "clusternet:system:templates-endpoint";
    let methods = &["create", "delete", "get", "patch", "update"];
    vec![
        // This grants only discovery: the hub authorizes each request below the path.
        cluster_role(ENDPOINT, vec![rule(&[PROXIES], &["templates/proxy"], methods)]),
        cluster_binding(ENDPOINT, ENDPOINT, vec![group_subject("system:authenticated")]),
        cluster_role(
            HUB,
            vec![
                rule(&[APPS], &["manifests"], WRITE),
                rule(&[APPS], &["manifests"], &["deletecollection"]),
                // Serves each Team its part of these, and tells a member what is still desired before it deletes anything.
                rule(
                    &[APPS],
                    &["subscriptions", "feedinventories", "bases", "descriptions"],
                    READ,
                ),
                rule(
                    &[APPS],
                    &["helmcharts", "helmreleases", "localizations", "globalizations"],
                    READ,
                ),
                rule(&[TOMBOLO], &["teams", "rollouts", "overrides", "sources"], READ),
                rule(&[TOMBOLO], &["subscriptionrevisions"], &["list"]),
                // Lists an application's private copies of templates.
                rule(&[APPS], &["subscriptions"], &["patch"]),
                // Marks a status as stale until the controllers have seen an edit.
                rule(&[APPS], &["subscriptions/status"], &["patch"]),
                rule(&[CLUSTERS], &["managedclusters"], READ),
                // Hands a recovered cluster its credential.
                rule(&[CLUSTERS], &["clusterregistrationrequests"], &["get"]),
                // Serves a member the payloads that its Descriptions reference.
                rule(&[TOMBOLO], &["payloads"], &["get"]),
                // A namespace's labels identify the cluster that it was created for.
                rule(&[""], &["namespaces"], READ),
                rule(&["apiextensions.k8s.io"], &["customresourcedefinitions"], READ),
                named_rule(&[""], &["secrets"], &[CHILD_DEPLOYER_SECRET], &["get"]),
                // A person's access to members ends with their ServiceAccount.
                rule(&[""], &["serviceaccounts"], &["get"]),
                // Dry runs of templates impersonate their author and never use the hub's own permissions.
                rule(&[""], &["users", "groups", "serviceaccounts"], &["impersonate"]),
                rule(&["authentication.k8s.io"], &["uids"], &["impersonate"]),
                rule(&["authentication.k8s.io"], USER_EXTRAS, &["impersonate"]),
                reviews(),
                named_rule(
                    &["apiregistration.k8s.io"],
                    &["apiservices"],
                    &["v1alpha1.proxies.clusternet.io", "v1alpha1.shadow"],
                    &["get", "patch"],
                ),
                named_rule(
                    &["admissionregistration.k8s.io"],
                    &["mutatingwebhookconfigurations", "validatingwebhookconfigurations"],
                    &[admission::WEBHOOK],
                    &["get", "patch"],
                ),
                events(),
            ],
        ),
        // Serves the content of revisions to those who may read it.
        role(
            "tombolo-hub-revisions",
            RESERVED_NAMESPACE,
            vec![rule(&[""], &["secrets"], &["list"])],
        ),
        binding(
            "tombolo-hub-revisions",
            RESERVED_NAMESPACE,
            "Role",
            "tombolo-hub-revisions",
            vec![account_subject(HUB)],
        ),
        role(
            "clusternet-hub-state",
            SYSTEM_NAMESPACE,
            vec![
                rule(&[""], &["secrets"], &["get", "create", "update", "patch"]),
                // Deletes its own peer Lease, and those of hub replicas that exited without doing so.
                rule(&["coordination.k8s.io"], &["leases"], &["delete"]),
            ],
        ),
        binding(
            "clusternet-hub-state",
            SYSTEM_NAMESPACE,
            "Role",
            "clusternet-hub-state",
            vec![account_subject(HUB)],
        ),
        binding(
            "clusternet-hub-authentication-reader",
            "kube-system",
            "Role",
            "extension-apiserver-authentication-reader",
            vec![account_subject(HUB)],
        ),
    ]
}

/// Returns the RBAC objects for using the cluster proxy with a member's credential. They admit the user `clusternet`
/// and the users that may impersonate it. The member authorizes the proxied request.
fn proxy_users(options: &HubClusterOptions) -> Vec<Value> {
    const PROXY_ROLE: &str = "clusternet:system:socketsproxy";
    const IMPERSONATOR_ROLE: &str = "clusternet:system:socketsproxy-impersonator";
    let verbs = &["create", "delete", "get", "list", "patch", "update", "watch"];
    // The controllers push through the proxy.
    let mut callers = vec![account_subject(HUB_PROXY), account_subject(CONTROLLERS)];
    if options.compat_anonymous_proxy {
        callers.extend(["system:unauthenticated", "system:authenticated"].map(group_subject));
    }
    let mut subjects = callers.clone();
    subjects.push(json!({"apiGroup": RBAC_GROUP, "kind": "User", "name": "clusternet"}));
    vec![
        cluster_role(PROXY_ROLE, vec![rule(&[PROXIES], &["sockets/proxy"], verbs)]),
        cluster_binding(PROXY_ROLE, PROXY_ROLE, subjects),
        cluster_role(
            IMPERSONATOR_ROLE,
            vec![
                named_rule(&[""], &["users"], &["clusternet"], &["impersonate"]),
                rule(
                    &["authentication.k8s.io"],
                    &[
                        "userextras/clusternet-token",
                        "userextras/clusternet-certificate",
                        "userextras/clusternet-privatekey",
                        // For `kubectl clusternet --clusternet-as`. The member decides whether to allow the
                        // impersonation.
                        "userextras/clusternet-impersonate-user",
                        "userextras/clusternet-impersonate-uid",
                        "userextras/clusternet-impersonate-group",
                    ],
                    &["impersonate"],
                ),
            ],
        ),
        cluster_binding(IMPERSONATOR_ROLE, IMPERSONATOR_ROLE, callers),
    ]
}

/// Returns the RBAC objects for tokens that are bound to a person. The hub refuses every ServiceAccount that it did not
/// create for one.
fn person_tokens() -> [Value; 4] {
    const NAME: &str = "tombolo:person-tokens";
    let accounts = group_subject(&format!("system:serviceaccounts:{SYSTEM_NAMESPACE}"));
    let issuing = vec![
        rule(&[""], &["serviceaccounts"], &["get", "list", "create", "delete"]),
        rule(&[""], &["serviceaccounts/token"], &["create"]),
    ];
    [
        cluster_role(
            NAME,
            vec![rule(
                &[PROXIES],
                &[crate::proxies::AS_PERSON],
                people::PROXY_VERBS,
            )],
        ),
        cluster_binding(NAME, NAME, vec![accounts]),
        role(NAME, SYSTEM_NAMESPACE, issuing),
        binding(NAME, SYSTEM_NAMESPACE, "Role", NAME, vec![account_subject(HUB)]),
    ]
}

/// Returns the Service and the two APIServices. The hub injects its CA bundle when it starts.
fn hub_service(options: &HubClusterOptions) -> Vec<Value> {
    let spec = options.hub_external_name.as_ref().map_or_else(
        || json!({"selector": {"app": HUB}, "ports": [{"port": options.hub_port, "targetPort": options.container_port()}]}),
        |name| json!({"type": "ExternalName", "externalName": name, "ports": [{"port": options.hub_port}]}),
    );
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": HUB, "namespace": SYSTEM_NAMESPACE}, "spec": spec,
    });
    let api_service = |group: &str, minimum: u32, priority: u32| {
        json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": format!("v1alpha1.{group}")},
            "spec": {
                "group": group, "version": "v1alpha1",
                "groupPriorityMinimum": minimum, "versionPriority": priority,
                "service": {"name": HUB, "namespace": SYSTEM_NAMESPACE, "port": options.hub_port},
            },
        })
    };
    vec![
        service,
        api_service(PROXIES, 1_000, 100),
        api_service("shadow", 1, 1),
    ]
}

fn deployments(image: &str, options: &HubClusterOptions) -> Vec<Value> {
    let hub_port = options.container_port();
    let admin_namespaces = options
        .admin_namespaces
        .as_ref()
        .map(|it| format!("--admin-namespaces={}", it.join(",")));
    let mut controllers = vec!["controllers", "--controllers=*", "--leader-elect=true", "--v=2"];
    controllers.extend(admin_namespaces.as_deref());
    let deployment = |name: &str, arguments: Value, port: u16| {
        let mut deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": name, "namespace": SYSTEM_NAMESPACE, "labels": {"app": name}},
            "spec": {
                "replicas": 1,
                "selector": {"matchLabels": {"app": name}},
                "template": {
                    "metadata": {"labels": {"app": name}},
                    "spec": {
                        "serviceAccountName": name,
                        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                        "containers": [{
                            "name": "tombolo", "image": image, "args": arguments,
                            "securityContext": {
                                "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                                "capabilities": {"drop": ["ALL"]},
                            },
                            "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}},
                        }],
                    },
                },
            },
        });
        add_probes(&mut deployment, port);
        if name == CONTROLLERS {
            super::add_scratch_volume(&mut deployment);
        }
        deployment
    };
    let mut hub = deployment(
        HUB,
        json!(["hub", "--secure-port", hub_port.to_string(), "--v=2"]),
        hub_port,
    );
    // Each hub replica advertises its address to the others, so that the Deployment can be scaled.
    hub["spec"]["template"]["spec"]["containers"][0]["env"] = json!([{
        "name": "TOMBOLO_PEER_ADVERTISE_ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}},
    }]);
    vec![
        hub,
        deployment(
            SCHEDULER,
            json!(["scheduler", "--leader-elect=true", "--v=2"]),
            10_659,
        ),
        deployment(CONTROLLERS, json!(controllers), 10_660),
    ]
}
