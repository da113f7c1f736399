//! Reading and writing properties.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use iot::edgex::EdgeX;
use iot::{Config, Scope};
use iot_plan::Kind::Device;
use k8s_client::{BoxError, Client};
use serde_json::{Value, json};
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::fixture::{
    Fault, Fixture, POLL_PERIOD, RunningDock, Site, TIMEOUT, condition, config, desired_value_patch,
};

const NAME: &str = "hz-t-device";

async fn start(thermostats: usize, properties: Scope) -> (Fixture, RunningDock) {
    let fixture = Fixture::start(Site::simulated(thermostats)).await;
    fixture.site.add_device("T-Device").await;
    let dock = fixture.start_dock_with(
        Config {
            properties,
            ..config("hz")
        },
        &fixture.site,
    );
    fixture.wait_for_import().await;
    (fixture, dock)
}

fn actual_value<'a>(object: &'a Value, property: &str) -> &'a Value {
    &object["status"]["deviceProperties"][property]["actualValue"]
}

#[tokio::test(start_paused = true)]
async fn reports_every_readable_property_and_keeps_them_through_an_outage() {
    let (fixture, dock) = start(0, Scope::All).await;
    fixture
        .site
        .edgex
        .set("T-Device", "Float32", &json!({"Float32": "-2.038811e+38"}))
        .await
        .unwrap();
    let object = fixture
        .wait_for_object(Device, NAME, |it| actual_value(it, "Float32") == "-2.038811e+38")
        .await;
    let reported = &object["status"]["deviceProperties"];
    assert_eq!(
        Vec::from_iter(reported.as_object().unwrap().keys()),
        ["Float32", "Float64", "Gauge", "Int16", "Pair"]
    );
    assert_eq!(
        reported["Float32"]["getURL"],
        "http://edgex-core-command:59882/api/v3/device/name/T-Device/Float32"
    );
    fixture.assert_idle().await;

    fixture
        .site
        .inject_faults(|line| line.starts_with("command").then_some(Fault::RefuseConnection));
    let during_outage = fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "EdgeXUnavailable")
        .await;
    assert_eq!(during_outage["status"]["deviceProperties"], *reported);
    fixture.wait_until(async || dock.is_ready(), |it| !it).await;
}

