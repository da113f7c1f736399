//! Tests concurrent writes, write timeouts and a full disk.

use std::time::Duration;

use futures::future::join_all;
use kube_http::Body;
use serde_json::json;
use tokio::time::Instant;

use super::{CONFIG_MAPS, SLOW_LATENCY, TestServer, advance, config_map, expect_status};

#[tokio::test(start_paused = true)]
async fn request_timeout_is_capped_at_a_minute() {
    let fixture = TestServer::start().await;
    for (timeout, code, seconds) in [("2s", 504, 2), ("0s", 504, 60), ("3m", 504, 60), ("soon", 400, 0)] {
        let (start, stalled_body) = (Instant::now(), Body::from_stream(futures::stream::pending()));
        expect_status(
            code,
            fixture
                .send(
                    "client",
                    "POST",
                    &format!("{CONFIG_MAPS}?timeout={timeout}"),
                    stalled_body,
                )
                .await,
        )
        .await;
        assert_eq!(start.elapsed(), Duration::from_secs(seconds), "{timeout}");
    }
}

#[tokio::test(start_paused = true)]
async fn unconditional_write_succeeds_under_contention() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const WRITERS: usize = 40;
    let fixture = TestServer::start().await;
    for (name, method, subresource, body, code) in [
        (
            "busy-1",
            "PATCH",
            "",
            json!({"metadata": {"labels": {"last": "yes"}}}),
            200,
        ),
        (
            "busy-2",
            "POST",
            "/binding",
            json!({"metadata": {"name": "busy-2"}, "target": {"name": "n"}}),
            201,
        ),
        (
            "busy-3",
            "POST",
            "/eviction",
            json!({"metadata": {"name": "busy-3"}}),
            201,
        ),
        ("busy-4", "DELETE", "", json!({}), 200),
    ] {
        let pod = json!({
            "metadata": {"name": name, "finalizers": ["example.com/hold"]},
            "spec": {"containers": [{"name": "main", "image": "main"}]},
        });
        expect_status(201, fixture.post(PODS, pod).await).await;
        let uri = format!("{PODS}/{name}");
        let writers = (0..WRITERS).map(|writer| {
            let patch = json!({"metadata": {"annotations": {writer.to_string(): "was here"}}});
            fixture.send("rival", "PATCH", &uri, patch.to_string().into())
        });
        let full_uri = format!("{uri}{subresource}");
        let last = fixture.send("writer", method, &full_uri, body.to_string().into());
        let (writers, last) = tokio::join!(biased; join_all(writers), last);
        expect_status(code, last).await;
        assert!(writers.iter().all(|response| response.status() == 200), "{name}");
        let pod = expect_status(200, fixture.get("client", &uri).await).await;
        assert_eq!(pod["metadata"]["annotations"].as_object().unwrap().len(), WRITERS);
    }
}

#[tokio::test(start_paused = true)]
async fn upsert_retries_after_a_concurrent_create_or_delete() {
    let fixture = TestServer::start().await;
    for (kind, plural, method, query) in [
        ("ConfigMap", "configmaps", "PATCH", "?fieldManager=m"),
        ("Endpoints", "endpoints", "PUT", ""),
    ] {
        let uri = format!("/api/v1/namespaces/default/{plural}/busy");
        let write = async |by: &str| {
            let object =
                json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "busy", "labels": {"by": by}}});
            let uri = format!("{uri}{query}");
            fixture
                .send(by, method, &uri, object.to_string().into())
                .await
                .status()
                .as_u16()
        };
        assert_eq!(
            tokio::join!(biased; write("ann"), write("bob")),
            (201, 200),
            "{kind}"
        );
        let delete = fixture.send("ann", "DELETE", &uri, Body::empty());
        let (deleted, written) = tokio::join!(biased; delete, write("cy"));
        assert_eq!((deleted.status().as_u16(), written), (200, 201), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn allocation_survives_a_request_timeout() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let fixture = TestServer::start().await;
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": "10.96.0.77", "ports": [{"port": 80}]}});
    expect_status(
        504,
        fixture
            .post(&format!("{SERVICES}?timeout=1s"), service("slow"))
            .await,
    )
    .await;
    for _attempt in 0..2 {
        expect_status(422, fixture.post(SERVICES, service("other")).await).await;
        advance(SLOW_LATENCY).await;
    }
    expect_status(
        504,
        fixture
            .send(
                "writer",
                "DELETE",
                &format!("{SERVICES}/slow?timeout=1s"),
                Body::empty(),
            )
            .await,
    )
    .await;
    advance(SLOW_LATENCY).await;
    expect_status(201, fixture.post(SERVICES, service("other")).await).await;
}

#[tokio::test(start_paused = true)]
async fn crd_takes_effect_after_a_request_timeout() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let fixture = TestServer::start().await;
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "slows.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "slows", "kind": "Slow"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    expect_status(504, fixture.post(&format!("{CRDS}?timeout=1s"), crd).await).await;
    advance(5 * SLOW_LATENCY).await;
    assert_eq!(
        fixture.get("client", "/apis/example.com/v1/slows").await.status(),
        200
    );
    let uri = format!("{CRDS}/slows.example.com?timeout=1s");
    expect_status(504, fixture.send("writer", "DELETE", &uri, Body::empty()).await).await;
    advance(5 * SLOW_LATENCY).await;
    assert_eq!(
        fixture.get("client", "/apis/example.com/v1/slows").await.status(),
        404
    );
}

#[tokio::test(start_paused = true)]
async fn full_disk_rejects_creates_with_507_until_freed() {
    let fixture = TestServer::start().await;
    fixture.create_config_maps(50).await;
    let fill_disk = async || {
        for _ in 0..500 {
            let response = fixture.post(CONFIG_MAPS, config_map(20_000)).await;
            if response.status() != 201 {
                return expect_status(507, response).await;
            }
        }
        panic!("the disk never fills");
    };
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes()));
    let rejection = fill_disk().await;
    assert!(
        rejection["message"].to_string().contains("no space left"),
        "{rejection}"
    );
    for uri in [CONFIG_MAPS, "/api/v1/pods?watch=1", "/readyz"] {
        assert_eq!(fixture.get("client", uri).await.status(), 200, "{uri}");
    }
    // Free space by deleting objects.
    expect_status(
        200,
        fixture.send("writer", "DELETE", CONFIG_MAPS, Body::empty()).await,
    )
    .await;
    fixture.create_config_maps(10).await;
    // Free space by deleting something else on the disk.
    fill_disk().await;
    fixture.disk.set_capacity(None);
    fixture.create_config_maps(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_shows_in_the_health_checks() {
    let fixture = TestServer::start().await;
    assert_eq!(fixture.get("client", "/livez/etcd").await.status(), 200);
    fixture.disk.fail_sync_at(0);
    assert!(
        fixture
            .post(CONFIG_MAPS, config_map(1))
            .await
            .status()
            .is_server_error()
    );
    assert_eq!(fixture.get("client", "/livez/etcd").await.status(), 500);
    assert_eq!(fixture.get("client", "/livez").await.status(), 500);
    assert_eq!(fixture.get("client", "/livez?exclude=etcd").await.status(), 200);
}
