//! Tests user workflows. With `TOMBOLO_EDGEX_METADATA` and `TOMBOLO_EDGEX_COMMAND` (each `HOST:PORT`) these run against
//! a real EdgeX with device-virtual, in which they create and delete objects whose names start with `T-`.

use edge_api::device::NAME_LABEL;
use iot_plan::Kind::{self, Device, Profile, Service};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    Fault, POLL_PERIOD, Site, condition, config, desired_value_patch, device_spec, profile_spec, resource,
    with_any_edgex,
};

fn specs(objects: &[Value]) -> Vec<(&str, &Value)> {
    objects.iter().map(|it| (meta::uid(it), &it["spec"])).collect()
}

#[test]
fn imports_everything_into_an_empty_cluster() {
    with_any_edgex(async |fixture| {
        let (start, dock) = (Instant::now(), fixture.start_dock());
        fixture.wait_for_import().await;
        assert!(start.elapsed() < POLL_PERIOD * 3 || std::env::var_os("TOMBOLO_EDGEX_METADATA").is_some());
        assert!(fixture.list(Device).await.len() >= 5);
        for kind in Kind::ALL {
            for edgex_object in fixture.site.list(kind).await {
                let name = edgex_object["name"].as_str().unwrap();
                let object = fixture.get(kind, &format!("hz-{}", name.to_lowercase())).await;
                assert_eq!(meta::label(&object, NAME_LABEL), Some(name));
                assert_eq!(
                    object["status"][if kind == Profile { "id" } else { "edgeId" }],
                    edgex_object["id"]
                );
                assert_eq!(
                    (&object["status"]["synced"], &object["spec"]["managed"]),
                    (&json!(true), &json!(false))
                );
                assert_eq!(object["metadata"]["finalizers"], json!([kind.finalizer()]));
                // Making the object managed changes nothing, not even fields that the spec cannot express.
                fixture
                    .patch_spec(kind, meta::name(&object), json!({"managed": true}))
                    .await;
                fixture.wait_for_sync(kind, meta::name(&object)).await;
            }
        }
        assert_eq!(fixture.site.take_writes(), Vec::<String>::new());
        fixture.wait_until(async || dock.is_ready(), |it| *it).await;
        fixture.assert_idle().await;
    });
}

#[test]
fn creates_a_profile_a_service_and_a_device() {
    with_any_edgex(async |fixture| {
        let _dock = fixture.start_dock();
        let service = json!({"baseAddress": "http://127.0.0.1:59986"});
        for (kind, name, spec) in [
            (Profile, "T-Profile", profile_spec()),
            (Service, "T-Rest", service),
            (Device, "T-Device", device_spec()),
        ] {
            fixture.create(kind, name, spec.clone(), json!({})).await;
            let object = fixture.wait_for_sync(kind, &name.to_lowercase()).await;
            let edgex_object = fixture.site.get(kind, name).await;
            assert!(edgex_object["id"].is_string());
            assert_eq!(
                object["status"][if kind == Profile { "id" } else { "edgeId" }],
                edgex_object["id"]
            );
            assert_eq!(meta::generation(&object), 1, "{object}");
        }
        assert_eq!(
            fixture.site.get(Device, "T-Device").await["protocols"],
            device_spec()["protocols"]
        );
        assert_eq!(fixture.site.take_writes().len(), 3);
        fixture.wait_for_import().await;
        fixture.assert_idle().await;
    });
}

#[test]
fn a_device_waits_for_its_profile() {
    with_any_edgex(async |fixture| {
        let _dock = fixture.start_dock();
        fixture.create(Device, "T-Device", device_spec(), json!({})).await;
        let object = fixture
            .wait_for_reason(Device, "t-device", "Synced", "CreateFailed")
            .await;
        assert_eq!(object["status"]["synced"], false);
        assert!(
            condition(&object, "Synced")["message"]
                .as_str()
                .unwrap()
                .contains("T-Profile"),
            "{object}"
        );
        fixture
            .create(Profile, "T-Profile", profile_spec(), json!({}))
            .await;
        assert_eq!(
            fixture.wait_for_sync(Device, "t-device").await["status"]["synced"],
            true
        );
    });
}