#[tokio::test(start_paused = true)]
async fn reports_why_a_value_is_not_written() {
    let (fixture, _dock) = start(0, Scope::Listed).await;
    for (property, value, extra_spec, reason) in [
        ("Int16", "0", json!({}), "Synced"),
        ("Int16", "", json!({}), "Synced"),
        ("Int16", "1", json!({"managed": false}), "NotManaged"),
        ("Gauge", "1", json!({}), "ReadOnlyProperty"),
        ("int16", "1", json!({}), "UnknownProperty"),
        ("Pair", "1", json!({}), "InvalidValue"),
        ("Pair", r#"{"Int16": 1, "Typo": 2}"#, json!({}), "InvalidValue"),
        ("Int16", "1", json!({"operatingState": "DOWN"}), "DeviceDown"),
    ] {
        fixture
            .patch_spec(Device, NAME, json!({"deviceProperties": null}))
            .await;
        let mut edit = desired_value_patch(property, value);
        machinery::patch::merge_patch(&mut edit, &extra_spec);
        fixture.patch_spec(Device, NAME, edit).await;
        fixture
            .wait_for_reason(Device, NAME, "PropertiesSynced", reason)
            .await;
        assert!(
            fixture
                .site
                .take_writes()
                .iter()
                .all(|it| !it.starts_with("command")),
            "{property} {value}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_reported_and_retried() {
    let (fixture, _dock) = start(0, Scope::Listed).await;
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Int16", "70000"))
        .await;
    let object = fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "WriteFailed")
        .await;
    assert_eq!(
        condition(&object, "PropertiesSynced")["message"],
        r#"property "Int16": EdgeX returned 500: "70000" is not a valid Int16"#
    );
    let error_with_status_200 =
        r#"{"apiVersion":"v3","statusCode":200,"message":"Handler - execWriteCmd: error"}"#;
    fixture.site.inject_faults(|line| {
        line.contains(" PUT ")
            .then(|| Fault::Respond(200, error_with_status_200.to_owned()))
    });
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Int16", "7"))
        .await;
    fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "WriteFailed")
        .await;
    fixture.site.clear_faults();
    fixture
        .wait_for_object(Device, NAME, |it| actual_value(it, "Int16") == "7")
        .await;
}

#[tokio::test(start_paused = true)]
async fn drift_is_corrected_but_a_value_that_the_device_ignores_is_written_once() {
    let (fixture, _dock) = start(0, Scope::Listed).await;
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Int16", "7"))
        .await;
    fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
        .await;
    fixture
        .site
        .edgex
        .set("T-Device", "Int16", &json!({"Int16": "8"}))
        .await
        .unwrap();
    sleep(POLL_PERIOD * 5).await;
    assert_eq!(fixture.site.take_writes().len(), 2);
    assert_eq!(actual_value(&fixture.get(Device, NAME).await, "Int16"), "7");

    fixture.site.inject_faults(|line| {
        line.contains(" PUT ")
            .then(|| Fault::Respond(200, r#"{"apiVersion":"v3","statusCode":200}"#.to_owned()))
    });
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Int16", "9"))
        .await;
    fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "ValueDiffers")
        .await;
    assert_eq!(fixture.site.take_writes().len(), 1);
    fixture.assert_idle().await;
}

#[tokio::test(start_paused = true)]
async fn an_unlisted_property_is_removed_from_the_status() {
    let (fixture, _dock) = start(0, Scope::Listed).await;
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Gauge", "1"))
        .await;
    fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "ReadOnlyProperty")
        .await;
    fixture
        .patch_spec(Device, NAME, json!({"deviceProperties": null}))
        .await;
    let object = fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "Synced")
        .await;
    assert_eq!(object["status"]["deviceProperties"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn a_put_url_only_selects_a_device_command() {
    let (fixture, _dock) = start(0, Scope::Listed).await;
    let mut edit = desired_value_patch("Gauge", "3");
    edit["deviceProperties"]["Gauge"]["putURL"] =
        json!("http://other.invalid/api/v3/device/name/Other/Int16");
    fixture.patch_spec(Device, NAME, edit).await;
    fixture
        .wait_for_reason(Device, NAME, "PropertiesSynced", "ValueDiffers")
        .await;
    assert_eq!(
        fixture.site.take_writes(),
        [r#"command PUT device/name/T-Device/Int16 {"Int16":"3"}"#]
    );
}

#[tokio::test(start_paused = true)]
async fn devices_that_hang_do_not_delay_a_desired_value() {
    let (fixture, _dock) = start(80, Scope::All).await;
    fixture.site.inject_faults(|line| {
        (line.starts_with("command") && line.contains("/Thermostat-") && line.matches('/').count() == 3)
            .then_some(Fault::Hang)
    });
    sleep(TIMEOUT / 2).await;
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Int16", "7"))
        .await;
    sleep(Duration::from_millis(10)).await;
    assert_eq!(actual_value(&fixture.get(Device, NAME).await, "Int16"), "7");
    let slow = fixture
        .wait_for_reason(Device, "hz-thermostat-1", "PropertiesSynced", "ReadFailed")
        .await;
    assert!(
        condition(&slow, "PropertiesSynced")["message"]
            .as_str()
            .unwrap()
            .ends_with("timed out after 10s"),
        "{slow}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_repeated_while_the_status_cannot_be_saved_or_after_a_restart() {
    let fixture = Fixture::start(Site::simulated(0)).await;
    fixture.site.add_device("T-Device").await;
    let is_offline = Arc::new(AtomicBool::new(false));
    let (server, offline_flag) = (
        fixture
            .control_plane
            .server
            .client_service(kube_http::UserInfo::loopback()),
        is_offline.clone(),
    );
    let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let (server, is_offline) = (server.clone(), offline_flag.load(Ordering::SeqCst));
        async move {
            if is_offline {
                return Err(BoxError::from("the cloud is unreachable"));
            }
            server.oneshot(request).await.map_err(BoxError::from)
        }
    }));
    let [metadata, command] = fixture.site.intercepted_clients();
    let dock = fixture.start_dock_with_clients(
        config("hz"),
        EdgeX::new(metadata, command, TIMEOUT, None).unwrap(),
        client,
    );
    fixture.wait_for_import().await;
    is_offline.store(true, Ordering::SeqCst);
    fixture
        .patch_spec(Device, NAME, desired_value_patch("Trigger", "true"))
        .await;
    sleep(POLL_PERIOD * 10).await;
    is_offline.store(false, Ordering::SeqCst);
    fixture
        .wait_for_object(Device, NAME, |device| {
            device["status"]["deviceProperties"]["Trigger"]["writtenValue"] == "true"
        })
        .await;
    assert_eq!(fixture.site.take_writes().len(), 1);
    drop(dock);
    let _dock = fixture.start_dock();
    fixture.assert_idle().await;
}
