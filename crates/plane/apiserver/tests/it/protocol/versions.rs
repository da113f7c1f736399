//! Tests multi-version custom resources, with a conversion webhook over TLS and changing CRDs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::listen::{Handle, Limits, serve};
use kube_http::pki::{Pki, ServingCertificate, server_config};
use kube_http::{Body, Peer};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::harness::{Harness, TestResponse};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/pots.example.com";
const POTS_V1: &str = "/apis/example.com/v1/pots";
const POTS_V2: &str = "/apis/example.com/v2/pots";

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Converts,
    /// Fails for more than one object.
    FailsBatches,
    Fails,
    Hangs,
}

/// Converts between `colour` in v1 and `color` in v2, also in `spec`. Counts the objects that it is sent.
struct Webhook {
    mode: Mutex<Mode>,
    objects_received: AtomicUsize,
}

impl Handle for Webhook {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        let mode = *self.mode.lock().unwrap();
        Box::pin(async move {
            if mode == Mode::Hangs {
                std::future::pending::<()>().await;
            }
            let body = request.into_body().read(usize::MAX).await.unwrap();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            let (version, mut objects) = (
                review["request"]["desiredAPIVersion"].take(),
                review["request"]["objects"].take(),
            );
            let (from, to) = if version == "example.com/v2" {
                ("colour", "color")
            } else {
                ("color", "colour")
            };
            for object in objects.as_array_mut().unwrap() {
                object["apiVersion"] = version.clone();
                // The old field is left for the server to prune.
                if let Some(value) = object.get(from).cloned() {
                    object[to] = value;
                }
                if let Some(value) = object["spec"].get(from).cloned() {
                    object["spec"][to] = value;
                }
            }
            let count = objects.as_array().unwrap().len();
            self.objects_received.fetch_add(count, Ordering::Relaxed);
            let fails = mode == Mode::Fails || (mode == Mode::FailsBatches && count > 1);
            let status = if fails { "Failure" } else { "Success" };
            review["response"] = json!({"uid": review["request"]["uid"], "result": {"status": status}, "convertedObjects": objects});
            Response::new(Body::from(review.to_string().into_bytes()))
        })
    }
}

pub(crate) fn crd(plural: &str) -> Value {
    let version = |name: &str, field: &str| {
        json!({
            "name": name, "served": true, "storage": name == "v1", "selectableFields": [{"jsonPath": format!(".{field}")}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {field: {"type": "string"}, "size": {"type": "integer"}}}},
        })
    };
    json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": "Pot"},
        "versions": [version("v1", "colour"), version("v2", "color")],
    }})
}

/// Starts a server with a `Pot` named `a` and `colour: red`, applied in v1 by the field manager `first`.
async fn start() -> (Harness, Arc<Webhook>) {
    let pki = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
    let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[]).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut crd = crd("pots");
    crd["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {
        "conversionReviewVersions": ["v9", "v1"],
        "clientConfig": {
            "url": format!("https://{}/", listener.local_addr().unwrap()),
            "caBundle": BASE64_STANDARD.encode(pki.ca.certificate_pem()),
        },
    }});
    let webhook = Arc::new(Webhook {
        mode: Mutex::new(Mode::Converts),
        objects_received: AtomicUsize::new(0),
    });
    tokio::spawn(serve(
        listener,
        tls,
        webhook.clone(),
        Limits::default(),
        CancellationToken::new(),
    ));
    let api = Harness::new().await;
    api.post(CRDS, crd).await.expect(201);
    apply(&api, "first", "v1", "a", json!({"colour": "red"}))
        .await
        .expect(201);
    (api, webhook)
}

/// Like [`start`], for tests that do not use the webhook's handle.
pub(crate) async fn with_red_pot() -> Harness {
    start().await.0
}

async fn apply(api: &Harness, manager: &str, version: &str, name: &str, mut pot: Value) -> TestResponse {
    pot["apiVersion"] = format!("example.com/{version}").into();
    pot["kind"] = "Pot".into();
    pot["metadata"]["name"] = name.into();
    api.patch(
        &format!("/apis/example.com/{version}/pots/{name}?fieldManager={manager}"),
        "apply",
        pot,
    )
    .await
}