#[test]
fn a_locked_device_gets_its_value_when_it_is_unlocked() {
    with_any_edgex(async |fixture| {
        fixture.site.add_device("T-Device").await;
        let (_dock, name) = (fixture.start_dock(), "hz-t-device");
        fixture.wait_for_sync(Device, name).await;
        let mut edit = desired_value_patch("Int16", "42");
        edit["adminState"] = json!("LOCKED");
        edit["operatingState"] = Value::Null;
        fixture.patch_spec(Device, name, edit).await;
        let object = fixture
            .wait_for_reason(Device, name, "PropertiesSynced", "DeviceLocked")
            .await;
        assert_eq!(object["status"]["adminState"], "LOCKED");
        let edgex_object = fixture.site.get(Device, "T-Device").await;
        assert_eq!(
            (&edgex_object["adminState"], &edgex_object["operatingState"]),
            (&json!("LOCKED"), &json!("UP"))
        );
        let lock = r#"metadata PATCH device [{"apiVersion":"v3","device":{"adminState":"LOCKED","name":"T-Device"}}]"#;
        assert_eq!(fixture.site.take_writes(), [lock]);

        fixture
            .patch_spec(Device, name, json!({"adminState": "UNLOCKED"}))
            .await;
        fixture
            .wait_for_object(Device, name, |device| {
                device["status"]["deviceProperties"]["Int16"]["actualValue"] == "42"
            })
            .await;
    });
}

#[test]
fn a_desired_value_is_written_once() {
    with_any_edgex(async |fixture| {
        fixture.site.add_device("T-Device").await;
        let (_dock, name) = (fixture.start_dock(), "hz-t-device");
        fixture.wait_for_sync(Device, name).await;
        for (property, value, body, reported) in [
            ("Float32", "66.66", json!({"Float32": "66.66"}), "6.666"),
            (
                "Float64",
                "1.23456789012",
                json!({"Float64": "1.23456789012"}),
                "1.23456",
            ),
            ("Int16", "+042", json!({"Int16": "+042"}), "42"),
            (
                "Pair",
                r#"{"Int16": 7, "Float32": "0.5"}"#,
                json!({"Float32": "0.5", "Int16": "7"}),
                r#"{"Float32":"5"#,
            ),
        ] {
            fixture
                .patch_spec(Device, name, json!({"deviceProperties": null}))
                .await;
            fixture
                .patch_spec(Device, name, desired_value_patch(property, value))
                .await;
            let object = fixture
                .wait_for_reason(Device, name, "PropertiesSynced", "Synced")
                .await;
            let entry = &object["status"]["deviceProperties"][property];
            assert!(
                entry["actualValue"].as_str().unwrap().starts_with(reported),
                "{entry}"
            );
            assert!(
                entry["getURL"]
                    .as_str()
                    .unwrap()
                    .ends_with(&format!("/{property}")),
                "{entry}"
            );
            assert_eq!(
                fixture.site.take_writes(),
                [format!("command PUT device/name/T-Device/{property} {body}")]
            );
        }
        fixture.wait_for_import().await;
        fixture.assert_idle().await;
    });
}

#[test]
fn deletions_propagate_in_both_directions() {
    with_any_edgex(async |fixture| {
        for name in ["T-One", "T-Two", "T-Managed"] {
            fixture.site.add_device(name).await;
        }
        let _dock = fixture.start_dock();
        fixture.wait_for_import().await;
        fixture.delete(Device, "hz-t-one").await;
        fixture.wait_for_object(Device, "hz-t-one", Value::is_null).await;
        assert!(fixture.site.get(Device, "T-One").await.is_null());

        fixture
            .patch_spec(Device, "hz-t-managed", json!({"managed": true}))
            .await;
        let before = fixture.wait_for_sync(Device, "hz-t-managed").await;
        fixture.site.take_requests();
        for name in ["T-Two", "T-Managed"] {
            fixture.site.edgex.delete(Device, name).await.unwrap();
        }
        fixture.wait_for_object(Device, "hz-t-two", Value::is_null).await;
        let after = fixture
            .wait_for_object(Device, "hz-t-managed", |device| {
                device["status"]["edgeId"] != before["status"]["edgeId"]
            })
            .await;
        assert_eq!(
            after["status"]["edgeId"],
            fixture.site.get(Device, "T-Managed").await["id"]
        );
        assert_eq!(fixture.site.take_writes().len(), 1);

        // EdgeX refuses to delete a profile that is in use, so the finalizer stays.
        fixture.delete(Profile, "hz-t-profile").await;
        fixture
            .wait_for_reason(Profile, "hz-t-profile", "Synced", "DeleteFailed")
            .await;
        fixture.delete(Device, "hz-t-managed").await;
        fixture
            .wait_for_object(Profile, "hz-t-profile", Value::is_null)
            .await;
        assert!(fixture.site.get(Profile, "T-Profile").await.is_null());
    });
}

