//! Edits made in quick succession are scheduled together.

use fleet_api::{annotations, apps, clusters};
use serde_json::{Value, json};

use super::{WEB, World, sleep_ms, weights};

#[tokio::test(start_paused = true)]
async fn two_edits_are_one_decision() {
    let world = World::start().await;
    for inventory_first in [true, false] {
        for (total, second, before, after) in [(5, 0, [5, 5], [5, 0]), (10, 1, [5, 0], [5, 5])] {
            let weights = json!({"spec": {"subscribers": weights(second)}});
            if inventory_first {
                world.inventory(total).await;
                sleep_ms(10).await;
                world.subscription(weights).await;
            } else {
                world.subscription(weights).await;
                sleep_ms(10).await;
                world.inventory(total).await;
            }
            for _ in 0..20 {
                sleep_ms(10).await;
                assert_eq!(world.split().await, json!(before), "{total} {inventory_first}");
            }
            sleep_ms(100).await;
            assert_eq!(world.split().await, json!(after), "{total} {inventory_first}");
        }
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn debounce_is_bounded_and_configurable() {
    let world = World::start().await;
    world.inventory(20).await;
    for edit in 0..25 {
        sleep_ms(100).await;
        world.subscription(json!({"spec": {"priority": edit}})).await;
    }
    assert_eq!(
        world.split().await,
        json!([10, 10]),
        "after two seconds at the latest"
    );
    for (settle, waits) in [("1s", 900), ("0", 0), ("nonsense", 200)] {
        world
            .subscription(json!({"metadata": {"annotations": {annotations::SETTLE: settle}}}))
            .await;
        sleep_ms(3_000).await;
        world.inventory(10).await;
        if waits > 0 {
            sleep_ms(waits).await;
            assert_eq!(world.split().await, json!([10, 10]), "{settle}");
        }
        sleep_ms(150).await;
        assert_eq!(world.split().await, json!([5, 5]), "{settle}");
        world.inventory(20).await;
        sleep_ms(3_000).await;
    }
    // A cluster change is not debounced, and the decision includes any pending edits.
    world
        .subscription(json!({"metadata": {"annotations": {annotations::SETTLE: "30s"}}}))
        .await;
    let taint = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
    let clusters = &clusters::MANAGED_CLUSTERS;
    world
        .plane
        .patch(clusters, Some("ns-b"), "b", &json!({"spec": {"taints": taint}}))
        .await;
    sleep_ms(50).await;
    assert_eq!(world.split().await, json!([20]));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn frozen_subscription_only_loses_deleted_clusters() {
    let world = World::start().await;
    let change_set = |set: Option<&str>, completed: Option<&str>| json!({annotations::CHANGE_SET: set, annotations::COMPLETED_CHANGE_SETS: completed});
    let edit = json!({"metadata": {"annotations": change_set(Some("r/2"), None)}, "spec": {"subscribers": weights(0)}});
    world.subscription(edit).await;
    world.inventory(5).await;
    sleep_ms(60_000).await;
    assert_eq!(world.split().await, json!([5, 5]));
    world
        .subscription(json!({"metadata": {"annotations": change_set(Some("r/2"), Some("r/2"))}}))
        .await;
    world.await_split(&[5, 0]).await;

    let marked = json!({annotations::FROZEN_BY: "s/3"});
    world
        .subscription(json!({"metadata": {"annotations": marked}, "spec": {"subscribers": weights(1)}}))
        .await;
    sleep_ms(60_000).await;
    assert_eq!(world.split().await, json!([5, 0]));
    world
        .plane
        .delete(&clusters::MANAGED_CLUSTERS, Some("ns-b"), "b")
        .await;
    world.await_split(&[5]).await;
    world
        .subscription(json!({"metadata": {"annotations": {annotations::FROZEN_BY: null}}}))
        .await;
    let observed = |it: &Value| it["status"]["specHash"] == json!(fleet_api::spec_hash::compute(&it["spec"]));
    world
        .plane
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", observed)
        .await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_undivided_replicas_when_all_weights_are_zero() {
    let world = World::start().await;
    let mut zero_weights = weights(0);
    zero_weights[0]["weight"] = json!(0);
    world
        .subscription(json!({"spec": {"subscribers": zero_weights}}))
        .await;
    let is_undivided = |it: &Value| {
        let conditions = it["status"]["conditions"].as_array();
        let mut scheduled = conditions.into_iter().flatten();
        let scheduled = scheduled.find(|it| it["type"] == "Scheduled");
        scheduled.is_some_and(|it| {
            it["message"]
                .as_str()
                .unwrap()
                .ends_with(placement::UNDIVIDED_MESSAGE)
        })
    };
    let resource = &apps::SUBSCRIPTIONS;
    let object = world
        .plane
        .await_object(resource, Some("default"), "app", is_undivided)
        .await;
    assert_eq!(object["status"]["bindingClusters"], json!(["ns-a/a", "ns-b/b"]));
    assert!(object["status"]["replicas"][WEB].is_null(), "as Clusternet does");
    world
        .subscription(json!({"spec": {"subscribers": weights(1)}}))
        .await;
    world.await_split(&[5, 5]).await;
    world
        .plane
        .await_object(resource, Some("default"), "app", |it| !is_undivided(it))
        .await;
    world.stop().await;
}
