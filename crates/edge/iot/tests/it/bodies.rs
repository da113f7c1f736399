//! The bodies that the dock sends, decoded and validated by EdgeX's own Go types (`tests/validator`).

use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::process::Command;

use iot_plan::Kind::{self, Device, Profile, Service};
use serde_json::{Value, json};

use crate::fixture::{Fixture, Site, device_spec, profile_spec};

/// Validates each request against EdgeX 3.1 and 4.0. Returns `None` if Go is not installed.
fn validate(requests: &[Value]) -> Option<Vec<Value>> {
    let mut input = tempfile::tempfile().unwrap();
    requests
        .iter()
        .for_each(|request| writeln!(input, "{request}").unwrap());
    input.rewind().unwrap();
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/validator");
    let output = Command::new("go")
        .args(["run", "."])
        .current_dir(folder)
        .stdin(input)
        .output()
        .ok()?;
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Some(
        serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter()
            .map(Result::unwrap)
            .collect(),
    )
}

#[tokio::test(start_paused = true)]
async fn edgex_accepts_every_body_and_loses_no_field() {
    let fixture = Fixture::start(Site::simulated(0)).await;
    let _dock = fixture.start_dock();
    let mut profile = profile_spec();
    profile["deviceResources"][0] = json!({
        "name": "Float32", "description": "d", "isHidden": true, "tag": "t", "attributes": {"register": "4"},
        "properties": {
            "valueType": "float32", "readWrite": "RW", "units": "C", "minimum": "-1.50", "maximum": "1e30", "defaultValue": "1",
            "mask": "18446744073709551615", "shift": "-2", "scale": "0.1", "offset": "3", "base": "0", "assertion": "a", "mediaType": "m",
        },
    });
    profile["deviceCommands"][0]["resourceOperations"][0]["mappings"] = json!({"1": "on"});
    let events = json!([{"sourceName": "Int16", "interval": "30s"}]);
    for (kind, name, spec, edit) in [
        (
            Profile,
            "T-Profile",
            profile,
            json!({"manufacturer": "m", "model": "m"}),
        ),
        (
            Service,
            "T-Rest",
            json!({"baseAddress": "http://a:1"}),
            json!({"baseAddress": "http://b:1", "adminState": "LOCKED"}),
        ),
        (
            Device,
            "T-Device",
            device_spec(),
            json!({"location": "roof", "autoEvents": events, "operatingState": "DOWN", "serviceName": "T-Rest", "protocols": {"b": {"c": "d"}}}),
        ),
    ] {
        fixture.create(kind, name, spec, json!({"managed": true})).await;
        for edit in [
            json!({}),
            edit,
            json!({"description": "d", "labels": ["a"]}),
            json!({"description": null, "labels": null, "location": null}),
        ] {
            fixture.patch_spec(kind, &name.to_lowercase(), edit).await;
            fixture.wait_for_sync(kind, &name.to_lowercase()).await;
        }
    }
    let writes = fixture
        .site
        .take_requests()
        .into_iter()
        .filter(|it| !it.body.is_null());
    let mut requests =
        Vec::from_iter(writes.map(|it| json!({"route": it.line.replace("metadata ", ""), "body": it.body})));
    assert_eq!(
        BTreeSet::from_iter(requests.iter().map(|it| it["route"].as_str())).len(),
        6
    );
    requests.push(json!({"route": "PATCH device", "body": [{"apiVersion": "v3", "device": {"name": "a", "adminState": ""}}]}));
    let Some(mut results) = validate(&requests) else {
        return testkit::skip("needs Go");
    };
    assert_eq!(results.len(), requests.len());
    assert!(
        results
            .pop()
            .unwrap()
            .as_array()
            .unwrap()
            .iter()
            .all(|it| it["error"].is_string()),
        "the validator rejects invalid bodies"
    );
    for (request, results) in requests.iter().zip(&results) {
        let kind =
            Kind::from_path_segment(request["route"].as_str().unwrap().split_once(' ').unwrap().1).unwrap();
        for result in results.as_array().unwrap() {
            assert!(result["error"].is_null(), "{request}: {result}");
            let (sent, decoded) = (
                &request["body"][0][kind.json_field()],
                &result["decoded"][0][kind.json_field()],
            );
            assert_eq!(
                iot_plan::convert::to_spec(kind, decoded),
                iot_plan::convert::to_spec(kind, sent)
            );
        }
    }
}
