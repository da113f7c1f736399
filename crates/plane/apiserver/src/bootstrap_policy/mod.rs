//! A control plane's default objects: roles, bindings, namespaces, priority classes and the authentication ConfigMap
//! for aggregated servers. Missing ones are created; a restart writes nothing.

mod roles;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt as _;
use kube_http::authn::FrontProxyHeaders;
use kube_http::pki::{FRONT_PROXY, Pki, ServingCertificate};
use machinery::ApiError;
use serde_json::{Value, json};

use crate::controllers::Loopback;

const EXTENSION_AUTHENTICATION: &str = "extension-apiserver-authentication";

/// The settings that determine a control plane's default objects.
#[derive(Debug, Clone, Default)]
pub struct Bootstrap {
    /// The CA that clients inside the cluster should trust (`kube-root-ca.crt`), PEM.
    pub ca_pem: Option<String>,
    /// The CAs of client certificates, PEM.
    pub client_cas_pem: Option<String>,
    /// The CAs of front proxies, PEM.
    pub front_proxy_cas_pem: Option<String>,
    pub front_proxy_names: Vec<String>,
    /// The client certificate for APIService backends. Without it, APIServices are stored but not proxied.
    pub front_proxy: Option<Arc<ServingCertificate>>,
    /// Where the server listens. Without it there is no `kubernetes` Service, ServiceCIDR or IPAddress.
    pub address: Option<SocketAddr>,
    /// Whether kube-controller-manager and kube-scheduler get their roles.
    pub components: Components,
    /// How long an Event stays after it last occurred. Default one hour.
    pub event_ttl: Option<std::time::Duration>,
}

/// Whether Kubernetes' own controller manager and scheduler may connect. Their roles are two thirds of all default
/// objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Components {
    /// They may connect, so their roles are created.
    Expected,
    /// The cluster is simulated, so their roles are omitted.
    #[default]
    Absent,
}

/// A default object with its collection's path.
#[derive(Debug, Clone, PartialEq)]
pub struct DefaultObject {
    /// The collection path, such as `/api/v1/namespaces`.
    pub collection: String,
    pub object: Value,
}

impl Bootstrap {
    /// Derives the settings from a control plane's PKI and address.
    pub fn from_pki(pki: &Pki, address: SocketAddr) -> Self {
        Self {
            ca_pem: Some(pki.trusted_pem.clone()),
            client_cas_pem: Some(pki.trusted_pem.clone()),
            front_proxy_cas_pem: Some(pki.front_proxy_ca.certificate_pem().to_owned()),
            front_proxy_names: vec![FRONT_PROXY.to_owned()],
            front_proxy: None,
            address: Some(address),
            components: Components::Expected,
            event_ttl: None,
        }
    }
}

impl DefaultObject {
    fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }
}

/// Returns all default objects in stages. Each stage depends only on earlier ones.
pub fn objects(config: &Bootstrap) -> Vec<Vec<DefaultObject>> {
    let namespaces = ["default", "kube-system", "kube-public", "kube-node-lease"].map(|name| DefaultObject {
        collection: "/api/v1/namespaces".to_owned(),
        object: json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
    });
    let mut second_stage: Vec<_> = roles::all(config.components).collect();
    second_stage.extend(priority_classes());
    second_stage.push(extension_authentication(config));
    vec![namespaces.into(), second_stage]
}

fn priority_classes() -> Vec<DefaultObject> {
    [
        (
            "system-cluster-critical",
            2_000_000_000_i64,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
        (
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
    ]
    .map(|(name, value, description)| DefaultObject {
        collection: "/apis/scheduling.k8s.io/v1/priorityclasses".to_owned(),
        object: json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "description": description,
        }),
    })
    .into()
}

