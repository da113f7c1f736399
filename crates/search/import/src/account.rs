//! `adminKubeConfig`: a read-only ServiceAccount in the member, and the credential that the PediaCluster gets for it.
//! Pure; `shell::provision` talks to the member. No type here has `Debug`.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kubeio::Discovery;
use machinery::{ApiResource, conditions, meta};
use search_api::{SyncResources, check_kubeconfig};
use serde_json::{Map, Value, json};

use crate::members::{digest, suffixed};
use crate::{Config, decode, policy};

/// The account's namespace in the member.
pub(crate) const NAMESPACE: &str = "tombolo-search";
/// The lifetime that a token is requested with. It is renewed at half of what the member grants.
pub(crate) const TOKEN_SECONDS: i64 = 24 * 3_600;
/// On the PediaCluster: when its token is renewed.
const RENEW_AT: &str = "search.tombolo.io/renew-token-at";
/// On the PediaCluster: a hash of its kubeconfig and of what the account was made for.
const ACCOUNT_HASH: &str = "search.tombolo.io/account-hash";

const RBAC: &str = "rbac.authorization.k8s.io";
pub(crate) const SERVICE_ACCOUNTS: ApiResource =
    ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
const NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
const ROLES: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterroles", "ClusterRole");
const BINDINGS: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding");

/// What is copied from the administrator's cluster entry.
const ENDPOINT_FIELDS: [&str; 6] = [
    "server",
    "certificate-authority-data",
    "certificate-authority",
    "insecure-skip-tls-verify",
    "tls-server-name",
    "proxy-url",
];

/// An account that a member is to have.
pub(crate) struct Request {
    /// The administrator's kubeconfig.
    pub(crate) kubeconfig: Value,
    /// The name of the ServiceAccount, the ClusterRole and the ClusterRoleBinding.
    pub(crate) name: String,
    endpoint: Map<String, Value>,
    resources: Vec<SyncResources>,
}

/// A token of the account.
pub(crate) struct Token {
    pub(crate) token: String,
    pub(crate) renew_at: Timestamp,
}

/// When a PediaCluster's token is due.
pub(crate) fn renew_at(cluster: &Value) -> Option<Timestamp> {
    meta::annotation(cluster, RENEW_AT)?.parse().ok()
}

impl Request {
    /// The account for a PediaCluster and its ClusterSyncResources, from the rendered `adminKubeConfig`.
    pub(crate) fn new(
        rendered: &str,
        cluster: &Value,
        shared: Option<&Value>,
        config: Config,
    ) -> Result<Self, String> {
        let in_field = |problem: String| format!("spec.adminKubeConfig: {problem}");
        // A kubeconfig has colons, so it is never valid base64 itself.
        let decoded = STANDARD.decode(rendered.split_whitespace().collect::<String>());
        let text = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let kubeconfig = decode::document(text.as_deref().unwrap_or(rendered)).map_err(in_field)?;
        if !config.allow_unsafe_kubeconfigs {
            check_kubeconfig(&kubeconfig).map_err(|error| in_field(error.to_string()))?;
        }
        let endpoint = endpoint(&kubeconfig).map_err(|problem| in_field(problem.to_owned()))?;
        let lists = [Some(cluster), shared].into_iter().flatten();
        let items = lists
            .filter_map(|it| it["spec"]["syncResources"].as_array())
            .flatten();
        let mut resources: Vec<SyncResources> = items
            .filter_map(|it| serde_json::from_value(it.clone()).ok())
            .collect();
        if cluster["spec"]["syncAllCustomResources"] == true {
            // RBAC cannot say "every custom resource".
            let all = "*".to_owned();
            resources.push(SyncResources {
                group: all.clone(),
                resources: vec![all],
                ..SyncResources::default()
            });
        }
        let name = format!("{NAMESPACE}-{}", meta::name(cluster));
        let name = if name.len() > 253 {
            suffixed(&name, &digest(&name))
        } else {
            name
        };
        Ok(Self {
            kubeconfig,
            name,
            endpoint,
            resources,
        })
    }

