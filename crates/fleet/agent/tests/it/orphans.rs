//! Tests that objects left behind by a Description are deleted once the agent notices that it is gone.

use std::time::Duration;

use fleet_api::{annotations, apps, clusters, kubernetes, labels};
use k8s_client::{Client, ListOptions, Patch};
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};

fn config_map(namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}, "data": {"a": "1"}})
}

impl Fixture {
    /// Deletes a Description without the agent, as the hub does when the member is not ready.
    async fn force_delete(&self, name: &str) {
        let (descriptions, namespace) = (&apps::DESCRIPTIONS, Some(NAMESPACE));
        self.delete(&self.hub, descriptions, namespace, name).await;
        let patch = json!({"metadata": {"finalizers": []}});
        self.patch(&self.hub, descriptions, namespace, name, &patch).await;
        self.await_gone(&self.hub, descriptions, namespace, name).await;
    }

    /// Sets or removes the annotation that a hub restore puts on the ManagedCluster.
    async fn set_hold(&self, reason: &Value) {
        let patch = json!({"metadata": {"annotations": {annotations::HOLD_ORPHANS: reason}}});
        self.patch(
            &self.hub,
            &clusters::MANAGED_CLUSTERS,
            Some(NAMESPACE),
            "edge-7",
            &patch,
        )
        .await;
    }

    /// Creates an object in the member with an owned-by annotation.
    async fn create_applied(&self, name: &str, owner: &str) {
        let mut object = config_map("default", name);
        object["metadata"]["labels"] = json!({labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS});
        object["metadata"]["annotations"] = json!({annotations::OWNED_BY_DESCRIPTION: owner});
        let maps = &kubernetes::CONFIG_MAPS;
        self.member.create(maps, Some("default"), &object).await.unwrap();
    }
}

async fn exists(client: &Client, name: &str) -> bool {
    let maps = &kubernetes::CONFIG_MAPS;
    client
        .get_opt(maps, Some("default"), name)
        .await
        .unwrap()
        .is_some()
}

#[tokio::test(start_paused = true)]
async fn removes_orphans_once_the_hub_confirms() {
    let (fixture, agent) = Fixture::joined().await;
    let shop = [namespace("shop"), config_map("shop", "c")];
    fixture.set_description("app.v1-generic", &shop).await;
    fixture.await_phase("app.v1-generic", "Success").await;
    fixture
        .set_description("stays", &[config_map("default", "stays")])
        .await;
    fixture.await_phase("stays", "Success").await;
    agent.stop().await;
    fixture.force_delete("app.v1-generic").await;
    // An orphan of a kind that no Description uses, another hub's object and an unmarked one.
    fixture
        .create_applied("forgotten", &format!("{NAMESPACE}.old"))
        .await;
    fixture.create_applied("theirs", "clusternet-fghij.old").await;
    let plain = config_map("default", "plain");
    let maps = &kubernetes::CONFIG_MAPS;
    fixture
        .member
        .create(maps, Some("default"), &plain)
        .await
        .unwrap();

    let list = "/apis/apps.clusternet.io/v1alpha1/namespaces/clusternet-abcde/descriptions?fieldSelector";
    fixture.unavailable.lock().unwrap().push(format!("GET {list}"));
    let agent = fixture.agent();
    tokio::time::sleep(Duration::from_secs(90)).await;
    for (object_namespace, name) in [("shop", "c"), ("default", "forgotten")] {
        let found = fixture.member.get_opt(maps, Some(object_namespace), name).await;
        assert!(found.unwrap().is_some(), "{name} was deleted unconfirmed");
    }
    fixture.unavailable.lock().unwrap().clear();
    fixture
        .await_gone(&fixture.member, &kubernetes::NAMESPACES, None, "shop")
        .await;
    fixture
        .await_gone(&fixture.member, maps, Some("default"), "forgotten")
        .await;
    for name in ["stays", "theirs", "plain"] {
        assert!(exists(&fixture.member, name).await, "{name}");
    }
    agent.stop().await;
}

