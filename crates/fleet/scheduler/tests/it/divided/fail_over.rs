//! Fail-over when clusters become unready, recover and flap.

use fleet_api::{annotations, apps, clusters, reasons};
use serde_json::{Value, json};

use super::{World, sleep_ms};

/// Writes what the controllers write when a cluster's readiness changes.
async fn set_ready(world: &World, name: &str, ready: bool) {
    let (namespace, resource) = (format!("ns-{name}"), &clusters::MANAGED_CLUSTERS);
    let now = world.env.now().to_string();
    let cluster = world.plane.get(resource, Some(&namespace), name).await;
    let status = json!({"conditions": [{"type": "Ready", "status": if ready { "True" } else { "Unknown" },
        "reason": "Test", "message": "", "lastTransitionTime": now}]});
    world
        .plane
        .patch_status(resource, Some(&namespace), name, &status)
        .await;
    let taint = json!({"key": reasons::TAINT_UNSCHEDULABLE, "value": "Test", "effect": "NoSchedule"});
    let taints = if ready { json!([]) } else { json!([taint]) };
    let history = fleet_api::transitions::updated_annotation(&cluster, ready, &now);
    let patch = json!({"spec": {"taints": taints}, "metadata": {"annotations": {annotations::READY_TRANSITIONS: history}}});
    world.plane.patch(resource, Some(&namespace), name, &patch).await;
}

async fn fail_over(world: &World) -> (String, String) {
    let object = world
        .plane
        .get(&apps::SUBSCRIPTIONS, Some("default"), "app")
        .await;
    let all = object["status"]["conditions"].as_array().unwrap();
    let condition = all.iter().find(|it| it["type"] == reasons::FAIL_OVER);
    let text = |field: &str| condition.map_or("", |it| it[field].as_str().unwrap()).to_owned();
    (text("status"), text("reason"))
}

