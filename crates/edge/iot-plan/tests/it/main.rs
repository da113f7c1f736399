//! Tests name mapping, value comparison, event parsing and planning.

use iot_plan::plan::{self, EdgeXLookup, Snapshot, Step};
use iot_plan::{Kind, event, extras, value};
use machinery::patch::merge_patch;
use machinery::{meta, names};
use proptest::prelude::*;
use serde_json::{Value, json};

fn plan_step(kind: Kind, object: &Value, remote: &Value) -> Step {
    plan::plan(&Snapshot {
        kind,
        object,
        owner: None,
        remote: &EdgeXLookup::Found(remote.clone()),
        is_referenced: false,
    })
}

/// Returns the body that recreates an object that EdgeX has lost.
fn recreate_body(kind: Kind, mut object: Value) -> Value {
    object["spec"]["managed"] = json!(true);
    let step = plan::plan(&Snapshot {
        kind,
        object: &object,
        owner: None,
        remote: &EdgeXLookup::Absent,
        is_referenced: false,
    });
    let Step::CreateInEdgeX(sent) = step else {
        return json!(format!("{step:?}"));
    };
    sent
}

fn camera() -> Value {
    json!({
        "id": "1", "name": "My-Camera-Device", "serviceName": "device-onvif-camera", "profileName": "onvif-camera",
        "adminState": "UNLOCKED", "operatingState": "UP", "location": {"floor": 2}, "tags": {"a": "b"},
        "protocols": {"Onvif": {"Address": "192.168.12.123", "Port": 80, "Secure": true}},
        "autoEvents": [{"sourceName": "Snapshot", "interval": "1h", "onChange": false, "onChangeThreshold": 2}],
    })
}

#[test]
fn an_import_uses_the_yurt_iot_dock_name_if_valid() {
    assert_eq!(
        iot_plan::names::object_name("hz", "Random-Float_Device", |_| false),
        "hz-random-float-device"
    );
    let object = plan::import(Kind::Device, "hz", &camera(), |_| false);
    assert_eq!(meta::name(&object), "hz-my-camera-device");
    assert_eq!(object["spec"]["serviceName"], "device-onvif-camera");
    assert_eq!(
        object["spec"]["protocols"],
        json!({"Onvif": {"Address": "192.168.12.123", "Port": "80", "Secure": "true"}})
    );
    assert_eq!(iot_plan::names::edgex_name(&object), "My-Camera-Device");
    assert_eq!(
        iot_plan::names::edgex_name(&json!({"metadata": {"name": "plain"}})),
        "plain"
    );
}