/// Sets fields below `spec.versions`.
async fn update_crd(api: &Harness, changes: &[(&str, Value)]) {
    let change = |(path, value): &(&str, Value)| json!({"op": "add", "path": format!("/spec/versions/{path}"), "value": value});
    api.patch(CRD, "json", changes.iter().map(change).collect())
        .await
        .expect(200);
}

fn joined_names(list: &Value) -> String {
    list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(machinery::meta::name)
        .collect()
}

#[tokio::test]
async fn selectors_pages_and_watches_use_the_requested_version() {
    let (api, _) = start().await;
    let red = format!("{POTS_V2}?fieldSelector=color%3Dred");
    let mut events = api.watch(&format!("{red}&watch=1"), "").await;
    for (name, color) in [("b", "blue"), ("c", "red"), ("d", "red"), ("e", "blue")] {
        let created = apply(&api, "second", "v2", name, json!({"color": color}))
            .await
            .expect(201);
        assert_eq!((&created["color"], created.get("colour")), (&json!(color), None));
    }
    let page = api.get(&format!("{red}&limit=2")).await.expect(200);
    let token = page["metadata"]["continue"].as_str().unwrap();
    let rest = api
        .get(&format!("{red}&limit=2&continue={token}"))
        .await
        .expect(200);
    assert_eq!([joined_names(&page), joined_names(&rest)], ["ac", "d"]);

    api.patch(&format!("{POTS_V1}/a"), "merge", json!({"colour": "green"}))
        .await
        .expect(200);
    api.delete(&red).await.expect(200);
    for expected in [
        "ADDED a",
        "ADDED c",
        "ADDED d",
        "DELETED a",
        "DELETED c",
        "DELETED d",
    ] {
        assert_eq!(events.next_summary().await, expected);
    }
    assert_eq!(
        joined_names(
            &api.get(&format!("{POTS_V1}?fieldSelector=colour%3Dblue"))
                .await
                .expect(200)
        ),
        "be"
    );
}

#[tokio::test]
async fn managers_conflict_on_a_field_renamed_between_versions() {
    let (api, _) = start().await;
    let rejected = apply(&api, "second", "v2", "a", json!({"color": "blue"}))
        .await
        .expect(409);
    assert_eq!(rejected["details"]["causes"][0]["field"], ".colour");
    apply(&api, "second", "v2", "a", json!({"color": "red"}))
        .await
        .expect(200);
    let shared = apply(&api, "first", "v1", "a", json!({"size": 1}))
        .await
        .expect(200);
    assert_eq!(shared["colour"], "red");
    let released = apply(&api, "second", "v1", "a", json!({"size": 1}))
        .await
        .expect(200);
    assert_eq!(released.get("colour"), None);
}

#[tokio::test]
async fn an_update_that_changes_nothing_moves_an_object_to_the_new_storage_version() {
    let (api, webhook) = start().await;
    update_crd(&api, &[("0/storage", json!(false)), ("1/storage", json!(true))]).await;
    let drop_v1 = json!([{"op": "remove", "path": "/spec/versions/0"}]);
    api.patch(CRD, "json", drop_v1.clone()).await.expect(422);

    let pot = format!("{POTS_V2}/a");
    let before = api.get(&pot).await.expect(200);
    let moved = api.put(&pot, before.clone()).await.expect(200);
    assert_ne!(
        moved["metadata"]["resourceVersion"],
        before["metadata"]["resourceVersion"]
    );
    assert_eq!(api.put(&pot, moved.clone()).await.expect(200), moved);

    let migrated = json!({"status": {"storedVersions": ["v2"]}});
    api.patch(&format!("{CRD}/status"), "merge", migrated)
        .await
        .expect(200);
    api.patch(CRD, "json", drop_v1).await.expect(200);
    *webhook.mode.lock().unwrap() = Mode::Fails;
    assert_eq!(api.get(&pot).await.expect(200)["color"], "red");
}