fn pair(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

#[tokio::test(start_paused = true)]
async fn replicas_leave_an_unready_cluster_and_return() {
    let world = World::start().await;
    for name in ["a", "b"] {
        set_ready(&world, name, true).await;
    }
    // Conditions from other writers are preserved.
    let foreign = json!({"type": "Applied", "status": "True", "reason": "All", "message": "",
        "lastTransitionTime": world.env.now().to_string()});
    let object = world
        .plane
        .get(&apps::SUBSCRIPTIONS, Some("default"), "app")
        .await;
    let mut all = object["status"]["conditions"].as_array().unwrap().clone();
    assert_eq!(all.len(), 1, "only Scheduled while all is well: {all:?}");
    all.push(foreign);
    let subscriptions = &apps::SUBSCRIPTIONS;
    world
        .plane
        .patch_status(subscriptions, Some("default"), "app", &json!({"conditions": all}))
        .await;

    sleep_ms(120_000).await;
    set_ready(&world, "b", false).await;
    sleep_ms(299_000).await;
    assert_eq!(world.split().await, json!([5, 5]));
    assert_eq!(fail_over(&world).await, pair("False", "Waiting"));
    sleep_ms(2_000).await;
    assert_eq!(world.split().await, json!([10]));
    assert_eq!(fail_over(&world).await, pair("True", "Moved"));
    set_ready(&world, "b", true).await;
    sleep_ms(58_000).await;
    assert_eq!(world.split().await, json!([10]));
    sleep_ms(4_000).await;
    assert_eq!(world.split().await, json!([5, 5]));
    assert_eq!(fail_over(&world).await, pair("False", "AllReady"));
    let object = world.plane.get(subscriptions, Some("default"), "app").await;
    let types: Vec<&Value> = object["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["type"])
        .collect();
    assert_eq!(types, ["Scheduled", "Applied", "FailOver"]);
    let events = world.plane.events().await;
    for reason in ["Waiting: ", "Moved: ", "AllReady: "] {
        assert!(
            events
                .iter()
                .any(|it| it.contains(&format!("FailOver: {reason}"))),
            "{reason} {events:#?}"
        );
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_for_a_cluster_that_flaps() {
    let world = World::start().await;
    set_ready(&world, "b", true).await;
    for _ in 0..4 {
        for ready in [false, true] {
            sleep_ms(100_000).await;
            set_ready(&world, "b", ready).await;
            sleep_ms(1_000).await;
            assert_eq!(world.split().await, json!([5, 5]));
        }
    }
    set_ready(&world, "b", false).await;
    sleep_ms(590_000).await;
    assert_eq!(world.split().await, json!([5, 5]));
    assert_eq!(fail_over(&world).await, pair("False", "Flapping"));
    sleep_ms(20_000).await;
    assert_eq!(world.split().await, json!([10]));
    set_ready(&world, "b", true).await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stateful_feeds_wait_for_fencing() {
    let world = World::start().await;
    let stateful = json!({"metadata": {"annotations": {annotations::STATEFUL: super::WEB}}});
    world
        .plane
        .patch(&apps::FEED_INVENTORIES, Some("default"), "app", &stateful)
        .await;
    set_ready(&world, "b", true).await;
    set_ready(&world, "b", false).await;
    sleep_ms(3_600_000).await;
    assert_eq!(world.split().await, json!([5, 5]));
    assert_eq!(fail_over(&world).await, pair("False", "Stateful"));
    let fenced = json!({"metadata": {"labels": {annotations::FENCED: "true"}}});
    world
        .plane
        .patch(&clusters::MANAGED_CLUSTERS, Some("ns-b"), "b", &fenced)
        .await;
    world.await_split(&[10]).await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_another_cluster_replicas_stay() {
    let world = World::start().await;
    let taints = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
    world
        .plane
        .patch(
            &clusters::MANAGED_CLUSTERS,
            Some("ns-a"),
            "a",
            &json!({"spec": {"taints": taints}}),
        )
        .await;
    world.await_split(&[10]).await;
    set_ready(&world, "b", false).await;
    sleep_ms(3_600_000).await;
    assert_eq!(world.split().await, json!([10]));
    assert_eq!(fail_over(&world).await, pair("False", "NoTarget"));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_when_a_change_set_blocks_fail_over() {
    let world = World::start().await;
    let frozen_by = |set: Option<&str>| json!({"metadata": {"annotations": {annotations::FROZEN_BY: set}}});
    for (ready, [status, first_reason], before, after) in [
        (false, ["False", "Waiting"], &[5, 5][..], &[10][..]),
        (true, ["True", "Moved"], &[10], &[5, 5]),
    ] {
        world.subscription(frozen_by(Some("r/2"))).await;
        set_ready(&world, "b", ready).await;
        sleep_ms(10_000).await;
        assert_eq!(fail_over(&world).await, pair(status, first_reason));
        sleep_ms(300_000).await;
        assert_eq!(fail_over(&world).await, pair(status, "Frozen"));
        assert_eq!(world.split().await, json!(before));
        world.subscription(frozen_by(None)).await;
        world.await_split(after).await;
        sleep_ms(1_000).await;
    }
    assert_eq!(fail_over(&world).await, pair("False", "AllReady"));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn conditions_have_observed_generation() {
    let world = World::start().await;
    set_ready(&world, "b", false).await;
    sleep_ms(1_000).await;
    let selects = |operator: &str| {
        let affinity = json!({"matchExpressions": [{"key": "none", "operator": operator}]});
        json!({"spec": {"subscribers": [{"clusterAffinity": affinity}]}})
    };
    let frozen =
        json!({"metadata": {"annotations": {annotations::FROZEN_BY: "r/2"}}, "spec": {"priority": 2}});
    for (edit, scheduled, fail_over) in [
        (json!({"spec": {"priority": 1}}), 2, 2),
        (selects("Nonsense"), 3, 2),
        (selects("Exists"), 4, 4),
        (frozen, 4, 5),
    ] {
        world.subscription(edit).await;
        sleep_ms(3_000).await;
        let object = world
            .plane
            .get(&apps::SUBSCRIPTIONS, Some("default"), "app")
            .await;
        let observed = [0, 1].map(|n| object["status"]["conditions"][n]["observedGeneration"].as_i64());
        assert_eq!(observed, [Some(scheduled), Some(fail_over)], "{object}");
    }
    world.stop().await;
}
