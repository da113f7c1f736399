//! Tests consistency, compression and backpressure of lists and watches.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http_body_util::BodyExt as _;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube_http::pki::{Pki, ServingCertificate, client_config, server_config};
use kube_http::{Body, Caller, Peer};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::{CONFIG_MAPS, TestServer, advance, config_map, expect_status};

#[tokio::test(start_paused = true)]
async fn compresses_long_lists_on_request() {
    let fixture = TestServer::start().await;
    advance(Duration::from_secs(1)).await;
    let list = async |accept: &str, coding: &str| {
        let request = Request::get(CONFIG_MAPS)
            .header("accept", accept)
            .header("accept-encoding", coding);
        let response = fixture
            .server
            .handle(
                request.body(Body::empty()).unwrap(),
                Caller::Peer(Peer::default()),
            )
            .await;
        let is_compressed = response.headers().contains_key("content-encoding");
        (
            is_compressed,
            response.into_body().read(usize::MAX).await.unwrap(),
        )
    };
    assert!(!list("application/json", "gzip").await.0);
    for added_count in [8, 30] {
        fixture.create_config_maps(added_count).await;
        for accept in ["application/json", "application/vnd.kubernetes.protobuf"] {
            let (is_plain_compressed, plain) = list(accept, "identity").await;
            let (is_gzip_compressed, compressed) = list(accept, "gzip").await;
            let mut decompressed = Vec::new();
            flate2::read::GzDecoder::new(&compressed[..])
                .read_to_end(&mut decompressed)
                .unwrap();
            assert!(
                !is_plain_compressed && is_gzip_compressed && decompressed == plain,
                "{accept}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lists_are_fresh_and_pages_consistent_for_five_minutes() {
    let fixture = TestServer::start().await;
    fixture.create_config_maps(20).await;
    let unread = fixture.get("reader", CONFIG_MAPS).await;
    let first = expect_status(
        200,
        fixture.get("reader", &format!("{CONFIG_MAPS}?limit=1")).await,
    )
    .await;
    expect_status(
        200,
        fixture.send("writer", "DELETE", CONFIG_MAPS, Body::empty()).await,
    )
    .await;
    let count = |list: serde_json::Value| list["items"].as_array().unwrap().len();
    assert_eq!(count(expect_status(200, unread).await), 20);
    let next_page = async |page: &serde_json::Value| {
        let token = page["metadata"]["continue"].as_str().unwrap();
        fixture
            .get("reader", &format!("{CONFIG_MAPS}?continue={token}"))
            .await
    };
    advance(Duration::from_secs(299)).await;
    assert_eq!(count(expect_status(200, next_page(&first).await).await), 19);
    advance(Duration::from_secs(1)).await;
    let expired = expect_status(410, next_page(&first).await).await;
    assert_eq!(count(expect_status(200, next_page(&expired).await).await), 0);
}

#[tokio::test(start_paused = true)]
async fn watch_sends_a_backlog_in_small_chunks() {
    let fixture = TestServer::start().await;
    let from_old_revision = format!("resourceVersion={}", fixture.server.source().revision());
    fixture.create_config_maps(30).await;
    for query in [
        &from_old_revision,
        "sendInitialEvents=true&resourceVersionMatch=NotOlderThan",
    ] {
        let mut body = fixture
            .get(
                "reader",
                &format!("{CONFIG_MAPS}?watch=1&timeoutSeconds=1&{query}"),
            )
            .await
            .into_body();
        let mut events = 0;
        while let Some(frame) = body.frame().await {
            let chunk = frame.unwrap().into_data().unwrap();
            assert!(chunk.len() < 64 << 10, "{query}");
            events += memchr::memmem::find_iter(&chunk, "ADDED").count();
        }
        assert_eq!(events, 30, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_responses_throttle_their_user() {
    let fixture = TestServer::start().await;
    let created = expect_status(201, fixture.post(CONFIG_MAPS, config_map(1_000_000)).await).await;
    let object_uri = format!("{CONFIG_MAPS}/{}", created["metadata"]["name"].as_str().unwrap());
    let watch_uri = format!("{CONFIG_MAPS}?watch=1");
    for uri in [&object_uri, &watch_uri] {
        let mut watch = fixture.get("stalled", &watch_uri).await.into_body();
        // Hold the chunks, like a connection whose client does not read.
        let mut unsent = Vec::new();
        let rejection = loop {
            let result = fixture.get("stalled", uri).await;
            if result.status() != 200 || unsent.len() > 70 {
                break expect_status(429, result).await;
            }
            unsent.push(result.into_body().frame().await);
        };
        assert!(
            rejection["message"].to_string().contains("has not read 64 MiB"),
            "{rejection}"
        );
        assert!(unsent.len() > 60, "{uri}: {}", unsent.len());
        assert_eq!(fixture.get("reader", uri).await.status(), 200);
        let next = tokio::spawn(async move { watch.frame().await.is_some() });
        advance(Duration::from_secs(1)).await;
        assert!(!next.is_finished(), "{uri}: the watch waits");
        drop(unsent);
        assert!(next.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_anonymous_client_does_not_block_other_clients() {
    let fixture = TestServer::start().await;
    fixture.post(CONFIG_MAPS, config_map(1_000_000)).await;
    let watch = |host: u8| {
        let peer = Peer {
            address: Some(([192, 0, 2, host], 1).into()),
            ..Peer::default()
        };
        let request = Request::get(format!("{CONFIG_MAPS}?watch=1")).body(Body::empty());
        fixture.server.handle(request.unwrap(), Caller::Peer(peer))
    };
    let mut unsent = Vec::new();
    for _ in 0..70 {
        unsent.push(watch(1).await.into_body().frame().await);
    }
    assert_eq!([watch(1).await.status(), watch(2).await.status()], [429, 200]);
}

#[tokio::test(start_paused = true)]
async fn selectors_are_bounded_and_long_scans_yield() {
    let fixture = TestServer::start().await;
    let terms = |count: usize| {
        (0..count)
            .map(|term| format!("k{term}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    for (count, code) in [(500, 200), (501, 400)] {
        let uri = format!("{CONFIG_MAPS}?labelSelector={}", terms(count));
        expect_status(code, fixture.get("reader", &uri).await).await;
    }
    let old_revision = fixture.server.source().revision();
    fixture.create_config_maps(20).await;
    let last = serde_json::json!({"metadata": {"name": "last", "labels": {"k0": ""}}});
    expect_status(201, fixture.post(CONFIG_MAPS, last).await).await;
    let uri = format!("{CONFIG_MAPS}?watch=1&resourceVersion={old_revision}&labelSelector=k0");
    let mut watch = fixture.get("reader", &uri).await.into_body();
    let mut pauses = 0;
    while futures::poll!(watch.frame()).is_pending() {
        pauses += 1;
    }
    assert!(pauses >= 10, "{pauses}");
}

/// Starts a listener for the server, and opens one HTTP/2 connection to it.
async fn connect(fixture: &TestServer) -> http2::SendRequest<Body> {
    let pki = Pki::ephemeral(&[], &clock::Env::system()).unwrap();
    let ca = pki.ca.certificate_pem();
    let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[ca]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let server = fixture.server.clone();
    tokio::spawn(async move { server.serve(listener, tls, CancellationToken::new()).await });
    let mut config = client_config(ca, None).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector
        .connect("localhost".try_into().unwrap(), stream)
        .await
        .unwrap();
    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(64 << 10)
        .initial_connection_window_size(1 << 30)
        .handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test]
async fn stalled_watchers_use_bounded_memory_and_do_not_block_other_clients() {
    const STALLED: u64 = 20;
    const EVENTS: u64 = 100;
    let fixture = TestServer::start().await;
    let (mut shared, mut other) = (connect(&fixture).await, connect(&fixture).await);
    let watch = async |sender: &mut http2::SendRequest<Body>| {
        let request = Request::get(format!("https://localhost{CONFIG_MAPS}?watch=1")).body(Body::empty());
        Body::new(sender.send_request(request.unwrap()).await.unwrap().into_body())
    };
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        stalled.push(watch(&mut shared).await);
    }
    let mut active = [watch(&mut shared).await, watch(&mut other).await];
    let receive_all = async {
        for _ in 0..EVENTS {
            fixture.create_config_maps(1).await;
            for body in &mut active {
                while !body
                    .frame()
                    .await
                    .unwrap()
                    .unwrap()
                    .into_data()
                    .unwrap()
                    .ends_with(b"\n")
                {}
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(120), receive_all)
        .await
        .unwrap();
    let stalled_events = fixture.metric("apiserver_watch_events_total") - 2 * EVENTS;
    assert!(
        stalled_events <= STALLED * 8,
        "{stalled_events} events were encoded for the stalled watchers"
    );
    let rest = stalled.remove(0).read(1 << 20).await.unwrap();
    assert!(
        memchr::memmem::find(&rest, br#""code":410"#).is_some(),
        "the watcher must relist"
    );
}

#[tokio::test]
async fn bodies_of_queued_requests_do_not_block_their_connection() {
    let fixture = TestServer::start().await;
    let mut sender = connect(&fixture).await;
    let body = config_map(300_000).to_string();
    let creates = (0..20).map(|_| {
        let request = Request::post(format!("https://localhost{CONFIG_MAPS}?dryRun=All"));
        sender.send_request(request.body(Body::from(body.clone())).unwrap())
    });
    for result in futures::future::join_all(creates).await {
        assert_eq!(result.unwrap().status(), 201);
    }
}
