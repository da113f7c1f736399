//! Tests a client that writes device readings as `tombolo iot` does: its own readings are not downloaded again, and
//! all other changes are mirrored.

use edge_api::device::DEVICES;
use http_body_util::Full;
use k8s_client::{BoxError, Cache, CacheOptions, Client};

use super::*;

const DEVICES_PATH: &str = "/apis/iot.openyurt.io/v1alpha1/namespaces/default/devices";

async fn connect(node: &Node) -> (Client, Cache) {
    let proxy = node.proxy.clone();
    let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let proxy = proxy.clone();
        async move {
            let (mut head, body) = request.into_parts();
            head.headers.insert("authorization", "Bearer dock".parse()?);
            let request = Request::from_parts(head, Body::from(body.collect().await?.to_bytes()));
            Ok::<_, BoxError>(proxy.handle(request, Peer::default(), Listener::Loopback).await)
        }
    }));
    let options = CacheOptions {
        field_selector: "spec.nodePool=a".to_owned(),
        ..CacheOptions::namespace("default")
    };
    let cache = Cache::start(client.clone().with_optional_field_selectors(), DEVICES, options);
    eventually(async || cache.is_ready()).await;
    (client, cache)
}

/// Writes until the proxy's own watch has ended, and asserts that one more write downloads less than the object.
async fn write_readings(node: &Node, (client, cache): &(Client, Cache)) {
    for reading in 0..30 {
        node.link.state().bytes = 0;
        let device = cache.get(Some("default"), "meter").unwrap();
        let status = json!({"deviceProperties": {"n": {"name": "n", "actualValue": reading.to_string()}}});
        cache
            .patch_status_without_download(client, &device, &status)
            .await
            .unwrap();
        sleep(Duration::from_secs(10)).await;
    }
    let bytes = node.link.state().bytes;
    assert!(bytes < 8_000, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn a_cache_restarts_offline_with_every_change_except_its_own_readings() {
    for is_selectable in [true, false] {
        let cluster = TestCluster::start().await;
        let mut crd = edge_api::crds()
            .into_iter()
            .find(|crd| crd["spec"]["names"]["kind"] == "Device")
            .unwrap();
        if !is_selectable {
            crd["spec"]["versions"][0]["selectableFields"] = json!([]);
        }
        cluster
            .create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
            .await;
        cluster.create_user("dock", "dock", &[]).await;
        cluster
            .grant(
                "User",
                "dock",
                edge_api::device::DOCK_RULES
                    .iter()
                    .map(|rule| rule.to_value())
                    .collect(),
            )
            .await;
        let device = |name: &str| {
            let spec = json!({"nodePool": "a", "serviceName": "s", "profileName": "p", "notify": false, "description": "x".repeat(8_000)});
            json!({"apiVersion": DEVICES.api_version(), "kind": "Device", "metadata": {"name": name}, "spec": spec})
        };
        cluster.create(DEVICES_PATH, device("meter")).await;
        let mut node = cluster.start_node(1).await;
        let mut iot_client = connect(&node).await;
        for change in [
            req(format!("PATCH {DEVICES_PATH}/meter")).json(&json!({"spec": {"managed": true}})),
            req(format!("POST {DEVICES_PATH}")).json(&device("valve")),
            req(format!("DELETE {DEVICES_PATH}/valve")),
        ] {
            write_readings(&node, &iot_client).await;
            // If `is_selectable` is set, also make the cursor of the proxy's stream expire.
            node.link.state().compacted_version =
                u64::from(is_selectable) * version(&cluster.send(DEVICES_PATH).await.ok());
            cluster.send(change).await.ok();
            let is_current = async |cache: &Cache| {
                Value::from_iter(cache.list().iter().map(|device| Value::clone(device)))
                    == cluster.send(DEVICES_PATH).await.ok()["items"]
            };
            sleep(Duration::from_secs(3)).await;
            write_readings(&node, &iot_client).await;

            drop(iot_client);
            node = node.restart_offline().await;
            iot_client = connect(&node).await;
            let (_, cache) = &iot_client;
            let desired = cluster.send(DEVICES_PATH).await.ok();
            assert_eq!(
                Vec::from_iter(cache.list().iter().map(|device| &device["spec"])),
                Vec::from_iter(
                    desired["items"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|device| &device["spec"])
                ),
            );
            node.set_online(true).await;
            eventually(async || is_current(cache).await).await;
        }
    }
}
