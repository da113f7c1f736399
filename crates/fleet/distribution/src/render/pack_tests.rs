//! Tests of packing.

use std::collections::BTreeSet;

use machinery::meta;

use super::*;

fn item(object: &Value) -> Item<'static> {
    Item {
        object: Arc::new(RenderedObject::new(object, crate::overrides::Applied::default())),
        divided: None,
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "the cases build their lists in place"
)]
fn pack(
    items: Vec<Item<'_>>,
    cluster: Option<&Value>,
    current: Option<&Value>,
    packing: &Packing<'_>,
) -> Result<Packed, PackError> {
    super::pack(&items, &Value::Null, cluster, current, packing)
}

fn config_map(name: &str, bytes: usize) -> Item<'static> {
    item(
        &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": name},
            "data": {"x": "y".repeat(bytes)}}),
    )
}

fn supporting_cluster() -> Value {
    json!({"status": {"features": ["demand"]}})
}

/// Returns `O` for each inline object, `R` for each reference and `S` for each sealed object.
fn shape(packed: &Packed) -> String {
    let letter = |raw: &Value| match Entry::read(raw).unwrap() {
        Entry::Object(_) => 'O',
        Entry::Reference(_) => 'R',
        Entry::Sealed(_) => 'S',
    };
    packed.raw.iter().map(letter).collect()
}

fn none(_: &str, _: &Digest) -> bool {
    false
}

fn storing() -> Packing<'static> {
    Packing {
        stored: Some(&none),
        ..Packing::default()
    }
}

/// A fake whose ciphertext is the number of times that it has sealed.
#[derive(Default)]
struct CountingSeal(std::cell::Cell<u8>);

impl Seal for CountingSeal {
    fn hub_key(&self) -> String {
        "parent".to_owned()
    }

    fn seal(&self, key: &str, object: &Feed, json: &[u8]) -> Result<Sealed, String> {
        if key == "bad" {
            return Err("it is no key".to_owned());
        }
        self.0.set(self.0.get() + 1);
        Ok(Sealed {
            object: object.clone(),
            key: key.to_owned(),
            fingerprint: String::from_utf8(json.to_vec()).unwrap(),
            enc: vec![1],
            ciphertext: vec![self.0.get()],
        })
    }

    fn matches(&self, sealed: &Sealed, key: &str, json: &[u8]) -> bool {
        sealed.key == key && sealed.fingerprint.as_bytes() == json
    }
}

fn secret(value: &str) -> Item<'static> {
    item(
        &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "shop", "name": "s"},
            "stringData": {"a": value}}),
    )
}

/// Returns the first entry's recipient and sequence number, or `clear` if it is inline.
fn seal_of(packed: &Packed) -> String {
    match Entry::read(&packed.raw[0]).unwrap() {
        Entry::Sealed(sealed) => format!("{} {}", sealed.key, sealed.ciphertext[0]),
        Entry::Object(_) => "clear".to_owned(),
        Entry::Reference(_) => "reference".to_owned(),
    }
}

