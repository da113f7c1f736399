//! Tests moving replicas between clusters, driven by the clusters' reports.

use std::time::Duration;

use fleet_api::{annotations, apps, clusters, finalizers, labels};
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{self, Fleet};

/// Creates two clusters and a Subscription that divides a Deployment of 12 replicas. Returns the cluster namespaces.
async fn divided(fleet: &Fleet, annotations: &Value) -> [String; 2] {
    let namespaces = [fleet.join("edge-7").await, fleet.join("edge-8").await];
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    let patch = json!({"template": {"spec": {"replicas": 12}}});
    fleet
        .patch(
            &apps::MANIFESTS,
            "clusternet-reserved",
            "deployments.foo.web",
            None,
            &patch,
        )
        .await;
    let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web"});
    let subscription = json!({"metadata": {"name": "app", "annotations": annotations}, "spec": {
        "schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Static"},
        "subscribers": [{"clusterAffinity": {}, "weight": 1}], "feeds": [feed]}});
    fleet
        .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
        .await;
    let inventory = fleet.await_one(&apps::FEED_INVENTORIES, "default").await;
    assert_eq!(inventory["spec"]["feeds"][0]["desiredReplicas"], 12);
    namespaces
}

/// Writes the shares of the two clusters, as a scheduler would. `None` unbinds a cluster.
async fn divide(fleet: &Fleet, namespaces: &[String; 2], shares: [Option<u64>; 2]) {
    let chosen = namespaces.iter().zip(["edge-7", "edge-8"]).zip(shares);
    let (bound, shares): (Vec<String>, Vec<u64>) = chosen
        .filter_map(|((namespace, name), share)| Some((format!("{namespace}/{name}"), share?)))
        .unzip();
    let status = json!({"bindingClusters": bound, "replicas": {"apps/v1/Deployment/foo/web": shares}});
    let status = json!({"status": status});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
        .await;
}

/// Waits until a cluster's Description has `replicas` replicas, and returns its name.
async fn await_replicas(fleet: &Fleet, namespace: &str, replicas: i64) -> String {
    let description = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
    let name = description["metadata"]["name"].as_str().unwrap();
    let description = fleet
        .await_object(&apps::DESCRIPTIONS, Some(namespace), name, |it| {
            harness::replicas(it) == replicas
        })
        .await;
    description["metadata"]["name"].as_str().unwrap().to_owned()
}

