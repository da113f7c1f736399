//! The agent's Deployment in a member cluster, and the Secret that lets it register.

use serde_json::{Value, json};

use super::{add_probes, add_scratch_volume};
use crate::names::{AGENT, SYSTEM_NAMESPACE};
use crate::secret;

/// The Secret in the member cluster with the token and the hub's CA.
pub const BOOTSTRAP_SECRET: &str = "clusternet-agent-bootstrap";
/// On the agent's Deployment: the change of its image that is in progress, or has failed.
pub const UPGRADE: &str = "clusters.tombolo.io/upgrade";
/// The name of the agent's container.
pub const CONTAINER: &str = "tombolo";
/// In the environment of an upgrade's pod: the UID of its Job.
pub const UPGRADE_JOB_VARIABLE: &str = "TOMBOLO_JOB_UID";
/// The mount path of the bootstrap Secret.
const MOUNT: &str = "/var/run/tombolo";
/// The agent's default port for health and metrics.
const STATUS_PORT: u16 = 10_650;

/// Options of an agent's Deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentOptions<'a> {
    /// The Tombolo container image.
    pub image: &'a str,
    /// The hub's address as the member cluster sees it.
    pub hub_url: &'a str,
    /// The requested cluster name. The agent generates one if this is `None`.
    pub name: Option<&'a str>,
    /// `Pull`, `Push` or `Dual`, or `None` for the agent's default.
    pub sync_mode: Option<&'a str>,
    /// The number of replicas, of which only the leader is active.
    pub replicas: u32,
    /// Whether the Secret holds the hub's CA; without it the system's CAs are trusted.
    pub has_ca: bool,
}

/// Returns the Secret that the agent registers with. `ca` is in PEM format.
pub fn bootstrap_secret(token: &str, ca: Option<&str>) -> Value {
    let mut data = json!({"token": secret::encode(token)});
    if let Some(ca) = ca {
        data["ca.crt"] = json!(secret::encode(ca));
    }
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": {"name": BOOTSTRAP_SECRET, "namespace": SYSTEM_NAMESPACE}, "data": data,
    })
}

/// Returns the node affinity of the agent and of its upgrade. It is a preference, because a member may have only edge nodes.
pub fn agent_node_affinity() -> Value {
    let in_cloud = json!({"matchExpressions": [{"key": "openyurt.io/is-edge-worker", "operator": "NotIn", "values": ["true"]}]});
    json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": in_cloud}]})
}

/// Returns the agent's Deployment. Its ServiceAccount and RBAC objects come from [`member()`](super::member()).
pub fn agent(options: &AgentOptions<'_>) -> Value {
    let mut args = vec!["agent", "--v=2", "--cluster-reg-parent-url", options.hub_url];
    if let Some(name) = options.name {
        args.extend(["--cluster-reg-name", name]);
    }
    if let Some(mode) = options.sync_mode {
        args.extend(["--cluster-sync-mode", mode]);
    }
    let ca = format!("{MOUNT}/ca.crt");
    if options.has_ca {
        args.extend(["--cluster-reg-parent-ca", &ca]);
    }
    let mut deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": AGENT, "namespace": SYSTEM_NAMESPACE, "labels": {"app": AGENT}},
        "spec": {
            "replicas": options.replicas,
            "selector": {"matchLabels": {"app": AGENT}},
            "template": {
                "metadata": {"labels": {"app": AGENT}},
                "spec": {
                    "serviceAccountName": AGENT,
                    "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                    "volumes": [{"name": "bootstrap", "secret": {"secretName": BOOTSTRAP_SECRET}}],
                    "containers": [{
                        "name": CONTAINER, "image": options.image, "args": args,
                        "env": [{"name": "TOMBOLO_CLUSTER_REG_TOKEN", "valueFrom": {
                            "secretKeyRef": {"name": BOOTSTRAP_SECRET, "key": "token"},
                        }}],
                        "volumeMounts": [{"name": "bootstrap", "mountPath": MOUNT, "readOnly": true}],
                        "securityContext": {
                            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                            "capabilities": {"drop": ["ALL"]},
                        },
                        "resources": {"requests": {"cpu": "20m", "memory": "32Mi"}},
                    }],
                },
            },
        },
    });
    add_probes(&mut deployment, STATUS_PORT);
    add_scratch_volume(&mut deployment);
    deployment
}

/// Returns the image of an agent's Deployment, unless it runs no pod.
pub fn agent_image(deployment: &Value) -> Option<&str> {
    let mut containers = machinery::json::items(&deployment["spec"]["template"]["spec"]["containers"]);
    containers.find(|it| it["name"] == CONTAINER && deployment["spec"]["replicas"] != 0)?["image"].as_str()
}