#[test]
fn encrypts_secrets_to_the_deployer() {
    let counting = CountingSeal::default();
    let packing = Packing {
        stored: Some(&none),
        seal: Some(&counting),
        ..Packing::default()
    };
    let cluster = |key: &str, mode: &str| {
        json!({"spec": {"syncMode": mode}, "status": {"encryptionKey": key, "appPusher": true,
            "features": ["demand"], "lastObservedTime": "2026-01-01T00:00:00Z"}})
    };
    let large = || secret(&"x".repeat(100_000));
    for (case, item, cluster, expected) in [
        ("pull mode", secret("1"), cluster("agent", "Pull"), "agent 1"),
        ("push mode", secret("1"), cluster("agent", "Push"), "parent 2"),
        ("large Secret", large(), cluster("agent", "Pull"), "agent 3"),
        (
            "an agent without a key",
            secret("1"),
            cluster("", "Push"),
            "clear",
        ),
        ("large, no key", large(), cluster("", "Pull"), "clear"),
        (
            "a third-party agent",
            secret("1"),
            json!({"status": {"lastObservedTime": "2026-01-01T00:00:00Z"}}),
            "clear",
        ),
        (
            "not a Secret",
            config_map("a", 10),
            cluster("agent", "Pull"),
            "clear",
        ),
    ] {
        let packed = pack(vec![item], Some(&cluster), None, &packing).unwrap();
        assert_eq!(seal_of(&packed), expected, "{case}");
    }
    for (cluster, expected) in [
        (Some(cluster("bad", "Pull")), "it is no key"),
        (
            Some(json!({"status": {}})),
            "the cluster's agent has not reported yet",
        ),
        (None, "the cluster is not known yet"),
    ] {
        let error = pack(vec![secret("1")], cluster.as_ref(), None, &packing).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("Secret shop/s cannot be encrypted for its cluster: {expected}")
        );
        let packed = pack(vec![config_map("a", 10)], cluster.as_ref(), None, &packing).unwrap();
        assert_eq!(seal_of(&packed), "clear", "other kinds need no key");
    }
}

#[test]
fn reseals_only_when_content_or_recipient_changes() {
    let counting = CountingSeal::default();
    let packing = Packing {
        stored: None,
        seal: Some(&counting),
        ..Packing::default()
    };
    let mut current = json!({"spec": {"raw": []}});
    for (value, key, expected) in [
        ("1", "a", "a 1"),
        ("1", "a", "a 1"),
        ("2", "a", "a 2"),
        ("2", "b", "b 3"),
        ("2", "b", "b 3"),
    ] {
        let cluster = json!({"status": {"encryptionKey": key}});
        let packed = pack(vec![secret(value)], Some(&cluster), Some(&current), &packing).unwrap();
        assert_eq!(seal_of(&packed), expected);
        current["spec"]["raw"] = json!(packed.raw);
    }
}

/// Descriptions can overflow because encrypted objects are never payloads and some agents get every object inline.
#[test]
fn an_oversized_object_does_not_block_the_others() {
    let config_maps = |sizes: &[(&str, usize)]| -> Vec<Item<'_>> {
        sizes
            .iter()
            .map(|(name, bytes)| config_map(name, *bytes))
            .collect()
    };
    let packing = |rejected_size| Packing {
        rejected_size,
        ..Packing::default()
    };
    let names = |packed: &Packed| -> String {
        let entries = packed.raw.iter().map(|raw| match Entry::read(raw).unwrap() {
            Entry::Object(object) => format!(
                "{}{}",
                meta::name(&object),
                object["data"]["x"].as_str().unwrap().len()
            ),
            Entry::Reference(_) | Entry::Sealed(_) => "?".to_owned(),
        });
        entries.collect::<Vec<_>>().join(" ")
    };
    let before = pack(config_maps(&[("a", 10), ("b", 5)]), None, None, &packing(None)).unwrap();
    let current = json!({"spec": {"raw": before.raw}});
    for (case, current, rejected_size, sizes, expected, too_large) in [
        (
            "no size was rejected",
            None,
            None,
            &[("a", 10), ("b", 9_000)][..],
            "a10 b9000",
            0,
        ),
        (
            "below the rejected size",
            None,
            Some(20_000),
            &[("a", 10), ("b", 9_000)],
            "a10 b9000",
            0,
        ),
        (
            "the largest is left out",
            None,
            Some(9_000),
            &[("b", 9_000), ("a", 10)],
            "a10",
            1,
        ),
        (
            "the previous entry is kept",
            Some(&current),
            Some(9_000),
            &[("a", 11), ("b", 9_000)],
            "a11 b5",
            1,
        ),
        (
            "the two largest are left out",
            None,
            Some(9_000),
            &[("a", 10), ("b", 9_000), ("c", 8_000)],
            "a10",
            2,
        ),
    ] {
        let packed = pack(config_maps(sizes), None, current, &packing(rejected_size)).unwrap();
        assert_eq!(
            (&*names(&packed), packed.too_large.len()),
            (expected, too_large),
            "{case}"
        );
        let again = json!({"spec": {"raw": packed.raw.clone()}});
        let again = pack(config_maps(sizes), None, Some(&again), &packing(rejected_size)).unwrap();
        assert_eq!(again.raw, packed.raw, "{case}: not idempotent");
    }
    let packed = pack(config_maps(&[("b", 9_000)]), None, None, &packing(Some(9_000))).unwrap();
    let reason = packed.too_large[0].to_string();
    assert!(
        reason.starts_with("ConfigMap shop/b is too large") && reason.contains("9000"),
        "{reason}"
    );
}

