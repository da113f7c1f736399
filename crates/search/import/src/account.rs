//! `adminKubeConfig`: a read-only ServiceAccount in the member, and the credential that the PediaCluster gets for it.
//! Pure; `shell::provision` sends the requests to the member. No type here has `Debug`, because they hold credentials.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use k8s_client::Discovery;
use machinery::{ApiResource, builtin, conditions, meta};
use query::selection::includes;
use search_api::{ClusterSyncResources, PediaCluster, PediaClusterStatus, SyncResources, check_kubeconfig};
use serde_json::{Map, Value, json};

use crate::members::{digest, name_with_suffix};
use crate::{Config, decode};

/// The account's namespace in the member.
pub(crate) const NAMESPACE: &str = "tombolo-search";
/// The lifetime that a token is requested with. It is renewed at half of the granted lifetime.
pub(crate) const TOKEN_SECONDS: i64 = 24 * 3_600;
/// The PediaCluster annotation with the token's renewal time.
const RENEW_AT_ANNOTATION: &str = "search.tombolo.io/renew-token-at";
/// The PediaCluster annotation with a hash of its kubeconfig and the account request.
const ACCOUNT_HASH_ANNOTATION: &str = "search.tombolo.io/account-hash";

const RBAC: &str = "rbac.authorization.k8s.io";
pub(crate) const SERVICE_ACCOUNTS: ApiResource =
    ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
const NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
const ROLES: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterroles", "ClusterRole");
const BINDINGS: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding");

/// The fields copied from the cluster entry of the admin kubeconfig.
const ENDPOINT_FIELDS: [&str; 6] = [
    "server",
    "certificate-authority-data",
    "certificate-authority",
    "insecure-skip-tls-verify",
    "tls-server-name",
    "proxy-url",
];

/// A ServiceAccount to provision in a member.
pub(crate) struct AccountRequest {
    pub(crate) kubeconfig: Value,
    /// The name of the ServiceAccount, the ClusterRole and the ClusterRoleBinding.
    pub(crate) name: String,
    endpoint: Map<String, Value>,
    resources: Vec<SyncResources>,
    all_custom_resources: bool,
}

/// A token of the account.
#[derive(Clone)]
pub(crate) struct Token {
    pub(crate) token: String,
    pub(crate) renew_at: Timestamp,
}

/// When a PediaCluster's token is due for renewal.
pub(crate) fn renew_at(cluster: &Value) -> Option<Timestamp> {
    meta::annotation(cluster, RENEW_AT_ANNOTATION)?.parse().ok()
}

/// Returns a PediaCluster without the annotations of an account.
pub(crate) fn without_annotations(mut cluster: Value) -> Value {
    if let Some(Value::Object(annotations)) = cluster.pointer_mut("/metadata/annotations") {
        annotations.remove(RENEW_AT_ANNOTATION);
        annotations.remove(ACCOUNT_HASH_ANNOTATION);
    }
    cluster
}

/// Reduces a PediaCluster's status to the member's authentication and authorization errors. If there are no such
/// errors, the status is removed. The informer then ignores all other status updates.
pub(crate) fn keep_only_auth_errors(cluster: &mut Value) {
    let status = cluster
        .as_object_mut()
        .and_then(|it| it.remove("status"))
        .unwrap_or_default();
    let status = PediaClusterStatus::view(&status);
    let resources = status.sync_resources().iter().flat_map(|it| it.resources());
    let resource_messages = resources
        .flat_map(|it| it.sync_conditions())
        .map(|it| it.message());
    let auth_errors: BTreeSet<&str> = resource_messages
        .chain(status.conditions().iter().filter_map(|it| it["message"].as_str()))
        .filter(|it| it.contains("Unauthorized") || it.contains("forbidden"))
        .collect();
    if !auth_errors.is_empty() {
        cluster["status"] = json!({"refusals": auth_errors});
    }
}

/// Returns whether the member reported an authentication or authorization error. Such an error suggests that the
/// account was deleted, or lacks permission for a new resource. `cluster` must have passed through
/// [`keep_only_auth_errors`].
pub(crate) fn has_auth_errors(cluster: &Value) -> bool {
    cluster["status"]["refusals"].is_array()
}

