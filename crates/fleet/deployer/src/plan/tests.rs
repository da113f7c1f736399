use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fleet_api::entry;

use fleet_api::feed::Feed;
use machinery::Gvk;
use serde_json::json;

use super::*;

fn description(objects: &[Value]) -> Value {
    let raw: Vec<String> = objects
        .iter()
        .map(|object| STANDARD.encode(object.to_string()))
        .collect();
    json!({"metadata": {"namespace": "edge", "name": "app.v1-generic"}, "spec": {"deployer": "Generic", "raw": raw}})
}

fn deployment(replicas: u32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "shop", "uid": "u", "resourceVersion": "7",
            "annotations": {annotations::KUBECTL_LAST_APPLIED: "{}"}},
        "spec": {"replicas": replicas, "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}},
        "status": {"replicas": 1}})
}

#[test]
fn reports_undecodable_entries_by_index() {
    let mut description = description(&[deployment(1), json!({"apiVersion": "v1", "kind": "ConfigMap"})]);
    description["spec"]["raw"]
        .as_array_mut()
        .unwrap()
        .push(json!("!"));
    let (objects, problems) = entries(&description);
    assert_eq!(objects.len(), 1);
    let indexes: Vec<usize> = problems
        .iter()
        .filter_map(|problem| {
            if let Problem::Undecodable { index, .. } = problem {
                Some(*index)
            } else {
                None
            }
        })
        .collect();
    assert_eq!(indexes, [1, 2]);
}

#[test]
fn the_last_duplicate_entry_wins() {
    let (objects, _) = entries(&description(&[deployment(1), deployment(5)]));
    assert_eq!(objects.len(), 1);
    assert_eq!(objects[0].entry, Entry::Object(deployment(5)));
}

#[test]
fn finds_leftovers_in_the_status_and_among_owned_objects() {
    let feed = |api: &str, kind: &str, name: &str| json!({"apiVersion": api, "kind": kind, "namespace": "shop", "name": name});
    let mut description = description(&[deployment(1)]);
    description["status"]["manifestStatuses"] = json!([
        feed("apps/v1", "Deployment", "web"),
        feed("apps/v1", "StatefulSet", "web"),
        feed("v1", "Service", "old")
    ]);
    let desired = ids(&entries(&description).0);
    let owned = [ObjectId {
        kind: Gvk::new("v1", "ConfigMap"),
        key: ObjectKey::new("shop", "c"),
    }];
    let actual: Vec<String> = leftovers(&description, owned, &desired)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        actual,
        ["StatefulSet shop/web", "Service shop/old", "ConfigMap shop/c"]
    );
}

#[test]
fn referenced_and_sealed_entries_have_their_objects_ids() {
    let feed = Feed {
        api_version: "v1".to_owned(),
        kind: "ConfigMap".to_owned(),
        namespace: "shop".to_owned(),
        name: "big".to_owned(),
    };
    let reference = Entry::Reference(entry::Reference {
        outline: serde_json::Map::new(),
        digest: entry::Digest::from_bytes(b"x"),
        size: 1,
        object: feed.clone(),
    });
    let sealed = Entry::Sealed(entry::Sealed {
        object: Feed {
            kind: "Secret".to_owned(),
            ..feed
        },
        key: "k".to_owned(),
        fingerprint: "f".to_owned(),
        enc: vec![1],
        ciphertext: vec![2],
    });
    let mut description = description(&[]);
    description["spec"]["raw"] = json!([reference.to_raw(), sealed.to_raw()]);
    let names = |ids: Vec<ObjectId>| ids.iter().map(ToString::to_string).collect::<Vec<_>>();
    let expected = ["ConfigMap shop/big", "Secret shop/big"];
    assert_eq!(names(managed_ids(&description, [])), expected);
    let (parsed, problems) = entries(&description);
    assert_eq!(problems, []);
    description["status"]["manifestStatuses"] = parsed.iter().map(|entry| entry.id.to_json()).collect();
    assert_eq!(leftovers(&description, [], &ids(&parsed)), []);
}

#[test]
fn finds_objects_dropped_by_an_update() {
    let map = |version: &str, name: &str, value: &str| {
        json!({"apiVersion": version, "kind": "ConfigMap", "metadata": {"name": name, "namespace": "shop"},
            "data": {"key": value}})
    };
    let old = description(&[deployment(1), map("v1", "a", "1"), map("v1", "b", "1")]);
    for (new, expected) in [
        (old.clone(), vec![]),
        (
            description(&[map("v1", "b", "2"), deployment(2)]),
            vec!["ConfigMap shop/a"],
        ),
        (
            description(&[]),
            vec!["Deployment shop/web", "ConfigMap shop/a", "ConfigMap shop/b"],
        ),
    ] {
        let dropped: Vec<String> = dropped(&old, &new).iter().map(ToString::to_string).collect();
        assert_eq!(dropped, expected);
    }
}
