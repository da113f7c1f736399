//! Tests that `Applied` and `Available` only become `True` once the clusters have reported.

use fleet_api::{annotations, apps};
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{self, Fleet};

const MANIFEST: &str = "deployments.shop.web";

/// Reports, as an agent would, that `replicas` replicas of the current generation are ready.
async fn report(fleet: &Fleet, namespace: &str, replicas: i64) {
    let description = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
    let ready = json!({"observedGeneration": 1, "replicas": replicas, "updatedReplicas": replicas,
        "readyReplicas": replicas, "availableReplicas": replicas});
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web", "observedStatus": ready});
    let status = json!({"phase": "Success", "observedGeneration": meta::generation(&description), "manifestStatuses": [web]});
    fleet.report(namespace, meta::name(&description), &status).await;
}

async fn edit(fleet: &Fleet, template: Value) {
    let patch = json!({"template": template});
    fleet
        .patch(&apps::MANIFESTS, "clusternet-reserved", MANIFEST, None, &patch)
        .await;
}

/// A Deployment of two replicas that is available in one cluster, and that cluster's namespace.
async fn available() -> (Fleet, String) {
    let fleet = Fleet::start().await;
    let namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&namespace, "edge-7").await;
    fleet.manifest("apps/v1", "Deployment", "shop", "web").await;
    edit(&fleet, json!({"spec": {"replicas": 2}})).await;
    fleet.subscribe(&[&namespace]).await;
    report(&fleet, &namespace, 2).await;
    fleet.await_condition("Available", "True", "").await;
    (fleet, namespace)
}

async fn await_neither(fleet: &Fleet, message: &str) {
    for kind in ["Applied", "Available"] {
        fleet.await_condition(kind, "False", message).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_is_unapplied_until_a_cluster_reports_it() {
    let (mut fleet, namespace) = available().await;
    let slow = json!({"metadata": {"annotations": {annotations::SETTLE: "10s"}}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &slow)
        .await;
    edit(&fleet, json!({"spec": {"replicas": 5}})).await;
    await_neither(&fleet, "the latest generation is not applied yet").await;
    let description = fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
    assert_eq!(harness::replicas(&description), 2, "the edit has not settled");
    let version = async || {
        let subscription = fleet.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
        meta::resource_version(&subscription).to_owned()
    };
    let before = version().await;
    let name = meta::name(&description);
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(&namespace), name, |it| {
            harness::replicas(it) == 5
        })
        .await;
    fleet.idle().await;
    assert_eq!(version().await, before, "the conditions never became True");

    report(&fleet, &namespace, 2).await;
    fleet.await_condition("Applied", "True", "").await;
    fleet
        .await_condition(
            "Available",
            "False",
            "Deployment shop/web has 2 of 5 replicas ready",
        )
        .await;
    report(&fleet, &namespace, 5).await;
    fleet.await_condition("Available", "True", "").await;
    await_neither(&fleet, "the cluster is not ready (Ready is Unknown) (edge-7)").await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_changes_no_description_ends_as_applied() {
    let (mut fleet, _) = available().await;
    edit(&fleet, json!({"status": {"replicas": 9}})).await;
    fleet.idle().await;
    fleet.await_condition("Available", "True", "").await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_a_dropped_override_until_it_is_deleted() {
    let (mut fleet, namespace) = available().await;
    let patch = "[{op: replace, path: /spec/replicas, value: 3}, {op: add, path: /spec/no/such, value: 1}]";
    let policy = json!({"metadata": {"name": "site"}, "spec": {"overridePolicy": "ApplyNow",
        "feed": {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"},
        "overrides": [{"name": "grow", "type": "JSONPatch", "value": patch}]}});
    fleet
        .create(&apps::LOCALIZATIONS, Some(&namespace), &policy)
        .await;
    let dropped = fleet
        .await_condition("OverridesDropped", "True", "Localization site: override \"grow\"")
        .await;
    let message = dropped["message"].as_str().unwrap();
    assert!(
        message.contains("/spec/no/such") && message.ends_with("(edge-7)"),
        "{message}"
    );
    assert_eq!(
        fleet
            .await_events("Subscription", "app", "OverridesDropped")
            .await,
        [message]
    );
    fleet
        .await_condition("Applied", "False", "dropped Localization site")
        .await;
    fleet.await_condition("Available", "True", "").await;

    fleet.delete(&apps::LOCALIZATIONS, Some(&namespace), "site").await;
    fleet.await_condition("Applied", "True", "").await;
    let subscription = fleet.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    assert_eq!(subscription["status"]["conditions"].as_array().unwrap().len(), 3);
    fleet.stop().await;
}
