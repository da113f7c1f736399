//! Tests recovery from an EdgeX outage or database loss, and docks started with the wrong pool.

use edge_api::NODE_POOLS;
use edge_api::builtin::CRDS;
use iot::edgex::EdgeX;
use iot::{Config, Scope};
use iot_plan::Kind::{self, Device, Profile, Service};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::fixture::{
    Fault, Fixture, NAMESPACE, POLL_PERIOD, Site, TIMEOUT, condition, config, desired_value_patch,
    device_spec,
};

const NAME: &str = "hz-thermostat-1";

async fn await_event(fixture: &Fixture, text: &str) {
    let has_text = |all: &Vec<String>| all.iter().any(|it| it.contains(text));
    fixture
        .wait_until(async || fixture.control_plane.events().await, has_text)
        .await;
}

/// Deletes a Device, and waits until that object is gone.
async fn delete(fixture: &Fixture, name: &str) {
    let old = fixture.wait_for_sync(Device, name).await;
    fixture.delete(Device, name).await;
    fixture
        .wait_for_object(Device, name, |it| meta::uid(it) != meta::uid(&old))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_managed_device_is_fully_restored_with_its_profile_and_service() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let edgex = &fixture.site.edgex;
    let resource = json!({
        "name": "Switch", "tags": {"a": 1}, "attributes": {"primaryTable": "COILS", "startingAddress": 14},
        "properties": {"valueType": "Bool", "readWrite": "RW", "optional": {"b": 2}},
    });
    let service = json!({"name": "modbus", "baseAddress": "http://modbus:1", "adminState": "UNLOCKED", "properties": {"c": 3}});
    let device = json!({
        "name": "Meter", "serviceName": "modbus", "profileName": "Meter", "adminState": "UNLOCKED", "operatingState": "UP",
        "protocols": {"modbus-tcp": {"Address": "meter", "Port": 502}}, "location": {"room": 1},
    });
    edgex
        .create(Profile, &json!({"name": "Meter", "deviceResources": [resource]}))
        .await
        .unwrap();
    edgex.create(Service, &service).await.unwrap();
    edgex.create(Device, &device).await.unwrap();
    let dock = fixture.start_dock();
    fixture.wait_for_import().await;
    fixture
        .patch_spec(Device, "hz-meter", json!({"managed": true}))
        .await;
    edgex
        .update(Device, &json!({"name": "Meter", "tags": {"floor": 3}}))
        .await
        .unwrap();
    let has_tag = |device: &Value| {
        meta::annotation(device, iot_plan::extras::ANNOTATION).is_some_and(|text| text.contains("floor"))
    };
    fixture.wait_for_object(Device, "hz-meter", has_tag).await;
    fixture.assert_idle().await;

    drop(dock);
    for kind in Kind::ALL.into_iter().rev() {
        for edgex_object in fixture.site.list(kind).await {
            edgex
                .delete(kind, edgex_object["name"].as_str().unwrap())
                .await
                .unwrap();
        }
    }
    let _dock = fixture.start_dock();
    let restored = fixture
        .wait_until(async || fixture.site.get(Device, "Meter").await, Value::is_object)
        .await;
    assert_eq!(restored["tags"], json!({"floor": 3}));
    assert_eq!(
        (&restored["protocols"], &restored["location"]),
        (&device["protocols"], &device["location"])
    );
    let restored = fixture.site.get(Profile, "Meter").await;
    for field in ["tags", "attributes", "properties"] {
        assert_eq!(restored["deviceResources"][0][field], resource[field]);
    }
    assert_eq!(
        fixture.site.get(Service, "modbus").await["properties"],
        service["properties"]
    );
    fixture.wait_for_import().await;
    for kind in Kind::ALL {
        assert_eq!(
            fixture.list(kind).await.len(),
            1,
            "objects that no managed device references are deleted"
        );
    }
    await_event(&fixture, "Device hz-thermostat-1: MissingInEdgeX").await;
    await_event(&fixture, "DeviceService hz-modbus: Recreated").await;
    fixture.assert_idle().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_dock_on_one_edgex_deletes_no_device() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let _dock = fixture.start_dock();
    fixture.wait_for_import().await;
    let second = fixture.start_dock_with(config("typo"), &fixture.site);
    delete(&fixture, "typo-thermostat-1").await;
    await_event(
        &fixture,
        r#"KeptInEdgeX: not deleted in EdgeX, because Device "hz-thermostat-1""#,
    )
    .await;
    assert_eq!(fixture.site.take_writes(), Vec::<String>::new());

    // The documented way to delete only the Kubernetes object, whether or not the dock runs.
    let delete_kubernetes_object = async || {
        let find = async || {
            fixture
                .list(Device)
                .await
                .into_iter()
                .find(|it| it["spec"]["nodePool"] == "typo")
        };
        let object = fixture.wait_until(find, Option::is_some).await.unwrap();
        let (name, resource) = (meta::name(&object), Device.resource());
        fixture.wait_for_sync(Device, name).await;
        let patch = json!({"metadata": {"finalizers": null}, "spec": {"nodePool": null}});
        fixture
            .control_plane
            .patch(&resource, NAMESPACE, name, &patch)
            .await;
        fixture.control_plane.delete(&resource, NAMESPACE, name).await;
    };
    delete_kubernetes_object().await;
    sleep(POLL_PERIOD * 3).await;
    drop(second);
    delete_kubernetes_object().await;
    assert_eq!(fixture.list(Device).await.len(), 1);
    assert_eq!(fixture.site.take_writes(), Vec::<String>::new());

    sleep(POLL_PERIOD).await;
    delete(&fixture, NAME).await;
    assert!(fixture.site.get(Device, "Thermostat-1").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn a_dock_deletes_no_device_while_its_pool_does_not_exist() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    for crd in edge_api::crds()
        .iter()
        .filter(|it| it["spec"]["names"]["kind"] == "NodePool")
    {
        fixture.control_plane.create(&CRDS, None, crd).await;
    }
    let pool = |name: &str| json!({"metadata": {"name": name}, "spec": {"type": "Edge"}});
    fixture
        .control_plane
        .create(&NODE_POOLS, None, &pool("other"))
        .await;
    let _dock = fixture.start_dock();
    delete(&fixture, NAME).await;
    await_event(&fixture, r#"because NodePool "hz" does not exist"#).await;
    assert_eq!(fixture.site.take_writes(), Vec::<String>::new());

    fixture.control_plane.create(&NODE_POOLS, None, &pool("hz")).await;
    delete(&fixture, NAME).await;
    assert!(fixture.site.get(Device, "Thermostat-1").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn properties_are_unknown_during_an_outage_and_only_then() {
    for (properties, is_listed) in [(Scope::All, false), (Scope::Listed, true), (Scope::Listed, false)] {
        let fixture = Fixture::start(Site::simulated(1)).await;
        let _dock = fixture.start_dock_with(
            Config {
                properties,
                ..config("hz")
            },
            &fixture.site,
        );
        fixture.wait_for_import().await;
        fixture
            .patch_spec(Device, NAME, desired_value_patch("Setpoint", "21"))
            .await;
        fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
            .await;
        if !is_listed {
            fixture
                .patch_spec(Device, NAME, json!({"deviceProperties": null}))
                .await;
        }
        let before = fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
            .await;
        fixture
            .site
            .inject_faults(|line| line.starts_with("metadata").then_some(Fault::RefuseConnection));
        let during_outage = fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", "EdgeXUnavailable")
            .await;
        assert_eq!(condition(&during_outage, "PropertiesSynced")["status"], "Unknown");
        assert_eq!(
            during_outage["status"]["deviceProperties"],
            before["status"]["deviceProperties"]
        );
        fixture.site.clear_faults();
        fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn error_messages_are_actionable() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let expect_message = async |kind, name: &str, condition_type_suffix: &str, text: &str| {
        let has_text = |object: &Value| {
            condition(object, condition_type_suffix)["message"]
                .as_str()
                .is_some_and(|message| message.contains(text))
        };
        fixture.wait_for_object(kind, name, has_text).await;
    };
    let dock = fixture.start_dock();
    fixture.wait_for_import().await;
    fixture
        .patch_spec(Device, NAME, desired_value_patch("setpoint", "1"))
        .await;
    expect_message(Device, NAME, "PropertiesSynced", "Setpoint").await;
    for (name, service, profile, text) in [
        (
            "a",
            "hz-device-virtual",
            "Thermostat",
            r#"spec.serviceName must be the name in EdgeX, "device-virtual""#,
        ),
        (
            "b",
            "device-virtual",
            "hz-thermostat",
            r#"spec.profileName must be the name in EdgeX, "Thermostat""#,
        ),
    ] {
        fixture
            .create(
                Device,
                name,
                device_spec(),
                json!({"serviceName": service, "profileName": profile}),
            )
            .await;
        expect_message(Device, name, "Synced", text).await;
    }
    fixture.delete(Profile, "hz-thermostat").await;
    expect_message(Profile, "hz-thermostat", "Synced", "deletion is pending").await;

    drop(dock);
    let [metadata, command] = fixture.site.intercepted_clients();
    let swapped = EdgeX::new(command, metadata, TIMEOUT, None).unwrap();
    let _dock = fixture.start_dock_with_clients(config("hz"), swapped, fixture.control_plane.client.clone());
    expect_message(Device, NAME, "Synced", "--core-metadata-address").await;
}