/// Reports `replicas` ready replicas, as an agent would.
async fn report_ready(fleet: &Fleet, namespace: &str, description: &str, replicas: i64) {
    let status = json!({"observedGeneration": 1, "replicas": replicas, "updatedReplicas": replicas,
        "readyReplicas": replicas, "availableReplicas": replicas});
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web", "observedStatus": status});
    fleet
        .report(
            namespace,
            description,
            &json!({"phase": "Success", "manifestStatuses": [web]}),
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn replicas_move_as_they_become_ready_elsewhere() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet, &json!({"apps.tombolo.io/min-available": "75%"})).await;
    let [first, second] = &namespaces;
    let heartbeat = async |is_reachable: bool| {
        fleet.env.advance(1);
        for (namespace, name) in namespaces.iter().zip(["edge-7", "edge-8"]) {
            fleet.heartbeat(namespace, name).await;
        }
        if !is_reachable {
            let lost = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown", "reason": "Lost",
                "message": "", "lastTransitionTime": "2027-01-15T08:00:00Z"}]}});
            let (resource, status) = (&clusters::MANAGED_CLUSTERS, Some("status"));
            fleet.patch(resource, second, "edge-8", status, &lost).await;
        }
    };
    heartbeat(true).await;
    divide(&fleet, &namespaces, [Some(12), Some(0)]).await;
    let old = await_replicas(&fleet, first, 12).await;
    report_ready(&fleet, first, &old, 12).await;

    // The minimum is 9 of 12.
    divide(&fleet, &namespaces, [Some(2), Some(10)]).await;
    let new = await_replicas(&fleet, second, 10).await;
    await_replicas(&fleet, first, 9).await;
    let messages = fleet.await_events("Subscription", "app", "MoveHeld").await;
    assert!(
        messages[0].contains("keeps 9 replica(s) of Deployment foo/web instead of 2"),
        "{messages:?}"
    );
    report_ready(&fleet, second, &new, 4).await;
    await_replicas(&fleet, first, 5).await;
    // The reports of an unreachable cluster do not count until it is back.
    heartbeat(false).await;
    report_ready(&fleet, second, &new, 10).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    await_replicas(&fleet, first, 5).await;
    heartbeat(true).await;
    await_replicas(&fleet, first, 2).await;

    // A cluster also keeps its last replicas until the others meet the minimum without them.
    report_ready(&fleet, first, &old, 2).await;
    report_ready(&fleet, second, &new, 8).await;
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", |it| {
            let details = &it["status"]["aggregatedStatuses"][0]["feedStatusDetails"];
            details[1]["replicaStatus"]["readyReplicas"] == 8
        })
        .await;
    divide(&fleet, &namespaces, [None, Some(12)]).await;
    await_replicas(&fleet, second, 12).await;
    tokio::time::sleep(Duration::from_mins(5)).await;
    let base = fleet.await_one(&apps::BASES, first).await;
    assert!(base["metadata"]["deletionTimestamp"].is_null());
    heartbeat(true).await;
    report_ready(&fleet, second, &new, 9).await;
    fleet.finalize(first, &old).await;
    let base = base["metadata"]["name"].as_str().unwrap();
    fleet.await_gone(&apps::BASES, Some(first), base).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_cluster_holds_no_replicas() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet, &json!({"apps.tombolo.io/min-available": "12"})).await;
    let [first, second] = &namespaces;
    divide(&fleet, &namespaces, [Some(12), Some(0)]).await;
    let old = await_replicas(&fleet, first, 12).await;
    divide(&fleet, &namespaces, [None, Some(12)]).await;
    await_replicas(&fleet, second, 12).await;
    fleet
        .delete(&clusters::MANAGED_CLUSTERS, Some(first), "edge-7")
        .await;
    fleet.finalize(first, &old).await;
    fleet
        .await_gone(&clusters::MANAGED_CLUSTERS, Some(first), "edge-7")
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn sends_each_cluster_its_share_only() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet, &json!({})).await;
    for shares in [[4_u64, 8], [9, 3]] {
        divide(&fleet, &namespaces, shares.map(Some)).await;
        for (namespace, share) in namespaces.iter().zip(shares) {
            let mut seen = Vec::new();
            while seen.last() != Some(&i64::try_from(share).unwrap()) {
                seen.push(harness::replicas(
                    &fleet.await_one(&apps::DESCRIPTIONS, namespace).await,
                ));
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert!(!seen.contains(&12), "the total is never delivered");
            let localization = fleet.await_one(&apps::LOCALIZATIONS, namespace).await;
            let value = localization["spec"]["overrides"][0]["value"]
                .as_str()
                .unwrap()
                .to_owned();
            assert!(value.contains(&share.to_string()), "{value}");
        }
    }
    fleet.stop().await;
}

/// Concurrent reports are batched, so the status is not written once per cluster.
#[tokio::test(start_paused = true)]
async fn batches_concurrent_reports() {
    let mut fleet = Fleet::start().await;
    let namespaces = fleet.join_many(20).await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.subscribe(&[]).await;
    let bound: Vec<String> = namespaces
        .iter()
        .enumerate()
        .map(|(index, namespace)| format!("{namespace}/edge-{index}"))
        .collect();
    let status = json!({"status": {"bindingClusters": bound}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
        .await;
    let mut names = Vec::new();
    for namespace in &namespaces {
        let description = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
        names.push(meta::name(&description).to_owned());
    }
    for (namespace, name) in namespaces.iter().zip(&names) {
        fleet.report(namespace, name, &json!({"phase": "Success"})).await;
    }
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", |it| {
            it["status"]["completedReleases"] == 20
        })
        .await;
    let messages = fleet.await_events("Subscription", "app", "AggregateStatus").await;
    assert!(messages.len() <= 3, "{messages:?}");
    fleet.stop().await;
}