impl AccountRequest {
    /// The account for a PediaCluster and its ClusterSyncResources, from the rendered `adminKubeConfig`.
    pub(crate) fn new(
        rendered: &str,
        cluster: &Value,
        cluster_sync_resources: Option<&Value>,
        config: Config,
    ) -> Result<Self, String> {
        let in_field = |problem: String| format!("spec.adminKubeConfig: {problem}");
        // A kubeconfig has colons, so it is never valid base64 itself.
        let decoded = STANDARD.decode(rendered.split_whitespace().collect::<String>());
        let text = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let kubeconfig = decode::first_document(text.as_deref().unwrap_or(rendered)).map_err(in_field)?;
        if !config.allow_unsafe_kubeconfigs {
            check_kubeconfig(&kubeconfig).map_err(|error| in_field(error.to_string()))?;
        }
        let endpoint = endpoint(&kubeconfig).map_err(|problem| in_field(problem.to_owned()))?;
        let spec = PediaCluster::view(cluster).spec();
        let cluster_sync_resources =
            ClusterSyncResources::view(cluster_sync_resources.unwrap_or(&Value::Null)).spec();
        let items = spec
            .sync_resources()
            .iter()
            .chain(cluster_sync_resources.sync_resources());
        let resources: Vec<SyncResources> = items
            .filter_map(|it| serde_json::from_value(it.json().clone()).ok())
            .collect();
        let name = format!("{NAMESPACE}-{}", meta::name(cluster));
        let name = if name.len() > 253 {
            name_with_suffix(&name, &digest(&name))
        } else {
            name
        };
        Ok(Self {
            kubeconfig,
            name,
            endpoint,
            resources,
            all_custom_resources: spec.sync_all_custom_resources(),
        })
    }

    /// The objects to apply in the member, in order.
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
        let with_common_fields = |(resource, object): (ApiResource, Value)| {
            let common = json!({
                "apiVersion": resource.api_version(), "kind": resource.kind,
                "metadata": {"name": self.name, "labels": {"app.kubernetes.io/managed-by": NAMESPACE}},
            });
            (resource, decode::with_merge_patch(&common, &object))
        };
        objects.into_iter().map(with_common_fields).collect()
    }

    /// RBAC rules for reading the synchronized resources and discovering new ones. Each resource is named, because
    /// RBAC's `*` has no exclusions and includes subresources such as `pods/exec`.
    fn rules(&self, discovery: &Discovery) -> Vec<Value> {
        let mut readable = BTreeMap::from([
            (
                "apiextensions.k8s.io",
                BTreeSet::from(["customresourcedefinitions"]),
            ),
            ("apiregistration.k8s.io", BTreeSet::from(["apiservices"])),
        ]);
        if self
            .resources
            .iter()
            .any(|it| !it.events_involved_resources.is_empty())
        {
            readable.entry("").or_default().insert("events");
        }
        for served in &discovery.resources {
            let resource = &served.resource;
            let is_custom = || !builtin::resources().iter().any(|it| it.group == resource.group);
            let is_selected =
                self.resources.iter().any(|entry| {
                    includes(&entry.group, &entry.resources, &entry.exclude_resources, resource)
                }) || self.all_custom_resources && is_custom();
            if is_selected && served.verbs.iter().any(|verb| verb == "watch") {
                readable
                    .entry(&resource.group)
                    .or_default()
                    .insert(&resource.plural);
            }
        }
        let rule = |(group, resources)| json!({"apiGroups": [group], "resources": resources, "verbs": ["get", "list", "watch"]});
        readable.into_iter().map(rule).collect()
    }

    pub(crate) fn account_kubeconfig(&self, token: &Token) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "search",
            "clusters": [{"name": "search", "cluster": self.endpoint}],
            "users": [{"name": "search", "user": {"token": token.token}}],
            "contexts": [{"name": "search", "context": {"cluster": "search", "user": "search"}}],
        })
    }

    /// Returns the patch that stores a token in a PediaCluster. The token is wrapped in a kubeconfig, because the
    /// PediaCluster's other fields cannot express all TLS settings.
    pub(crate) fn credential_patch(&self, token: &Token) -> Value {
        let kubeconfig = STANDARD.encode(self.account_kubeconfig(token).to_string());
        let annotations = json!({
            RENEW_AT_ANNOTATION: conditions::time(token.renew_at),
            ACCOUNT_HASH_ANNOTATION: self.hash(&kubeconfig),
        });
        json!({"metadata": {"annotations": annotations}, "spec": {"kubeconfig": kubeconfig}})
    }

    /// Returns the token stored in a PediaCluster, if it can still be used. Returns `None` if the token is due for
    /// renewal, the kubeconfig was edited, or the endpoint or the requested resources have changed.
    pub(crate) fn current_token(&self, cluster: &Value, now: Timestamp) -> Option<Token> {
        let renew_at = renew_at(cluster).filter(|due| now < *due)?;
        let encoded = Some(PediaCluster::view(cluster).spec().kubeconfig());
        let encoded = encoded
            .filter(|it| meta::annotation(cluster, ACCOUNT_HASH_ANNOTATION) == Some(&self.hash(it)))?;
        let kubeconfig: Value = serde_json::from_slice(&STANDARD.decode(encoded).ok()?).ok()?;
        let token = kubeconfig["users"][0]["user"]["token"].as_str()?.to_owned();
        Some(Token { token, renew_at })
    }

    fn hash(&self, kubeconfig: &str) -> String {
        digest(
            &json!([
                self.endpoint,
                self.resources,
                self.all_custom_resources,
                kubeconfig
            ])
            .to_string(),
        )
    }
}

/// Returns the connection fields of the current context's cluster.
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