#[test]
fn references_large_objects_if_the_agent_supports_it() {
    let storing = storing();
    let workload = Item {
        divided: Some("/spec/size"),
        ..config_map("read", 100_000)
    };
    for (case, items, cluster, packing, expected, chunks) in [
        (
            "small",
            vec![config_map("a", 10)],
            Some(supporting_cluster()),
            &storing,
            "O",
            0,
        ),
        (
            "large",
            vec![config_map("a", 10), config_map("b", 40_000)],
            Some(supporting_cluster()),
            &storing,
            "OR",
            1,
        ),
        (
            "two chunks",
            vec![config_map("a", 1_000_000)],
            Some(supporting_cluster()),
            &storing,
            "R",
            2,
        ),
        (
            "a third-party agent",
            vec![config_map("a", 40_000)],
            Some(json!({"status": {}})),
            &storing,
            "O",
            0,
        ),
        (
            "no cluster",
            vec![config_map("a", 40_000)],
            None,
            &storing,
            "O",
            0,
        ),
        (
            "must be inline",
            vec![workload],
            Some(supporting_cluster()),
            &storing,
            "O",
            0,
        ),
        (
            "no payload store",
            vec![config_map("a", 40_000)],
            Some(supporting_cluster()),
            &Packing::default(),
            "O",
            0,
        ),
    ] {
        let packed = pack(items, cluster.as_ref(), None, packing).unwrap();
        assert_eq!(
            (shape(&packed).as_str(), packed.chunks.len()),
            (expected, chunks),
            "{case}"
        );
    }
}

#[test]
fn references_small_objects_in_a_full_description() {
    let items: Vec<Item<'_>> = (0..100)
        .map(|index| config_map(&format!("m-{index}"), 20_000))
        .collect();
    let storing = storing();
    let packed = pack(items, Some(&supporting_cluster()), None, &storing).unwrap();
    let size: usize = packed.raw.iter().map(|raw| raw.as_str().unwrap().len()).sum();
    assert!(size <= MAX_INLINE_BYTES, "{size}");
    let shape = shape(&packed);
    assert!(shape.contains('R') && shape.contains('O'), "{shape}");
}

#[test]
fn stores_only_missing_chunks_and_keeps_references() {
    let objects = || vec![config_map("a", 1_000_000)];
    let storing = storing();
    let first = pack(objects(), Some(&supporting_cluster()), None, &storing).unwrap();
    let names: BTreeSet<&str> = first.chunks.iter().map(machinery::meta::name).collect();
    let some = |name: &str, _: &Digest| names.contains(name) && name.ends_with("-0");
    let again = pack(
        objects(),
        Some(&supporting_cluster()),
        None,
        &Packing {
            stored: Some(&some),
            ..Packing::default()
        },
    )
    .unwrap();
    assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 1));
    let all = |name: &str, _: &Digest| names.contains(name);
    let again = pack(
        objects(),
        Some(&supporting_cluster()),
        None,
        &Packing {
            stored: Some(&all),
            ..Packing::default()
        },
    )
    .unwrap();
    assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 0));
    // While the stored chunks are unknown, an existing reference is kept.
    let current = json!({"spec": {"raw": first.raw}});
    let again = pack(
        objects(),
        Some(&supporting_cluster()),
        Some(&current),
        &Packing::default(),
    )
    .unwrap();
    assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 0));
    let other = pack(
        vec![config_map("a", 999_999)],
        Some(&supporting_cluster()),
        Some(&current),
        &Packing::default(),
    )
    .unwrap();
    assert_eq!(shape(&other), "O");
}

