//! The shared console, as the chart installs it.

use fleet_api::names::{RESERVED_NAMESPACE, SYSTEM_NAMESPACE};
use serde_json::{Value, json};

const NAME: &str = "tombolo-console";
const PORT: u16 = 8_480;
const RBAC: &str = "rbac.authorization.k8s.io";

/// The options of the console's Deployment.
#[derive(Debug, Default)]
pub struct Console {
    pub url: String,
    pub issuer_url: String,
    pub client_id: String,
    /// The name of a Secret with the key `client-secret`.
    pub client_secret: Option<String>,
    /// The name of a ConfigMap with the key `ca.crt`, for the issuer's certificate.
    pub issuer_ca: Option<String>,
    /// The name of a TLS Secret. Without one, a proxy must terminate TLS.
    pub tls_secret: Option<String>,
}

fn object(api_version: &str, kind: &str, namespace: Option<&str>, fields: Value) -> Value {
    let mut object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": NAME, "namespace": namespace}});
    if namespace.is_none() {
        object["metadata"] = json!({"name": NAME});
    }
    machinery::patch::merge_patch(&mut object, &fields);
    object
}

/// It fills the caches that users share, reads the versions of Rollouts for their diffs, and does all else as the user.
fn rbac() -> Vec<Value> {
    let rule = |group: &str, resources: &[&str], verbs: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
    let read = |group, resources| rule(group, resources, &["list", "watch"]);
    let applications = [
        "subscriptions",
        "bases",
        "descriptions",
        "manifests",
        "helmcharts",
        "globalizations",
        "localizations",
    ];
    let rules = [
        rule("", &["users", "groups"], &["impersonate"]),
        rule(
            "authentication.k8s.io",
            &["userextras/clusternet-token"],
            &["impersonate"],
        ),
        read(fleet_api::apps::GROUP, &applications),
        read(
            fleet_api::rollouts::GROUP,
            &["rollouts", "overrides", "sources", "teams"],
        ),
        read(
            "clusters.clusternet.io",
            &["managedclusters", "clusterregistrationrequests"],
        ),
        read("cluster.clusterpedia.io", &["pediaclusters"]),
        read("", &["namespaces"]),
        rule(fleet_api::proxies::GROUP, &["sockets"], &["list"]),
        rule(fleet_api::proxies::GROUP, &[fleet_api::teams::VIEW], &["get"]),
    ];
    let roles = [
        ("ClusterRole", None, json!(rules)),
        (
            "Role",
            Some(RESERVED_NAMESPACE),
            json!([
                rule("", &["secrets"], &["list"]),
                rule(fleet_api::payloads::GROUP, &["payloads"], &["get"])
            ]),
        ),
    ];
    let with_binding = |(kind, namespace, rules): (&str, Option<&str>, Value)| {
        let binding = json!({
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": NAME},
            "subjects": [{"kind": "ServiceAccount", "name": NAME, "namespace": SYSTEM_NAMESPACE}],
        });
        let api_version = format!("{RBAC}/v1");
        [
            object(&api_version, kind, namespace, json!({"rules": rules})),
            object(&api_version, &format!("{kind}Binding"), namespace, binding),
        ]
    };
    roles.into_iter().flat_map(with_binding).collect()
}

impl Console {
    pub(crate) fn objects(&self, image: &str) -> Vec<Value> {
        let mut args = vec![
            "console".to_owned(),
            format!("--listen=0.0.0.0:{PORT}"),
            format!("--url={}", self.url),
            format!("--oidc-issuer-url={}", self.issuer_url),
            format!("--oidc-client-id={}", self.client_id),
        ];
        let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
        let mut mount = |name: &str, mut volume: Value, files: &[(&str, &str)]| {
            args.extend(
                files
                    .iter()
                    .map(|(flag, key)| format!("--{flag}=/etc/tombolo/{name}/{key}")),
            );
            mounts.push(json!({"name": name, "mountPath": format!("/etc/tombolo/{name}"), "readOnly": true}));
            volume["name"] = json!(name);
            volumes.push(volume);
        };
        if let Some(name) = &self.client_secret {
            mount(
                "oidc",
                json!({"secret": {"secretName": name}}),
                &[("oidc-client-secret-file", "client-secret")],
            );
        }
        if let Some(name) = &self.issuer_ca {
            mount(
                "issuer",
                json!({"configMap": {"name": name}}),
                &[("oidc-ca-file", "ca.crt")],
            );
        }
        let (scheme, port) = if let Some(name) = &self.tls_secret {
            let files = [("tls-cert-file", "tls.crt"), ("tls-private-key-file", "tls.key")];
            mount("tls", json!({"secret": {"secretName": name}}), &files);
            ("HTTPS", 443)
        } else {
            args.push("--behind-tls-proxy".to_owned());
            ("HTTP", 80)
        };
        let probe = |path: &str| json!({"httpGet": {"path": path, "port": PORT, "scheme": scheme}, "timeoutSeconds": 5});
        let container = json!({
            "name": "tombolo", "image": image, "args": args, "volumeMounts": mounts,
            "livenessProbe": probe("/livez"), "readinessProbe": probe("/readyz"),
            "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
            "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}},
        });
        let pod = json!({
            "serviceAccountName": NAME, "containers": [container], "volumes": volumes,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        });
        let (labels, namespace) = (json!({"app": NAME}), Some(SYSTEM_NAMESPACE));
        // Sessions are in its memory, so there is never a second replica.
        let deployment = json!({"spec": {
            "replicas": 1, "strategy": {"type": "Recreate"}, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }});
        let service = json!({"spec": {"selector": labels, "ports": [{"name": "web", "port": port, "targetPort": PORT}]}});
        let mut objects = vec![object("v1", "ServiceAccount", namespace, json!({}))];
        objects.extend(rbac());
        objects.push(object("apps/v1", "Deployment", namespace, deployment));
        objects.push(object("v1", "Service", namespace, service));
        objects
    }
}
