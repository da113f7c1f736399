//! Autonomy, the node lifecycle and node conversion.

use std::time::Duration;

use edge_api::NAMESPACE;
use edge_api::builtin::{JOBS, LEASES, NODES, PODS};
use edge_api::keys::{AUTONOMY_DURATION_ANNOTATION, EDGE_WORKER_LABEL, NODE_POOL_LABEL};
use machinery::json::items;
use machinery::meta;
use pools::Config;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const DEFAULT_NAMESPACE: Option<&str> = Some("default");

async fn add_ready_pod(cluster: &TestCluster, node: &str) {
    let tolerations = ["not-ready", "unreachable"].map(|taint| {
        json!({"key": format!("node.kubernetes.io/{taint}"), "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300})
    });
    let spec =
        json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}], "tolerations": tolerations});
    cluster
        .create(
            &PODS,
            DEFAULT_NAMESPACE,
            &json!({"metadata": {"name": node}, "spec": spec}),
        )
        .await;
    cluster
        .patch_status(
            &PODS,
            DEFAULT_NAMESPACE,
            node,
            &json!({"conditions": [{"type": "Ready", "status": "True"}]}),
        )
        .await;
}

fn condition_reason<'a>(object: &'a Value, r#type: &str) -> Option<&'a str> {
    items(&object["status"]["conditions"]).find(|it| it["type"] == r#type)?["reason"].as_str()
}

#[tokio::test(start_paused = true)]
async fn a_pools_autonomy_duration_sets_its_pods_toleration_seconds() {
    let cluster = TestCluster::start(&["podbinding", "nodepool"]).await;
    cluster
        .add_pool(
            "site",
            json!({"annotations": {AUTONOMY_DURATION_ANNOTATION: "2h"}}),
        )
        .await;
    cluster.add_node("n", "site", "10.0.0.1").await;
    add_ready_pod(&cluster, "n").await;
    let tolerates = |seconds: i64| {
        move |pod: &Value| items(&pod["spec"]["tolerations"]).all(|it| it["tolerationSeconds"] == seconds)
    };
    cluster
        .await_object(&PODS, DEFAULT_NAMESPACE, "n", tolerates(7200))
        .await;

    let down = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    cluster.patch_status(&NODES, None, "n", &down).await;
    let raised = json!({"spec": {"annotations": {AUTONOMY_DURATION_ANNOTATION: "7d"}}});
    cluster.patch_pool("site", &raised).await;
    let is_unlimited = |pod: &Value| pod["spec"]["tolerations"][1]["tolerationSeconds"].is_null();
    cluster
        .await_object(&PODS, DEFAULT_NAMESPACE, "n", is_unlimited)
        .await;
    cluster
        .await_object(&PODS, DEFAULT_NAMESPACE, "n", tolerates(604_800))
        .await;

    cluster
        .patch_pool("site", &json!({"spec": {"annotations": null}}))
        .await;
    cluster
        .await_object(&PODS, DEFAULT_NAMESPACE, "n", tolerates(300))
        .await;
    cluster.assert_no_writes().await;
}