#[test]
fn a_managed_edit_sends_only_its_fields_in_edgexs_types() {
    let protocols = |port: Value| json!({"protocols": {"Onvif": {"Address": "192.168.12.123", "Port": port, "Secure": true}}});
    for (edit, sent) in [
        (json!({}), Value::Null),
        (
            json!({"adminState": null, "operatingState": "", "protocols": null, "autoEvents": null}),
            Value::Null,
        ),
        // The spec as YurtIoTDock imports it.
        (
            json!({"protocols": {"Onvif": {"Port": "80.000000", "Secure": null}}}),
            Value::Null,
        ),
        (
            json!({"protocols": {"Onvif": {"Port": "81"}}}),
            protocols(json!(81)),
        ),
        (
            json!({"protocols": {"Onvif": {"Port": "81.0"}}}),
            protocols(json!(81)),
        ),
        (
            json!({"protocols": {"Onvif": {"Port": "http"}}}),
            protocols(json!("http")),
        ),
        (
            json!({"location": r#"{"floor": 3}"#}),
            json!({"location": {"floor": 3}}),
        ),
        (json!({"location": null}), json!({"location": ""})),
        (json!({"autoEvents": []}), json!({"autoEvents": []})),
        (
            json!({"autoEvents": [{"sourceName": "Snapshot", "interval": "2h"}]}),
            json!({"autoEvents": [{"sourceName": "Snapshot", "interval": "2h", "onChange": false, "onChangeThreshold": 2}]}),
        ),
    ] {
        let mut object = plan::import(Kind::Device, "hz", &camera(), |_| false);
        object["spec"]["managed"] = json!(true);
        merge_patch(&mut object["spec"], &edit);
        let mut expected = sent.clone();
        expected["name"] = json!("My-Camera-Device");
        let expected = if sent.is_null() {
            Step::WriteStatus(None)
        } else {
            Step::UpdateInEdgeX(expected)
        };
        assert_eq!(plan_step(Kind::Device, &object, &camera()), expected, "{edit}");
    }
}

#[test]
fn profile_sync_preserves_fields_that_only_one_side_supports() {
    let properties = json!({"valueType": "Int16", "readWrite": "R", "maximum": 100, "optional": {"a": 1}});
    let mut remote = json!({"id": "1", "name": "p", "deviceResources": [{"name": "r", "tags": {"b": 2}, "properties": properties}]});
    let mut object = plan::import(Kind::Profile, "hz", &remote, |_| false);
    let resource = &mut object["spec"]["deviceResources"][0];
    assert_eq!(resource["properties"]["maximum"], "100");
    merge_patch(
        resource,
        &json!({"tag": "from-spec", "properties": {"maximum": "1e2", "valueType": "int16"}}),
    );
    assert_eq!(
        plan_step(Kind::Profile, &object, &remote),
        Step::WriteStatus(None)
    );

    remote["deviceResources"][0]["description"] = json!("new");
    let Step::PatchSpec(patch) = plan_step(Kind::Profile, &object, &remote) else {
        panic!()
    };
    assert_eq!(patch["deviceResources"][0]["tag"], "from-spec");
    object["spec"]["managed"] = json!(true);
    let Step::UpdateInEdgeX(sent) = plan_step(Kind::Profile, &object, &remote) else {
        panic!()
    };
    let resource = &sent["deviceResources"][0];
    assert_eq!(
        (&resource["tags"]["b"], &resource["properties"]["optional"]["a"]),
        (&json!(2), &json!(1))
    );

    object["spec"]["deviceResources"][0]["properties"]["scale"] = json!("NaN");
    let Step::WriteStatus(Some(problem)) = plan_step(Kind::Profile, &object, &remote) else {
        panic!()
    };
    assert_eq!(
        problem.message,
        r#"spec.deviceResources[0].properties.scale: "NaN" is not a number"#
    );
}

#[test]
fn a_recreated_object_merges_the_spec_over_the_annotation() {
    let mut object = plan::import(Kind::Device, "hz", &camera(), |_| false);
    let sent = recreate_body(Kind::Device, object.clone());
    for field in ["tags", "location", "protocols", "autoEvents"] {
        assert_eq!(sent[field], camera()[field]);
    }
    assert_eq!(sent["id"], Value::Null);

    object["spec"]["protocols"]["Onvif"]["Port"] = json!("81");
    for (stored, port, tag) in [
        (
            r#"{"version":1,"fields":{"protocols":{"Onvif":{"Port":80}},"tags":{"a":"b"}}}"#,
            json!(81),
            json!("b"),
        ),
        (
            r#"{"version":1,"fields":{"protocols":7,"autoEvents":[7]}}"#,
            json!("81"),
            Value::Null,
        ),
        (
            r#"{"version":2,"fields":{"tags":{"a":"b"}}}"#,
            json!("81"),
            Value::Null,
        ),
        (extras::TOO_LARGE, json!("81"), Value::Null),
        ("[", json!("81"), Value::Null),
    ] {
        meta::set_annotation(&mut object, extras::ANNOTATION, stored);
        let sent = recreate_body(Kind::Device, object.clone());
        assert_eq!(
            (&sent["protocols"]["Onvif"]["Port"], &sent["tags"]["a"]),
            (&port, &tag),
            "{stored}"
        );
    }
}

#[test]
fn the_import_annotation_is_minimal_and_size_limited() {
    for (tags, expected) in [
        (json!({}), None),
        (
            json!({"a": "x".repeat(extras::MAX_ANNOTATION_BYTES)}),
            Some(extras::TOO_LARGE),
        ),
    ] {
        let remote =
            json!({"id": "1", "name": "s", "baseAddress": "http://s", "adminState": "LOCKED", "tags": tags});
        let object = plan::import(Kind::Service, "hz", &remote, |_| false);
        assert_eq!(meta::annotation(&object, extras::ANNOTATION), expected);
    }
}

#[test]
fn values_are_compared_by_type() {
    for (value_type, desired, actual, is_same) in [
        ("Float32", "1", "1.000000e+00", true),
        ("Float32", "66.66", "6.666e+01", true),
        ("Float32", "16777217", "1.677722e+07", true),
        ("Float32", "66.67", "6.666000e+01", false),
        ("Float64", "1.23456789012", "1.234568e+00", true),
        ("Float64", "1.23456789013", "1.23456789012e+00", false),
        ("Float64", "1.4", "1e+00", false),
        ("Float64", "1.44", "1.4e+00", false),
        ("Int16", " +042", "42", true),
        ("Uint64", "18446744073709551615", "18446744073709551614", false),
        ("Bool", "1", "true", true),
        ("Bool", "yes", "true", false),
        ("String", "1.0", "1", false),
        ("String", "a ", "a", false),
        ("Float32Array", "[1,2.5]", "[1.000000e+00, 2.500000e+00]", true),
        ("Float64Array", "[1.23456789]", "[1.234568e+00]", true),
        ("Int8Array", "[1]", "[1, 2]", false),
        ("StringArray", r#"["a","b"]"#, "[a, b]", true),
        ("Object", r#"{"b": 1, "a": 2}"#, r#"{"a":2,"b":1}"#, true),
    ] {
        assert_eq!(
            value::matches_desired_value(value_type, desired, actual),
            is_same,
            "{value_type} {desired} {actual}"
        );
    }
}

#[test]
fn parses_only_events_of_synchronized_kinds() {
    let parse = |payload: Value| event::parse(json!({"payload": payload}).to_string().as_bytes());
    let parsed = parse(json!({"type": "device", "action": "delete", "details": camera()})).unwrap();
    assert_eq!(
        (parsed.kind, &*parsed.name, parsed.is_deletion),
        (Kind::Device, "My-Camera-Device", true)
    );
    for payload in [
        json!({"type": "provisionwatcher", "details": {"name": "a"}}),
        json!({"type": "device"}),
        json!("%"),
        json!(7),
    ] {
        assert_eq!(parse(payload), None);
    }
    assert_eq!(event::parse(b"[]"), None);
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (-3..3_i64).prop_map(Value::from),
        (-3..3_i32).prop_map(|it| json!(f64::from(it) + 0.5)),
        "(|1|1\\.0|true|null|a|\\{\\})".prop_map(Value::from),
    ];
    leaf.prop_recursive(2, 6, 2, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..2).prop_map(Value::from),
            prop::collection::btree_map("[ab]", inner, 0..2).prop_map(Value::from_iter),
        ]
    })
}