fn sharing() -> Packing<'static> {
    Packing {
        shares_payloads: true,
        ..storing()
    }
}

#[test]
fn shares_each_object_whose_outline_is_all_that_is_read() {
    let object = |api_version: &str, kind: &str, spec: Value| {
        let metadata = json!({"name": "a", "annotations": {"fill": "x".repeat(6_000), fleet_api::annotations::KEEP: "true"}});
        item(&json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}))
    };
    let web = || object("apps/v1", "Deployment", json!({"replicas": 3, "paused": true}));
    let divided = |path| Item {
        divided: Some(path),
        ..web()
    };
    let is_read = |feed: &Feed| feed.kind == "Checked";
    let packing = Packing {
        is_read: Some(&is_read),
        ..sharing()
    };
    for (item, expected) in [
        (web(), "R"),
        (divided("/spec/replicas"), "R"),
        (divided("/spec/other"), "O"),
        (object("v1", "Service", json!({})), "R"),
        (object("x.io/v1", "Custom", json!({})), "R"),
        (object("x.io/v1", "Custom", json!({"replicas": 1})), "O"),
        (object("x.io/v1", "Checked", json!({})), "O"),
        (object("batch/v1", "Job", json!({"completions": 4})), "O"),
        (object("v1", "Namespace", json!({})), "O"),
        (object("v1", "Secret", json!({})), "O"),
        (config_map("saves too little", 1_000), "O"),
    ] {
        let case = item.object.feed.to_string();
        let packed = pack(vec![item], Some(&supporting_cluster()), None, &packing).unwrap();
        assert_eq!(
            (shape(&packed).as_str(), packed.grant.is_some()),
            (expected, expected == "R"),
            "{case}"
        );
    }
    let packed = pack(vec![web()], Some(&supporting_cluster()), None, &packing).unwrap();
    let outline = Entry::read(&packed.raw[0]).unwrap().into_visible().unwrap();
    assert_eq!(outline["spec"], json!({"replicas": 3}));
    assert_eq!(
        outline["metadata"]["annotations"],
        json!({fleet_api::annotations::KEEP: "true"})
    );
}

#[test]
fn converts_when_the_agent_is_replaced() {
    let mut current = None;
    for (case, cluster, edition, expected) in [
        ("Clusternet's agent", json!({}), 0, "OO"),
        ("Tombolo's agent", supporting_cluster(), 1, "RR"),
        ("no edit", supporting_cluster(), 1, "RR"),
        ("Clusternet's agent again", json!({}), 1, "OO"),
    ] {
        let items = vec![config_map("a", 5_000 + edition), config_map("b", 40_000)];
        let packed = pack(items, Some(&cluster), current.as_ref(), &sharing()).unwrap();
        let description = json!({"spec": {"raw": packed.raw}});
        assert_eq!(
            (shape(&packed).as_str(), packed.grant),
            (expected, Grant::for_description(&description)),
            "{case}"
        );
        current = Some(description);
    }
}

#[test]
fn a_stored_description_gets_shared_payloads_only_with_its_next_edit() {
    let items = |edition: usize| vec![config_map("a", 5_000 + edition), config_map("b", 40_000)];
    let stored = pack(items(0), Some(&supporting_cluster()), None, &storing()).unwrap();
    let current = json!({"spec": {"raw": stored.raw}});
    for (edition, expected) in [(0, "OR"), (1, "RR")] {
        let packed = pack(
            items(edition),
            Some(&supporting_cluster()),
            Some(&current),
            &sharing(),
        )
        .unwrap();
        assert_eq!(shape(&packed), expected);
    }
}
