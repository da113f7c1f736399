//! Tests that edits made together are delivered together.

use std::time::Duration;

use clock::Clock as _;
use fleet_api::{annotations, apps, clusters};
use serde_json::{Value, json};

use super::harness::{Fleet, objects, replicas};

const RESERVED: &str = "clusternet-reserved";

/// Creates two clusters that share a Deployment of ten replicas, and returns their namespaces.
async fn divided(fleet: &Fleet) -> [String; 2] {
    let namespaces = [fleet.join("edge-7").await, fleet.join("edge-8").await];
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    edit_template(fleet, json!({"spec": {"replicas": 10}})).await;
    let bound = [&*namespaces[0], &*namespaces[1]];
    fleet.subscribe(&bound).await;
    let spec = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Static"}});
    edit_subscription(fleet, json!({"spec": spec})).await;
    schedule(fleet, [5, 5]).await;
    for namespace in &namespaces {
        await_replicas(fleet, namespace, 5).await;
    }
    namespaces
}

async fn edit_template(fleet: &Fleet, patch: Value) {
    let patch = json!({"template": patch});
    fleet
        .patch(&apps::MANIFESTS, RESERVED, "deployments.foo.web", None, &patch)
        .await;
}

async fn edit_subscription(fleet: &Fleet, patch: Value) {
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &patch)
        .await;
}