#[test]
fn an_outage_changes_only_conditions() {
    with_any_edgex(async |fixture| {
        let dock = fixture.start_dock();
        fixture.wait_for_import().await;
        let before = fixture.list(Device).await;
        fixture
            .site
            .inject_faults(|line| line.starts_with("metadata").then_some(Fault::RefuseConnection));
        let is_unknown =
            |it: &Value| condition(it, "Synced")["status"] == "Unknown" && it["status"]["synced"] == true;
        for kind in Kind::ALL {
            fixture
                .wait_until(
                    async || fixture.list(kind).await,
                    |all| all.iter().all(is_unknown),
                )
                .await;
        }
        fixture.assert_idle().await;
        sleep(POLL_PERIOD).await;
        assert!(!dock.is_ready());
        let during_outage = fixture.list(Device).await;
        assert_eq!(specs(&during_outage), specs(&before));
        assert!(
            condition(&during_outage[0], "Synced")["message"]
                .as_str()
                .unwrap()
                .ends_with("connection refused")
        );

        fixture.site.clear_faults();
        fixture.wait_for_import().await;
        assert_eq!(specs(&fixture.list(Device).await), specs(&before));
        fixture.wait_until(async || dock.is_ready(), |it| *it).await;
        assert_eq!(fixture.site.take_writes(), Vec::<String>::new());
    });
}

#[test]
fn equal_names_in_different_pools_do_not_collide() {
    with_any_edgex(async |fixture| {
        let other = Site::simulated(0);
        for site in [&fixture.site, &other] {
            site.add_device("T-Device").await;
        }
        fixture
            .create(
                Device,
                "T-Foreign",
                device_spec(),
                json!({"nodePool": "elsewhere", "managed": true}),
            )
            .await;
        let foreign = fixture.get(Device, "t-foreign").await;
        let _docks = [
            fixture.start_dock(),
            fixture.start_dock_with(config("bj"), &other),
        ];
        for pool in ["hz", "bj"] {
            assert_eq!(
                fixture.wait_for_sync(Device, &format!("{pool}-t-device")).await["spec"]["nodePool"],
                pool
            );
        }
        fixture
            .patch_spec(Device, "bj-t-device", desired_value_patch("Int16", "7"))
            .await;
        fixture
            .wait_for_reason(Device, "bj-t-device", "PropertiesSynced", "Synced")
            .await;
        fixture.delete(Device, "bj-t-device").await;
        fixture
            .wait_for_object(Device, "bj-t-device", Value::is_null)
            .await;
        assert_eq!(
            (other.take_writes().len(), fixture.site.take_writes().len()),
            (2, 0)
        );
        fixture.wait_for_sync(Device, "hz-t-device").await;
        assert_eq!(fixture.get(Device, "t-foreign").await, foreign);
    });
}

#[test]
fn a_restart_writes_nothing() {
    with_any_edgex(async |fixture| {
        let dock = fixture.start_dock();
        fixture
            .create(Profile, "T-Profile", profile_spec(), json!({"managed": true}))
            .await;
        fixture
            .create(
                Device,
                "T-Device",
                device_spec(),
                desired_value_patch("Float32", "66.66"),
            )
            .await;
        fixture
            .wait_for_reason(Device, "t-device", "PropertiesSynced", "Synced")
            .await;
        fixture.wait_for_import().await;
        drop(dock);
        let dock = fixture.start_dock();
        fixture.assert_idle().await;
        assert!(dock.is_ready());
    });
}

