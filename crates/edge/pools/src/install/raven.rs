//! The manifests of the Raven agents: their DaemonSet, settings and RBAC objects.

use edge_api::raven::{
    AGENT_CONFIG_MAP, DAEMON_SET, GROUP, HEALTH_PORT, HOSTS_CONFIG_MAP, INTERNAL_SERVICE, NODE_NAME_EXTRA,
    PROXY_USER, REPORT_NAMESPACE, REPORT_SUFFIX, SECRET, SECRET_PSK_KEY, SERVICE_ACCOUNT,
    SWITCHES_CONFIG_MAP,
};
use edge_api::{NAMESPACE, Rule};
use serde_json::{Value, json};

use super::{RBAC, binding, metadata, roles_and_bindings};

const NAME: &str = "tombolo-raven";
const STATE_DIR: &str = "/var/lib/raven";

/// The RBAC rules of every agent.
const AGENT_RULES: &[Rule] = &[
    Rule::new(GROUP, &["gateways"], &["get", "list", "watch"]),
    Rule::new(GROUP, &["gateways/status"], &["patch"]),
    Rule::new(
        "certificates.k8s.io",
        &["certificatesigningrequests"],
        &["create", "get"],
    ),
    Rule::new("", &["configmaps"], &["list", "watch"])
        .named(&["kube-root-ca.crt"])
        .in_working_namespace(),
];

/// The RBAC rules for a proxy server's client certificate, which no other agent gets.
const PROXY_RULES: &[Rule] = &[
    Rule::new(
        "",
        &["nodes/proxy", "nodes/log", "nodes/metrics", "nodes/stats"],
        &["get", "create"],
    ),
    Rule::new("", &["nodes"], &["list", "watch"]),
    Rule::new("", &["pods"], &["get"]),
    Rule::new("authentication.k8s.io", &["tokenreviews"], &["create"]),
    Rule::new("authorization.k8s.io", &["subjectaccessreviews"], &["create"]),
    Rule::new("", &["configmaps"], &["list", "watch"])
        .named(&["extension-apiserver-authentication"])
        .in_working_namespace(),
    Rule::new("", &["services"], &["list", "watch"])
        .named(&[INTERNAL_SERVICE])
        .in_working_namespace(),
];

/// The agents' environment variables, by their keys in the ConfigMap `raven-agent-config`.
const ENV_BY_CONFIG_KEY: &[(&str, &str)] = &[
    ("vpn-driver", "VPN_DRIVER"),
    ("tunnel-bind-addr", "VPN_BIND_ADDRESS"),
    ("tunnel-mtu", "TUNNEL_MTU"),
    ("nat-traversal", "NAT_TRAVERSAL"),
    ("stun-servers", "STUN_SERVERS"),
    ("forward-node-ip", "FORWARD_NODE_IP"),
    ("metric-bind-addr", "METRIC_BIND_ADDR"),
    ("proxy-external-addr", "PROXY_EXTERNAL_ADDR"),
    ("proxy-internal-secure-addr", "PROXY_INTERNAL_SECURE_ADDR"),
    ("proxy-internal-insecure-addr", "PROXY_INTERNAL_INSECURE_ADDR"),
    ("proxy-metric-bind-addr", "PROXY_METRIC_BIND_ADDR"),
    ("proxy-allow-anonymous-http", "PROXY_ALLOW_ANONYMOUS_HTTP"),
    ("server-cert-dns-names", "SERVER_CERT_DNS_NAMES"),
    ("server-cert-ips", "SERVER_CERT_IPS"),
];

/// Returns the manifests, including the DaemonSet if `image` is set. The layer 3 tunnel and the layer 7 proxy are off
/// until they are enabled in `raven-cfg`.
pub(super) fn manifests(image: Option<&str>) -> Vec<Value> {
    let core_object = |kind: &str, name: &str, namespace| {
        let metadata = metadata(name, namespace);
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})
    };
    let mut objects = vec![
        core_object("Namespace", REPORT_NAMESPACE, None),
        core_object("ServiceAccount", SERVICE_ACCOUNT, Some(NAMESPACE)),
    ];
    // Omit `data`, so that an administrator's entries are preserved.
    let config_maps = [SWITCHES_CONFIG_MAP, AGENT_CONFIG_MAP, HOSTS_CONFIG_MAP];
    objects.extend(config_maps.map(|name| core_object("ConfigMap", name, Some(NAMESPACE))));

    let agent = json!({"kind": "ServiceAccount", "name": SERVICE_ACCOUNT, "namespace": NAMESPACE});
    objects.extend(roles_and_bindings(
        NAME,
        NAMESPACE,
        &AGENT_RULES.iter().collect(),
        &agent,
    ));
    objects.push(json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": metadata(NAME, Some(REPORT_NAMESPACE)),
        "rules": [Rule::new("coordination.k8s.io", &["leases"], &["create", "patch"]).to_value()],
    }));
    objects.push(binding(NAME, NAME, Some(REPORT_NAMESPACE), &agent));
    let proxy = json!({"apiGroup": RBAC, "kind": "User", "name": PROXY_USER});
    objects.extend(roles_and_bindings(
        "tombolo-raven-proxy",
        NAMESPACE,
        &PROXY_RULES.iter().collect(),
        &proxy,
    ));
    objects.extend(admission_policy());
    objects.extend(image.map(daemon_set));
    objects
}