/// Writes shares for the current spec, as a scheduler would.
async fn schedule(fleet: &Fleet, shares: [u64; 2]) {
    let object = fleet.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    let status = json!({"status": {"replicas": {"apps/v1/Deployment/foo/web": shares},
        "specHash": fleet_api::spec_hash::compute(&object["spec"])}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
        .await;
}

async fn await_replicas(fleet: &Fleet, namespace: &str, expected: i64) -> Value {
    fleet
        .wait(&format!("{expected} replicas in {namespace}"), async || {
            let all = k8s_client::ListOptions::default();
            let all = fleet
                .client
                .list(&apps::DESCRIPTIONS, Some(namespace), &all)
                .await;
            let found = all.unwrap().items.into_iter().next();
            found.filter(|it| replicas(it) == expected)
        })
        .await
}

fn web(description: &Value) -> Value {
    objects(description).remove(0)
}

/// Waits until a cluster's Description has this image label and replica count.
async fn await_image(fleet: &Fleet, namespace: &str, count: i64, image: &str) {
    fleet
        .wait(&format!("{image} in {namespace}"), async || {
            let current = await_replicas(fleet, namespace, count).await;
            (web(&current)["metadata"]["labels"]["image"] == image).then_some(())
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_template_edit_waits_for_rescheduling() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet).await;
    for weights_first in [false, true] {
        let (total, second) = if weights_first { (10, 5) } else { (5, 0) };
        let image = format!("nginx:{weights_first}");
        let edit = json!({"spec": {"replicas": total}, "metadata": {"labels": {"image": image}}});
        let weights = json!({"spec": {"priority": total}});
        if weights_first {
            edit_subscription(&fleet, weights).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
            edit_template(&fleet, edit).await;
        } else {
            edit_template(&fleet, edit).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
            edit_subscription(&fleet, weights).await;
        }
        // Nothing is delivered while the scheduler is slow.
        tokio::time::sleep(Duration::from_secs(10)).await;
        for (namespace, count) in namespaces.iter().zip([5, 5 - second]) {
            let current = await_replicas(&fleet, namespace, count).await;
            assert_ne!(web(&current)["metadata"]["labels"]["image"], json!(image));
        }
        schedule(&fleet, [5, u64::try_from(second).unwrap()]).await;
        for (namespace, count) in namespaces.iter().zip([5, second]) {
            await_image(&fleet, namespace, count, &image).await;
        }
    }

    // If the scheduler never responds, the template is delivered with the existing division.
    edit_template(
        &fleet,
        json!({"spec": {"replicas": 12}, "metadata": {"labels": {"image": "last"}}}),
    )
    .await;
    for namespace in &namespaces {
        await_image(&fleet, namespace, 5, "last").await;
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn edits_settle_before_delivery() {
    let mut fleet = Fleet::start().await;
    let namespaces = [fleet.join("edge-7").await];
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    edit_template(&fleet, json!({"spec": {"replicas": 1}})).await;
    fleet.subscribe(&[&namespaces[0]]).await;
    await_replicas(&fleet, &namespaces[0], 1).await;
    let revision =
        async || await_replicas(&fleet, &namespaces[0], 1).await["metadata"]["generation"].as_i64();
    for (settle, changes) in [(None, 1), (Some("0"), 10), (Some("nonsense"), 1)] {
        edit_subscription(
            &fleet,
            json!({"metadata": {"annotations": {annotations::SETTLE: settle}}}),
        )
        .await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let before = revision().await.unwrap();
        for edit in 0..10 {
            let label = format!("{settle:?}-{edit}");
            edit_template(&fleet, json!({"metadata": {"labels": {"edit": label}}})).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(revision().await.unwrap() - before, changes, "{settle:?}");
    }
    let messages = fleet.await_events("Subscription", "app", "InvalidSettle").await;
    assert!(
        messages[0].contains("nonsense") && messages[0].contains("250ms"),
        "{messages:?}"
    );
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn delivers_a_change_set_once_it_is_complete() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet).await;
    let set = |set: Option<&str>| json!({"annotations": {annotations::CHANGE_SET: set}});
    let edit = json!({"spec": {"replicas": 5}, "metadata": set(Some("release-1/2"))});
    edit_template(&fleet, edit).await;
    let messages = fleet
        .await_events("Subscription", "app", "ChangeSetIncomplete")
        .await;
    let expected = "change set release-1/2 is missing 1 object(s); it has Deployment foo/web";
    assert_eq!(messages, [expected]);
    let frozen = |it: &Value| fleet_api::change_set::is_frozen(it);
    let app = ("default", "app");
    let object = fleet
        .await_object(&apps::SUBSCRIPTIONS, Some(app.0), app.1, frozen)
        .await;
    assert_eq!(
        object["metadata"]["annotations"][annotations::FROZEN_BY],
        "release-1/2"
    );
    tokio::time::sleep(Duration::from_mins(2)).await;
    let inventory = fleet.get(&apps::FEED_INVENTORIES, Some(app.0), app.1).await;
    assert_eq!(
        inventory["spec"]["feeds"][0]["desiredReplicas"], 10,
        "the FeedInventory is not updated"
    );
    for namespace in &namespaces {
        await_replicas(&fleet, namespace, 5).await;
    }

    edit_subscription(
        &fleet,
        json!({"spec": {"priority": 1}, "metadata": set(Some("release-1/2"))}),
    )
    .await;
    let unfrozen = |it: &Value| !fleet_api::change_set::is_frozen(it);
    let object = fleet
        .await_object(&apps::SUBSCRIPTIONS, Some(app.0), app.1, unfrozen)
        .await;
    assert_eq!(
        object["metadata"]["annotations"][annotations::COMPLETED_CHANGE_SETS],
        "release-1/2"
    );
    let is_updated = |it: &Value| it["spec"]["feeds"][0]["desiredReplicas"] == 5;
    fleet
        .await_object(&apps::FEED_INVENTORIES, Some(app.0), app.1, is_updated)
        .await;
    schedule(&fleet, [5, 0]).await;
    await_replicas(&fleet, &namespaces[1], 0).await;
    let first = await_replicas(&fleet, &namespaces[0], 5).await;
    assert!(
        web(&first)["metadata"]["annotations"].is_null(),
        "the annotation is not delivered"
    );

    // The next set has other objects, and leftover annotations of the previous one freeze nothing.
    edit_template(
        &fleet,
        json!({"spec": {"replicas": 6}, "metadata": set(Some("release-2/1"))}),
    )
    .await;
    let is_updated = |it: &Value| it["spec"]["feeds"][0]["desiredReplicas"] == 6;
    fleet
        .await_object(&apps::FEED_INVENTORIES, Some(app.0), app.1, is_updated)
        .await;
    schedule(&fleet, [6, 0]).await;
    await_replicas(&fleet, &namespaces[0], 6).await;

    // Removing the annotation unfreezes the Subscription. A deletion does not wait.
    edit_template(
        &fleet,
        json!({"spec": {"replicas": 7}, "metadata": set(Some("release-3/9"))}),
    )
    .await;
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some(app.0), app.1, frozen)
        .await;
    edit_template(&fleet, json!({"metadata": set(None)})).await;
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some(app.0), app.1, unfrozen)
        .await;
    schedule(&fleet, [7, 0]).await;
    let last = await_replicas(&fleet, &namespaces[0], 7).await;
    edit_template(&fleet, json!({"metadata": set(Some("release-4/9"))})).await;
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some(app.0), app.1, frozen)
        .await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some(app.0), app.1).await;
    fleet
        .finalize(&namespaces[0], last["metadata"]["name"].as_str().unwrap())
        .await;
    let other = description_name(&fleet, &namespaces[1]).await;
    fleet.finalize(&namespaces[1], &other).await;
    fleet.await_gone(&apps::SUBSCRIPTIONS, Some(app.0), app.1).await;
    fleet.stop().await;
}

/// A scheduler that ignores change sets moves a Subscription while its set is incomplete.
#[tokio::test(start_paused = true)]
async fn deletes_nothing_while_a_change_set_is_incomplete() {
    let mut fleet = Fleet::start().await;
    let namespaces = [fleet.join("edge-7").await, fleet.join("edge-8").await];
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    edit_template(&fleet, json!({"spec": {"replicas": 1}})).await;
    fleet.subscribe(&[&namespaces[0]]).await;
    await_replicas(&fleet, &namespaces[0], 1).await;
    let set = json!({"metadata": {"annotations": {annotations::CHANGE_SET: "r/2"}}});
    edit_subscription(&fleet, set.clone()).await;
    fleet.bind(&[&namespaces[1]]).await;
    let messages = fleet.await_events("Subscription", "app", "MoveHeld").await;
    assert!(
        messages[0].contains("change set r/2 is missing 1 object(s)"),
        "{messages:?}"
    );
    tokio::time::sleep(Duration::from_mins(2)).await;
    let base = fleet.await_one(&apps::BASES, &namespaces[0]).await;
    assert!(!machinery::meta::is_deleting(&base));

    edit_template(&fleet, set).await;
    await_replicas(&fleet, &namespaces[1], 1).await;
    let old = description_name(&fleet, &namespaces[0]).await;
    fleet.finalize(&namespaces[0], &old).await;
    let name = base["metadata"]["name"].as_str().unwrap();
    fleet.await_gone(&apps::BASES, Some(&namespaces[0]), name).await;
    fleet.stop().await;
}

async fn description_name(fleet: &Fleet, namespace: &str) -> String {
    let one = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
    one["metadata"]["name"].as_str().unwrap().to_owned()
}

/// Marks the divided Deployment as one that must not run twice.
async fn make_stateful(fleet: &Fleet) {
    let stateful = json!({"annotations": {annotations::STATEFUL: "true"}});
    edit_template(fleet, json!({"metadata": stateful})).await;
    let listed =
        |it: &Value| it["metadata"]["annotations"][annotations::STATEFUL] == "apps/v1/Deployment/foo/web";
    fleet
        .await_object(&apps::FEED_INVENTORIES, Some("default"), "app", listed)
        .await;
}

/// A selector or a taint may unbind an unreachable cluster.
#[tokio::test(start_paused = true)]
async fn a_stateful_feed_waits_for_an_unreachable_unbound_cluster() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet).await;
    make_stateful(&fleet).await;
    fleet.heartbeat(&namespaces[0], "edge-7").await;
    let unreachable = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown",
        "reason": "ClusterStatusUnknown", "message": "", "lastTransitionTime": fleet.env.now().to_string()}]}});
    let member = (&clusters::MANAGED_CLUSTERS, &*namespaces[0], "edge-7");
    fleet
        .patch(member.0, member.1, member.2, Some("status"), &unreachable)
        .await;
    let object = fleet.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    let status = json!({"status": {"bindingClusters": [format!("{}/edge-8", namespaces[1])],
        "replicas": {"apps/v1/Deployment/foo/web": [10]}, "specHash": fleet_api::spec_hash::compute(&object["spec"])}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
        .await;
    let old = description_name(&fleet, &namespaces[0]).await;
    let is_deleting = machinery::meta::is_deleting;
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(&namespaces[0]), &old, is_deleting)
        .await;
    tokio::time::sleep(Duration::from_mins(2)).await;
    await_replicas(&fleet, &namespaces[1], 5).await;
    let fenced = json!({"metadata": {"labels": {annotations::FENCED: "true"}}});
    fleet.patch(member.0, member.1, member.2, None, &fenced).await;
    await_replicas(&fleet, &namespaces[1], 10).await;
    fleet
        .await_gone(&apps::DESCRIPTIONS, Some(&namespaces[0]), &old)
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_feed_stops_in_one_cluster_before_it_starts_in_another() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet).await;
    make_stateful(&fleet).await;
    let report_running = async |namespace: &String, replicas: u64| {
        let entry = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web",
            "observedStatus": {"replicas": replicas}});
        let name = description_name(&fleet, namespace).await;
        let status = json!({"phase": "Success", "manifestStatuses": [entry]});
        fleet.report(namespace, &name, &status).await;
    };
    for namespace in &namespaces {
        report_running(namespace, 5).await;
    }
    schedule(&fleet, [2, 8]).await;
    await_replicas(&fleet, &namespaces[0], 2).await;
    tokio::time::sleep(Duration::from_mins(2)).await;
    await_replicas(&fleet, &namespaces[1], 5).await;
    report_running(&namespaces[0], 4).await;
    await_replicas(&fleet, &namespaces[1], 6).await;
    report_running(&namespaces[0], 2).await;
    await_replicas(&fleet, &namespaces[1], 8).await;
    let messages = fleet.await_events("Subscription", "app", "MoveHeld").await;
    assert!(
        messages[0].contains("may still be running elsewhere"),
        "{messages:?}"
    );
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_completed_change_set_does_not_freeze_new_subscriptions() {
    let mut fleet = Fleet::start().await;
    divided(&fleet).await;
    let set = |set: &str| json!({"metadata": {"annotations": {annotations::CHANGE_SET: set}}});
    let await_completed = async |name: &str, set: &str| {
        let has_completed = |it: &Value| fleet_api::change_set::completed(it).any(|it| it == set);
        fleet
            .await_object(&apps::SUBSCRIPTIONS, Some("default"), name, has_completed)
            .await
    };
    edit_template(&fleet, set("x/2")).await;
    edit_subscription(&fleet, set("x/2")).await;
    await_completed("app", "x/2").await;
    edit_subscription(&fleet, set("y/1")).await;
    let first = await_completed("app", "y/1").await;
    let new = json!({"metadata": {"name": "new"}, "spec": first["spec"]});
    fleet.create(&apps::SUBSCRIPTIONS, Some("default"), &new).await;
    assert!(!fleet_api::change_set::is_frozen(
        &await_completed("new", "x/2").await
    ));
    fleet.stop().await;
}
