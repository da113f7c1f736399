//! Tests EdgeX failures, gateway failures and invalid user input.

use std::sync::Arc;

use edge_api::builtin::{NODES, PODS};
use edge_api::device::NAME_LABEL;
use edge_api::keys::NODE_POOL_LABEL;
use iot::edgex::EdgeX;
use iot::{DiscoveryError, discover_pool};
use iot_plan::Kind::{Device, Service};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::fixture::{Fault, Fixture, NAMESPACE, POLL_PERIOD, Site, TIMEOUT, condition, config, device_spec};

const NOT_FOUND: &str = r#"{"apiVersion":"v3","statusCode":404,"message":"no such thing"}"#;

fn respond_with(code: u16, body: &str) -> Option<Fault> {
    Some(Fault::Respond(code, body.to_owned()))
}

#[tokio::test(start_paused = true)]
async fn an_invalid_list_response_never_deletes_objects() {
    let fixture = Fixture::start(Site::simulated(3)).await;
    let _dock = fixture.start_dock();
    fixture.wait_for_import().await;
    let uids = async || {
        Vec::from_iter(
            fixture
                .list(Device)
                .await
                .iter()
                .map(|it| meta::uid(it).to_owned()),
        )
    };
    let before = uids().await;
    let oversized = format!(r#"{{"totalCount":0,"devices":[]{}}}"#, " ".repeat(64 << 20));
    for (code, body) in [
        (
            503,
            r#"{"apiVersion":"v3","statusCode":503,"totalCount":0,"devices":[]}"#,
        ),
        (404, NOT_FOUND),
        (200, "<html>sign in</html>"),
        (200, "{}"),
        (200, ""),
        (200, r#"{"totalCount":3,"devices":[]}"#),
        (200, r#"{"totalCount":3,"devices":[{"name":"Thermostat-1"}]}"#),
        (200, r#"{"totalCount":1,"devices":[{"name":7}]}"#),
        (200, r#"{"totalCount":0,"devices":["#),
        (200, &oversized),
        (0, "the request hangs"),
    ] {
        let body: Arc<str> = body.into();
        fixture.site.inject_faults(move |line| match line {
            _ if line.contains("GET device/name/") => respond_with(404, NOT_FOUND),
            _ if line.contains("GET device/all") && code == 0 => Some(Fault::Hang),
            _ if line.contains("GET device/all") => respond_with(code, &body),
            _ => None,
        });
        fixture
            .patch_spec(
                Device,
                "hz-thermostat-2",
                json!({"description": format!("{code}")}),
            )
            .await;
        sleep(if code == 0 { TIMEOUT * 2 } else { POLL_PERIOD * 2 }).await;
        assert_eq!(uids().await, before, "{code}");
        fixture.site.clear_faults();
        sleep(TIMEOUT * 2).await;
        fixture.wait_for_import().await;
    }
    assert_eq!(fixture.site.take_writes(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn only_a_404_of_edgex_itself_confirms_an_empty_list() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let _dock = fixture.start_dock();
    fixture.wait_for_import().await;
    let oversized = format!("{NOT_FOUND}{}", " ".repeat(4 << 20));
    for (code, body) in [
        (404, "<html>nginx</html>"),
        (404, r#"{"message":"Not Found"}"#),
        (200, "{}"),
        (404, &oversized),
    ] {
        let body: Arc<str> = body.into();
        fixture.site.inject_faults(move |line| match line {
            _ if line.contains("GET device/all") => respond_with(200, r#"{"totalCount":0,"devices":[]}"#),
            _ if line.contains("GET device/name/") => respond_with(code, &body),
            _ => None,
        });
        fixture
            .wait_for_reason(Device, "hz-thermostat-1", "Synced", "EdgeXUnavailable")
            .await;
        fixture.site.clear_faults();
        assert_eq!(
            meta::generation(&fixture.wait_for_sync(Device, "hz-thermostat-1").await),
            1
        );
    }
}

#[tokio::test(start_paused = true)]
async fn imports_more_devices_than_a_page_holds() {
    let fixture = Fixture::start(Site::simulated(1030)).await;
    let _dock = fixture.start_dock();
    sleep(POLL_PERIOD * 3).await;
    let all = fixture.list(Device).await;
    assert_eq!(
        all.iter().filter(|it| it["status"]["synced"] == true).count(),
        1030
    );
    fixture.site.take_requests();
    fixture.site.edgex.delete(Device, "Thermostat-999").await.unwrap();
    fixture
        .wait_for_object(Device, "hz-thermostat-999", Value::is_null)
        .await;
    let calls = fixture.site.take_requests();
    assert!(
        calls.len() < 20,
        "a poll requests only the list pages: {calls:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_invalid_object_reports_its_error_without_blocking_sync() {
    let fixture = Fixture::start(Site::simulated(0)).await;
    fixture.site.add_device("T-First").await;
    let _dock = fixture.start_dock();
    for (name, edit, reason, message) in [
        (
            "T-State",
            json!({"adminState": "x"}),
            "InvalidSpec",
            r#"spec.adminState: "x" is not one of UNLOCKED, LOCKED"#,
        ),
        (
            "T-Bare",
            json!({"protocols": null}),
            "CreateFailed",
            "EdgeX returned 400",
        ),
        (
            "T-Orphan",
            json!({"serviceName": "nobody"}),
            "CreateFailed",
            "nobody",
        ),
    ] {
        fixture.create(Device, name, device_spec(), edit).await;
        let object = fixture
            .wait_for_reason(Device, &name.to_lowercase(), "Synced", reason)
            .await;
        assert!(
            condition(&object, "Synced")["message"]
                .as_str()
                .unwrap()
                .contains(message),
            "{object}"
        );
    }
    fixture.create(Device, "T-Good", device_spec(), json!({})).await;
    fixture.wait_for_sync(Device, "t-good").await;
    fixture.delete(Device, "t-bare").await;
    fixture.wait_for_object(Device, "t-bare", Value::is_null).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_succeeds_only_if_its_batch_item_succeeds() {
    let fixture = Fixture::start(Site::simulated(0)).await;
    let _dock = fixture.start_dock();
    let item = |code| format!(r#"[{{"apiVersion":"v3","statusCode":{code},"message":"because"}}]"#);
    for (step, code, body, reason) in [
        (1, 207, item(409), "CreateFailed"),
        (2, 503, "<html>timeout</html>".to_owned(), "CreateFailed"),
        (3, 207, "[]".to_owned(), "CreateFailed"),
        (4, 207, item(404), "UpdateFailed"),
        (5, 207, item(200), "NotApplied"),
    ] {
        fixture
            .site
            .inject_faults(move |line| respond_with(code, &body).filter(|_| !line.contains(" GET ")));
        let name = format!("T-{step}");
        if reason != "CreateFailed" {
            let service = json!({"name": name, "baseAddress": "http://old", "adminState": "UNLOCKED"});
            fixture.site.edgex.create(Service, &service).await.unwrap();
        }
        fixture
            .create(
                Service,
                &name,
                json!({"baseAddress": "http://new"}),
                json!({"managed": true}),
            )
            .await;
        fixture
            .wait_for_reason(Service, &name.to_lowercase(), "Synced", reason)
            .await;
        fixture.site.clear_faults();
        fixture.wait_for_sync(Service, &name.to_lowercase()).await;
        assert_eq!(
            fixture.site.get(Service, &name).await["baseAddress"],
            "http://new"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_object_for_a_name_waits_and_then_takes_over() {
    let fixture = Fixture::start(Site::simulated(0)).await;
    fixture.site.add_device("T-Device").await;
    let _dock = fixture.start_dock();
    let id = fixture.wait_for_sync(Device, "hz-t-device").await["status"]["edgeId"].clone();
    fixture
        .create(
            Device,
            "T-Device",
            device_spec(),
            json!({"managed": true, "description": "mine"}),
        )
        .await;
    fixture
        .wait_for_reason(Device, "t-device", "Synced", "DuplicateName")
        .await;
    assert_eq!(fixture.site.take_writes(), Vec::<String>::new());
    fixture.delete(Device, "hz-t-device").await;
    assert_eq!(
        fixture.wait_for_sync(Device, "t-device").await["status"]["edgeId"],
        id
    );
    assert_eq!(fixture.site.get(Device, "T-Device").await["description"], "mine");
}

#[tokio::test(start_paused = true)]
async fn changing_the_edgex_name_keeps_the_object_and_the_old_device() {
    let fixture = Fixture::start(Site::simulated(1)).await;
    let _dock = fixture.start_dock();
    let uid = meta::uid(&fixture.wait_for_sync(Device, "hz-thermostat-1").await).to_owned();
    let rename = json!({"metadata": {"labels": {NAME_LABEL: "Renamed"}, "finalizers": ["example.io/other", Device.finalizer()]}});
    fixture
        .control_plane
        .patch(&Device.resource(), NAMESPACE, "hz-thermostat-1", &rename)
        .await;
    let object = fixture
        .wait_for_object(Device, "hz-thermostat-1", |device| {
            device["status"]["syncedAs"] == "hz/Renamed"
        })
        .await;
    assert_eq!(meta::uid(&object), uid);
    fixture.wait_for_import().await;
    assert_eq!(fixture.list(Device).await.len(), 2);

    fixture.delete(Device, "hz-thermostat-1").await;
    fixture
        .wait_for_object(Device, "hz-thermostat-1", |device| {
            device["metadata"]["finalizers"] == json!(["example.io/other"])
        })
        .await;
    assert!(fixture.site.get(Device, "Renamed").await.is_null());
    fixture.assert_idle().await;
}

#[tokio::test(start_paused = true)]
async fn the_token_is_reloaded_from_its_file() {
    let (fixture, folder) = (
        Fixture::start(Site::simulated(1)).await,
        tempfile::tempdir().unwrap(),
    );
    let file = folder.path().join("token");
    std::fs::write(&file, "\u{feff}first\r\n").unwrap();
    let [metadata, command] = fixture.site.intercepted_clients();
    let edgex = EdgeX::new(metadata, command, TIMEOUT, Some(file.clone())).unwrap();
    let _dock = fixture.start_dock_with_clients(config("hz"), edgex, fixture.control_plane.client.clone());
    for token in ["first", "second"] {
        sleep(POLL_PERIOD * 2).await;
        let calls = fixture.site.take_requests();
        assert!(calls.iter().all(|it| it.authorization.is_some()));
        assert_eq!(
            calls.last().unwrap().authorization,
            Some(format!("Bearer {token}"))
        );
        std::fs::write(&file, "second").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn discovers_the_pool_of_its_node() {
    let (fixture, folder) = (
        Fixture::start(Site::simulated(0)).await,
        tempfile::tempdir().unwrap(),
    );
    let (name, namespace) = (folder.path().join("hostname"), folder.path().join("namespace"));
    let discover = async || discover_pool(&fixture.control_plane.client, &name, &namespace).await;
    assert!(matches!(discover().await, Err(DiscoveryError::File { .. })));
    std::fs::write(&name, "dock\n").unwrap();
    std::fs::write(&namespace, "default").unwrap();
    assert!(matches!(discover().await, Err(DiscoveryError::Api(_))));
    let pod = json!({"metadata": {"name": "dock"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}});
    fixture.control_plane.create(&PODS, NAMESPACE, &pod).await;
    fixture
        .control_plane
        .create(&NODES, None, &json!({"metadata": {"name": "n1"}}))
        .await;
    assert!(matches!(discover().await, Err(DiscoveryError::NoPool(_))));
    fixture
        .control_plane
        .patch(
            &NODES,
            None,
            "n1",
            &json!({"metadata": {"labels": {NODE_POOL_LABEL: "hz"}}}),
        )
        .await;
    assert_eq!(discover().await.unwrap(), "hz");
}
