//! Tests that the mirror and its clients converge after the cloud is restored from a backup.

use super::restore::{Reflector, objects_by_name};
use super::*;

/// The documented convergence time.
const CONVERGENCE_TIME: Duration = Duration::from_secs(30);
const DEFAULT_NAMESPACE_SERVICES: &str = "/api/v1/namespaces/default/services";
/// The query substrings that identify a full list and an audit. In an audit, the proxy compares a list of metadata
/// with its stored objects.
const FULL_LIST_QUERY: &str = "limit=500";
const AUDIT_QUERY: &str = "limit=2000";

/// `+NAME` creates a Service, `-NAME` deletes it and `NAME=VALUE` labels it.
async fn change_services(cluster: &TestCluster, changes: &str) {
    for word in changes.split_whitespace() {
        match (word.split_at(1), word.split_once('=')) {
            (("+", name), _) => drop(cluster.create_service(name, json!({})).await),
            (("-", name), _) => {
                cluster
                    .delete(&format!("{DEFAULT_NAMESPACE_SERVICES}/{name}"))
                    .await
            }
            (_, label) => {
                let (name, value) = label.unwrap();
                let patch = json!({"metadata": {"labels": {"v": value}}});
                cluster
                    .patch(&format!("{DEFAULT_NAMESPACE_SERVICES}/{name}"), patch)
                    .await;
            }
        }
    }
}

async fn service_reflector(node: &Node) -> Reflector {
    let mut client = Reflector::new(SERVICES);
    eventually(async || client.is_current(node).await).await;
    client
}

