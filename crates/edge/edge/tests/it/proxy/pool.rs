//! Pool leaders and their followers.

use tokio::time::Instant;

use super::*;

/// The query parameter that identifies a proxy's full list.
const FULL_LIST_QUERY: &str = "limit=500";

/// Starts a cloud in which the nodes `edge-1` to `edge-<leaders>` are the pool's leaders.
async fn cluster_with_leaders(leaders: u8) -> Arc<TestCluster> {
    let cluster = TestCluster::start().await;
    let leaders: Vec<_> = (1..=leaders)
        .map(|number| format!("edge-{number}/10.0.0.{number}"))
        .collect();
    let metadata =
        json!({"name": "leader-hub-site", "labels": {"openyurt.io/configmap-name": "leader-hub-site"}});
    let data = json!({"leaders": leaders.join(","), "pool-scoped-metadata": "/v1/services", "enable-leader-election": "true"});
    cluster.create_system_config_map(metadata, data).await;
    cluster.create_service("first", json!({})).await;
    cluster
}

/// Opens a watch of Services and consumes its initial event.
async fn watch_services(node: &Node) -> Watch {
    let mut watch = node.watch(format!("{SERVICES}?watch=true")).await;
    watch.expect("ADDED first").await;
    watch
}

#[tokio::test(start_paused = true)]
async fn followers_read_pool_scope_resources_only_from_the_leader() {
    let cluster = cluster_with_leaders(1).await;
    let (leader, followers) = (
        cluster.start_node(1).await,
        [cluster.start_node(2).await, cluster.start_node(3).await],
    );
    let mut watches = [
        watch_services(&followers[0]).await,
        watch_services(&followers[1]).await,
    ];
    followers[1].set_online(false).await;
    sleep(Duration::from_secs(700)).await;
    cluster.create_service("second", json!({})).await;
    for (follower, watch) in followers.iter().zip(&mut watches) {
        watch.expect("ADDED second").await;
        assert_eq!(follower.link.count_requests(&[SERVICES]), 0);
        assert_eq!(follower.proxy.status().leader.as_deref(), Some("edge-1"));
    }
    assert_eq!(leader.link.count_requests(&[SERVICES, FULL_LIST_QUERY]), 1);
}

#[tokio::test(start_paused = true)]
async fn followers_find_the_leader_of_a_pool_with_a_long_name() {
    for length in [52, 53, 63] {
        let (cluster, pool) = (TestCluster::start().await, "p".repeat(length));
        let name = format!("leader-hub-{pool}");
        let metadata = json!({"name": name, "labels": {"openyurt.io/configmap-name": &name[..63]}});
        let data = json!({"leaders": "edge-1/10.0.0.1", "pool-scoped-metadata": "/v1/services", "enable-leader-election": "true"});
        cluster.create_system_config_map(metadata, data).await;
        cluster.create_service("first", json!({})).await;
        let _leader = cluster.start_node_with(Config::for_node("edge-1", &pool)).await;
        let follower = cluster.start_node_with(Config::for_node("edge-2", &pool)).await;
        watch_services(&follower).await;
        assert_eq!(follower.link.count_requests(&[SERVICES]), 0, "{length}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_serves_only_authorized_callers() {
    let cluster = cluster_with_leaders(1).await;
    let leader = cluster.start_node(1).await;
    for (user, group, target, code) in [
        ("system:node:edge-2", "system:nodes", SERVICES, 200),
        ("system:node:edge-2", "system:nodes", "/api/v1/secrets", 403),
        ("system:node:edge-1", "system:nodes", "/api/v1/secrets", 403),
        (
            "system:node:edge-2",
            "system:nodes",
            "DELETE /api/v1/namespaces/default/services/first",
            403,
        ),
        ("ann", "staff", SERVICES, 403),
    ] {
        let peer = cluster.certificate(user, group);
        assert_eq!(
            leader
                .send(TestRequest {
                    peer,
                    ..req(target).on(Listener::Pool)
                })
                .await
                .code,
            code,
            "{user} {target}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_fails_over_within_seconds_and_fails_back_without_a_relist() {
    for (failure, seconds) in [
        ("reset", 0),
        ("no cloud", 0),
        ("silence", 6),
        ("silence of YurtHub", 10),
    ] {
        let cluster = cluster_with_leaders(1).await;
        let (leader, follower) = (cluster.start_node(1).await, cluster.start_node(2).await);
        leader.pool_link.state().hides_heartbeat = failure.ends_with("YurtHub");
        let mut watch = watch_services(&follower).await;
        leader.pool_link.state().is_down = failure == "reset";
        leader.pool_link.state().drops_traffic = failure.starts_with("silence");
        leader.set_online(failure != "no cloud").await;
        if failure == "reset" {
            leader.pool_link.reset();
        }
        let began = Instant::now();
        cluster.create_service("second", json!({})).await;
        watch.expect("ADDED second").await;
        assert!(
            began.elapsed().as_secs() <= seconds,
            "{failure}: {:?}",
            began.elapsed()
        );
        assert_eq!(follower.proxy.status().leader, None);

        leader.pool_link.state().is_down = false;
        leader.pool_link.state().drops_traffic = false;
        leader.set_online(true).await;
        eventually(async || follower.proxy.status().leader.is_some()).await;
        cluster.create_service("third", json!({})).await;
        watch.expect("ADDED third").await;
        assert_eq!(
            follower.link.count_requests(&[SERVICES, FULL_LIST_QUERY]),
            0,
            "{failure}"
        );
        assert_eq!(
            leader.pool_link.count_requests(&[FULL_LIST_QUERY]),
            1,
            "{failure}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_prefers_another_leader_to_the_cloud() {
    let cluster = cluster_with_leaders(2).await;
    let (leaders, follower) = (
        [cluster.start_node(1).await, cluster.start_node(2).await],
        cluster.start_node(3).await,
    );
    let mut watch = watch_services(&follower).await;
    let first = follower.proxy.status().leader.unwrap();
    let failing_leader = leaders
        .iter()
        .find(|leader| leader.config.node_name == first)
        .unwrap();
    failing_leader.pool_link.state().is_down = true;
    failing_leader.pool_link.reset();
    cluster.create_service("second", json!({})).await;
    watch.expect("ADDED second").await;
    assert!(
        follower
            .proxy
            .status()
            .leader
            .is_some_and(|leader| leader != first)
    );
    assert_eq!(follower.link.count_requests(&[SERVICES]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_ahead_misses_no_deletion_that_its_leader_found_by_relisting() {
    let cluster = cluster_with_leaders(1).await;
    let (leader, follower) = (cluster.start_node(1).await, cluster.start_node(2).await);
    let mut watch = watch_services(&follower).await;
    leader.set_online(false).await;
    cluster.create_service("second", json!({})).await;
    watch.expect("ADDED second").await;
    follower.set_online(false).await;
    cluster.delete("/api/v1/namespaces/default/services/first").await;
    leader.link.state().compacted_version = version(&cluster.send(SERVICES).await.ok());
    leader.set_online(true).await;
    watch.expect("DELETED first").await;
}