fn any_device() -> impl Strategy<Value = Value> {
    let settings = prop::collection::btree_map("[ab]", any_json(), 0..3).prop_map(Value::from_iter);
    let protocols = prop::collection::btree_map("[pq]", settings, 0..3).prop_map(Value::from_iter);
    (
        protocols,
        any_json(),
        prop::collection::vec("[ab]", 0..2),
        "(LOCKED|UNLOCKED)",
    )
        .prop_map(|(protocols, location, labels, state)| {
            let mut device = camera();
            for (field, value) in [
                ("protocols", protocols),
                ("location", location),
                ("labels", json!(labels)),
                ("adminState", json!(state)),
            ] {
                device[field] = value;
            }
            device
        })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn both_sides_converge_after_one_write(old in any_device(), mut remote in any_device(), is_managed: bool) {
        let mut object = plan::import(Kind::Device, "hz", &old, |_| false);
        object["spec"]["managed"] = json!(is_managed);
        prop_assert_eq!(plan_step(Kind::Device, &object, &old), Step::WriteStatus(None));
        let first = plan_step(Kind::Device, &object, &remote);
        if let (Step::UpdateInEdgeX(sent), true) = (&first, is_managed) {
            remote.as_object_mut().unwrap().extend(sent.as_object().unwrap().clone());
        } else if let (Step::PatchSpec(patch), false) = (&first, is_managed) {
            merge_patch(&mut object["spec"], patch);
        }
        prop_assert_eq!(plan_step(Kind::Device, &object, &remote), Step::WriteStatus(None));
    }

    #[test]
    fn a_recreated_device_preserves_value_types(remote in any_device()) {
        let sent = recreate_body(Kind::Device, plan::import(Kind::Device, "hz", &remote, |_| false));
        let settings = ["/location", "/protocols/p/a", "/protocols/p/b", "/protocols/q/a", "/protocols/q/b"];
        for path in settings.into_iter().filter(|path| remote.pointer(path) != Some(&Value::Null)) {
            prop_assert_eq!(sent.pointer(path), remote.pointer(path));
        }
    }

    #[test]
    fn every_name_maps_to_a_unique_valid_object_name(all in prop::collection::btree_set("[aA_. /é-]{1,3}|[a.]{250,260}", 1..20)) {
        let mut taken = std::collections::BTreeSet::new();
        for name in &all {
            let object = plan::import(Kind::Service, "a.b", &json!({"name": name}), |it| taken.contains(it));
            prop_assert_eq!(names::is_dns1123_subdomain(meta::name(&object)), Ok(()));
            prop_assert_eq!(iot_plan::names::edgex_name(&object), name);
            prop_assert!(taken.insert(meta::name(&object).to_owned()));
        }
    }
}
