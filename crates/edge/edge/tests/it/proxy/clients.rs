//! Whether the mirror has all that the node's pods have read.

use super::*;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// A cluster with the pod `p` on `edge-1`, which runs the container `first` and may read Secrets with the token `app`.
async fn cluster_with_client(seed: u64) -> Arc<TestCluster> {
    let cluster = TestCluster::seeded(seed).await;
    cluster.create_pod("p", "edge-1").await;
    cluster
        .create_user("app", "system:serviceaccount:default:app", &["secrets"])
        .await;
    run_container(&cluster, "first").await;
    cluster
}

async fn run_container(cluster: &TestCluster, id: &str) {
    let status = json!({"name": "c", "containerID": id, "state": {"running": {}}});
    let patch = json!({"status": {"containerStatuses": [status]}});
    cluster.patch(&format!("{PODS}/p/status"), patch).await;
}

async fn expect_incomplete(node: &Node, pods: &[&str]) {
    eventually(async || node.proxy.incomplete_clients() == pods).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_older_than_the_mirror_is_incomplete_until_it_restarts() {
    let cluster = cluster_with_client(0).await;
    let node = cluster.start_node(1).await;
    eventually(async || node.proxy.node_pods().is_some()).await;
    assert!(
        node.proxy.incomplete_clients().is_empty(),
        "it does not use the API yet"
    );
    node.send(req(SECRETS).token("app")).await.ok();
    expect_incomplete(&node, &["default/p"]).await;

    let node = node.restart_offline().await;
    assert_eq!(node.proxy.incomplete_clients(), ["default/p"]);
    node.set_online(true).await;
    run_container(&cluster, "second").await;
    expect_incomplete(&node, &[]).await;

    let node = node.restart_offline().await;
    node.set_online(true).await;
    sleep(Duration::from_secs(70)).await;
    assert!(
        node.proxy.incomplete_clients().is_empty(),
        "a restart of the proxy loses nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_is_incomplete_after_a_change_of_the_ca() {
    let (cluster, other) = (cluster_with_client(0).await, cluster_with_client(1).await);
    let node = cluster.start_node(1).await;
    node.send(req(SECRETS).token("app")).await.ok();
    run_container(&cluster, "second").await;
    run_container(&other, "second").await;
    sleep(Duration::from_secs(1)).await;
    assert!(node.proxy.incomplete_clients().is_empty());

    let node = Node {
        cluster: other.clone(),
        ..node
    }
    .restart_offline()
    .await;
    node.set_online(true).await;
    expect_incomplete(&node, &["default/p"]).await;
    run_container(&other, "third").await;
    expect_incomplete(&node, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn what_a_pod_has_read_does_not_expire_while_it_runs() {
    let cluster = cluster_with_client(0).await;
    let mut node = cluster.start_node(1).await;
    node.send(req(SECRETS).token("app")).await.ok();
    for expected_code in [200, 503] {
        node.set_online(true).await;
        for _ in 0..10 {
            tokio::time::advance(Duration::from_hours(3)).await;
            sleep(Duration::from_secs(30)).await;
        }
        node.send(req("/version").token("app")).await.ok();
        node = node.restart_offline().await;
        assert_eq!(node.send(req(SECRETS).token("app")).await.code, expected_code);
        cluster
            .send(req(format!("DELETE {PODS}/p?gracePeriodSeconds=0")))
            .await;
    }
}
