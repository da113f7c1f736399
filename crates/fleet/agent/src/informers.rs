//! Shared informers for the member's nodes and pods, projected to the fields that are read.

use std::sync::OnceLock;

use fleet_api::kubernetes;
use k8s_client::{Cache, CacheOptions, Client};
use placement::capacity;
use serde_json::{Value, json};

/// The member's node and pod caches. Each watch starts on first use.
pub(crate) struct Informers {
    pub(crate) member: Client,
    /// Whether the predictor needs pod requests. Otherwise pods are only counted.
    has_predictor: bool,
    nodes: OnceLock<Cache>,
    pods: OnceLock<Cache>,
}

impl Informers {
    pub(crate) fn new(member: Client, has_predictor: bool) -> Self {
        Self {
            member,
            has_predictor,
            nodes: OnceLock::new(),
            pods: OnceLock::new(),
        }
    }

    pub(crate) fn nodes(&self) -> &Cache {
        self.nodes
            .get_or_init(|| self.watch(kubernetes::NODES, node_view))
    }

    pub(crate) fn pods(&self) -> &Cache {
        let project: fn(Value) -> Value = if self.has_predictor {
            |pod| capacity::pod_view(&pod)
        } else {
            phase_view
        };
        self.pods.get_or_init(|| self.watch(kubernetes::PODS, project))
    }

    fn watch(&self, resource: machinery::ApiResource, project: fn(Value) -> Value) -> Cache {
        let options = CacheOptions {
            project,
            ..CacheOptions::default()
        };
        Cache::start(self.member.clone(), resource, options)
    }
}

/// Projects a node to the fields that the predictor and the report read, which exclude its heartbeat time.
fn node_view(node: Value) -> Value {
    let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let ready: Vec<Value> = conditions
        .filter(|condition| condition["type"] == "Ready" || condition["type"] == "OfflineReady")
        .map(|condition| json!({"type": condition["type"], "status": condition["status"]}))
        .collect();
    let mut view = capacity::node_view(&node);
    view["status"]["conditions"] = json!(ready);
    view["status"]["capacity"] = node["status"]["capacity"].clone();
    view
}

/// Projects a pod to the fields needed for counting.
fn phase_view(pod: Value) -> Value {
    json!({
        "metadata": {"name": pod["metadata"]["name"], "namespace": pod["metadata"]["namespace"]},
        "status": {"phase": pod["status"]["phase"]},
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use placement::capacity::Requirements;

    use super::*;
    use crate::report;

    #[test]
    fn the_node_projection_keeps_the_fields_that_are_read() {
        let node = |ready: &str, heartbeat: &str| {
            json!({
                "metadata": {"name": "n", "labels": {"node.clusternet.io/zone": "z"}, "annotations": {"a": "b"}},
                "spec": {"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]},
                "status": {
                    "capacity": {"cpu": "8", "pods": "110"}, "allocatable": {"cpu": "7", "pods": "100"},
                    "conditions": [{"type": "Ready", "status": ready, "lastHeartbeatTime": heartbeat}],
                },
            })
        };
        let tolerant = json!({"nodeSelector": {"node.clusternet.io/zone": "z"}, "tolerations": [{"operator": "Exists"}],
            "resources": {"requests": {"cpu": "1"}}});
        let outputs = |node: Value| {
            let capacity = |needs: &Value| Requirements::from_value(needs).unwrap().capacity([&node], []);
            let capacities = [capacity(&tolerant), capacity(&json!({}))];
            let nodes = [Arc::new(node.clone())];
            let prefixes = ["node.clusternet.io/".to_owned()];
            let report = json!([
                report::statistics(&nodes),
                report::sums(&nodes, "allocatable"),
                report::sums(&nodes, "capacity"),
                report::promote(&nodes, &prefixes, 0.8),
            ]);
            (capacities, report)
        };
        for ready in ["True", "False"] {
            let (all, view) = (outputs(node(ready, "1")), outputs(node_view(node(ready, "1"))));
            assert_eq!(all, view, "{ready}");
            assert_eq!(all.0, [7, 0]);
        }
        assert_eq!(node_view(node("True", "1")), node_view(node("True", "2")));
    }
}
