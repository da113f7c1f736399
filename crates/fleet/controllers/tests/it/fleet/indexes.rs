//! Tests indexed Descriptions, and what a restart renders.

use std::sync::atomic::Ordering;

use distribution::cleanup::payload::GRACE;
use fleet_api::annotations::{HEALTH_CHECKS, PAYLOAD_GRANTS};
use fleet_api::apps::{BASES, DESCRIPTIONS, GLOBALIZATIONS, MANIFESTS, SUBSCRIPTIONS};
use fleet_api::base_state::BaseState;
use fleet_api::clusters::{MANAGED_CLUSTERS, OUTDATED_AGENT};
use fleet_api::payloads::{self, NAMESPACE, PAYLOADS};
use fleet_api::{index, proxies};
use k8s_client::ObjectKey;
use serde_json::{Value, json};

use super::harness::Fleet;

const OBJECTS: usize = 20;

/// Delivers an application to two clusters, and returns their namespaces.
async fn deliver() -> (Fleet, Vec<String>) {
    let fleet = Fleet::start().await;
    let namespaces = fleet.join_many(2).await;
    for namespace in &namespaces {
        report(&fleet, namespace, env!("CARGO_PKG_VERSION")).await;
    }
    for object in 0..OBJECTS {
        fleet
            .manifest("v1", "ConfigMap", "foo", &format!("c{object}"))
            .await;
        edit(&fleet, object, "a").await;
    }
    fleet.subscribe(&[&namespaces[0], &namespaces[1]]).await;
    settle().await;
    (fleet, namespaces)
}

/// Advances the paused clock until everything that is queued has run.
async fn settle() {
    tokio::time::sleep(std::time::Duration::from_mins(2)).await;
}

async fn report(fleet: &Fleet, namespace: &str, version: &str) {
    let cluster = fleet.await_one(&MANAGED_CLUSTERS, namespace).await;
    let (name, status) = (
        machinery::meta::name(&cluster),
        json!({"status": {"agentVersion": format!("tombolo/{version}"), "features": [proxies::DEMAND_FEATURE]}}),
    );
    fleet
        .patch(&MANAGED_CLUSTERS, namespace, name, Some("status"), &status)
        .await;
}

async fn edit(fleet: &Fleet, object: usize, fill: &str) {
    let patch = json!({"template": {"data": {"x": fill.repeat(1_000)}}});
    fleet
        .patch(
            &MANIFESTS,
            NAMESPACE,
            &format!("configmaps.foo.c{object}"),
            None,
            &patch,
        )
        .await;
}

/// Returns the name of the Payload with a cluster's index.
async fn index_in(fleet: &Fleet, namespace: &str) -> Option<String> {
    let reference = index::reference(&fleet.await_one(&DESCRIPTIONS, namespace).await)?;
    Some(payloads::name(&reference.digest, 0))
}

