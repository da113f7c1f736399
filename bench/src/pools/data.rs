//! The objects of the benchmark: nodes as a kubelet reports them, their pools, and YurtAppSets with tweaks.

use edge_api::keys::{EDGE_WORKER_LABEL, NODE_POOL_LABEL};
use serde_json::{Value, json};

pub(super) const NODES_PER_POOL: usize = 20;
/// The label that pools give their nodes.
pub(super) const SITE_LABEL: &str = "example.com/site";

#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) pools: usize,
    pub(super) sets: usize,
    pub(super) pools_per_set: usize,
}

impl Size {
    pub(super) const FULL: Self = Self {
        pools: 100,
        sets: 50,
        pools_per_set: 20,
    };
    pub(super) const TENTH: Self = Self {
        pools: 10,
        sets: 10,
        pools_per_set: 10,
    };

    pub(super) fn nodes(self) -> usize {
        self.pools * NODES_PER_POOL
    }

    pub(super) fn workloads(self) -> usize {
        self.sets * self.pools_per_set
    }
}

/// With the defaults that the webhooks would add.
pub(super) fn pool(number: usize) -> Value {
    let name = format!("pool-{number}");
    json!({
        "apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool",
        "metadata": {"name": name, "labels": {"nodepool.openyurt.io/type": "edge"}},
        "spec": {
            "type": "Edge", "labels": {SITE_LABEL: name}, "interConnectivity": true,
            "enableLeaderElection": true, "leaderElectionStrategy": "random", "leaderReplicas": 1,
            "poolScopeMetadata": [
                {"group": "", "version": "v1", "resource": "services"},
                {"group": "discovery.k8s.io", "version": "v1", "resource": "endpointslices"},
            ],
        },
    })
}

pub(super) fn node_name(number: usize) -> String {
    format!("node-{number}")
}

pub(super) fn conditions(heartbeat: &str) -> Value {
    let condition = |(kind, status): (&str, &str)| {
        json!({
            "type": kind, "status": status, "reason": format!("Kubelet{kind}"), "message": "as the kubelet reports it",
            "lastHeartbeatTime": heartbeat, "lastTransitionTime": "2026-01-01T00:00:00Z",
        })
    };
    json!(
        [
            ("MemoryPressure", "False"),
            ("DiskPressure", "False"),
            ("PIDPressure", "False"),
            ("Ready", "True")
        ]
        .map(condition)
    )
}

pub(super) fn node(number: usize) -> Value {
    let name = node_name(number);
    let resources = json!({"cpu": "4", "memory": "8Gi", "ephemeral-storage": "100Gi", "pods": "110"});
    let image = |index: usize| {
        let repository = format!("registry.example.com/edge/image-{index}");
        json!({"names": [format!("{repository}@sha256:{index:064x}"), format!("{repository}:v1")], "sizeBytes": 50_000_000})
    };
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {
            "name": name,
            "labels": {
                NODE_POOL_LABEL: format!("pool-{}", number / NODES_PER_POOL), EDGE_WORKER_LABEL: "true",
                "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "arm64",
            },
            "annotations": {"node.alpha.kubernetes.io/ttl": "0", "volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        },
        "status": {
            "addresses": [
                {"type": "InternalIP", "address": format!("127.1.{}.{}", number / 250, number % 250 + 1)},
                {"type": "Hostname", "address": name},
            ],
            "capacity": resources, "allocatable": resources, "conditions": conditions("2026-01-01T00:00:00Z"),
            "images": (0..15).map(image).collect::<Value>(),
            "nodeInfo": {"kubeletVersion": "v1.34.0", "operatingSystem": "linux", "architecture": "arm64", "machineID": format!("{number:032x}")},
        },
    })
}

pub(super) fn set(number: usize, size: Size) -> Value {
    let name = format!("app-{number}");
    let pools: Vec<String> = (0..size.pools_per_set)
        .map(|index| format!("pool-{}", (2 * number + index) % size.pools))
        .collect();
    let container = json!({
        "name": "app", "image": "registry.example.com/edge/app:v1", "ports": [{"containerPort": 8080}],
        "env": [{"name": "MODE", "value": "edge"}], "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
    });
    let site = json!({"operation": "add", "path": "/spec/template/spec/containers/0/env/-", "value": {"name": "SITE", "value": "{{nodepool-name}}"}});
    json!({
        "apiVersion": "apps.openyurt.io/v1beta1", "kind": "YurtAppSet", "metadata": {"name": name},
        "spec": {
            "pools": pools, "revisionHistoryLimit": 10,
            "workload": {
                "workloadTemplate": {"deploymentTemplate": {"spec": {
                    "replicas": 2, "selector": {"matchLabels": {"app": name}},
                    "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}},
                }}},
                "workloadTweaks": [
                    {"pools": pools[..2], "tweaks": {"replicas": 3}},
                    {"nodepoolSelector": {}, "tweaks": {"patches": [site]}},
                ],
            },
        },
    })
}
