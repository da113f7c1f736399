//! Tests referenced and sealed entries of Descriptions.

use fleet_api::entry::{self, Entry};
use fleet_api::{apps, clusters, kubernetes, payloads};
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{Fleet, objects};

/// Sets the data of a ConfigMap template to `bytes` bytes.
async fn set_config_map_size(fleet: &Fleet, name: &str, bytes: usize) {
    let patch = json!({"template": {"data": {"x": "y".repeat(bytes)}}});
    let full = format!("configmaps.foo.{name}");
    fleet
        .patch(&apps::MANIFESTS, "clusternet-reserved", &full, None, &patch)
        .await;
}

#[tokio::test(start_paused = true)]
async fn stores_large_objects_once_while_they_are_referenced() {
    let mut fleet = Fleet::start().await;
    let namespaces = [fleet.join("edge-7").await, fleet.join("edge-8").await];
    for (namespace, name) in namespaces.iter().zip(["edge-7", "edge-8"]) {
        let status = json!({"status": {"features": ["demand"]}});
        fleet
            .patch(
                &clusters::MANAGED_CLUSTERS,
                namespace,
                name,
                Some("status"),
                &status,
            )
            .await;
    }
    for name in ["a", "b", "c"] {
        fleet.manifest("v1", "ConfigMap", "foo", name).await;
        set_config_map_size(&fleet, name, 920_000).await;
    }
    fleet.subscribe(&[&namespaces[0], &namespaces[1]]).await;
    let referenced = |description: &Value| entry::references(description).collect::<Vec<_>>();
    let stored = async || {
        let all = fleet
            .client
            .list(&payloads::PAYLOADS, None, &ListOptions::default())
            .await
            .unwrap();
        all.items
    };
    for namespace in &namespaces {
        let description = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
        assert!(description.to_string().len() < 8_192);
        assert_eq!(referenced(&description).len(), 3);
    }
    assert_eq!(
        stored().await.len(),
        3,
        "both clusters share the payloads, of one chunk each"
    );

    // An unreferenced payload is deleted after a while, and referenced ones stay.
    let before = fleet.await_one(&apps::DESCRIPTIONS, &namespaces[0]).await;

    set_config_map_size(&fleet, "a", 5).await;
    fleet
        .await_object(
            &apps::DESCRIPTIONS,
            Some(&namespaces[0]),
            meta::name(&before),
            |it| referenced(it).len() == 2,
        )
        .await;
    assert_eq!(stored().await.len(), 3);
    tokio::time::sleep(distribution::cleanup::payload::GRACE + std::time::Duration::from_mins(1)).await;
    fleet
        .wait("the unreferenced payload to be deleted", async || {
            (stored().await.len() == 2).then_some(())
        })
        .await;

    // A deleted payload that is still referenced is recreated.
    let lost = meta::name(&stored().await[0]).to_owned();
    fleet
        .delete(&payloads::PAYLOADS, Some(payloads::NAMESPACE), &lost)
        .await;
    fleet
        .await_object(&payloads::PAYLOADS, Some(payloads::NAMESPACE), &lost, |_| true)
        .await;

    // So is an edited one.
    let intact = stored().await.swap_remove(0);
    let (name, damage) = (meta::name(&intact), json!({"spec": {"data": "e30="}}));
    fleet
        .patch(&payloads::PAYLOADS, payloads::NAMESPACE, name, None, &damage)
        .await;
    fleet
        .await_object(&payloads::PAYLOADS, Some(payloads::NAMESPACE), name, |it| {
            it["spec"] == intact["spec"]
        })
        .await;

    // An agent that does not support references gets everything inline. The server decides whether it fits.
    set_config_map_size(&fleet, "b", 50_000).await;
    set_config_map_size(&fleet, "c", 50_000).await;
    let status = json!({"status": {"features": []}});
    fleet
        .patch(
            &clusters::MANAGED_CLUSTERS,
            &namespaces[0],
            "edge-7",
            Some("status"),
            &status,
        )
        .await;
    fleet
        .await_object(
            &apps::DESCRIPTIONS,
            Some(&namespaces[0]),
            meta::name(&before),
            |it| referenced(it).is_empty() && objects(it).len() == 3,
        )
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restores_a_payload_while_updates_are_held() {
    let absent = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "foo", "name": "absent"});
    let present = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "foo", "name": "a"});
    for hold in [
        json!({"spec": {"feeds": [present, absent]}}),
        json!({"metadata": {"annotations": {fleet_api::annotations::CHANGE_SET: "incomplete/2"}}}),
        json!({"metadata": {"annotations": {fleet_api::annotations::DEPENDS_ON: "absent"}}}),
    ] {
        let mut fleet = Fleet::start().await;
        let namespace = fleet.join("edge-7").await;
        let status = json!({"status": {"features": ["demand"]}});
        fleet
            .patch(
                &clusters::MANAGED_CLUSTERS,
                &namespace,
                "edge-7",
                Some("status"),
                &status,
            )
            .await;
        fleet.manifest("v1", "ConfigMap", "foo", "a").await;
        set_config_map_size(&fleet, "a", 50_000).await;
        fleet.subscribe(&[&namespace]).await;
        let description = fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
        let name = payloads::name(&entry::references(&description).next().unwrap().digest, 0);

        let subscription = fleet.await_one(&apps::SUBSCRIPTIONS, "default").await;
        fleet
            .patch(
                &apps::SUBSCRIPTIONS,
                "default",
                meta::name(&subscription),
                None,
                &hold,
            )
            .await;
        fleet
            .await_object(
                &apps::SUBSCRIPTIONS,
                Some("default"),
                meta::name(&subscription),
                |it| {
                    let conditions = it["status"]["conditions"].to_string();
                    conditions.contains("absent") || conditions.contains("incomplete")
                },
            )
            .await;
        fleet
            .delete(&payloads::PAYLOADS, Some(payloads::NAMESPACE), &name)
            .await;
        fleet
            .await_object(&payloads::PAYLOADS, Some(payloads::NAMESPACE), &name, |_| true)
            .await;
        fleet.stop().await;
    }
}