/// Returns the admission policy that limits an agent to its own node's reports, because RBAC cannot restrict fields.
fn admission_policy() -> [Value; 2] {
    let api_version = "admissionregistration.k8s.io/v1";
    let rule = |group: &str, version: &str, resource: &str| json!({"apiGroups": [group], "apiVersions": [version], "resources": [resource], "operations": ["CREATE", "UPDATE"]});
    let is_unchanged = |field: &str| {
        format!("object.?status.?{field}.orValue([]) == oldObject.?status.?{field}.orValue([])")
    };
    let other_fields_unchanged = ["nodes", "activeEndpoints", "conditions"]
        .map(is_unchanged)
        .join(" && ");
    let (new, old) = (
        "object.?status.?agents.orValue({})",
        "oldObject.?status.?agents.orValue({})",
    );
    // A token that is bound to no Pod, which only an administrator can issue, may act for any node.
    let is_own_node = "variables.nodes.all(node, node == k)";
    let own_lease = format!(
        "variables.nodes.all(node, node == object.metadata.name || node + '{REPORT_SUFFIX}' == object.metadata.name)"
    );
    let other_agents_unchanged = format!(
        "{new}.all(k, {is_own_node} || (k in {old} && {old}[k] == {new}[k])) && {old}.all(k, {is_own_node} || k in {new})"
    );
    let spec = json!({
        "failurePolicy": "Fail",
        "matchConstraints": {"resourceRules": [
            rule(GROUP, "v1beta1", "gateways/status"), rule("coordination.k8s.io", "v1", "leases"),
        ]},
        "matchConditions": [{
            "name": "by-an-agent",
            "expression": format!("request.userInfo.username == 'system:serviceaccount:{NAMESPACE}:{SERVICE_ACCOUNT}'"),
        }],
        "variables": [{"name": "nodes", "expression": format!("request.userInfo.?extra[?'{NODE_NAME_EXTRA}'].orValue([])")}],
        "validations": [{
            "expression": format!("request.resource.resource == 'leases' ? {own_lease} : ({other_fields_unchanged} && {other_agents_unchanged})"),
            "message": "a Raven agent may write only the Lease and the entry in status.agents of its own node",
            "reason": "Forbidden",
        }],
    });
    [
        json!({"apiVersion": api_version, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": NAME}, "spec": spec}),
        json!({
            "apiVersion": api_version, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": NAME},
            "spec": {"policyName": NAME, "validationActions": ["Deny"]},
        }),
    ]
}

fn daemon_set(image: &str) -> Value {
    let variable = |name: &str, source: Value| json!({"name": name, "valueFrom": source});
    let mut env = vec![
        variable("NODE_NAME", json!({"fieldRef": {"fieldPath": "spec.nodeName"}})),
        variable("NODE_IP", json!({"fieldRef": {"fieldPath": "status.hostIP"}})),
        variable(
            "VPN_CONNECTION_PSK",
            json!({"secretKeyRef": {"name": SECRET, "key": SECRET_PSK_KEY, "optional": true}}),
        ),
    ];
    env.extend(ENV_BY_CONFIG_KEY.iter().map(|(key, name)| {
        variable(
            name,
            json!({"configMapKeyRef": {"name": AGENT_CONFIG_MAP, "key": key, "optional": true}}),
        )
    }));
    let container = json!({
        "name": "raven-agent", "image": image, "args": ["raven"], "env": env,
        // Container runtimes let only privileged containers open /dev/net/tun.
        "securityContext": {"privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true},
        "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}},
        "livenessProbe": {"httpGet": {"path": "/healthz", "port": HEALTH_PORT}, "timeoutSeconds": 5, "failureThreshold": 6},
        "volumeMounts": [{"name": "state", "mountPath": STATE_DIR}],
    });
    let pod = json!({
        "serviceAccountName": SERVICE_ACCOUNT, "hostNetwork": true, "containers": [container],
        "priorityClassName": "system-node-critical", "tolerations": [{"operator": "Exists"}],
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "volumes": [{"name": "state", "hostPath": {"path": STATE_DIR, "type": "DirectoryOrCreate"}}],
    });
    let labels = json!({"app": DAEMON_SET});
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata(DAEMON_SET, Some(NAMESPACE)),
        "spec": {
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod},
            // Nodes that are offline count as unavailable, and must not hold up the others.
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%"}},
        },
    })
}