#[tokio::test(start_paused = true)]
async fn a_restore_is_detected_for_any_lost_change_and_any_resource_version() {
    for (lost_changes, new_changes) in [
        ("+c", ""),
        ("-a", ""),
        ("a=1", ""),
        ("", "+d"),
        ("", "-b"),
        ("a=1", "a=2"),
        ("+c -a b=1", "+c +d"),
    ] {
        for (passes_old_version, outage) in [
            (false, "none"),
            (true, "none"),
            (true, "disconnect"),
            (false, "reboot"),
            (true, "reboot"),
        ] {
            let cluster = TestCluster::start().await;
            change_services(&cluster, "+a +b").await;
            let (backup, mut node) = (cluster.backup(), cluster.start_node(1).await);
            let mut client = service_reflector(&node).await;
            change_services(&cluster, lost_changes).await;
            cluster.advance_past(cluster.revision() + 5).await;
            // Wait for a watch bookmark to advance the mirror's resourceVersion past the backup's.
            sleep(Duration::from_secs(70)).await;
            assert!(client.is_current(&node).await);
            match outage {
                "disconnect" => node.set_online(false).await,
                "reboot" => node = node.restart_offline().await,
                _ => {}
            }
            client.poll(&node).await;
            let (old_version, server) = (cluster.revision(), cluster.restore(&backup).await);
            change_services(&cluster, new_changes).await;
            cluster
                .advance_past(if passes_old_version { old_version } else { 0 })
                .await;
            drop(server);
            node.set_online(true).await;
            sleep(CONVERGENCE_TIME).await;
            let case = format!(
                "{lost_changes:?}, then {new_changes:?}; passes the old version: {passes_old_version}; outage: {outage}"
            );
            assert!(client.is_current(&node).await, "{case}");
            change_services(&cluster, "+later").await;
            assert!(client.is_current(&node).await, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_disconnected_during_a_restore_relists() {
    let cluster = TestCluster::start().await;
    let (backup, node) = (cluster.backup(), cluster.start_node(1).await);
    change_services(&cluster, "+a +b +c").await;
    let (mut disconnected, mut connected) = (service_reflector(&node).await, service_reflector(&node).await);
    disconnected.disconnect();
    let old_version = cluster.revision();
    cluster.restore(&backup).await;
    change_services(&cluster, "+d").await;
    eventually(async || connected.is_current(&node).await).await;
    cluster.advance_past(old_version).await;
    assert!(disconnected.is_current(&node).await);
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_breaks_no_connection_is_found_by_the_hourly_audit() {
    let cluster = TestCluster::start().await;
    change_services(&cluster, "+a").await;
    let (backup, node) = (cluster.backup(), cluster.start_node(1).await);
    change_services(&cluster, "+b").await;
    let mut client = service_reflector(&node).await;
    let (old_version, _still_serving) = (cluster.revision(), cluster.restore(&backup).await);
    change_services(&cluster, "+c").await;
    cluster.advance_past(old_version).await;
    sleep(Duration::from_mins(61)).await;
    assert!(client.is_current(&node).await);
}

#[tokio::test(start_paused = true)]
async fn a_follower_drops_pre_restore_data_from_its_leader() {
    for passes_old_version in [false, true] {
        for reachable in ["leader and cloud", "only the leader", "nothing at first"] {
            let cluster = TestCluster::start().await;
            cluster.elect_leader().await;
            change_services(&cluster, "+a +b").await;
            let (backup, leader, follower) = (
                cluster.backup(),
                cluster.start_node(1).await,
                cluster.start_node(2).await,
            );
            let mut client = service_reflector(&follower).await;
            change_services(&cluster, "+c -a b=1 b=2").await;
            assert!(client.is_current(&follower).await);
            let _leaders_client = service_reflector(&leader).await;
            follower.set_online(reachable == "leader and cloud").await;
            if reachable == "nothing at first" {
                leader.pool_link.state().is_down = true;
                leader.pool_link.reset();
            }
            let (old_version, server) = (cluster.revision(), cluster.restore(&backup).await);
            change_services(&cluster, "+d").await;
            drop(server);
            sleep(CONVERGENCE_TIME).await;
            cluster
                .advance_past(if passes_old_version { old_version } else { 0 })
                .await;
            leader.pool_link.state().is_down = false;
            sleep(CONVERGENCE_TIME).await;
            let case = format!("{reachable}, passes the old version: {passes_old_version}");
            assert!(client.is_current(&follower).await, "{case}");
            eventually(async || follower.proxy.status().leader.is_some()).await;
            change_services(&cluster, "+later").await;
            assert!(client.is_current(&follower).await, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_detects_a_stale_leader_by_auditing_against_the_cloud() {
    let cluster = TestCluster::start().await;
    cluster.elect_leader().await;
    let (backup, leader, follower) = (
        cluster.backup(),
        cluster.start_node(1).await,
        cluster.start_node(2).await,
    );
    change_services(&cluster, "+lost").await;
    let mut client = service_reflector(&follower).await;
    leader.link.state().failing_target = Some(AUDIT_QUERY);
    let (old_version, server) = (cluster.revision(), cluster.restore(&backup).await);
    cluster.advance_past(old_version).await;
    drop(server);
    sleep(CONVERGENCE_TIME).await;
    assert!(
        !client.is_current(&follower).await,
        "the leader has not detected the restore"
    );
    sleep(Duration::from_mins(61)).await;
    assert!(client.is_current(&follower).await);
}

#[tokio::test(start_paused = true)]
async fn unwatched_data_is_refetched_after_a_restore_and_by_a_resync() {
    for uses_resync in [false, true] {
        let cluster = TestCluster::start().await;
        cluster.create_user("ann", "ann", &["configmaps"]).await;
        cluster.create_config_map("a", "web").await;
        let (backup, node) = (cluster.backup(), cluster.start_node(1).await);
        let (a, b) = (format!("{CONFIG_MAPS}/a"), format!("{CONFIG_MAPS}/b"));
        cluster.patch(&a, json!({"data": {"k": "lost"}})).await;
        cluster.create_config_map("b", "web").await;
        change_services(&cluster, "+lost").await;
        let mut client = service_reflector(&node).await;
        for request in [req(CONFIG_MAPS), req(&a).token("ann"), req(&b).token("ann")] {
            node.send(request).await.ok();
        }
        let server = cluster.restore(&backup).await;
        if uses_resync {
            node.proxy.resync().await.unwrap();
        } else {
            drop(server);
            sleep(CONVERGENCE_TIME).await;
        }
        node.set_online(false).await;
        assert!(client.is_current(&node).await);
        assert!(node.proxy.resync().await.unwrap_err().contains("no API server"));
        let node = node.restart_offline().await;
        assert_eq!(
            objects_by_name(&node.send(CONFIG_MAPS).await.ok()),
            objects_by_name(&cluster.send(CONFIG_MAPS).await.ok())
        );
        assert_eq!(
            node.send(req(&a).token("ann")).await.ok(),
            cluster.send(&a).await.ok()
        );
        assert_eq!(node.send(req(&b).token("ann")).await.code, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resync_reports_users_without_tokens_and_postpones_their_reads() {
    let cluster = TestCluster::start().await;
    cluster.create_user("ann", "ann", &["configmaps"]).await;
    let paths = ["a", "b"].map(|name| format!("{CONFIG_MAPS}/{name}"));
    let node = cluster.start_node(1).await;
    for (name, path) in ["a", "b"].iter().zip(&paths) {
        cluster.create_config_map(name, "web").await;
        node.send(req(path).token("ann")).await.ok();
    }
    let node = node.restart_offline().await;
    node.set_online(true).await;
    let changed = cluster.patch(&paths[1], json!({"data": {"k": "new"}})).await;
    let postponed = Vec::from_iter(node.proxy.resync().await.unwrap());
    assert!(
        postponed.len() == 1 && postponed[0].starts_with("ann"),
        "{postponed:?}"
    );
    node.send(req(&paths[0]).token("ann")).await.ok();
    sleep(CONVERGENCE_TIME).await;
    node.set_online(false).await;
    assert_eq!(node.send(req(&paths[1]).token("ann")).await.ok(), changed);
}

#[tokio::test(start_paused = true)]
async fn a_resync_bypasses_the_leader_and_reports_failed_reads() {
    let cluster = TestCluster::start().await;
    cluster.elect_leader().await;
    let (_leader, follower) = (cluster.start_node(1).await, cluster.start_node(2).await);
    let _client = service_reflector(&follower).await;
    follower.send(CONFIG_MAPS).await.ok();
    follower.link.state().failing_target = Some(CONFIG_MAPS);
    let error = follower.proxy.resync().await.unwrap_err();
    assert!(error.contains("configmaps as node"), "{error}");
    assert_eq!(follower.link.count_requests(&[SERVICES, FULL_LIST_QUERY]), 1);
    eventually(async || follower.proxy.status().leader.is_some()).await;
    follower.set_online(false).await;
    follower.send(CONFIG_MAPS).await.ok();
}

#[tokio::test(start_paused = true)]
async fn reconnecting_sends_one_probe_and_audits_only_if_the_probe_fails() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    change_services(&cluster, "+a +b").await;
    let node = cluster.start_node(1).await;
    let (mut client, _watch) = (
        service_reflector(&node).await,
        node.watch(format!("{CONFIG_MAPS}?watch=true")).await,
    );
    // The numbers of probes (short watches that ask the cloud to replay a known event), audits and full lists.
    let counts =
        || ["timeoutSeconds=1&", AUDIT_QUERY, FULL_LIST_QUERY].map(|text| node.link.count_requests(&[text]));
    sleep(Duration::from_mins(20)).await;
    assert_eq!(counts()[..2], [0, 0], "a watch that is renewed needs no check");
    for (is_compacted, expected) in [(false, [1, 0, 0]), (true, [2, 5, 0])] {
        node.set_online(false).await;
        node.link.state().compacted_version = if is_compacted { cluster.revision() } else { 0 };
        change_services(&cluster, if is_compacted { "-a" } else { "a=1 +c" }).await;
        node.link.state().requests.clear();
        node.set_online(true).await;
        sleep(CONVERGENCE_TIME).await;
        assert!(client.is_current(&node).await);
        assert_eq!(counts(), expected, "{:#?}", node.link.state().requests);
        sleep(Duration::from_mins(2)).await;
    }
}
