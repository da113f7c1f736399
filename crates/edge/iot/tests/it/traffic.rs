//! Tests that the dock downloads little and still misses no change.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use edge_api::builtin::CRDS;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use iot::edgex::EdgeX;
use iot::{Config, Scope};
use iot_plan::Kind::Device;
use k8s_client::{BoxError, Client};
use machinery::meta;
use serde_json::json;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::fixture::{
    Fixture, NAMESPACE, POLL_PERIOD, RunningDock, Site, TIMEOUT, config, desired_value_patch, device_spec,
};

const NAME: &str = "hz-thermostat-1";

fn config_with_all_properties(pool: &str) -> Config {
    Config {
        properties: Scope::All,
        ..config(pool)
    }
}

/// Starts a dock, and collects the bodies that it receives. Its patches are slow, so their watch events arrive before
/// the responses.
fn recorded_dock(fixture: &Fixture) -> (RunningDock, Arc<Mutex<String>>) {
    let received = Arc::new(Mutex::new(String::new()));
    let (server, sink) = (
        fixture
            .control_plane
            .server
            .client_service(kube_http::UserInfo::loopback()),
        received.clone(),
    );
    let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let (server, sink) = (server.clone(), sink.clone());
        async move {
            let delay = POLL_PERIOD / 4 * u32::from(request.method() == Method::PATCH);
            sleep(delay).await;
            let response = server.oneshot(request).await.map_err(BoxError::from)?;
            sleep(delay).await;
            Ok::<_, BoxError>(response.map(|body| {
                body.map_frame(move |frame| {
                    sink.lock()
                        .unwrap()
                        .extend(frame.data_ref().map(|it| String::from_utf8_lossy(it)));
                    frame
                })
            }))
        }
    }));
    let [metadata, command] = fixture.site.intercepted_clients();
    let edgex = EdgeX::new(metadata, command, TIMEOUT, None).unwrap();
    (
        fixture.start_dock_with_clients(config_with_all_properties("hz"), edgex, client),
        received,
    )
}

async fn set_speed(site: &Site, speed: &str) {
    site.edgex
        .set("Thermostat-1", "FanSpeed", &json!({"FanSpeed": speed}))
        .await
        .unwrap();
}

/// Changes a device value often enough for the dock to stop watching whole objects, and asserts that each new value
/// reaches the status in time.
async fn change_readings(fixture: &Fixture, site: &Site, name: &str) {
    for speed in ["2", "3"].repeat(10) {
        set_speed(site, speed).await;
        sleep(POLL_PERIOD * 2).await;
        let device = fixture.get(Device, name).await;
        assert_eq!(
            device["status"]["deviceProperties"]["FanSpeed"]["actualValue"],
            speed
        );
    }
}

#[tokio::test(start_paused = true)]
async fn downloads_neither_its_own_readings_nor_other_pools() {
    let (fixture, other) = (Fixture::start(Site::simulated(1)).await, Site::simulated(1));
    let (_dock, received) = recorded_dock(&fixture);
    fixture.wait_for_import().await;
    let _other = fixture.start_dock_with(config_with_all_properties("other"), &other);
    change_readings(&fixture, &fixture.site, NAME).await;
    received.lock().unwrap().clear();
    change_readings(&fixture, &fixture.site, NAME).await;
    change_readings(&fixture, &other, "other-thermostat-1").await;
    let received = received.lock().unwrap().clone();
    assert_eq!(received.matches("MODIFIED").count(), 20);
    for part in ["actualValue", "managedFields", "other-thermostat"] {
        assert!(!received.contains(part), "{part} in {received}");
    }
    fixture.assert_idle().await;
}

#[tokio::test(start_paused = true)]
async fn edits_during_reading_updates_are_not_lost() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let _dock = recorded_dock(&fixture);
    fixture.wait_for_import().await;
    // An edit before, during and after the write of a reading.
    for delay_fifths in 0..5 {
        change_readings(&fixture, &fixture.site, NAME).await;
        set_speed(&fixture.site, "9").await;
        fixture
            .wait_for_object(Device, NAME, |device| {
                device["status"]["deviceProperties"]["FanSpeed"]["actualValue"] == "9"
            })
            .await;
        set_speed(&fixture.site, "8").await;
        sleep(POLL_PERIOD / 5 * delay_fifths).await;
        fixture
            .patch_spec(
                Device,
                NAME,
                desired_value_patch("Setpoint", &delay_fifths.to_string()),
            )
            .await;
        let device = fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
            .await;
        assert_eq!(
            device["status"]["deviceProperties"]["Setpoint"]["actualValue"],
            format!("{delay_fifths}.000000e+00")
        );
    }
    change_readings(&fixture, &fixture.site, NAME).await;
    let (resource, patch) = (Device.resource(), json!({"status": {"deviceProperties": null}}));
    fixture
        .control_plane
        .client
        .patch(
            &resource,
            NAMESPACE,
            NAME,
            Some("status"),
            k8s_client::Patch::Merge,
            &patch,
        )
        .await
        .unwrap();
    fixture
        .wait_for_object(Device, NAME, |device| {
            device["status"]["deviceProperties"]["Temperature"].is_object()
        })
        .await;

    change_readings(&fixture, &fixture.site, NAME).await;
    fixture
        .create(Device, "New", device_spec(), json!({"profileName": "Thermostat"}))
        .await;
    fixture.wait_for_sync(Device, "new").await;
    change_readings(&fixture, &fixture.site, NAME).await;
    fixture.delete(Device, "new").await;
    fixture
        .wait_for_object(Device, "new", serde_json::Value::is_null)
        .await;
    assert!(fixture.site.get(Device, "New").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn other_pools_are_respected_with_and_without_selectable_fields() {
    for is_selectable in [true, false] {
        let fixture = Fixture::start(Site::simulated(1)).await;
        for mut crd in fixture
            .control_plane
            .list(&CRDS, None)
            .await
            .into_iter()
            .filter(|_| !is_selectable)
        {
            crd["spec"]["versions"][0]
                .as_object_mut()
                .unwrap()
                .remove("selectableFields");
            fixture
                .control_plane
                .patch(&CRDS, None, meta::name(&crd), &json!({"spec": crd["spec"]}))
                .await;
        }
        fixture
            .create(Device, NAME, device_spec(), json!({"nodePool": "other"}))
            .await;
        let _second = fixture.start_dock_with(config("typo"), &fixture.site);
        fixture.wait_for_sync(Device, "typo-thermostat-1").await;
        let (_dock, received) = recorded_dock(&fixture);
        let name = iot_plan::names::object_name("hz", "Thermostat-1", |_| true);
        let imported = fixture.wait_for_sync(Device, &name).await;
        change_readings(&fixture, &fixture.site, &name).await;
        assert_eq!(received.lock().unwrap().contains("BadRequest"), !is_selectable);
        assert!(fixture.get(Device, NAME).await["status"].is_null());

        fixture.delete(Device, &name).await;
        fixture
            .wait_for_object(Device, &name, |it| meta::uid(it) != meta::uid(&imported))
            .await;
        assert_eq!(fixture.site.take_writes(), Vec::<String>::new());
    }
}