#[test]
fn every_field_is_synced_from_the_authoritative_side() {
    with_any_edgex(async |fixture| {
        fixture.site.add_device("T-Device").await;
        let service =
            json!({"name": "T-Rest", "baseAddress": "http://127.0.0.1:1", "adminState": "UNLOCKED"});
        fixture.site.edgex.create(Service, &service).await.unwrap();
        let _dock = fixture.start_dock();
        fixture.wait_for_import().await;
        let mut resources = profile_spec()["deviceResources"].as_array().unwrap().clone();
        resources.push(resource("Level", "Uint8", "R"));
        resources[0]["properties"]["maximum"] = json!("99.5");
        resources[0]["attributes"] = json!({"register": "4"});
        let device = json!({
            "description": "d", "labels": ["a"], "location": "roof", "protocols": {"other": {"Address": "new"}},
            "autoEvents": [{"sourceName": "Int16", "interval": "1h", "onChange": true}],
        });
        for (kind, name, edit) in [
            (Device, "T-Device", device),
            (
                Service,
                "T-Rest",
                json!({"description": "d", "baseAddress": "http://127.0.0.1:2", "adminState": "LOCKED"}),
            ),
            (
                Profile,
                "T-Profile",
                json!({"description": "d", "model": "m", "deviceResources": resources}),
            ),
        ] {
            let object = format!("hz-{}", name.to_lowercase());
            let original = fixture.get(kind, &object).await["spec"].clone();
            fixture.patch_spec(kind, &object, edit.clone()).await;
            assert_eq!(
                fixture.wait_for_sync(kind, &object).await["spec"],
                original,
                "EdgeX wins"
            );

            fixture.patch_spec(kind, &object, json!({"managed": true})).await;
            fixture.patch_spec(kind, &object, edit.clone()).await;
            fixture.wait_for_sync(kind, &object).await;
            let mut edgex_object = fixture.site.get(kind, name).await;
            for (field, value) in edit.as_object().unwrap() {
                assert_eq!(
                    iot_plan::convert::to_spec(kind, &edgex_object)[field],
                    *value,
                    "{field}"
                );
            }
            assert_eq!(fixture.site.take_writes().len(), 1);

            edgex_object["description"] = json!("from EdgeX");
            fixture.site.edgex.update(kind, &edgex_object).await.unwrap();
            fixture
                .wait_until(
                    async || fixture.site.get(kind, name).await,
                    |it| it["description"] == "d",
                )
                .await;
            fixture.patch_spec(kind, &object, json!({"managed": false})).await;
            fixture.wait_for_sync(kind, &object).await;
            fixture.site.edgex.update(kind, &edgex_object).await.unwrap();
            fixture
                .wait_for_object(kind, &object, |it| it["spec"]["description"] == "from EdgeX")
                .await;
            fixture.site.take_requests();
        }
        let events = fixture.control_plane.events().await;
        assert_eq!(
            events.iter().filter(|it| it.contains("SpecOverwritten")).count(),
            3,
            "{events:#?}"
        );
    });
}

#[test]
fn any_name_round_trips_without_collisions() {
    with_any_edgex(async |fixture| {
        let long = format!("T-{}", "x".repeat(300));
        let names = [
            "T-a b/c", "T-a b c", "T-A_b", "T-a-b", "T-a_B", "T-温度", "T-湿度", "T-100%?x", &long,
        ];
        for name in names {
            fixture.site.add_device(name).await;
        }
        let _dock = fixture.start_dock();
        fixture.wait_for_import().await;
        for name in names {
            let all = fixture.list(Device).await;
            let object = meta::name(
                all.iter()
                    .find(|it| iot_plan::names::edgex_name(it) == name)
                    .unwrap(),
            );
            fixture
                .patch_spec(Device, object, desired_value_patch("Int16", "5"))
                .await;
            fixture
                .wait_for_reason(Device, object, "PropertiesSynced", "Synced")
                .await;
            fixture.delete(Device, object).await;
            fixture.wait_for_object(Device, object, Value::is_null).await;
            assert!(fixture.site.get(Device, name).await.is_null(), "{name}");
            assert_eq!(fixture.site.list(Device).await.len(), all.len() - 1);
        }
    });
}
