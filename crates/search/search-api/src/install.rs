//! The manifests of search on its host cluster.

use serde_json::{Value, json};

use crate::{CLUSTER_GROUP, MANAGED_CLUSTERS, NAMESPACE, TEAMS, crds, rbac};

/// The name of the ServiceAccount, the Service and the Deployment.
pub const NAME: &str = "tombolo-search";
/// The APIService of the search API.
pub const API_SERVICE: &str = "v1beta1.clusterpedia.io";
/// The port that the search API is served on in its pod.
pub const PORT: u16 = 8_443;

const RBAC: &str = "rbac.authorization.k8s.io";

/// How search is installed.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The image with this program. With it, a Deployment and its volume are among the manifests.
    pub image: Option<String>,
    /// Search runs outside the cluster, at this DNS name and port.
    pub external: Option<(String, u16)>,
    /// Further arguments of the Deployment's `tombolo search`.
    pub args: Vec<String>,
    /// A Secret whose key `storage.yaml` is the storage configuration.
    pub storage_secret: Option<String>,
    /// The size of SQLite's volume. By default it is 10Gi, and there is none with a storage configuration.
    pub volume_size: Option<String>,
    pub storage_class: Option<String>,
    /// Omit `fsGroup`: OpenShift assigns it and rejects a fixed one.
    pub openshift: bool,
}

/// Returns all manifests for a real host cluster, in creation order.
pub fn manifests(options: &Options) -> Vec<Value> {
    let mut objects = crds();
    objects.extend(roles());
    objects.push(binding(
        "extension-apiserver-authentication-reader",
        Some("kube-system"),
    ));
    let (spec, port) = match &options.external {
        Some((name, port)) => (
            json!({"type": "ExternalName", "externalName": name, "ports": [{"port": port}]}),
            *port,
        ),
        None => (
            json!({"selector": {"app": NAME}, "ports": [{"port": 443, "targetPort": PORT}]}),
            443,
        ),
    };
    objects.push(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata(), "spec": spec}));
    objects.push(json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": API_SERVICE},
        "spec": {
            "group": "clusterpedia.io", "version": "v1beta1", "groupPriorityMinimum": 1_000, "versionPriority": 100,
            "service": {"name": NAME, "namespace": NAMESPACE, "port": port},
        },
    }));
    objects.extend(
        options
            .image
            .as_deref()
            .map(|image| workload(image, options))
            .into_iter()
            .flatten(),
    );
    objects
}

/// The namespace, the ServiceAccount and its RBAC objects.
pub fn roles() -> Vec<Value> {
    let rule = |group: &str, resources: &[&str], verbs: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
    let named = |group: &str, resource: &str, name: &str, verbs: &[&str]| json!({"apiGroups": [group], "resources": [resource], "resourceNames": [name], "verbs": verbs});
    let mut rules = rbac::import_rules();
    rules.extend([
        rule(CLUSTER_GROUP, &["pediaclusters/status"], &["patch"]),
        rule("authentication.k8s.io", &["tokenreviews"], &["create"]),
        rule("authorization.k8s.io", &["subjectaccessreviews"], &["create"]),
        named(
            "apiregistration.k8s.io",
            "apiservices",
            API_SERVICE,
            &["get", "patch"],
        ),
        rule(&TEAMS.group, &["teams"], &["list"]),
        // Members of the fleet are reached through the hub's proxy, with the token that their agents publish.
        rule(&MANAGED_CLUSTERS.group, &["managedclusters"], &["get", "list"]),
        // These tell which application has delivered an object.
        rule(
            "apps.clusternet.io",
            &["subscriptions", "descriptions", "helmreleases"],
            &["list", "watch"],
        ),
        rule("", &["namespaces"], &["get"]),
        named("", "secrets", "child-cluster-deployer", &["get"]),
        named("", "users", "clusternet", &["impersonate"]),
        rule(
            "authentication.k8s.io",
            &["userextras/clusternet-token"],
            &["impersonate"],
        ),
    ]);
    let namespace_rules = [
        rule("", &["secrets"], &["get", "list", "watch", "create"]),
        // Reports TLS flags that are not in effect.
        rule("", &["events"], &["create", "patch"]),
        rule(
            "coordination.k8s.io",
            &["leases"],
            &["get", "list", "watch", "create", "update", "patch"],
        ),
    ];
    vec![
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}),
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata()}),
        cluster_role(NAME, &rules),
        binding(NAME, None),
        json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": metadata(), "rules": namespace_rules}),
        binding(NAME, Some(NAMESPACE)),
    ]
}

