//! Leader election through an outage, for the Leases of `--offline-leases`.

use super::*;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// Starts a node whose operator holds the Leases `listed` and `unlisted`, and has read the Lease `remote`, which is
/// held on another node. `--offline-leases` contains `listed` and `remote`.
async fn start() -> (Arc<TestCluster>, Node) {
    let cluster = TestCluster::start().await;
    cluster.create_user("operator", "operator", &[]).await;
    cluster.create_user("reader", "reader", &["leases"]).await;
    cluster
        .grant(
            "User",
            "operator",
            json!([{"apiGroups": ["*"], "resources": ["leases"], "verbs": ["get", "create", "update"]}]),
        )
        .await;
    let mut config = Config::for_node("edge-1", "site");
    config.offline_leases = vec!["default/listed".to_owned(), "default/remote".to_owned()];
    let node = cluster.start_node_with(config).await;
    for name in ["listed", "unlisted", "remote"] {
        let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": "a"}});
        node.send(req(format!("POST {LEASES}")).json(&lease).token("operator"))
            .await
            .ok();
    }
    cluster
        .patch(
            &format!("{LEASES}/remote"),
            json!({"spec": {"holderIdentity": "other-node"}}),
        )
        .await;
    for (name, token) in [
        ("unlisted", "operator"),
        ("remote", "operator"),
        ("listed", "reader"),
    ] {
        node.send(req(format!("{LEASES}/{name}")).token(token)).await.ok();
    }
    (cluster, node)
}

/// Reads a Lease and updates it, as client-go does.
async fn update_lease(node: &Node, token: &str, name: &str, holder: &str, transitions: u32) -> u16 {
    let path = format!("{LEASES}/{name}");
    let mut lease = node.send(req(&path).token(token)).await.ok();
    lease["spec"] = json!({"holderIdentity": holder, "leaseTransitions": transitions});
    node.send(req(format!("PUT {path}")).json(&lease).token(token))
        .await
        .code
}

async fn cloud_holder(cluster: &TestCluster) -> Value {
    cluster.send(format!("{LEASES}/listed")).await.ok()["spec"]["holderIdentity"].take()
}

#[tokio::test(start_paused = true)]
async fn a_configured_local_lease_has_a_single_holder_offline() {
    let (cluster, node) = start().await;
    let node = node.restart_offline().await;
    for (token, name, holder, transitions, code) in [
        ("operator", "listed", "a", 0, 200),
        ("operator", "unlisted", "a", 0, 503),
        ("operator", "remote", "a", 1, 503),
        ("reader", "listed", "a", 0, 503),
        ("operator", "listed", "b", 1, 200),
        ("operator", "listed", "c", 1, 409),
        ("operator", "listed", "a", 0, 409),
        ("operator", "listed", "", 1, 200),
        ("operator", "listed", "c", 2, 200),
    ] {
        assert_eq!(
            update_lease(&node, token, name, holder, transitions).await,
            code,
            "{token} {name} {holder} {transitions}"
        );
    }
    node.set_online(true).await;
    eventually(async || cloud_holder(&cluster).await == "c").await;
    assert_eq!(update_lease(&node, "operator", "listed", "c", 2).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_holder_elected_in_the_cloud_during_the_outage_wins() {
    let (cluster, node) = start().await;
    node.set_online(false).await;
    assert_eq!(update_lease(&node, "operator", "listed", "a", 0).await, 200);
    cluster
        .patch(
            &format!("{LEASES}/listed"),
            json!({"spec": {"holderIdentity": "other-node"}}),
        )
        .await;
    node.set_online(true).await;
    let lease = node
        .send(req(format!("{LEASES}/listed")).token("operator"))
        .await
        .ok();
    assert_eq!(
        [&lease["spec"]["holderIdentity"], &cloud_holder(&cluster).await],
        ["other-node", "other-node"]
    );
    assert_eq!(node.proxy.status().queued_writes, 0);
}

#[tokio::test(start_paused = true)]
async fn renewals_meet_their_deadline_before_a_dead_link_is_detected() {
    let (_world, node) = start().await;
    node.link.state().drops_traffic = true;
    for _ in 0..20 {
        let renewal = timeout(
            Duration::from_secs(10),
            update_lease(&node, "operator", "listed", "a", 0),
        );
        assert_eq!(renewal.await, Ok(200));
    }
}