#[tokio::test]
async fn a_new_schema_ends_watches_and_applies_to_stored_objects() {
    let (api, _) = start().await;
    let mut events = api.watch(&format!("{POTS_V1}?watch=1"), "").await;
    api.patch(CRD, "merge", json!({"metadata": {"labels": {"no": "spec"}}}))
        .await
        .expect(200);
    apply(&api, "first", "v1", "b", json!({"size": 3}))
        .await
        .expect(201);
    assert_eq!(
        [events.next_summary().await, events.next_summary().await],
        ["ADDED a", "ADDED b"]
    );

    let fields = (
        "0/schema/openAPIV3Schema/properties",
        json!({"size": {"type": "integer", "default": 3}}),
    );
    update_crd(&api, &[fields, ("0/selectableFields/0/jsonPath", json!(".size"))]).await;
    assert_eq!(events.next_summary().await, "END");
    let list = api
        .get(&format!("{POTS_V1}?fieldSelector=size%3D3"))
        .await
        .expect(200);
    assert_eq!(
        (&*joined_names(&list), list["items"][0].get("colour")),
        ("ab", None)
    );
}

#[tokio::test]
async fn storage_version_and_crd_deletion_need_no_webhook() {
    let (api, webhook) = start().await;
    apply(
        &api,
        "second",
        "v2",
        "a",
        json!({"metadata": {"finalizers": ["example.com/hold"]}}),
    )
    .await
    .expect(200);
    *webhook.mode.lock().unwrap() = Mode::Fails;
    let failed = api.get(POTS_V2).await.expect(500).to_string();
    assert!(
        failed.contains("conversion webhook for example.com/v1, Kind=Pot failed"),
        "{failed}"
    );

    let mut events = api.watch(&format!("{POTS_V1}?watch=1"), "").await;
    api.delete(CRD).await.expect(200);
    api.patch(
        &format!("{POTS_V1}/a"),
        "merge",
        json!({"metadata": {"finalizers": null}}),
    )
    .await
    .expect(200);
    api.get(CRD).await.expect(404);
    for expected in ["ADDED a", "MODIFIED a", "DELETED a", "END"] {
        assert_eq!(events.next_summary().await, expected);
    }
}

#[tokio::test]
async fn only_one_request_waits_for_a_hung_webhook() {
    let (api, webhook) = start().await;
    *webhook.mode.lock().unwrap() = Mode::Hangs;
    tokio::time::pause();
    let waits = || async {
        let began = Instant::now();
        api.get(POTS_V2).await.expect(500);
        began.elapsed() > Duration::from_secs(1)
    };
    assert!(waits().await);
    assert_eq!(futures::join!(waits(), waits(), waits()), (true, false, false));
    tokio::time::resume();
    *webhook.mode.lock().unwrap() = Mode::Converts;
    api.get(POTS_V2).await.expect(200);
}

#[tokio::test]
async fn crd_is_established_once_its_name_conflict_ends() {
    let (api, _) = start().await;
    api.post(CRDS, crd("pans")).await.expect(201);
    api.get("/apis/example.com/v1/pans").await.expect(404);
    api.delete(CRD).await.expect(200);
    api.get("/apis/example.com/v1/pans").await.expect(200);
}

#[tokio::test]
async fn lists_objects_whose_total_size_exceeds_the_body_limit() {
    let (api, webhook) = start().await;
    let any_schema = json!({"x-kubernetes-preserve-unknown-fields": true});
    update_crd(&api, &[("0/schema/openAPIV3Schema/properties/spec", any_schema)]).await;
    // This value is over half of the body limit. `b` gets two copies of it, and so grows beyond the limit.
    let large_value = json!(vec![json!({"a": {"a": {"a": 1}}}); 18_000]);
    for name in ["b", "c"] {
        apply(&api, "first", "v1", name, json!({"spec": {"one": large_value}}))
            .await
            .expect(201);
    }
    api.patch(
        &format!("{POTS_V1}/b"),
        "merge",
        json!({"spec": {"two": large_value}}),
    )
    .await
    .expect(200);
    *webhook.mode.lock().unwrap() = Mode::FailsBatches;
    assert_eq!(joined_names(&api.get(POTS_V2).await.expect(200)), "abc");
    assert_eq!(
        webhook.objects_received.load(Ordering::Relaxed),
        3,
        "each object is sent in its own batch, without a retry"
    );
}