/// Lets import policies read any resource: for the embedded control plane, where search is in the same process as the
/// data.
pub fn read_any_source() -> Vec<Value> {
    const SOURCES: &str = "tombolo-search-sources";
    let rules = [json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"]})];
    vec![cluster_role(SOURCES, &rules), binding(SOURCES, None)]
}

fn metadata() -> Value {
    json!({"name": NAME, "namespace": NAMESPACE})
}

fn cluster_role(name: &str, rules: &[Value]) -> Value {
    json!({"apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules})
}

/// Binds the ServiceAccount to a Role of a namespace, or to a ClusterRole.
fn binding(role: &str, namespace: Option<&str>) -> Value {
    let (kind, metadata) = match namespace {
        Some(namespace) => ("Role", json!({"name": NAME, "namespace": namespace})),
        None => ("ClusterRole", json!({"name": role})),
    };
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": format!("{kind}Binding"), "metadata": metadata,
        "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": NAME, "namespace": NAMESPACE}],
    })
}

/// Returns the Deployment, and the PVC if it needs one.
fn workload(image: &str, options: &Options) -> Vec<Value> {
    let size = options
        .volume_size
        .as_deref()
        .or(options.storage_secret.is_none().then_some("10Gi"));
    let mut args = Vec::from(
        [
            "search",
            "--secure-port",
            &PORT.to_string(),
            "--data-dir",
            "/data",
        ]
        .map(str::to_owned),
    );
    let mut mounts = vec![json!({"name": "tmp", "mountPath": "/tmp"})];
    let mut volumes = vec![json!({"name": "tmp", "emptyDir": {}})];
    if size.is_some() {
        mounts.insert(0, json!({"name": "data", "mountPath": "/data"}));
        volumes.insert(
            0,
            json!({"name": "data", "persistentVolumeClaim": {"claimName": NAME}}),
        );
    }
    if let Some(secret) = &options.storage_secret {
        args.push("--storage-config=/etc/tombolo/storage.yaml".to_owned());
        mounts.push(json!({"name": "storage", "mountPath": "/etc/tombolo", "readOnly": true}));
        volumes.push(json!({"name": "storage", "secret": {"secretName": secret}}));
    }
    args.extend_from_slice(&options.args);
    let probe =
        |path: &str| json!({"httpGet": {"path": path, "port": PORT, "scheme": "HTTPS"}, "timeoutSeconds": 5});
    let mut claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata(),
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}},
    });
    if let Some(class) = &options.storage_class {
        claim["spec"]["storageClassName"] = json!(class);
    }
    let container = json!({
        "name": "tombolo", "image": image, "args": args,
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
        "volumeMounts": mounts,
        "livenessProbe": probe("/livez"), "readinessProbe": probe("/readyz"),
    });
    let mut pod = json!({
        "serviceAccountName": NAME, "containers": [container],
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": volumes,
    });
    if !options.openshift {
        pod["securityContext"]["fsGroup"] = json!(65_532);
    }
    // Set the `rollingUpdate` parameters explicitly instead of leaving them to defaulting. A later apply that switches
    // the strategy to `Recreate` then removes them.
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let strategy = size.map_or(rolling, |_| json!({"type": "Recreate"}));
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata(),
        "spec": {
            "replicas": 1, "strategy": strategy, "selector": {"matchLabels": {"app": NAME}},
            "template": {"metadata": {"labels": {"app": NAME}}, "spec": pod},
        },
    });
    size.map(|_| claim).into_iter().chain([deployment]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deployment_has_the_given_arguments_and_storage() {
        let objects = manifests(&Options {
            image: Some("tombolo".into()),
            args: vec!["--authorize-objects".into()],
            storage_secret: Some("db".into()),
            openshift: true,
            ..Options::default()
        });
        let deployment = objects.iter().find(|it| it["kind"] == "Deployment").unwrap();
        let pod = &deployment["spec"]["template"]["spec"];
        let args = pod["containers"][0]["args"].as_array().unwrap();
        assert_eq!(
            args[5..],
            [
                "--storage-config=/etc/tombolo/storage.yaml",
                "--authorize-objects"
            ]
        );
        assert_eq!(pod["volumes"][1]["secret"]["secretName"], "db");
        assert!(!json!(objects).to_string().contains("VolumeClaim"));
        assert!(!pod.to_string().contains("65532"), "{pod}");
    }

    #[test]
    fn no_rule_for_a_real_cluster_has_a_wildcard() {
        let objects = manifests(&Options {
            image: Some("tombolo".into()),
            ..Options::default()
        });
        let rules: Vec<String> = objects
            .iter()
            .filter_map(|object| object.get("rules"))
            .map(Value::to_string)
            .collect();
        assert_eq!(rules.len(), 2);
        assert!(rules.iter().all(|rules| !rules.contains("\"*\"")), "{rules:?}");
    }
}
