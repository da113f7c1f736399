//! The objects of the applications that are measured.

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::feed::Feed;
use fleet_api::secret;
use k8s_client::Client;
use machinery::{ApiResource, builtin, meta};
use serde_json::{Value, json};

use crate::agents::VERSION;

#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// 50 objects of 200 KB: Deployments with Services and ServiceAccounts, RBAC, Secrets and ConfigMaps.
    Realistic,
    /// A Namespace, and so many ConfigMaps of so many bytes.
    ConfigMaps(usize, usize),
}

/// Returns lines of settings, which compress about as well as real ones.
fn settings(seed: &str, bytes: usize) -> String {
    let line = |index: usize| {
        let digest = fleet_api::entry::Digest::from_bytes(format!("{seed}{index}").as_bytes());
        format!("setting_{index}: {}\n", &digest.hex()[..18])
    };
    let mut text = String::from_iter((0..=bytes / 28).map(line));
    text.truncate(bytes);
    text
}

fn deployment_spec(namespace: &str, index: usize) -> Value {
    let (name, probe) = (
        format!("svc{index}"),
        json!({"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 10, "failureThreshold": 3}),
    );
    let container = |role: &str| {
        let env = (0..14).map(|it| json!({"name": format!("SETTING_NUMBER_{it}"), "value": format!("{namespace}-{name}-value-{it}")}));
        json!({
            "name": role, "image": format!("registry.example.com/shop/{name}-{role}:1.4.2"),
            "args": Vec::from_iter((0..6).map(|it| format!("--option-{it}=value-{it}"))),
            "ports": [{"containerPort": 8080 + role.len()}], "env": Vec::from_iter(env),
            "readinessProbe": probe, "livenessProbe": probe,
            "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "256Mi"}},
            "volumeMounts": [{"name": "config", "mountPath": "/etc/app"}],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        })
    };
    json!({"replicas": 2, "selector": {"matchLabels": {"app": name}}, "template": {
        "metadata": {"labels": {"app": name}},
        "spec": {"serviceAccountName": name, "containers": [container("app"), container("proxy")],
            "volumes": [{"name": "config", "configMap": {"name": format!("c{index}")}}]},
    }})
}

/// Returns the status of one of these Deployments when it is available.
pub(crate) fn deployment_status(time: &str) -> Value {
    let condition = |kind: &str, reason: &str, message: &str| json!({"type": kind, "status": "True", "reason": reason, "message": message, "lastUpdateTime": time, "lastTransitionTime": time});
    json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2, "readyReplicas": 2, "availableReplicas": 2, "conditions": [
        condition("Available", "MinimumReplicasAvailable", "Deployment has minimum availability."),
        condition("Progressing", "NewReplicaSetAvailable", "ReplicaSet \"svc-5d9c7b6f48\" has successfully progressed."),
    ]})
}

impl Shape {
    /// Returns the objects of the application with this namespace. The ConfigMap `c0` is the one to edit.
    pub(super) fn objects(self, namespace: &str) -> Vec<Value> {
        let object = |api_version: &str, kind: &str, name: String, mut object: Value| {
            (object["apiVersion"], object["kind"]) = (json!(api_version), json!(kind));
            object["metadata"] = json!({"namespace": namespace, "name": name});
            if matches!(self, Self::Realistic) {
                let labels = [
                    ("name", &*name),
                    ("instance", namespace),
                    ("version", "1.4.2"),
                    ("component", "backend"),
                ];
                object["metadata"]["labels"] = labels
                    .into_iter()
                    .map(|(key, value)| (format!("app.kubernetes.io/{key}"), value))
                    .collect();
            }
            object
        };
        let config_map = |(index, bytes): (usize, usize)| {
            let data = json!({VERSION: "1", "file": settings(&format!("{namespace}{index}"), bytes)});
            object("v1", "ConfigMap", format!("c{index}"), json!({"data": data}))
        };
        let mut all = vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})];
        if let Self::ConfigMaps(count, bytes) = self {
            all.extend((0..count).map(|it| config_map((it, bytes))));
            return all;
        }
        for index in 0..8 {
            let name = || format!("svc{index}");
            let service = json!({"selector": {"app": name()}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
            all.push(object(
                "apps/v1",
                "Deployment",
                name(),
                json!({"spec": deployment_spec(namespace, index)}),
            ));
            all.push(object("v1", "Service", name(), json!({"spec": service})));
            all.push(object("v1", "ServiceAccount", name(), json!({})));
        }
        for index in 0..4 {
            let (rbac, name) = ("rbac.authorization.k8s.io/v1", || format!("r{index}"));
            let rules = json!([{"apiGroups": [""], "resources": ["configmaps", "pods"], "verbs": ["get", "list", "watch"]}]);
            let binding = json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name()},
                "subjects": [{"kind": "ServiceAccount", "name": format!("svc{index}"), "namespace": namespace}]});
            all.push(object(rbac, "Role", name(), json!({"rules": rules})));
            all.push(object(rbac, "RoleBinding", name(), binding));
        }
        for index in 0..2 {
            let data = json!({"key": secret::encode(settings(&format!("{namespace}s{index}"), 600))});
            all.push(object("v1", "Secret", format!("s{index}"), json!({"data": data})));
        }
        all.extend(
            [[1_500; 5], [8_000; 5], [20_600; 5]]
                .concat()
                .into_iter()
                .enumerate()
                .map(config_map),
        );
        all
    }
}

/// Returns an object's resource in a member.
pub(super) fn resource(object: &Value) -> anyhow::Result<ApiResource> {
    let gvk = meta::gvk(object);
    let found = builtin::resources()
        .iter()
        .find(|it| it.group == gvk.group && it.kind == gvk.kind);
    let found = found.ok_or_else(|| anyhow::anyhow!("{} is not a built-in kind", gvk.kind))?;
    Ok(if found.namespaced {
        ApiResource::namespaced(found.group, found.version, found.plural, found.kind)
    } else {
        ApiResource::cluster(found.group, found.version, found.plural, found.kind)
    })
}

pub(super) async fn create_templates(hub: &Client, objects: &[Value]) -> anyhow::Result<()> {
    for object in objects {
        let shadow = ApiResource {
            group: "shadow".into(),
            version: "v1alpha1".into(),
            ..resource(object)?
        };
        hub.create(
            &shadow,
            Some(meta::namespace(object)).filter(|it| !it.is_empty()),
            object,
        )
        .await?;
    }
    Ok(())
}

pub(super) fn subscription(name: &str, objects: &[Value], selector: &Value) -> Value {
    let feeds = Vec::from_iter(objects.iter().map(|it| Feed::from_object(it).to_value()));
    json!({
        "apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind, "metadata": {"namespace": "default", "name": name},
        "spec": {"subscribers": [{"clusterAffinity": selector}], "feeds": feeds},
    })
}

#[test]
fn the_realistic_application_has_50_objects_of_200_kb() {
    let objects = Shape::Realistic.objects("app-0000");
    let bytes: usize = objects.iter().map(|it| it.to_string().len()).sum();
    assert!(
        objects.len() == 50 && (195_000..210_000).contains(&bytes),
        "{} objects, {bytes} bytes",
        objects.len()
    );
}