/// Creates a cluster that reports this key and delivers a Secret to it. Returns the cluster namespace and the
/// Description.
async fn with_secret(fleet: &Fleet, key: &sealing::KeyPair) -> (String, Value) {
    let namespace = fleet.join("edge-7").await;
    fleet.manifest("v1", "Secret", "foo", "key").await;
    let (manifests, name) = (&apps::MANIFESTS, "secrets.foo.key");
    let template = json!({"template": {"stringData": {"password": "hunter2"}}});
    fleet
        .patch(manifests, "clusternet-reserved", name, None, &template)
        .await;
    report_key(fleet, &namespace, &key.public().to_string()).await;
    fleet.subscribe(&[&namespace]).await;
    let description = fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
    (namespace, description)
}

async fn report_key(fleet: &Fleet, namespace: &str, key: &str) {
    let status = json!({"status": {"encryptionKey": key}});
    fleet
        .patch(
            &clusters::MANAGED_CLUSTERS,
            namespace,
            "edge-7",
            Some("status"),
            &status,
        )
        .await;
}

/// The first entry of a Description, if it is sealed.
fn sealed(description: &Value) -> Option<entry::Sealed> {
    match entry::entries(description).next() {
        Some(Entry::Sealed(sealed)) => Some(sealed),
        Some(Entry::Object(_) | Entry::Reference(_)) | None => None,
    }
}

