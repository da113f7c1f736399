use base64::Engine as _;
use serde_json::json;

use super::table::MessageTable;
use super::*;

/// Objects filled at random: their protobuf form and the JSON that Go prints for it (client-go v0.34.0).
const CASES: &str = include_str!("../../tests/data/protobuf-cases.jsonl");

fn cases() -> impl Iterator<Item = (String, Vec<u8>, Value)> {
    CASES.lines().map(|line| {
        let case: Value = serde_json::from_str(line).unwrap();
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(case["proto"].as_str().unwrap())
            .unwrap();
        (
            case["kind"].as_str().unwrap().to_owned(),
            bytes,
            case["json"].clone(),
        )
    })
}

/// Removes empty values before a comparison. Go prints `null` for an empty required list, but the protobuf form has no
/// trace of that list.
fn without_empty_values(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let normalized = fields
                .iter()
                .map(|(name, value)| (name.clone(), without_empty_values(value)));
            let is_present =
                |value: &Value| !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty());
            Value::Object(normalized.filter(|(_, value)| is_present(value)).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_empty_values).collect()),
        // Parsing the fixture's JSON may change a float's last digit.
        Value::Number(number) if number.is_f64() => json!(format!("{:.12}", number.as_f64().unwrap())),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

#[test]
fn every_kind_has_a_message() {
    let kinds: Vec<_> = MessageTable::get().all_kinds().collect();
    assert!(kinds.len() > 300, "{}", kinds.len());
    for (version, kind) in [
        ("v1", "Pod"),
        ("apps/v1", "Deployment"),
        ("v1", "Status"),
        ("policy/v1", "DeleteOptions"),
    ] {
        assert!(supports(version, kind), "{version} {kind}");
    }
    assert!(!supports("apps.clusternet.io/v1alpha1", "Subscription"));
    assert!(!supports("meta.k8s.io/v1", "Table"));
}

#[test]
fn decodes_to_the_same_json_as_go() {
    let mut count = 0;
    for (kind, bytes, want) in cases() {
        let object = decode(&bytes).unwrap_or_else(|error| panic!("{kind}: {error}"));
        assert_eq!(
            without_empty_values(&object),
            without_empty_values(&want),
            "{kind}"
        );
        count += 1;
    }
    assert!(count > 50, "{count}");
}

#[test]
fn round_trips() {
    for (kind, bytes, want) in cases() {
        let object = decode(&bytes).unwrap();
        let encoded = encode(&object).unwrap_or_else(|error| panic!("{kind}: {error}"));
        assert_eq!(decode(&encoded).unwrap(), object, "{kind}");
        // Also encode Go's own JSON, which includes nulls.
        let encoded = encode(&want).unwrap_or_else(|error| panic!("{kind}: {error}"));
        assert_eq!(
            without_empty_values(&decode(&encoded).unwrap()),
            without_empty_values(&want),
            "{kind}"
        );
    }
}

#[test]
fn keeps_explicit_zeros() {
    let object = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "namespace": ""},
        "spec": {
            "replicas": 0, "paused": false, "unknown": 1, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 0}},
            "template": {"spec": {"containers": [{"name": "", "image": "", "env": [{"name": "A", "value": ""}],
                "resources": {"limits": {"cpu": 1, "memory": "1Gi"}},
                "securityContext": {"privileged": false}, "livenessProbe": {"httpGet": {"port": "http"}}}],
                "volumes": [{"name": "v", "emptyDir": {}}]}},
        },
    });
    let want = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"},
        "spec": {
            "replicas": 0, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 0}},
            "template": {"spec": {"containers": [{"name": "", "env": [{"name": "A"}],
                "resources": {"limits": {"cpu": "1", "memory": "1Gi"}},
                "securityContext": {"privileged": false}, "livenessProbe": {"httpGet": {"port": "http"}}}],
                "volumes": [{"name": "v", "emptyDir": {}}]}},
        },
    });
    assert_eq!(decode(&encode(&object).unwrap()).unwrap(), want);
}