/// A member can write labels. Copying another Subscription's labels to its own Description blocks neither that
/// Subscription's delivery nor its deletion.
#[tokio::test(start_paused = true)]
async fn ignores_a_description_with_forged_labels() {
    let mut fleet = Fleet::start().await;
    let namespaces = divided(&fleet, &json!({})).await;
    let stateful = json!({"template": {"metadata": {"annotations": {annotations::STATEFUL: "true"}}}});
    let (manifests, reserved) = (&apps::MANIFESTS, "clusternet-reserved");
    fleet
        .patch(manifests, reserved, "deployments.foo.web", None, &stateful)
        .await;
    let is_stateful = |it: &Value| it["metadata"]["annotations"][annotations::STATEFUL].is_string();
    let inventories = &apps::FEED_INVENTORIES;
    fleet
        .await_object(inventories, Some("default"), "app", is_stateful)
        .await;
    divide(&fleet, &namespaces, [Some(12), Some(0)]).await;
    let first = await_replicas(&fleet, &namespaces[0], 12).await;
    let base = fleet.await_one(&apps::BASES, &namespaces[0]).await;
    let subscription = meta::label(&base, labels::SUBSCRIPTION_UID).unwrap().to_owned();

    let intruder = fleet.join("edge-9").await;
    let forged = json!({
        "metadata": {
            "name": "claim-generic", "finalizers": ["of.the.child/own", finalizers::APP],
            "labels": {labels::SUBSCRIPTION_UID: subscription, labels::CONFIG_UID: meta::uid(&base)},
        },
        "spec": {"deployer": "Generic", "raw": []},
    });
    fleet.create(&apps::DESCRIPTIONS, Some(&intruder), &forged).await;
    report_ready(&fleet, &intruder, "claim-generic", 1_000).await;
    report_ready(&fleet, &namespaces[0], &first, 2).await;
    divide(&fleet, &namespaces, [Some(2), Some(10)]).await;
    await_replicas(&fleet, &namespaces[0], 2).await;
    let second = await_replicas(&fleet, &namespaces[1], 10).await;

    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    fleet.finalize(&namespaces[0], &first).await;
    fleet.finalize(&namespaces[1], &second).await;
    fleet
        .await_gone(&apps::SUBSCRIPTIONS, Some("default"), "app")
        .await;
    let forged = fleet
        .get(&apps::DESCRIPTIONS, Some(&intruder), "claim-generic")
        .await;
    assert!(!meta::is_deleting(&forged), "it is left alone");
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_undivided_object_moves_once_it_is_ready_elsewhere() {
    let mut fleet = Fleet::start().await;
    let namespaces = [fleet.join("north").await, fleet.join("south").await];
    for (namespace, name) in namespaces.iter().zip(["north", "south"]) {
        fleet.heartbeat(namespace, name).await;
    }
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    fleet.subscribe(&[&namespaces[0]]).await;
    let minimum = json!({"metadata": {"annotations": {annotations::MIN_AVAILABLE: "1"}}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &minimum)
        .await;
    let old = fleet.await_one(&apps::DESCRIPTIONS, &namespaces[0]).await;
    fleet.bind(&[&namespaces[1]]).await;
    let new = fleet.await_one(&apps::DESCRIPTIONS, &namespaces[1]).await;
    let messages = fleet.await_events("Subscription", "app", "MoveHeld").await;
    assert!(
        messages[0].contains("keeps 1 replica(s) of Deployment foo/web instead of 0"),
        "{messages:?}"
    );
    tokio::time::sleep(Duration::from_mins(2)).await;
    let base = fleet.await_one(&apps::BASES, &namespaces[0]).await;
    assert!(!meta::is_deleting(&base));
    report_ready(&fleet, &namespaces[1], meta::name(&new), 1).await;
    fleet.finalize(&namespaces[0], meta::name(&old)).await;
    fleet.stop().await;
}