fn password(pair: &sealing::KeyPair, sealed: &entry::Sealed) -> String {
    let opened: Value = serde_json::from_slice(&pair.open(sealed).unwrap()).unwrap();
    opened["stringData"]["password"].as_str().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn keeps_sealed_entries_stable_and_repairs_tampering() {
    let pair = sealing::KeyPair::from_random([1; 32]).unwrap();
    let mut fleet = Fleet::start().await;
    let (namespace, description) = with_secret(&fleet, &pair).await;
    let name = meta::name(&description).to_owned();
    let first = sealed(&description).unwrap();
    assert_eq!(password(&pair, &first), "hunter2");

    fleet.stop().await;
    fleet.run();
    let other = sealing::Fingerprints::new(&[7; 32]).unwrap();
    let mut forged = first.clone();
    forged.ciphertext = pair
        .public()
        .seal(&first.object, b"{}", &other)
        .unwrap()
        .ciphertext;
    let raw = json!({"spec": {"raw": [Entry::Sealed(forged.clone()).to_raw()]}});
    fleet
        .patch(&apps::DESCRIPTIONS, &namespace, &name, None, &raw)
        .await;
    let restored = fleet
        .await_object(&apps::DESCRIPTIONS, Some(&namespace), &name, |it| {
            sealed(it).is_some_and(|it| it != forged)
        })
        .await;
    assert_eq!(password(&pair, &sealed(&restored).unwrap()), "hunter2");

    fleet.stop().await;
    fleet.run();
    fleet.manifest("v1", "ConfigMap", "foo", "other").await;
    let (manifests, other) = (&apps::MANIFESTS, "configmaps.foo.other");
    fleet
        .await_object(manifests, Some("clusternet-reserved"), other, |it| {
            it["metadata"]["finalizers"].is_array()
        })
        .await;
    let same = fleet.get(&apps::DESCRIPTIONS, Some(&namespace), &name).await;
    assert_eq!(
        meta::resource_version(&same),
        meta::resource_version(&restored),
        "nothing is re-encrypted"
    );
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn secrets_follow_the_key_of_their_cluster() {
    let mut fleet = Fleet::start().await;
    let (namespace, description) =
        with_secret(&fleet, &sealing::KeyPair::from_random([2; 32]).unwrap()).await;
    let name = meta::name(&description).to_owned();
    // A new key reseals everything. With an invalid key, nothing more is delivered.
    let next = sealing::KeyPair::from_random([3; 32]).unwrap();
    report_key(&fleet, &namespace, &next.public().to_string()).await;
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(&namespace), &name, |it| {
            sealed(it).is_some_and(|it| next.open(&it).is_ok())
        })
        .await;
    report_key(&fleet, &namespace, "none").await;
    let base = fleet.await_one(&apps::BASES, &namespace).await;
    let messages = fleet
        .await_events("Base", meta::name(&base), "FailedApplyingOverrides")
        .await;
    assert!(
        messages[0].contains("Secret foo/key cannot be encrypted for its cluster"),
        "{messages:?}"
    );
    let events = fleet
        .client
        .list(&kubernetes::EVENTS, None, &ListOptions::default())
        .await
        .unwrap();
    assert!(!json!(events.items).to_string().contains("hunter2"));

    // An agent without a key gets Secrets unsealed.
    report_key(&fleet, &namespace, "").await;
    fleet.heartbeat(&namespace, "edge-7").await;
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(&namespace), &name, |it| {
            sealed(it).is_none() && objects(it)[0]["stringData"]["password"] == "hunter2"
        })
        .await;
    fleet.stop().await;
}

/// Encrypted, two Secrets of 1 MB are more than a server takes in one request.
#[tokio::test(start_paused = true)]
async fn an_oversized_secret_does_not_block_the_others() {
    let mut fleet = Fleet::start().await;
    let key = sealing::KeyPair::from_random([1; 32]).unwrap();
    let namespace = fleet.join("edge-7").await;
    for (name, bytes) in [("first", 1_000_000), ("second", 1_000_001), ("small", 10)] {
        fleet.manifest("v1", "Secret", "foo", name).await;
        let template = json!({"template": {"stringData": {"x": "y".repeat(bytes)}}});
        let name = format!("secrets.foo.{name}");
        fleet
            .patch(&apps::MANIFESTS, "clusternet-reserved", &name, None, &template)
            .await;
    }
    report_key(&fleet, &namespace, &key.public().to_string()).await;
    fleet.subscribe(&[&namespace]).await;
    let description = fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
    let delivered: Vec<String> = entry::entries(&description).map(|it| it.feed().name).collect();
    assert_eq!(delivered, ["first", "small"]);
    let base = fleet.await_one(&apps::BASES, &namespace).await;
    let message = meta::annotation(&base, fleet_api::annotations::BLOCKED).unwrap();
    assert!(message.starts_with("Secret foo/second is too large"), "{message}");
    fleet.stop().await;
}