/// The hub has no trace of the release, as when its HelmRelease has just been finalized.
#[tokio::test(start_paused = true)]
async fn a_namespace_outlives_the_releases_of_its_hub() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.set_description("app-generic", &[namespace("shop")]).await;
    fixture.await_phase("app-generic", "Success").await;
    let (secrets, shop) = (&kubernetes::SECRETS, Some("shop"));
    for (name, hub) in [("ours", NAMESPACE), ("theirs", "clusternet-fghij")] {
        let revision = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {
            "name": name,
            "labels": {"owner": "helm", "name": name, "status": "deployed", annotations::ORIGIN: "created"},
            "annotations": {annotations::OWNED_BY_DESCRIPTION: format!("{hub}.app-helm")},
        }});
        fixture.member.create(secrets, shop, &revision).await.unwrap();
    }
    let (descriptions, in_hub) = (&apps::DESCRIPTIONS, Some(NAMESPACE));
    fixture
        .delete(&fixture.hub, descriptions, in_hub, "app-generic")
        .await;
    let is_waiting = |it: &Value| {
        it["status"]
            .to_string()
            .contains("Release shop/ours to be deleted")
    };
    fixture
        .wait(&fixture.hub, descriptions, in_hub, "app-generic", is_waiting)
        .await;
    fixture.delete(&fixture.member, secrets, shop, "ours").await;
    fixture
        .await_gone(&fixture.member, &kubernetes::NAMESPACES, None, "shop")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retries_an_incomplete_scan() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    fixture
        .create_applied("forgotten", &format!("{NAMESPACE}.old"))
        .await;
    // Discovery fails at first. A single forbidden kind would not cause a retry.
    fixture.forbidden.lock().unwrap().push("GET /api$".to_owned());
    let agent = fixture.agent();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(exists(&fixture.member, "forgotten").await);
    fixture.forbidden.lock().unwrap().clear();
    fixture
        .await_gone(
            &fixture.member,
            &kubernetes::CONFIG_MAPS,
            Some("default"),
            "forgotten",
        )
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removes_objects_that_outlive_their_description() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("app", &[config_map("default", "c")])
        .await;
    fixture.await_phase("app", "Success").await;
    fixture
        .forbidden
        .lock()
        .unwrap()
        .push("DELETE /api/v1/namespaces/default/configmaps".to_owned());
    fixture.force_delete("app").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(exists(&fixture.member, "c").await);
    fixture.forbidden.lock().unwrap().clear();
    fixture
        .await_gone(&fixture.member, &kubernetes::CONFIG_MAPS, Some("default"), "c")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_description_of_the_same_name_takes_over() {
    let (fixture, agent) = Fixture::joined().await;
    let both = [config_map("default", "kept"), config_map("default", "dropped")];
    fixture.set_description("app", &both).await;
    fixture.await_phase("app", "Success").await;
    let kept = fixture
        .member
        .get(&kubernetes::CONFIG_MAPS, Some("default"), "kept")
        .await
        .unwrap();
    agent.stop().await;
    fixture.force_delete("app").await;
    fixture
        .set_description("app", &[config_map("default", "kept")])
        .await;
    let agent = fixture.agent();
    fixture.await_phase("app", "Success").await;
    fixture
        .await_gone(
            &fixture.member,
            &kubernetes::CONFIG_MAPS,
            Some("default"),
            "dropped",
        )
        .await;
    let after = fixture
        .member
        .get(&kubernetes::CONFIG_MAPS, Some("default"), "kept")
        .await
        .unwrap();
    assert_eq!(
        machinery::meta::uid(&after),
        machinery::meta::uid(&kept),
        "it is not recreated"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn holds_orphans_after_a_hub_restore_until_released() {
    let (fixture, agent) = Fixture::joined().await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "of-a-new-kind", "namespace": "default"}});
    let all = [
        config_map("default", "kept"),
        config_map("default", "newer"),
        account,
    ];
    fixture.set_description("app", &all[..1]).await;
    let before = fixture.await_phase("app", "Success").await;
    fixture.set_description("app", &all).await;
    fixture
        .set_description("late", &[config_map("default", "late")])
        .await;
    for (name, objects) in [("app", 3), ("late", 1)] {
        let (descriptions, namespace) = (&apps::DESCRIPTIONS, Some(NAMESPACE));
        let applied = |it: &Value| {
            let applied = it["status"]["manifestStatuses"].as_array().map(Vec::len);
            it["status"]["phase"] == "Success" && applied == Some(objects)
        };
        fixture
            .wait(&fixture.hub, descriptions, namespace, name, applied)
            .await;
    }
    agent.stop().await;
    // The hub is restored to its earlier state.
    fixture.set_hold(&json!("restored")).await;
    fixture.force_delete("late").await;
    fixture.set_description("app", &all[..1]).await;
    let old = json!({"status": {"manifestStatuses": before["status"]["manifestStatuses"]}});
    fixture
        .hub
        .patch(
            &apps::DESCRIPTIONS,
            Some(NAMESPACE),
            "app",
            Some("status"),
            Patch::Merge,
            &old,
        )
        .await
        .unwrap();
    fixture
        .create_applied("forgotten", &format!("{NAMESPACE}.old"))
        .await;
    let agent = fixture.agent();
    let events = kubernetes::EVENTS;
    let held_events = || async {
        let listed = fixture
            .hub
            .list_all(&events, Some(NAMESPACE), &ListOptions::default())
            .await;
        let all = listed.unwrap().items;
        let held = all.iter().filter(|event| event["reason"] == "OrphansHeld");
        held.map(|event| event["message"].as_str().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    let held = [
        "default/newer",
        "default/of-a-new-kind",
        "default/late",
        "default/forgotten",
    ];
    let mut before = Vec::new();
    while !held
        .iter()
        .all(|name| before.iter().any(|message: &String| message.contains(name)))
    {
        tokio::time::sleep(Duration::from_secs(1)).await;
        before = held_events().await;
    }
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(held_events().await, before, "each is reported once");
    for name in ["kept", "newer", "late", "forgotten"] {
        assert!(exists(&fixture.member, name).await, "{name}");
    }
    // Objects that the hub knows of are still pruned and applied.
    fixture
        .set_description("app", &[config_map("default", "next")])
        .await;
    fixture
        .await_gone(&fixture.member, &kubernetes::CONFIG_MAPS, Some("default"), "kept")
        .await;
    assert!(exists(&fixture.member, "next").await && exists(&fixture.member, "newer").await);
    // Deleting a Description deletes the objects that it knows of.
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    assert!(!exists(&fixture.member, "next").await && exists(&fixture.member, "newer").await);
    fixture.set_hold(&Value::Null).await;
    for name in ["newer", "late", "forgotten"] {
        fixture
            .await_gone(&fixture.member, &kubernetes::CONFIG_MAPS, Some("default"), name)
            .await;
    }
    let accounts = &kubernetes::SERVICE_ACCOUNTS;
    fixture
        .await_gone(&fixture.member, accounts, Some("default"), "of-a-new-kind")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_managed_cluster_nothing_is_removed() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    fixture
        .create_applied("forgotten", &format!("{NAMESPACE}.old"))
        .await;
    fixture
        .delete(
            &fixture.hub,
            &clusters::MANAGED_CLUSTERS,
            Some(NAMESPACE),
            "edge-7",
        )
        .await;
    let agent = fixture.agent();
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(exists(&fixture.member, "forgotten").await);
    agent.stop().await;
}