#[test]
fn omits_the_same_fields_as_go() {
    let quantity_formatters = QuantityFormatters {
        single: |value| value.as_str().map(|text| format!("one {text}")),
        in_resource_list: |value| (!value.is_null()).then(|| format!("res {value}")),
    };
    let object = |kind: &str, mut fields: Value| {
        (fields["apiVersion"], fields["kind"]) = kind
            .rsplit_once('/')
            .map(|(version, kind)| (version.into(), kind.into()))
            .unwrap();
        fields
    };
    let crd = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema":
        {"title": "", "items": {"format": ""}, "default": {"a": ""}, "properties": {"p": {"nullable": false}}}}}]}});
    #[rustfmt::skip]
    let table = [
        // Zero values are removed, except in pointers and list items.
        ("v1/Pod", json!({"spec": {"nodeName": "", "hostNetwork": false, "nodeSelector": {}, "priority": 0, "os": null}}),
            "/spec", json!({"containers": null, "priority": 0})),
        ("v1/ConfigMap", json!({"data": {"a": "", "b": null}}), "/data", json!({"a": "", "b": ""})),
        // Fields that Go always writes are added.
        ("v1/Pod", json!({"spec": {"containers": [null]}}), "/spec/containers/0", json!({"name": "", "resources": {}})),
        ("apps/v1/ReplicaSet", json!({}), "/spec/selector", json!(null)),
        ("v1/Service", json!({"spec": {"ports": [{}]}}), "/spec/ports/0", json!({"port": 0, "targetPort": 0})),
        // Values become canonical.
        ("v1/Pod", json!({"spec": {"overhead": {"cpu": 1}}}), "/spec/overhead/cpu", json!("res 1")),
        ("v1/Pod", json!({"spec": {"volumes": [{"emptyDir": {"sizeLimit": "1"}}]}}), "/spec/volumes/0/emptyDir/sizeLimit", json!("one 1")),
        ("v1/Event", json!({"lastTimestamp": "2021-01-01T01:00:00.5+01:00"}), "/lastTimestamp", json!("2021-01-01T00:00:00Z")),
        ("v1/Secret", json!({"data": {"a": "eB\n=="}}), "/data/a", json!("eA==")),
        ("apiextensions.k8s.io/v1/CustomResourceDefinition", crd, "/spec/versions/0/schema/openAPIV3Schema",
            json!({"items": {}, "default": {"a": ""}, "properties": {"p": {}}})),
        // Custom resources, even if they share a built-in kind's name.
        ("a/v1/Status", json!({"metadata": {"generateName": ""}, "code": ""}), "",
            object("a/v1/Status", json!({"metadata": {}, "code": ""}))),
    ];
    for (kind, fields, pointer, want) in table {
        let mut normalized = object(kind, fields);
        normalize(&mut normalized, quantity_formatters, Stage::Stored).unwrap();
        assert_eq!(normalized.pointer(pointer), Some(&want), "{normalized}");
    }
    let pod = |spec: Value| object("v1/Pod", json!({"spec": spec}));
    for (spec, suffix) in [
        (json!({"nodeName": 0}), "spec.nodeName: must be a string"),
        (json!({"tolerations": {}}), "spec.tolerations: must be a list"),
        (json!({"priority": 1_i64 << 31}), "must be an integer of 32 bits"),
        (
            json!({"containers": vec![json!({}); 1_001]}),
            "spec.containers[1000]: exceeds the limit on empty items",
        ),
        (
            json!({"tolerations": vec![json!({"key": ""}); 1_001]}),
            "spec.tolerations[1000]: exceeds the limit on empty items",
        ),
        (
            json!({"containers": vec![json!({"tty": true}); 60_000]}),
            "exceeds the limit on empty items",
        ),
    ] {
        let error = normalize(&mut pod(spec), quantity_formatters, Stage::Stored)
            .unwrap_err()
            .to_string();
        assert!(error.ends_with(suffix), "{error}");
    }
    let mut bad = pod(json!({"containers": [{"resources": {"limits": {"cpu": null}}}]}));
    let error = normalize(&mut bad, quantity_formatters, Stage::Stored)
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("spec.containers[0].resources.limits.cpu: quantities must"),
        "{error}"
    );
}

