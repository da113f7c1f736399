//! Tests that the mirror and its clients converge after the cloud is restored from a backup.

use super::restore::{Reflector, objects};
use super::*;

/// The documented convergence time.
const CONVERGENCE: Duration = Duration::from_secs(30);
const IN_DEFAULT: &str = "/api/v1/namespaces/default/services";
/// The query substrings that identify a full list and an audit.
const LIST: &str = "limit=500";
const AUDIT: &str = "limit=2000";

/// `+NAME` creates a Service, `-NAME` deletes it and `NAME=VALUE` labels it.
async fn change_services(world: &World, changes: &str) {
    for word in changes.split_whitespace() {
        match (word.split_at(1), word.split_once('=')) {
            (("+", name), _) => drop(world.service(name, json!({})).await),
            (("-", name), _) => world.delete(&format!("{IN_DEFAULT}/{name}")).await,
            (_, label) => {
                let (name, value) = label.unwrap();
                let patch = json!({"metadata": {"labels": {"v": value}}});
                world.patch(&format!("{IN_DEFAULT}/{name}"), patch).await;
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
    for (lost, new) in [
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
            (true, "cut"),
            (false, "reboot"),
            (true, "reboot"),
        ] {
            let world = World::start().await;
            change_services(&world, "+a +b").await;
            let (backup, mut node) = (world.backup(), world.node(1).await);
            let mut client = service_reflector(&node).await;
            change_services(&world, lost).await;
            world.advance_past(world.revision() + 5).await;
            // A bookmark moves the cursor beyond the backup.
            sleep(Duration::from_secs(70)).await;
            assert!(client.is_current(&node).await);
            match outage {
                "cut" => node.set_online(false).await,
                "reboot" => node = node.restart_offline().await,
                _ => {}
            }
            client.poll(&node).await;
            let (old, server) = (world.revision(), world.restore(&backup).await);
            change_services(&world, new).await;
            world.advance_past(if passes_old_version { old } else { 0 }).await;
            drop(server);
            node.set_online(true).await;
            sleep(CONVERGENCE).await;
            let case = format!(
                "{lost:?}, then {new:?}; passes the old version: {passes_old_version}; outage: {outage}"
            );
            assert!(client.is_current(&node).await, "{case}");
            change_services(&world, "+later").await;
            assert!(client.is_current(&node).await, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_disconnected_during_a_restore_relists() {
    let world = World::start().await;
    let (backup, node) = (world.backup(), world.node(1).await);
    change_services(&world, "+a +b +c").await;
    let (mut disconnected, mut connected) = (service_reflector(&node).await, service_reflector(&node).await);
    disconnected.disconnect();
    let old = world.revision();
    world.restore(&backup).await;
    change_services(&world, "+d").await;
    eventually(async || connected.is_current(&node).await).await;
    world.advance_past(old).await;
    assert!(disconnected.is_current(&node).await);
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_breaks_no_connection_is_found_by_the_hourly_audit() {
    let world = World::start().await;
    change_services(&world, "+a").await;
    let (backup, node) = (world.backup(), world.node(1).await);
    change_services(&world, "+b").await;
    let mut client = service_reflector(&node).await;
    let (old, _still_serving) = (world.revision(), world.restore(&backup).await);
    change_services(&world, "+c").await;
    world.advance_past(old).await;
    sleep(Duration::from_mins(61)).await;
    assert!(client.is_current(&node).await);
}

#[tokio::test(start_paused = true)]
async fn a_follower_drops_pre_restore_data_from_its_leader() {
    for passes_old_version in [false, true] {
        for reachable in ["leader and cloud", "only the leader", "nothing at first"] {
            let world = World::start().await;
            world.elect_leader().await;
            change_services(&world, "+a +b").await;
            let (backup, leader, follower) = (world.backup(), world.node(1).await, world.node(2).await);
            let mut client = service_reflector(&follower).await;
            change_services(&world, "+c -a b=1 b=2").await;
            assert!(client.is_current(&follower).await);
            let _leaders_client = service_reflector(&leader).await;
            follower.set_online(reachable == "leader and cloud").await;
            if reachable == "nothing at first" {
                leader.pool_link.state().is_down = true;
                leader.pool_link.reset();
            }
            let (old, server) = (world.revision(), world.restore(&backup).await);
            change_services(&world, "+d").await;
            drop(server);
            sleep(CONVERGENCE).await;
            world.advance_past(if passes_old_version { old } else { 0 }).await;
            leader.pool_link.state().is_down = false;
            sleep(CONVERGENCE).await;
            let case = format!("{reachable}, passes the old version: {passes_old_version}");
            assert!(client.is_current(&follower).await, "{case}");
            eventually(async || follower.proxy.status().leader.is_some()).await;
            change_services(&world, "+later").await;
            assert!(client.is_current(&follower).await, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_detects_a_stale_leader_by_auditing_against_the_cloud() {
    let world = World::start().await;
    world.elect_leader().await;
    let (backup, leader, follower) = (world.backup(), world.node(1).await, world.node(2).await);
    change_services(&world, "+lost").await;
    let mut client = service_reflector(&follower).await;
    leader.link.state().refused = Some(AUDIT);
    let (old, server) = (world.revision(), world.restore(&backup).await);
    world.advance_past(old).await;
    drop(server);
    sleep(CONVERGENCE).await;
    assert!(
        !client.is_current(&follower).await,
        "the leader has not detected the restore"
    );
    sleep(Duration::from_mins(61)).await;
    assert!(client.is_current(&follower).await);
}

#[tokio::test(start_paused = true)]
async fn unwatched_data_is_refetched_after_a_restore_and_by_a_resync() {
    for is_forced in [false, true] {
        let world = World::start().await;
        world.user("ann", "ann", &["configmaps"]).await;
        world.config_map("a", "web").await;
        let (backup, node) = (world.backup(), world.node(1).await);
        let (a, b) = (format!("{CONFIG_MAPS}/a"), format!("{CONFIG_MAPS}/b"));
        world.patch(&a, json!({"data": {"k": "lost"}})).await;
        world.config_map("b", "web").await;
        change_services(&world, "+lost").await;
        let mut client = service_reflector(&node).await;
        for request in [req(CONFIG_MAPS), req(&a).token("ann"), req(&b).token("ann")] {
            node.send(request).await.ok();
        }
        let server = world.restore(&backup).await;
        if is_forced {
            node.proxy.resync().await.unwrap();
        } else {
            drop(server);
            sleep(CONVERGENCE).await;
        }
        node.set_online(false).await;
        assert!(client.is_current(&node).await);
        assert!(node.proxy.resync().await.unwrap_err().contains("no API server"));
        let node = node.restart_offline().await;
        assert_eq!(
            objects(&node.send(CONFIG_MAPS).await.ok()),
            objects(&world.send(CONFIG_MAPS).await.ok())
        );
        assert_eq!(
            node.send(req(&a).token("ann")).await.ok(),
            world.send(&a).await.ok()
        );
        assert_eq!(node.send(req(&b).token("ann")).await.code, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resync_reports_users_without_tokens_and_postpones_their_reads() {
    let world = World::start().await;
    world.user("ann", "ann", &["configmaps"]).await;
    let paths = ["a", "b"].map(|name| format!("{CONFIG_MAPS}/{name}"));
    let node = world.node(1).await;
    for (name, path) in ["a", "b"].iter().zip(&paths) {
        world.config_map(name, "web").await;
        node.send(req(path).token("ann")).await.ok();
    }
    let node = node.restart_offline().await;
    node.set_online(true).await;
    let changed = world.patch(&paths[1], json!({"data": {"k": "new"}})).await;
    let postponed = Vec::from_iter(node.proxy.resync().await.unwrap());
    assert!(
        postponed.len() == 1 && postponed[0].starts_with("ann"),
        "{postponed:?}"
    );
    node.send(req(&paths[0]).token("ann")).await.ok();
    sleep(CONVERGENCE).await;
    node.set_online(false).await;
    assert_eq!(node.send(req(&paths[1]).token("ann")).await.ok(), changed);
}

#[tokio::test(start_paused = true)]
async fn a_resync_bypasses_the_leader_and_reports_failed_reads() {
    let world = World::start().await;
    world.elect_leader().await;
    let (_leader, follower) = (world.node(1).await, world.node(2).await);
    let _client = service_reflector(&follower).await;
    follower.send(CONFIG_MAPS).await.ok();
    follower.link.state().refused = Some(CONFIG_MAPS);
    let error = follower.proxy.resync().await.unwrap_err();
    assert!(error.contains("configmaps as node"), "{error}");
    assert_eq!(follower.link.count(&[SERVICES, LIST]), 1);
    eventually(async || follower.proxy.status().leader.is_some()).await;
    follower.set_online(false).await;
    follower.send(CONFIG_MAPS).await.ok();
}

#[tokio::test(start_paused = true)]
async fn reconnecting_sends_one_probe_and_audits_only_if_the_probe_fails() {
    let world = World::start().await;
    world.config_map("a", "web").await;
    change_services(&world, "+a +b").await;
    let node = world.node(1).await;
    let (mut client, _watch) = (
        service_reflector(&node).await,
        node.watch(format!("{CONFIG_MAPS}?watch=true")).await,
    );
    let counts = || ["timeoutSeconds=1&", AUDIT, LIST].map(|text| node.link.count(&[text]));
    sleep(Duration::from_mins(20)).await;
    assert_eq!(counts()[..2], [0, 0], "a watch that is renewed needs no check");
    for (is_compacted, expected) in [(false, [1, 0, 0]), (true, [2, 5, 0])] {
        node.set_online(false).await;
        node.link.state().compacted = if is_compacted { world.revision() } else { 0 };
        change_services(&world, if is_compacted { "-a" } else { "a=1 +c" }).await;
        node.link.state().requests.clear();
        node.set_online(true).await;
        sleep(CONVERGENCE).await;
        assert!(client.is_current(&node).await);
        assert_eq!(counts(), expected, "{:#?}", node.link.state().requests);
        sleep(Duration::from_mins(2)).await;
    }
}
