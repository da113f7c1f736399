//! Leader election through an outage, for the Leases of `--offline-leases`.

use super::*;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// Starts a node whose operator holds the Leases `listed` and `unlisted`, and has read the Lease `remote`, which is
/// held on another node. `--offline-leases` contains `listed` and `remote`.
async fn start() -> (Arc<World>, Node) {
    let world = World::start().await;
    world.user("op", "op", &[]).await;
    world.user("reader", "reader", &["leases"]).await;
    world
        .grant(
            "User",
            "op",
            json!([{"apiGroups": ["*"], "resources": ["leases"], "verbs": ["get", "create", "update"]}]),
        )
        .await;
    let mut config = Config::for_node("edge-1", "site");
    config.offline_leases = vec!["default/listed".to_owned(), "default/remote".to_owned()];
    let node = world.node_with(config).await;
    for name in ["listed", "unlisted", "remote"] {
        let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": "a"}});
        node.send(req(format!("POST {LEASES}")).json(&lease).token("op"))
            .await
            .ok();
    }
    world
        .patch(
            &format!("{LEASES}/remote"),
            json!({"spec": {"holderIdentity": "other-node"}}),
        )
        .await;
    for (name, token) in [("unlisted", "op"), ("remote", "op"), ("listed", "reader")] {
        node.send(req(format!("{LEASES}/{name}")).token(token)).await.ok();
    }
    (world, node)
}

/// Reads a Lease and updates it, as client-go does.
async fn update(node: &Node, token: &str, name: &str, holder: &str, term: u32) -> u16 {
    let path = format!("{LEASES}/{name}");
    let mut lease = node.send(req(&path).token(token)).await.ok();
    lease["spec"] = json!({"holderIdentity": holder, "leaseTransitions": term});
    node.send(req(format!("PUT {path}")).json(&lease).token(token))
        .await
        .code
}

async fn holder(world: &World) -> Value {
    world.send(format!("{LEASES}/listed")).await.ok()["spec"]["holderIdentity"].take()
}

#[tokio::test(start_paused = true)]
async fn a_configured_local_lease_has_a_single_holder_offline() {
    let (world, node) = start().await;
    let node = node.restart_offline().await;
    for (token, name, holder, term, code) in [
        ("op", "listed", "a", 0, 200),
        ("op", "unlisted", "a", 0, 503),
        ("op", "remote", "a", 1, 503),
        ("reader", "listed", "a", 0, 503),
        ("op", "listed", "b", 1, 200),
        ("op", "listed", "c", 1, 409),
        ("op", "listed", "a", 0, 409),
        ("op", "listed", "", 1, 200),
        ("op", "listed", "c", 2, 200),
    ] {
        assert_eq!(
            update(&node, token, name, holder, term).await,
            code,
            "{token} {name} {holder} {term}"
        );
    }
    node.set_online(true).await;
    eventually(async || holder(&world).await == "c").await;
    assert_eq!(update(&node, "op", "listed", "c", 2).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_holder_elected_in_the_cloud_during_the_outage_wins() {
    let (world, node) = start().await;
    node.set_online(false).await;
    assert_eq!(update(&node, "op", "listed", "a", 0).await, 200);
    world
        .patch(
            &format!("{LEASES}/listed"),
            json!({"spec": {"holderIdentity": "other-node"}}),
        )
        .await;
    node.set_online(true).await;
    let lease = node.send(req(format!("{LEASES}/listed")).token("op")).await.ok();
    assert_eq!(
        [&lease["spec"]["holderIdentity"], &holder(&world).await],
        ["other-node", "other-node"]
    );
    assert_eq!(node.proxy.status().queued_writes, 0);
}

#[tokio::test(start_paused = true)]
async fn renewals_meet_their_deadline_before_a_dead_link_is_detected() {
    let (_world, node) = start().await;
    node.link.state().is_silent = true;
    for _ in 0..20 {
        let renewal = timeout(Duration::from_secs(10), update(&node, "op", "listed", "a", 0));
        assert_eq!(renewal.await, Ok(200));
    }
}
