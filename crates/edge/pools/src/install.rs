//! The manifests of the edge product for a cluster.

mod raven;

use std::collections::BTreeSet;

use edge_api::device::{DOCK_ACCOUNT, DOCK_RULES};
use edge_api::keys::CONFIG_MAP_NAME_LABEL;
use edge_api::{APPS_GROUP, NAMESPACE, Rule, SERVICE_ACCOUNT, WEBHOOK_SERVICE};
use pools_plan::node_pool::leader_config::MULTIPLEXER_ROLE;
use serde_json::{Value, json};

use crate::Config;

/// The name of the MutatingWebhookConfiguration. Yurt-Manager uses the same name, so installing replaces its webhooks.
pub const MUTATING_CONFIGURATION: &str = "yurt-manager-mutating-webhook-configuration";
pub const VALIDATING_CONFIGURATION: &str = "yurt-manager-validating-webhook-configuration";
/// The CRDs whose `spec.conversion` is kept current.
pub(crate) const CONVERTED_CRDS: &[&str] = &[
    "gateways.raven.openyurt.io",
    "nodepools.apps.openyurt.io",
    "yurtappsets.apps.openyurt.io",
];
/// The Secret with the CA of the webhooks.
pub const CA_SECRET: &str = "tombolo-pools-ca";
/// The default port of `/metrics`.
pub const METRICS_PORT: u16 = 10_271;
/// The default port of `/healthz` and `/readyz`.
pub const HEALTH_PORT: u16 = 10_272;
/// The default port of the webhooks.
pub const WEBHOOK_PORT: u16 = 10_273;
/// The leader election Lease. It has the same name as in OpenYurt's chart, so Tombolo's controllers do not run while
/// Yurt-Manager holds it.
const LEADER_ELECTION_LEASE: &str = "cloud-yurt-manager";
/// `--controllers` in OpenYurt's chart, which leaves the node lifecycle to kube-controller-manager.
pub const DEFAULT_CONTROLLERS: [&str; 2] = ["-nodelifecycle", "*"];

const RBAC: &str = "rbac.authorization.k8s.io";

/// The RBAC rules that the process needs besides those of its controllers and webhooks.
const PROCESS_RULES: &[Rule] = &[
    Rule::new("", &["events"], &["create", "patch"]),
    Rule::new(
        "admissionregistration.k8s.io",
        &["mutatingwebhookconfigurations", "validatingwebhookconfigurations"],
        &["get", "create", "patch"],
    )
    .named(&[MUTATING_CONFIGURATION, VALIDATING_CONFIGURATION]),
    Rule::new(
        "apiextensions.k8s.io",
        &["customresourcedefinitions"],
        &["get", "patch"],
    )
    .named(CONVERTED_CRDS),
    Rule::new("", &["secrets"], &["create"]).in_working_namespace(),
    Rule::new("", &["secrets"], &["get"])
        .named(&[CA_SECRET])
        .in_working_namespace(),
    Rule::new("coordination.k8s.io", &["leases"], &["get", "create", "update"]).in_working_namespace(),
];

/// The RBAC rules that edge proxies need under their node's identity, beyond a kubelet's.
const NODE_RULES: &[Rule] = &[
    Rule::new(
        APPS_GROUP,
        &["nodepools", "nodebuckets"],
        &["get", "list", "watch"],
    ),
    Rule::new("discovery.k8s.io", &["endpointslices"], &["list", "watch"]),
    Rule::new("", &["endpoints"], &["list", "watch"]),
    Rule::new("", &["configmaps"], &["get", "list", "watch"]).in_working_namespace(),
];

/// Returns the manifests for a cluster, in creation order. The workloads are included only if `image` is set.
pub fn manifests(image: Option<&str>) -> Vec<Value> {
    let config = Config::default();
    let mut objects = edge_api::crds();
    // Clear the URL that an out-of-cluster manager may have set, because it conflicts with the Service.
    for crd in &mut objects {
        if let Some(client_config) = crd.pointer_mut("/spec/conversion/webhook/clientConfig") {
            client_config["url"] = Value::Null;
        }
    }
    objects.extend(controller_roles(&config));
    objects.extend(proxy_objects());
    objects.push(json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": WEBHOOK_SERVICE, "namespace": NAMESPACE},
        "spec": {
            "selector": {"app": SERVICE_ACCOUNT},
            "ports": [
                {"name": "https", "port": 443, "targetPort": WEBHOOK_PORT},
                {"name": "metrics", "port": METRICS_PORT, "targetPort": METRICS_PORT},
            ],
        },
    }));
    // The webhook configurations start empty, so they block no requests before the server runs. They are included in
    // the manifests so that uninstalling deletes them.
    for (kind, name) in [
        ("Mutating", MUTATING_CONFIGURATION),
        ("Validating", VALIDATING_CONFIGURATION),
    ] {
        objects.push(json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{kind}WebhookConfiguration"),
            "metadata": {"name": name},
        }));
    }
    objects.extend(image.map(deployment));
    objects.extend(raven::manifests(image));
    objects
}