#[test]
fn truncates_times_to_their_precision() {
    let lease = |at: &str| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {"renewTime": at}});
    for (input, decoded) in [
        ("2026-01-02T03:04:05.123456789Z", "2026-01-02T03:04:05.123456Z"),
        ("2026-01-02T03:04:05+01:00", "2026-01-02T02:04:05.000000Z"),
        ("1969-12-31T23:59:59.25Z", "1969-12-31T23:59:59.250000Z"),
    ] {
        assert_eq!(
            decode(&encode(&lease(input)).unwrap()).unwrap(),
            lease(decoded),
            "{input}"
        );
    }
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "status": {"startTime": "2026-01-02T03:04:05.9Z"},
        "metadata": {"creationTimestamp": null}});
    let decoded = decode(&encode(&pod).unwrap()).unwrap();
    assert_eq!(decoded["status"]["startTime"], "2026-01-02T03:04:05Z");
    assert_eq!(decoded["metadata"], json!({}));
}

#[test]
fn an_empty_list_keeps_its_items_field() {
    let list =
        json!({"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "7"}, "items": []});
    assert_eq!(decode(&encode(&list).unwrap()).unwrap(), list);
}

#[test]
fn a_streamed_list_has_the_same_bytes() {
    let items =
        ["a", "b"].map(|name| json!({"metadata": {"name": name}, "spec": {"nodeName": name.repeat(200)}}));
    let mut list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {"continue": "c"}, "items": []});
    let streamed = encode_list(&list, items.clone()).unwrap();
    list["items"] = json!(items);
    assert_eq!(streamed, encode(&list).unwrap());
}

#[test]
fn errors_name_the_field() {
    let pod = |spec: Value| json!({"apiVersion": "v1", "kind": "Pod", "spec": spec});
    for (spec, want) in [
        (
            json!({"containers": [{"name": 1}]}),
            "spec.containers[0].name: must be a string",
        ),
        (
            json!({"containers": [{"env": {}}]}),
            "spec.containers[0].env: must be a list",
        ),
        (
            json!({"nodeSelector": {"a": 1}}),
            "spec.nodeSelector.a: must be a string",
        ),
        (
            json!({"priority": 1_i64 << 40}),
            "spec.priority: must be an integer of 32 bits",
        ),
        (
            json!({"activeDeadlineSeconds": 1.5}),
            "spec.activeDeadlineSeconds: must be an integer of 64 bits",
        ),
        (json!([]), "spec: must be an object"),
    ] {
        assert_eq!(encode(&pod(spec)).unwrap_err().to_string(), want);
    }
    let error = encode(&json!({"apiVersion": "a/v1", "kind": "B"})).unwrap_err();
    assert_eq!(error.to_string(), "no kind \"B\" of \"a/v1\" has a protobuf form");
}

fn in_envelope(raw: &[u8]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    wire::put_message(&mut out, 1, |out| {
        wire::put_bytes(out, 1, b"v1");
        wire::put_bytes(out, 2, b"Pod");
    });
    wire::put_bytes(&mut out, 2, raw);
    out
}

