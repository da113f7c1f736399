//! Replicas, resources and placement of the pods.

use edge_api::keys::EDGE_WORKER_LABEL;
use fleet_api::names::AGENT;
use machinery::json::{items, text};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

/// How long a terminating pod keeps serving, until it has left its Service's endpoints.
const DRAIN_SECONDS: u32 = 5;

/// Settings for all Deployments, in Kubernetes' form. Null and empty ones are left out.
#[derive(Debug, Clone, Default)]
pub struct Workloads {
    /// If null, the manifests do not own the field, so that scaling does not conflict with them.
    pub replicas: Value,
    /// Merged into each container's defaults.
    pub resources: Value,
    pub node_selector: Value,
    pub tolerations: Vec<Value>,
    /// These apply to DaemonSets too.
    pub pull_secrets: Vec<Value>,
    /// Drops the affinity that keeps pods off edge nodes, whose label GKE Autopilot refuses.
    pub omits_node_affinity: bool,
    /// A TLS Secret, in each workload's namespace, that the roles of a fleet and search serve.
    pub tls_secret: Option<String>,
}

pub(crate) fn container(workload: &mut Value) -> &mut Value {
    &mut workload["spec"]["template"]["spec"]["containers"][0]
}

pub(crate) fn extend(list: &mut Value, more: impl IntoIterator<Item = Value>) {
    *list = items(list).cloned().chain(more).collect();
}

impl Workloads {
    pub(crate) fn configure(&self, mut objects: Vec<Value>) -> Vec<Value> {
        let served = Vec::from_iter(
            objects
                .iter()
                .filter(|it| it["kind"] == "Service")
                .map(|it| it["spec"]["selector"].clone()),
        );
        let mut budgets = Vec::new();
        for object in &mut objects {
            if matches!(meta::kind(object), "Deployment" | "DaemonSet") && !self.pull_secrets.is_empty() {
                object["spec"]["template"]["spec"]["imagePullSecrets"] = json!(self.pull_secrets);
            }
            if object["kind"] != "Deployment" {
                continue;
            }
            self.configure_pod(object);
            // Search on a volume and the console have one replica.
            if object["spec"]["strategy"]["type"] == "Recreate" {
                continue;
            }
            merge_patch(&mut object["spec"], &json!({"replicas": self.replicas}));
            if !self.replicas.is_null() {
                budgets.push(replicate(object));
                if served.contains(&object["spec"]["selector"]["matchLabels"]) {
                    container(object)["lifecycle"] =
                        json!({"preStop": {"sleep": {"seconds": DRAIN_SECONDS}}});
                }
            }
        }
        [objects, budgets].concat()
    }

    fn configure_pod(&self, deployment: &mut Value) {
        // The API server cannot reach a pod behind NAT, and an unavailable APIService blocks the deletion of namespaces.
        let in_cloud = json!({"matchExpressions": [{"key": EDGE_WORKER_LABEL, "operator": "NotIn", "values": ["true"]}]});
        let affinity = match meta::name(deployment) {
            AGENT => fleet_api::install::agent_node_affinity(),
            _ => json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [in_cloud]}}),
        };
        if let Some(name) = &self.tls_secret {
            mount_certificate(deployment, name);
        }
        let pod = &mut deployment["spec"]["template"]["spec"];
        merge_patch(pod, &json!({"nodeSelector": self.node_selector}));
        if !self.omits_node_affinity {
            merge_patch(pod, &json!({"affinity": {"nodeAffinity": affinity}}));
        }
        if !self.tolerations.is_empty() {
            extend(&mut pod["tolerations"], self.tolerations.clone());
        }
        let container = container(deployment);
        if !self.resources.is_null() {
            merge_patch(&mut container["resources"], &self.resources);
        }
        extend(
            &mut container["env"],
            [json!({"name": "TOMBOLO_POD_UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}})],
        );
        // A start may wait for the API server, or migrate a database.
        container["startupProbe"] = container["livenessProbe"].clone();
        merge_patch(
            &mut container["startupProbe"],
            &json!({"periodSeconds": 2, "failureThreshold": 900}),
        );
    }
}

fn mount_certificate(deployment: &mut Value, secret: &str) {
    const PATH: &str = "/etc/tombolo/serving";
    let container = container(deployment);
    if !matches!(
        text(&container["args"][0]),
        "agent" | "controllers" | "hub" | "scheduler" | "search"
    ) {
        return;
    }
    let flags = [
        format!("--tls-cert-file={PATH}/tls.crt"),
        format!("--tls-private-key-file={PATH}/tls.key"),
    ];
    extend(&mut container["args"], flags.map(Value::from));
    extend(
        &mut container["volumeMounts"],
        [json!({"name": "serving", "mountPath": PATH, "readOnly": true})],
    );
    let volume = json!({"name": "serving", "secret": {"secretName": secret}});
    extend(&mut deployment["spec"]["template"]["spec"]["volumes"], [volume]);
}

/// Spreads a Deployment's pods and updates them one by one. Returns its PodDisruptionBudget.
fn replicate(deployment: &mut Value) -> Value {
    let selector = deployment["spec"]["selector"].clone();
    let spread = |key: &str, action: &str| {
        json!({
            "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": action, "nodeTaintsPolicy": "Honor",
            "labelSelector": selector, "matchLabelKeys": ["pod-template-hash"],
        })
    };
    deployment["spec"]["template"]["spec"]["topologySpreadConstraints"] = json!([
        spread("kubernetes.io/hostname", "DoNotSchedule"),
        spread("topology.kubernetes.io/zone", "ScheduleAnyway")
    ]);
    deployment["spec"]["strategy"] =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
        "metadata": {"name": meta::name(deployment), "namespace": meta::namespace(deployment)},
        "spec": {"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": selector},
    })
}