#[tokio::test]
async fn splits_and_retries_a_failed_batch() {
    let (api, webhook) = start().await;
    for name in ["b", "c", "d", "e"] {
        apply(&api, "first", "v1", name, json!({"size": 1}))
            .await
            .expect(201);
    }
    *webhook.mode.lock().unwrap() = Mode::FailsBatches;
    assert_eq!(joined_names(&api.get(POTS_V2).await.expect(200)), "abcde");
    *webhook.mode.lock().unwrap() = Mode::Fails;
    api.get(POTS_V2).await.expect(500);
}

/// The path of a watch in v2 that begins now.
async fn watch_path(api: &Harness) -> String {
    let list = api.get(POTS_V1).await.expect(200);
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap();
    format!("{POTS_V2}?watch=1&resourceVersion={revision}")
}

#[tokio::test]
async fn watchers_share_only_recent_successful_conversions() {
    let (api, webhook) = start().await;
    let path = watch_path(&api).await;
    let first_event = || async { api.watch(&path, "").await.next_summary().await };
    let take_conversion_count = || webhook.objects_received.swap(0, Ordering::Relaxed);
    apply(&api, "first", "v1", "b", json!({"size": 1}))
        .await
        .expect(201);
    *webhook.mode.lock().unwrap() = Mode::Fails;
    assert_eq!((&*first_event().await, take_conversion_count()), ("ERROR -", 1));
    *webhook.mode.lock().unwrap() = Mode::Converts;
    let (one, other) = futures::join!(first_event(), first_event());
    assert_eq!([one, other, first_event().await], ["ADDED b"; 3]);
    assert_eq!(take_conversion_count(), 1);

    update_crd(&api, &[("1/deprecated", json!(true))]).await;
    let mut events = api.watch(&path, "").await;
    assert_eq!(
        (&*events.next_summary().await, take_conversion_count()),
        ("ADDED b", 1)
    );

    apply(&api, "first", "v1", "c", json!({"colour": "x".repeat(1 << 20)}))
        .await
        .expect(201);
    assert_eq!(
        (&*events.next_summary().await, take_conversion_count()),
        ("ADDED c", 1)
    );
    assert_eq!(first_event().await, "ADDED b");
    assert_ne!(take_conversion_count(), 0);
}

#[tokio::test]
async fn name_selector_converts_no_other_objects() {
    let (api, webhook) = start().await;
    let (path, name_selector) = (watch_path(&api).await, "fieldSelector=metadata.name%3Dc");
    for name in ["b", "c"] {
        apply(&api, "first", "v1", name, json!({"size": 1}))
            .await
            .expect(201);
    }
    for path in [
        format!("{path}&{name_selector}"),
        format!("{POTS_V2}?watch=1&{name_selector}"),
    ] {
        assert_eq!(api.watch(&path, "").await.next_summary().await, "ADDED c");
    }
    assert_eq!(
        joined_names(&api.get(&format!("{POTS_V2}?{name_selector}")).await.expect(200)),
        "c"
    );
    assert_eq!(webhook.objects_received.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn scaling_takes_ownership_of_replicas_across_versions() {
    let (api, _) = start().await;
    let versions = [("v1", "colour"), ("v2", "color")];
    for (index, (_, field)) in versions.into_iter().enumerate() {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let scale = json!({"specReplicasPath": format!(".spec.{field}"), "statusReplicasPath": ".status.n"});
        update_crd(
            &api,
            &[
                (&*format!("{index}/schema/openAPIV3Schema/properties/spec"), spec),
                (&*format!("{index}/subresources"), json!({"scale": scale})),
            ],
        )
        .await;
    }
    for (applied_version, field) in versions {
        for (scaled_version, _) in versions {
            let (name, pot) = (
                format!("{applied_version}{scaled_version}"),
                json!({"spec": {field: 1}}),
            );
            let path = format!("/apis/example.com/{scaled_version}/pots/{name}/scale");
            apply(&api, "git", applied_version, &name, pot.clone())
                .await
                .expect(201);
            for (replicas, code) in [(1, 200), (7, 409)] {
                api.patch(&path, "merge", json!({"spec": {"replicas": replicas}}))
                    .await
                    .expect(200);
                apply(&api, "git", applied_version, &name, pot.clone())
                    .await
                    .expect(code);
            }
        }
    }
}