#[test]
fn rejects_malformed_input() {
    assert_eq!(decode(b"{}"), Err(Error::NoMagic));
    // A length of 2^31 - 1 for ten bytes.
    let overlong = [&[0x0a, 0xff, 0xff, 0xff, 0xff, 0x07], &b"0123456789"[..]].concat();
    assert_eq!(decode(&in_envelope(&overlong)), Err(Error::Malformed));
    assert_eq!(decode(&in_envelope(&[0x80; 12])), Err(Error::Malformed));
    let mut name = vec![0x0a, 0x04, 0x0a, 0x02];
    name.extend_from_slice(b"\xff\xfe");
    let error = decode(&in_envelope(&name)).unwrap_err();
    assert_eq!(error.to_string(), "metadata.name: must be valid UTF-8");
    // Unknown fields of every wire type.
    let unknown = [
        0xc0, 0x3e, 0x01, 0xc1, 0x3e, 0, 0, 0, 0, 0, 0, 0, 0, 0xc2, 0x3e, 0x01, 0x00, 0xc5, 0x3e, 0, 0, 0, 0,
    ];
    assert_eq!(
        decode(&in_envelope(&unknown)).unwrap(),
        json!({"apiVersion": "v1", "kind": "Pod"})
    );
    let groups = [0xc3, 0x3e].repeat(100_000);
    assert_eq!(decode(&in_envelope(&groups)), Err(Error::TooDeep));
}

#[test]
fn rejects_too_deep_schemas() {
    let mut schema = json!({"type": "object"});
    for _ in 0..50 {
        schema =
            json!({"properties": {"a": schema}, "items": {"type": "string"}, "additionalProperties": true});
    }
    let crd = |schema: Value| {
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "spec": {"group": "a", "names": {"plural": "as", "kind": "A"}, "scope": "Namespaced", "versions": [
            {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
    };
    let object = crd(schema.clone());
    assert_eq!(decode(&encode(&object).unwrap()).unwrap(), object);
    for _ in 0..300 {
        schema = json!({"not": schema});
    }
    assert_eq!(encode(&crd(schema)), Err(Error::TooDeep));
}

#[test]
fn watch_events_are_framed() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
    let mut stream = encode_watch_event("ADDED", &pod).unwrap().to_vec();
    let second = encode_watch_event("DELETED", &pod).unwrap();
    stream.extend_from_slice(&second[..second.len() - 1]);
    let first = next_watch_frame(&stream).unwrap().unwrap();
    assert_eq!((first.event, decode(first.object).unwrap()), ("ADDED", pod));
    assert_eq!(next_watch_frame(&stream[first.consumed..]), Ok(None));
    assert_eq!(
        next_watch_frame(&[0xff, 0xff, 0xff, 0xff]),
        Err(Error::FrameTooLarge(0xffff_ffff))
    );
    // The type and object have the field numbers of `metav1.WatchEvent`.
    assert_eq!(stream[4..11], *b"\x0a\x05ADDED");
}

#[test]
fn embedded_json_stays_json() {
    let revision = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {
        "managedFields": [{"manager": "m", "fieldsV1": {"f:data": {".": {}}}}]},
        "data": {"spec": {"template": [1, "a", null]}}, "revision": 3});
    assert_eq!(decode(&encode(&revision).unwrap()).unwrap(), revision);
}

#[test]
fn small_values_take_bounded_memory() {
    let fits_budget = |object: Value| {
        let pod_index = MessageTable::get().message_index_for_kind("v1", "Pod").unwrap();
        let mut raw = Vec::new();
        encode::encode_message(
            MessageTable::get(),
            pod_index,
            object.as_object().unwrap(),
            &mut raw,
            MAX_DEPTH,
        )
        .unwrap();
        let result = decode::decode_message(
            &MemoryBudget::new(50_000),
            pod_index,
            &raw,
            &mut Map::new(),
            MAX_DEPTH,
        );
        result != Err(Error::TooLarge(TooLarge))
    };
    let with_managed_fields = |fields: Value| json!({"metadata": {"managedFields": [{"fieldsV1": fields}]}});
    let large_spec = json!({"containers": vec![json!({"name": "a"}); 100]});
    assert!(!fits_budget(json!({"spec": large_spec})));
    assert!(fits_budget(with_managed_fields(
        json!({"quoted": large_spec.to_string()})
    )));
    assert!(!fits_budget(with_managed_fields(large_spec)));
}
