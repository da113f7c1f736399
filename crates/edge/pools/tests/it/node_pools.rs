//! Tests pool membership, node attributes, NodeBuckets and leader election.

use edge_api::builtin::{CLUSTER_ROLES, CONFIG_MAPS, NODES};
use edge_api::keys::{HOST_NETWORK_LABEL, NODE_POOL_LABEL};
use edge_api::{NAMESPACE, NODE_BUCKETS, NODE_POOLS};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

async fn wait_for_members(cluster: &TestCluster, pool: &str, names: &[&str]) {
    cluster
        .await_object(&NODE_POOLS, None, pool, |node_pool| {
            node_pool["status"]["nodes"] == json!(names)
        })
        .await;
}

async fn set_ready(cluster: &TestCluster, node: &str, status: &str) {
    let ready =
        json!({"type": "Ready", "status": status, "lastTransitionTime": conditions::time(cluster.env.now())});
    cluster
        .patch_status(&NODES, None, node, &json!({"conditions": [ready]}))
        .await;
}

#[tokio::test(start_paused = true)]
async fn moving_a_node_updates_both_pools_their_buckets_and_node_attributes() {
    let cluster = TestCluster::start(&["nodepool", "nodebucket"]).await;
    let taints = json!([{"key": "site", "value": "a", "effect": "NoSchedule"}]);
    cluster
        .add_pool(
            "a",
            json!({"labels": {"only-a": "1", "site": "a"}, "taints": taints, "hostNetwork": true}),
        )
        .await;
    cluster.add_pool("b", json!({"labels": {"site": "b"}})).await;
    cluster.add_node("n1", "a", "10.0.0.1").await;
    wait_for_members(&cluster, "a", &["n1"]).await;
    let node = cluster
        .await_object(&NODES, None, "n1", |it| meta::label(it, "site") == Some("a"))
        .await;
    assert_eq!(meta::label(&node, HOST_NETWORK_LABEL), Some("true"));
    assert!(node["spec"]["taints"].as_array().unwrap().contains(&taints[0]));

    let label = |pool: Value| json!({"metadata": {"labels": {NODE_POOL_LABEL: pool}}});
    cluster.patch(&NODES, None, "n1", &label(json!("b"))).await;
    wait_for_members(&cluster, "a", &[]).await;
    wait_for_members(&cluster, "b", &["n1"]).await;
    let node = cluster
        .await_object(&NODES, None, "n1", |it| meta::label(it, "site") == Some("b"))
        .await;
    assert_eq!(
        [
            meta::label(&node, "only-a"),
            meta::label(&node, HOST_NETWORK_LABEL)
        ],
        [None; 2]
    );
    assert!(!node["spec"]["taints"].to_string().contains("site"));
    cluster.assert_no_writes().await;
    let buckets = cluster.list(&NODE_BUCKETS, None).await;
    let listed: Vec<_> = buckets
        .iter()
        .map(|it| (meta::label(it, "openyurt.io/pool-name"), &it["nodes"]))
        .collect();
    assert_eq!(listed, [(Some("b"), &json!([{"name": "n1"}]))]);

    cluster
        .patch_pool("b", &json!({"spec": {"labels": {"site": "c"}}}))
        .await;
    cluster
        .await_object(&NODES, None, "n1", |it| meta::label(it, "site") == Some("c"))
        .await;
    cluster.patch(&NODES, None, "n1", &label(Value::Null)).await;
    wait_for_members(&cluster, "b", &[]).await;
    let node = cluster
        .await_object(&NODES, None, "n1", |it| meta::label(it, "site").is_none())
        .await;
    assert!(meta::annotations(&node).is_none_or(|it| it.is_empty()), "{node}");
    cluster
        .await_deleted(&NODE_BUCKETS, None, meta::name(&buckets[0]))
        .await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_survives_a_pool_outage_but_is_replaced_when_failing_alone() {
    let cluster = TestCluster::start(&["nodepool", "hubleader", "hubleaderconfig", "hubleaderrbac"]).await;
    let services = json!([{"group": "", "version": "v1", "resource": "services"}]);
    cluster
        .add_pool(
            "a",
            json!({"enableLeaderElection": true, "poolScopeMetadata": services}),
        )
        .await;
    let await_config = async |key: &str, value: &str| {
        cluster
            .await_object(&CONFIG_MAPS, Some(NAMESPACE), "leader-hub-a", |config_map| {
                config_map["data"][key] == value
            })
            .await
    };
    cluster.add_node("n1", "a", "10.0.0.1").await;
    await_config("leaders", "n1/10.0.0.1").await;
    cluster.add_node("n2", "a", "10.0.0.2").await;
    let role = cluster
        .await_object(&CLUSTER_ROLES, None, "yurt-hub-multiplexer", |role| {
            role["rules"][0].is_object()
        })
        .await;
    assert_eq!(
        role["rules"],
        json!([{"apiGroups": [""], "resources": ["services"], "verbs": ["list", "watch"]}])
    );

    let await_leader = async |reason: &str| {
        let pool = cluster
            .await_object(&NODE_POOLS, None, "a", |pool| {
                pool["status"]["conditions"][0]["reason"] == reason
            })
            .await;
        pool["status"]["leaderEndpoints"][0]["nodeName"].clone()
    };
    set_ready(&cluster, "n2", "Unknown").await;
    set_ready(&cluster, "n1", "Unknown").await;
    assert_eq!(await_leader("LeaderNotReady").await, "n1");
    set_ready(&cluster, "n2", "True").await;
    cluster
        .await_object(&NODE_POOLS, None, "a", |it| it["status"]["readyNodeNum"] == 1)
        .await;
    set_ready(&cluster, "n1", "True").await;
    assert_eq!(await_leader("LeaderElected").await, "n1");
    // n2 has only just become ready, so only the requeue timer can elect it.
    set_ready(&cluster, "n1", "Unknown").await;
    await_config("leaders", "n2/10.0.0.2").await;
    cluster.assert_no_writes().await;

    cluster
        .delete(&CONFIG_MAPS, Some(NAMESPACE), "leader-hub-a")
        .await;
    cluster.delete(&CLUSTER_ROLES, None, "yurt-hub-multiplexer").await;
    await_config("leaders", "n2/10.0.0.2").await;
    cluster
        .await_object(&CLUSTER_ROLES, None, "yurt-hub-multiplexer", |restored| {
            restored["rules"] == role["rules"]
        })
        .await;
    cluster
        .patch_pool("a", &json!({"spec": {"enableLeaderElection": false}}))
        .await;
    await_config("enable-leader-election", "false").await;
    await_config("leaders", "").await;
    cluster.delete(&NODE_POOLS, None, "a").await;
    cluster
        .await_deleted(&CONFIG_MAPS, Some(NAMESPACE), "leader-hub-a")
        .await;
    cluster
        .await_object(&CLUSTER_ROLES, None, "yurt-hub-multiplexer", |role| {
            role["rules"][0].is_null()
        })
        .await;
}