/// The ConfigMap that aggregated API servers use to authenticate the front proxy.
fn extension_authentication(config: &Bootstrap) -> DefaultObject {
    let headers = FrontProxyHeaders::default();
    let mut data = serde_json::Map::new();
    if let Some(pem) = &config.client_cas_pem {
        data.insert("client-ca-file".into(), json!(pem));
    }
    if let Some(pem) = &config.front_proxy_cas_pem {
        data.insert("requestheader-client-ca-file".into(), json!(pem));
        for (key, values) in [
            ("requestheader-allowed-names", &config.front_proxy_names),
            ("requestheader-extra-headers-prefix", &headers.extra_prefix),
            ("requestheader-group-headers", &headers.group),
            ("requestheader-uid-headers", &headers.uid),
            ("requestheader-username-headers", &headers.user),
        ] {
            data.insert(key.into(), json!(json!(values).to_string()));
        }
    }
    DefaultObject {
        collection: "/api/v1/namespaces/kube-system/configmaps".to_owned(),
        object: json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": EXTENSION_AUTHENTICATION, "namespace": "kube-system"}, "data": data,
        }),
    }
}

/// How to reconcile an existing default object.
#[derive(Debug, PartialEq)]
enum Repair {
    Nothing,
    Replace(Value),
    /// An immutable field differs.
    Recreate,
}

/// Plans how to bring a stored default object up to date. For example, it may lack RBAC rules that a user removed or
/// that a new release added, or it may lack a new CA.
fn plan_repair(desired: &Value, existing: &Value) -> Repair {
    match desired["kind"].as_str() {
        Some("ConfigMap")
            if desired["metadata"]["name"] == EXTENSION_AUTHENTICATION
                && existing["data"] != desired["data"] =>
        {
            let mut repaired = existing.clone();
            repaired["data"] = desired["data"].clone();
            Repair::Replace(repaired)
        }
        Some("ClusterRole" | "Role" | "ClusterRoleBinding" | "RoleBinding") => {
            roles::plan_repair(desired, existing)
        }
        _ => Repair::Nothing,
    }
}

/// Creates missing default objects and updates outdated ones. Writes run concurrently to share the store's fsyncs.
///
/// # Errors
/// The first error other than `AlreadyExists`.
pub async fn ensure(api: &Loopback, config: &Bootstrap) -> Result<(), ApiError> {
    for stage in objects(config) {
        let mut results = futures::stream::iter(stage)
            .map(|desired| ensure_object(api, desired))
            .buffer_unordered(32);
        while let Some(result) = results.next().await {
            result?;
        }
    }
    Ok(())
}