/// The ServiceAccount, with the rules of the controllers and webhooks that `config` enables.
pub fn controller_roles(config: &Config) -> Vec<Value> {
    let namespace = config.working_namespace.as_str();
    let controllers = config.enabled_controllers().flat_map(|it| it.rules);
    let rules = controllers
        .chain(config.enabled_webhooks().flat_map(|it| it.rules))
        .chain(PROCESS_RULES);
    let subject = json!({"kind": "ServiceAccount", "name": SERVICE_ACCOUNT, "namespace": namespace});
    let mut objects = vec![json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": SERVICE_ACCOUNT, "namespace": namespace},
    })];
    objects.extend(roles_and_bindings(
        SERVICE_ACCOUNT,
        namespace,
        &rules.collect(),
        &subject,
    ));
    // A PlatformAdmin binds this role in its namespace.
    objects.push(json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": DOCK_ACCOUNT},
        "rules": DOCK_RULES.iter().map(Rule::to_value).collect::<Value>(),
    }));
    objects
}

/// Returns the edge proxies' RBAC objects and their shared ConfigMap.
pub fn proxy_objects() -> Vec<Value> {
    let group = |name: &str| json!({"apiGroup": RBAC, "kind": "Group", "name": name});
    let mut objects = roles_and_bindings(
        "tombolo-edge",
        NAMESPACE,
        &NODE_RULES.iter().collect(),
        &group("system:nodes"),
    );
    objects.push(binding(
        MULTIPLEXER_ROLE,
        "tombolo-edge-leaders",
        None,
        &group("openyurt:multiplexer"),
    ));
    // Omit `data`, so that an administrator's entries are preserved.
    objects.push(json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "yurt-hub-cfg", "namespace": NAMESPACE, "labels": {CONFIG_MAP_NAME_LABEL: "yurt-hub-cfg"}},
    }));
    objects
}

/// Returns a ClusterRole and a Role, both named `name`, and their bindings.
fn roles_and_bindings(name: &str, namespace: &str, rules: &BTreeSet<&Rule>, subject: &Value) -> Vec<Value> {
    let objects = [None, Some(namespace)].map(|namespace| {
        let rules = rules.iter().filter(|rule| rule.is_namespaced() == namespace.is_some());
        let role = json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": role_kind(namespace), "metadata": metadata(name, namespace),
            "rules": rules.map(|rule| rule.to_value()).collect::<Value>(),
        });
        [role, binding(name, name, namespace, subject)]
    });
    objects.concat()
}

fn binding(role: &str, name: &str, namespace: Option<&str>, subject: &Value) -> Value {
    let kind = role_kind(namespace);
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": format!("{kind}Binding"), "metadata": metadata(name, namespace),
        "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role}, "subjects": [subject],
    })
}

fn role_kind(namespace: Option<&str>) -> &'static str {
    namespace.map_or("ClusterRole", |_| "Role")
}

fn metadata(name: &str, namespace: Option<&str>) -> Value {
    namespace.map_or_else(
        || json!({"name": name}),
        |namespace| json!({"name": name, "namespace": namespace}),
    )
}

fn deployment(image: &str) -> Value {
    let probe = |path: &str| json!({"httpGet": {"path": path, "port": HEALTH_PORT}});
    let args = [
        "pools".to_owned(),
        format!("--controllers={}", DEFAULT_CONTROLLERS.join(",")),
        format!("--leader-elect-resource-name={LEADER_ELECTION_LEASE}"),
        format!("--image={image}"),
    ];
    let container = json!({
        "name": "tombolo", "image": image, "args": args,
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
        "livenessProbe": probe("/healthz"), "readinessProbe": probe("/readyz"),
    });
    let pod = json!({
        "serviceAccountName": SERVICE_ACCOUNT, "containers": [container], "priorityClassName": "system-cluster-critical",
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"}],
    });
    let labels = json!({"app": SERVICE_ACCOUNT});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata(SERVICE_ACCOUNT, Some(NAMESPACE)),
        "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    })
}

#[cfg(test)]
mod tests {
    use machinery::meta;

    use super::*;

    #[test]
    fn no_rule_has_a_wildcard() {
        let objects = manifests(Some("tombolo"));
        let rules: Vec<String> = objects
            .iter()
            .filter_map(|object| object.get("rules"))
            .map(Value::to_string)
            .collect();
        assert_eq!(rules.len(), 10);
        assert!(rules.iter().all(|rules| !rules.contains("\"*\"")), "{rules:?}");
    }

    #[test]
    fn every_crd_with_a_conversion_webhook_gets_the_ca() {
        for crd in edge_api::crds()
            .iter()
            .filter(|crd| crd["spec"]["conversion"].is_object())
        {
            assert!(CONVERTED_CRDS.contains(&meta::name(crd)), "{}", meta::name(crd));
        }
    }
}