fn annotation(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

/// Starts the controllers, and returns how many Bases they render.
async fn renderings_of_start(fleet: &mut Fleet) -> u64 {
    fleet.config.renderings.store(0, Ordering::Relaxed);
    fleet.run();
    settle().await;
    fleet.config.renderings.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn an_outdated_agent_keeps_its_description_and_payloads_until_it_is_upgraded() {
    let (mut fleet, namespaces) = deliver().await;
    let before = fleet.await_one(&DESCRIPTIONS, &namespaces[0]).await;
    let index = index_in(&fleet, &namespaces[0]).await.unwrap();
    report(&fleet, &namespaces[0], "0.5.0").await;
    settle().await;
    edit(&fleet, 0, "b").await;
    tokio::time::sleep(2 * GRACE).await;
    assert_eq!(fleet.await_one(&DESCRIPTIONS, &namespaces[0]).await, before);
    assert_ne!(index_in(&fleet, &namespaces[1]).await, Some(index));
    let store = deployer::contents::Store::new(fleet.client.clone(), |it| it);
    let granted = store.granted(&ObjectKey::from_object(&before)).await.unwrap();
    assert_eq!(granted.len(), OBJECTS + 1);
    assert_eq!(fleet.list(&PAYLOADS, None).await.len(), OBJECTS + 3);
    let base = fleet.await_one(&BASES, &namespaces[0]).await;
    let blocked = BaseState::of(&base).blocked_message().unwrap();
    assert_eq!(blocked.to_string(), OUTDATED_AGENT);

    report(&fleet, &namespaces[0], env!("CARGO_PKG_VERSION")).await;
    settle().await;
    assert_eq!(
        index_in(&fleet, &namespaces[0]).await,
        index_in(&fleet, &namespaces[1]).await
    );
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restores_a_lost_index_and_keeps_its_payloads() {
    for is_running in [true, false] {
        let (mut fleet, namespaces) = deliver().await;
        let before = fleet.await_one(&DESCRIPTIONS, &namespaces[0]).await;
        let name = index_in(&fleet, &namespaces[0]).await.unwrap();
        if !is_running {
            fleet.stop().await;
        }
        fleet.delete(&PAYLOADS, Some(NAMESPACE), &name).await;
        if !is_running {
            fleet.run();
        }
        tokio::time::sleep(2 * GRACE).await;
        assert_eq!(fleet.list(&PAYLOADS, None).await.len(), OBJECTS + 1);
        assert_eq!(fleet.await_one(&DESCRIPTIONS, &namespaces[0]).await, before);
        fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_that_a_member_names_itself_grants_nothing() {
    let (mut fleet, namespaces) = deliver().await;
    let store = deployer::contents::Store::new(fleet.client.clone(), |it| it);
    let first = fleet.await_one(&DESCRIPTIONS, &namespaces[0]).await;
    let key = ObjectKey::from_object(&first);
    assert_eq!(store.granted(&key).await.unwrap().len(), OBJECTS + 1);
    // A Base grants its latest two lists.
    for fill in ["b", "c"] {
        edit(&fleet, 0, fill).await;
        settle().await;
    }
    fleet.stop().await;
    fleet
        .patch(
            &DESCRIPTIONS,
            &key.namespace,
            &key.name,
            None,
            &json!({"spec": first["spec"]}),
        )
        .await;
    assert!(store.granted(&key).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_restart_renders_nothing_that_is_unchanged() {
    let (mut fleet, _) = deliver().await;
    for fill in ["b", "c"] {
        fleet.stop().await;
        assert_eq!(renderings_of_start(&mut fleet).await, 0, "before {fill}");
        edit(&fleet, 0, fill).await;
        settle().await;
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_renders_after_any_input_has_changed() {
    for change in [
        "template",
        "override",
        "labels",
        "rules",
        "description",
        "base",
        "payload",
        "agent",
        "deletion",
    ] {
        let (mut fleet, namespaces) = deliver().await;
        fleet.stop().await;
        let patch = async |resource, namespace: &str, patch: Value| {
            let object = fleet.list(&resource, Some(namespace)).await.remove(0);
            fleet
                .patch(&resource, namespace, machinery::meta::name(&object), None, &patch)
                .await;
        };
        match change {
            "template" => edit(&fleet, 3, "b").await,
            "override" => {
                let feed = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "foo", "name": "c1"});
                let overrides =
                    [json!({"name": "x", "type": "MergePatch", "value": r#"{"data":{"y":"z"}}"#})];
                let spec = json!({"feed": feed, "overridePolicy": "ApplyNow", "overrides": overrides});
                fleet
                    .create(
                        &GLOBALIZATIONS,
                        None,
                        &json!({"metadata": {"name": "x"}, "spec": spec}),
                    )
                    .await;
            }
            "labels" => {
                patch(
                    MANAGED_CLUSTERS,
                    &namespaces[0],
                    json!({"metadata": {"labels": {"a": "b"}}}),
                )
                .await
            }
            "rules" => patch(SUBSCRIPTIONS, "default", annotation(HEALTH_CHECKS, "[]")).await,
            "description" => patch(DESCRIPTIONS, &namespaces[0], json!({"spec": {"raw": []}})).await,
            "base" => patch(BASES, &namespaces[0], annotation(PAYLOAD_GRANTS, "")).await,
            "payload" => patch(PAYLOADS, NAMESPACE, json!({"spec": {"data": "e30="}})).await,
            "agent" => report(&fleet, &namespaces[0], "0.5.0").await,
            _ => {
                fleet
                    .delete(&MANIFESTS, Some(NAMESPACE), "configmaps.foo.c1")
                    .await
            }
        }
        assert_ne!(renderings_of_start(&mut fleet).await, 0, "{change}");
        fleet.stop().await;
    }
}