    /// What is applied in the member, in order.
    pub(crate) fn manifests(&self, discovery: &Discovery) -> Vec<(ApiResource, Value)> {
        let subject = json!({"kind": "ServiceAccount", "namespace": NAMESPACE, "name": self.name});
        let role = json!({"apiGroup": RBAC, "kind": "ClusterRole", "name": self.name});
        let objects = [
            (NAMESPACES, json!({"metadata": {"name": NAMESPACE}})),
            (
                SERVICE_ACCOUNTS,
                json!({"metadata": {"namespace": NAMESPACE}, "automountServiceAccountToken": false}),
            ),
            (ROLES, json!({"rules": self.rules(discovery)})),
            (BINDINGS, json!({"subjects": [subject], "roleRef": role})),
        ];
        let complete = |(resource, object): (ApiResource, Value)| {
            let common = json!({
                "apiVersion": resource.api_version(), "kind": resource.kind,
                "metadata": {"name": self.name, "labels": {"app.kubernetes.io/managed-by": NAMESPACE}},
            });
            (resource, decode::merged(&common, &object))
        };
        objects.into_iter().map(complete).collect()
    }

    /// Reading what is synchronized, and what announces new resources.
    fn rules(&self, discovery: &Discovery) -> Vec<Value> {
        let mut readable = BTreeSet::from([
            ("apiextensions.k8s.io", "customresourcedefinitions".to_owned()),
            ("apiregistration.k8s.io", "apiservices".to_owned()),
        ]);
        for item in &self.resources {
            for name in &item.resources {
                let served = policy::negotiate(discovery, &item.group, name, &[]);
                readable.insert((
                    &item.group,
                    served.map_or_else(|| name.to_lowercase(), |it| it.plural.into_owned()),
                ));
            }
            if !item.events_involved_resources.is_empty() {
                readable.insert(("", "events".to_owned()));
            }
        }
        let rule = |(group, resource): (&str, String)| json!({"apiGroups": [group], "resources": [resource], "verbs": ["get", "list", "watch"]});
        readable.into_iter().map(rule).collect()
    }

    /// The patch that gives a PediaCluster a token. It is a kubeconfig, as the other fields cannot hold all TLS settings.
    pub(crate) fn credential(&self, token: &Token) -> Value {
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "search",
            "clusters": [{"name": "search", "cluster": self.endpoint}],
            "users": [{"name": "search", "user": {"token": token.token}}],
            "contexts": [{"name": "search", "context": {"cluster": "search", "user": "search"}}],
        });
        self.patch(&STANDARD.encode(kubeconfig.to_string()), token.renew_at)
    }

    /// The same patch from what a PediaCluster has, unless that is due, was edited, or was made for another request.
    pub(crate) fn current_credential(&self, cluster: &Value, now: Timestamp) -> Option<Value> {
        let renew_at = renew_at(cluster).filter(|due| now < *due)?;
        let kubeconfig = cluster["spec"]["kubeconfig"].as_str()?;
        (meta::annotation(cluster, ACCOUNT_HASH)? == self.hash(kubeconfig))
            .then(|| self.patch(kubeconfig, renew_at))
    }

    fn patch(&self, kubeconfig: &str, renew_at: Timestamp) -> Value {
        let annotations = json!({RENEW_AT: conditions::time(renew_at), ACCOUNT_HASH: self.hash(kubeconfig)});
        json!({"metadata": {"annotations": annotations}, "spec": {"kubeconfig": kubeconfig}})
    }

    fn hash(&self, kubeconfig: &str) -> String {
        digest(&json!([self.endpoint, self.resources, kubeconfig]).to_string())
    }
}

/// How the current context's cluster is reached.
fn endpoint(kubeconfig: &Value) -> Result<Map<String, Value>, &'static str> {
    let entry = |list: &str, name: &Value| {
        let mut entries = kubeconfig[list].as_array().into_iter().flatten();
        entries.find(|it| name.is_string() && it["name"] == *name)
    };
    let context = entry("contexts", &kubeconfig["current-context"])
        .ok_or("it is not a kubeconfig with a current context")?;
    let cluster =
        entry("clusters", &context["context"]["cluster"]).ok_or("its current context has no cluster")?;
    let server = cluster["cluster"]["server"]
        .as_str()
        .ok_or("its current cluster has no server")?;
    if server.contains('@') {
        return Err("its server URL must not hold a user name or password");
    }
    let field = |name: &str| Some((name.to_owned(), cluster["cluster"].get(name)?.clone()));
    Ok(ENDPOINT_FIELDS.into_iter().filter_map(field).collect())
}
