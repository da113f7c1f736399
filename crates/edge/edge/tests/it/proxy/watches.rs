//! Client watches: shared, resumable, and unbroken by outages.

use tokio::time::Instant;

use super::*;

const STREAMING_LIST_QUERY: &str =
    "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

#[tokio::test(start_paused = true)]
async fn a_watch_outlives_an_outage_and_the_stream_resumes_without_a_list() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    let node = cluster.start_node(1).await;
    let from = version(&node.send(CONFIG_MAPS).await.ok());
    cluster.create_config_map("b", "web").await;
    let target = format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}");
    let mut watches = [
        node.watch(&target).await,
        node.watch(req(&target).header("accept", PROTOBUF)).await,
    ];
    node.set_online(false).await;
    cluster.delete(&format!("{CONFIG_MAPS}/a")).await;
    for watch in &mut watches {
        watch.expect("ADDED b").await;
        watch.expect_silence().await;
    }
    node.set_online(true).await;
    for watch in &mut watches {
        watch.expect("DELETED a").await;
    }
    assert!(watches[1].is_protobuf);
    assert_eq!(
        node.link.count_requests(&[CONFIG_MAPS, "watch=true"]),
        2,
        "clients share one watch before and after the outage"
    );
    assert_eq!(node.link.count_requests(&[CONFIG_MAPS]), 3);
}

#[tokio::test(start_paused = true)]
async fn a_relist_sends_watchers_only_the_diff() {
    let cluster = TestCluster::start().await;
    for name in ["changed", "deleted", "recreated", "same"] {
        cluster.create_config_map(name, "web").await;
    }
    let node = cluster.start_node(1).await;
    let from = version(&node.send(CONFIG_MAPS).await.ok());
    let resume = |from: u64| format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}");
    let mut watch = node.watch(resume(from)).await;
    node.set_online(false).await;
    cluster.delete(&format!("{CONFIG_MAPS}/deleted")).await;
    cluster.delete(&format!("{CONFIG_MAPS}/recreated")).await;
    let version_in_gap = version(&cluster.send(CONFIG_MAPS).await.ok());
    cluster.create_config_map("recreated", "web").await;
    node.link.state().compacted_version = version(
        &cluster
            .patch(&format!("{CONFIG_MAPS}/changed"), json!({"data": {"k": "v"}}))
            .await,
    );
    node.set_online(true).await;
    let mut event_objects = Vec::new();
    for event in ["DELETED", "DELETED", "ADDED", "MODIFIED"] {
        let (kind, object) = watch.event().await.unwrap();
        assert_eq!(kind, event);
        event_objects.push(object);
    }
    watch.expect_silence().await;
    assert!(event_objects.is_sorted_by_key(version) && version(&event_objects[0]) == from);
    node.watch(resume(version(&event_objects[3])))
        .await
        .expect_silence()
        .await;
    assert_eq!(
        node.watch(resume(version_in_gap)).await.expect("ERROR").await["code"],
        410
    );
}

#[tokio::test(start_paused = true)]
async fn a_streaming_list_works_after_an_offline_restart_and_continues_online() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    cluster.create_config_map("b", "db").await;
    let node = cluster.start_node(1).await;
    node.watch(format!("{CONFIG_MAPS}?{STREAMING_LIST_QUERY}"))
        .await
        .expect("ADDED a")
        .await;
    let node = node.restart_offline().await;
    assert_eq!(
        node.send(format!("{PODS}?{STREAMING_LIST_QUERY}")).await.code,
        503,
        "the client must not hang"
    );
    let narrower = req(format!(
        "{CONFIG_MAPS}?{STREAMING_LIST_QUERY}&labelSelector=app%3Ddb"
    ));
    let mut watch = node.watch(narrower.header("accept", PROTOBUF)).await;
    watch.expect("ADDED b").await;
    let end = watch.expect("BOOKMARK").await;
    assert_eq!(
        (
            &end["kind"],
            &end["metadata"]["annotations"]["k8s.io/initial-events-end"]
        ),
        (&json!("ConfigMap"), &json!("true"))
    );
    cluster.create_config_map("c", "db").await;
    node.set_online(true).await;
    watch.expect("ADDED c").await;
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_starts_offline_without_data_waits_for_the_cloud() {
    let cluster = TestCluster::start().await;
    let from = version(&cluster.create_config_map("a", "web").await);
    cluster.create_config_map("b", "web").await;
    let node = cluster.start_node(1).await;
    node.set_online(false).await;
    let mut watch = node
        .watch(format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}"))
        .await;
    watch.expect_silence().await;
    node.set_online(true).await;
    watch.expect("ADDED b").await;
}