pub(crate) async fn ensure_object(api: &Loopback, desired: DefaultObject) -> Result<(), ApiError> {
    let path = format!("{}/{}", desired.collection, desired.name());
    match api.get(&path).await {
        Ok(existing) => match plan_repair(&desired.object, &existing) {
            Repair::Nothing => Ok(()),
            Repair::Replace(repaired) => api.replace(&path, &repaired).await.map(drop),
            Repair::Recreate => {
                // Remove the finalizers first. They would keep the outdated object from being deleted, and so block
                // startup.
                api.merge(&path, &json!({"metadata": {"finalizers": null}}))
                    .await?;
                api.delete(&path, &json!({})).await?;
                api.create(&desired.collection, &desired.object).await.map(drop)
            }
        },
        Err(error) if error.code == 404 => match api.create(&desired.collection, &desired.object).await {
            // Another writer won the race.
            Err(error) if error.code == 409 => Ok(()),
            // A resource that this source does not hold needs no defaults.
            Err(error) if error.code == 404 => {
                tracing::debug!(%path, %error, "skipping a default object whose resource is not served");
                Ok(())
            }
            created => created.map(drop),
        },
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::authz::{Attributes, Rule};

    #[test]
    fn every_default_has_its_own_path() {
        let config = Bootstrap {
            components: Components::Expected,
            ..Bootstrap::default()
        };
        let mut paths = BTreeSet::new();
        for default in objects(&config).into_iter().flatten() {
            assert!(!default.name().is_empty());
            assert!(
                paths.insert(format!("{}/{}", default.collection, default.name())),
                "{default:?}"
            );
        }
        assert!(paths.len() > 130);
    }

    #[test]
    fn every_binding_names_an_existing_role() {
        let all: Vec<DefaultObject> = objects(&Bootstrap::default()).into_iter().flatten().collect();
        for binding in all.iter().filter(|default| default.object["roleRef"].is_object()) {
            let role = &binding.object["roleRef"];
            let exists = all.iter().any(|default| {
                default.object["kind"] == role["kind"] && default.object["metadata"]["name"] == role["name"]
            });
            assert!(exists, "{}", binding.object);
        }
    }

    fn rules(name: &str) -> Vec<Rule> {
        let all: Vec<_> = roles::all(Components::Expected).collect();
        let role = all
            .iter()
            .find(|default| default.object["kind"] == "ClusterRole" && default.name() == name)
            .unwrap();
        Rule::from_role(&role.object)
    }

    #[test]
    fn default_roles_grant_only_what_is_needed() {
        let is_allowed =
            |role: &str, attributes: Attributes| rules(role).iter().any(|rule| rule.allows(&attributes));
        let action =
            |verb: &str, group: &str, resource: &str| Attributes::resource(verb, group, resource, "a", "b");
        assert!(is_allowed("cluster-admin", action("delete", "any", "thing")));
        assert!(is_allowed(
            "system:discovery",
            Attributes::path("get", "/apis/apps/v1")
        ));
        assert!(is_allowed(
            "system:discovery",
            Attributes::path("get", "/openapi/v3")
        ));
        assert!(!is_allowed(
            "system:discovery",
            Attributes::path("get", "/metrics")
        ));
        assert!(is_allowed(
            "system:basic-user",
            action("create", "authorization.k8s.io", "selfsubjectaccessreviews")
        ));
        assert!(is_allowed(
            "system:aggregate-to-view",
            action("list", "apps", "deployments")
        ));
        assert!(
            !is_allowed("system:aggregate-to-view", action("get", "", "secrets")),
            "viewers see no secrets"
        );
        assert!(is_allowed(
            "system:aggregate-to-edit",
            action("get", "", "secrets")
        ));
        assert!(is_allowed(
            "system:aggregate-to-edit",
            action("create", "", "serviceaccounts/token")
        ));
        assert!(!is_allowed(
            "system:aggregate-to-edit",
            action("create", "rbac.authorization.k8s.io", "roles")
        ));
        assert!(is_allowed(
            "system:aggregate-to-admin",
            action("create", "rbac.authorization.k8s.io", "rolebindings")
        ));
        assert!(is_allowed(
            "system:node-bootstrapper",
            action("create", "certificates.k8s.io", "certificatesigningrequests")
        ));
        for role in ["admin", "edit", "view"] {
            assert!(rules(role).is_empty(), "{role} is aggregated");
        }
    }

    #[test]
    fn simulated_cluster_has_no_controller_roles() {
        assert!(roles::all(Components::Absent).count() <= 40);
    }

    #[test]
    fn repair_restores_defaults_and_keeps_user_additions() {
        let rule = |verb: &str| json!({"verbs": [verb], "nonResourceURLs": ["/"]});
        let role = |verbs: &[&str]| json!({"kind": "Role", "rules": verbs.iter().copied().map(rule).collect::<Value>()});
        let binding = |role: &str, subjects: &[&str]| json!({"kind": "RoleBinding", "roleRef": role, "subjects": subjects});
        let map =
            |name: &str, data: u8| json!({"kind": "ConfigMap", "metadata": {"name": name}, "data": data});
        let auth_config = |data| map(EXTENSION_AUTHENTICATION, data);
        let no_autoupdate =
            json!({"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}});
        for (desired, existing, expected) in [
            (
                role(&["a", "b"]),
                role(&["mine", "a"]),
                Repair::Replace(role(&["mine", "a", "b"])),
            ),
            (role(&["a", "b"]), role(&["*"]), Repair::Nothing),
            (role(&["a"]), no_autoupdate, Repair::Nothing),
            (
                binding("r", &["a"]),
                binding("r", &["b"]),
                Repair::Replace(binding("r", &["b", "a"])),
            ),
            (binding("r", &["a"]), binding("other", &["a"]), Repair::Recreate),
            (auth_config(1), auth_config(0), Repair::Replace(auth_config(1))),
            (auth_config(1), auth_config(1), Repair::Nothing),
            (map("other", 1), map("other", 0), Repair::Nothing),
        ] {
            assert_eq!(plan_repair(&desired, &existing), expected, "{existing}");
        }
    }
}