#[tokio::test(start_paused = true)]
async fn pods_on_an_unreachable_node_stay_ready_only_with_autonomy() {
    let cluster = TestCluster::start(&["nodelifecycle"]).await;
    let leases = Some("kube-node-lease");
    for name in ["alive", "autonomous", "plain"] {
        cluster.add_node(name, "site", "10.0.0.1").await;
        add_ready_pod(&cluster, name).await;
    }
    let autonomy = json!({"metadata": {"annotations": {AUTONOMY_DURATION_ANNOTATION: "0"}}});
    cluster.patch(&NODES, None, "autonomous", &autonomy).await;
    cluster
        .create(&LEASES, leases, &json!({"metadata": {"name": "alive"}}))
        .await;
    for _ in 0..9 {
        let renewed = json!({"spec": {"renewTime": format!("{:.6}", cluster.env.now())}});
        cluster.patch(&LEASES, leases, "alive", &renewed).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    for (name, is_tainted, ready) in [
        ("alive", false, "True"),
        ("autonomous", true, "True"),
        ("plain", true, "False"),
    ] {
        let (node, pod) = (
            cluster.get(&NODES, None, name).await,
            cluster.get(&PODS, DEFAULT_NAMESPACE, name).await,
        );
        assert_eq!(
            items(&node["spec"]["taints"]).any(|it| it["effect"] == "NoExecute"),
            is_tainted,
            "{node}"
        );
        assert_eq!(pod["status"]["conditions"][0]["status"], ready, "{name}");
    }
    cluster.assert_no_writes().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_converted_and_reverted_and_keeps_its_other_conditions() {
    let config = Config {
        controllers: vec!["yurtnodeconversion".to_owned()],
        image: Some("tombolo:1".to_owned()),
        ..Config::default()
    };
    let cluster = TestCluster::start_with(config).await;
    let status = json!({"conditions": [{"type": "DiskPressure", "status": "False", "reason": "Kept"}]});
    cluster
        .create(
            &NODES,
            None,
            &json!({"metadata": {"name": "n"}, "status": status}),
        )
        .await;
    let name = "node-servant-conversion-n";
    for (pool, command, final_reason) in [(Some("site"), "join", "Converted"), (None, "leave", "Reverted")] {
        cluster
            .patch(
                &NODES,
                None,
                "n",
                &json!({"metadata": {"labels": {NODE_POOL_LABEL: pool}}}),
            )
            .await;
        if pool.is_some() {
            cluster.assert_no_writes().await;
            cluster.add_pool("site", json!({"type": "Edge"})).await;
        }
        let runs_command =
            |job: &Value| job["spec"]["template"]["spec"]["containers"][0]["args"][0] == command;
        cluster
            .await_object(&JOBS, Some(NAMESPACE), name, runs_command)
            .await;
        assert_eq!(
            cluster.get(&NODES, None, "n").await["spec"]["unschedulable"],
            true
        );
        let complete = json!({
            "conditions": (["SuccessCriteriaMet", "Complete"].map(|it| json!({"type": it, "status": "True"}))),
            "startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:01:00Z",
        });
        cluster
            .patch_status(&JOBS, Some(NAMESPACE), name, &complete)
            .await;
        let node = cluster
            .await_object(&NODES, None, "n", |node| {
                condition_reason(node, "YurtNodeConversionFailed") == Some(final_reason)
            })
            .await;
        assert_eq!(meta::label(&node, EDGE_WORKER_LABEL), pool.map(|_| "true"));
        assert_ne!(node["spec"]["unschedulable"], true);
        assert_eq!(condition_reason(&node, "DiskPressure"), Some("Kept"));
        cluster.assert_no_writes().await;
    }
}

#[tokio::test(start_paused = true)]
async fn offline_ready_expires_when_only_the_kubelet_keeps_reporting() {
    let cluster = TestCluster::start(&["offlineready"]).await;
    for (name, kubelet, autonomy) in [
        ("fresh", "12:30", "08:00"),
        ("stale", "12:31", "08:00"),
        ("yurthub", "13:00", "12:40"),
    ] {
        let heartbeats = [
            ("Ready", kubelet),
            ("Autonomy", autonomy),
            ("OfflineReady", "12:00"),
            ("Other", "12:00"),
        ];
        let conditions = heartbeats.map(|(kind, time)| {
            json!({"type": kind, "status": "True", "reason": "Kept", "lastHeartbeatTime": format!("2030-01-01T{time}:00Z")})
        });
        let node = json!({"metadata": {"name": name}, "status": {"conditions": conditions}});
        cluster.create(&NODES, None, &node).await;
    }
    let is_expired = |node: &Value| condition_reason(node, "OfflineReady") == Some("OfflineCheckIncomplete");
    let stale = cluster.await_object(&NODES, None, "stale", is_expired).await;
    assert_eq!(condition_reason(&stale, "Other"), Some("Kept"));
    assert_eq!(condition_reason(&stale, "Autonomy"), Some("ProxyNotReporting"));
    let replaced = cluster.await_object(&NODES, None, "yurthub", is_expired).await;
    cluster.assert_no_writes().await;
    let fresh = cluster.get(&NODES, None, "fresh").await;
    assert!(!is_expired(&fresh));
    assert_eq!(
        [&fresh, &replaced].map(|node| condition_reason(node, "Autonomy")),
        [Some("Kept"); 2]
    );
}

#[tokio::test(start_paused = true)]
async fn offline_ready_expires_when_a_dead_proxy_blocks_all_reports() {
    let cluster = TestCluster::start(&["offlineready"]).await;
    let now = machinery::conditions::time(cluster.env.now());
    let conditions = [
        ("Ready", "Unknown"),
        ("Autonomy", "True"),
        ("OfflineReady", "True"),
    ]
    .map(
        |(kind, status)| json!({"type": kind, "status": status, "reason": "Kept", "lastHeartbeatTime": now}),
    );
    let node = json!({"metadata": {"name": "dead"}, "status": {"conditions": conditions}});
    cluster.create(&NODES, None, &node).await;
    for (minutes, expected) in [(14, "Kept"), (2, "OfflineCheckIncomplete")] {
        tokio::time::sleep(std::time::Duration::from_mins(minutes)).await;
        let node = cluster.get(&NODES, None, "dead").await;
        assert_eq!(condition_reason(&node, "OfflineReady"), Some(expected));
        assert_eq!(condition_reason(&node, "Autonomy"), Some("Kept"));
    }
}