#[tokio::test(start_paused = true)]
async fn too_old_and_unknown_resource_versions_get_410() {
    let cluster = TestCluster::start().await;
    let old = version(&cluster.create_config_map("a", "web").await);
    cluster.create_config_map("b", "web").await;
    let node = cluster.start_node(1).await;
    let _running = node.watch(format!("{CONFIG_MAPS}?watch=true")).await;
    let ahead = version(&cluster.create_service("elsewhere", json!({})).await);
    let target = |from: u64| format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}");
    let mut watch = node.watch(target(ahead)).await;
    for online in [true, false] {
        node.set_online(online).await;
        for from in [old, ahead + 1_000] {
            assert_eq!(node.watch(target(from)).await.expect("ERROR").await["code"], 410);
        }
    }
    cluster.create_config_map("c", "web").await;
    node.set_online(true).await;
    watch.expect("ADDED c").await;
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?watch=true&resourceVersion=x"))
            .await
            .code,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_at_its_timeout_with_a_bookmark() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    let from = version(&node.send(CONFIG_MAPS).await.ok());
    node.set_online(false).await;
    let target = format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}");
    let (began, mut watch) = (
        Instant::now(),
        node.watch(format!("{target}&timeoutSeconds=5&allowWatchBookmarks=true"))
            .await,
    );
    assert_eq!(version(&watch.expect("BOOKMARK").await), from);
    assert_eq!((watch.event().await, began.elapsed().as_secs()), (None, 5));
    let began = Instant::now();
    assert_eq!(node.watch(target).await.event().await, None);
    assert!((1_800..3_600).contains(&began.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn selectors_on_a_pool_scope_stream_turn_changes_into_additions_and_deletions() {
    let cluster = TestCluster::start().await;
    cluster.create_service("a", json!({})).await;
    let node = cluster.start_node(1).await;
    let mut watch = node
        .watch(format!(
            "{SERVICES}?watch=true&labelSelector=app&fieldSelector=spec.clusterIP!%3DNone"
        ))
        .await;
    for (label, event) in [
        (json!("x"), "ADDED a"),
        (json!("y"), "MODIFIED a"),
        (Value::Null, "DELETED a"),
    ] {
        cluster
            .patch(
                "/api/v1/namespaces/default/services/a",
                json!({"metadata": {"labels": {"app": label}}}),
            )
            .await;
        watch.expect(event).await;
    }
    assert_eq!(node.link.count_requests(&[SERVICES, "Selector"]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_small_stream_has_no_idle_traffic_and_recovers_from_an_expired_resource_version() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    let node = cluster.start_node(1).await;
    node.link.state().is_http2 = true;
    let from = version(&node.send(CONFIG_MAPS).await.ok());
    let mut watch = node
        .watch(format!(
            "{CONFIG_MAPS}?watch=true&resourceVersion={from}&timeoutSeconds=9000"
        ))
        .await;
    tokio::time::sleep(Duration::from_mins(25)).await;
    assert_eq!(
        node.link.count_requests(&[CONFIG_MAPS]),
        2,
        "one list and one watch"
    );
    assert_eq!(
        node.link
            .count_requests(&[CONFIG_MAPS, "allowWatchBookmarks=false"]),
        1
    );
    assert!(
        node.proxy
            .status()
            .streams
            .iter()
            .all(|stream| stream.resource != "configmaps" || stream.age_seconds <= 60)
    );

    node.set_online(false).await;
    let large = json!({"data": {"large": "x".repeat(20_000)}});
    let changed = version(&cluster.patch(&format!("{CONFIG_MAPS}/a"), large).await);
    node.link.state().compacted_version = changed;
    node.set_online(true).await;
    watch.expect("MODIFIED a").await;
    eventually(async || {
        node.link
            .count_requests(&[CONFIG_MAPS, "allowWatchBookmarks=true"])
            == 1
    })
    .await;
}
