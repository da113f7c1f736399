//! Tests watching objects.

use std::sync::Arc;

use futures::StreamExt as _;
use kube_http::listen::{Limits, serve};
use kube_http::pki::{Pki, ServingCertificate, client_config, server_config};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_util::sync::CancellationToken;

use super::harness::Harness;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(start_paused = true)]
async fn a_watch_sends_initial_objects_and_every_change() {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "a"}}))
        .await
        .expect(201);
    let mut events = api.watch("/api/v1/configmaps?watch=1", "application/json").await;
    assert_eq!(events.next_summary().await, "ADDED a");
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "b"}}))
        .await
        .expect(201);
    api.patch(&format!("{CONFIG_MAPS}/a"), "merge", json!({"data": {"x": "y"}}))
        .await
        .expect(200);
    api.delete(&format!("{CONFIG_MAPS}/b")).await.expect(200);
    assert_eq!(events.next_summary().await, "ADDED b");
    assert_eq!(events.next_summary().await, "MODIFIED a");
    assert_eq!(events.next_summary().await, "DELETED b");
}

#[tokio::test(start_paused = true)]
async fn an_object_that_stops_matching_is_reported_as_deleted() {
    let api = Harness::new().await;
    let list = api.get(CONFIG_MAPS).await.expect(200);
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap();
    let uri =
        format!("{CONFIG_MAPS}?watch=1&labelSelector=in%3Dyes&resourceVersion={revision}&timeoutSeconds=5");
    let mut events = api.watch(&uri, "application/json").await;
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "a"}}))
        .await
        .expect(201);
    let label = |value: &str| json!({"metadata": {"labels": {"in": value}}});
    api.patch(&format!("{CONFIG_MAPS}/a"), "merge", label("yes"))
        .await
        .expect(200);
    let unmatched = api
        .patch(&format!("{CONFIG_MAPS}/a"), "merge", label("no"))
        .await
        .expect(200);
    api.delete(&format!("{CONFIG_MAPS}/a")).await.expect(200);
    assert_eq!(events.next_summary().await, "ADDED a");
    let event = events.next().await.unwrap();
    assert_eq!(event["type"], "DELETED");
    assert_eq!(
        event["object"]["metadata"]["labels"]["in"], "yes",
        "the last object that matched"
    );
    assert_eq!(
        event["object"]["metadata"]["resourceVersion"],
        unmatched["metadata"]["resourceVersion"]
    );
    assert_eq!(events.next_summary().await, "END");
}

#[tokio::test(start_paused = true)]
async fn sends_bookmarks_after_initial_events_and_while_idle() {
    let api = Harness::new().await;
    api.post(CONFIG_MAPS, json!({"metadata": {"name": "a"}}))
        .await
        .expect(201);
    let uri = format!(
        "{CONFIG_MAPS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let mut events = api.watch(&uri, "application/json").await;
    assert_eq!(events.next_summary().await, "ADDED a");
    let bookmark = events.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(
        bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    assert_eq!(events.next().await.unwrap()["type"], "BOOKMARK");
    // A watch with neither `sendInitialEvents` nor a resourceVersion also starts with the initial events.
    let uri = format!("{CONFIG_MAPS}?watch=1&allowWatchBookmarks=true");
    let mut events = api.watch(&uri, "application/json").await;
    assert_eq!(events.next_summary().await, "ADDED a");
    let bookmark = events.next().await.unwrap();
    assert_eq!(
        bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_first_table_of_a_watch_names_its_columns() {
    let api = Harness::new().await;
    let mut events = api
        .watch(
            "/api/v1/namespaces?watch=1",
            "application/json;as=Table;v=v1;g=meta.k8s.io",
        )
        .await;
    assert!(events.next().await.unwrap()["object"]["columnDefinitions"].is_array());
    assert!(events.next().await.unwrap()["object"]["columnDefinitions"].is_null());
}

#[tokio::test(start_paused = true)]
async fn rejects_a_watch_from_a_future_revision() {
    let api = Harness::new().await;
    let status = api
        .get(&format!("{CONFIG_MAPS}?watch=1&resourceVersion=9999999999999999"))
        .await
        .expect(504);
    assert_eq!(
        status["details"]["causes"][0]["reason"],
        "ResourceVersionTooLarge"
    );
}

#[tokio::test]
async fn websocket_watch_stays_open_until_shutdown() {
    let api = Harness::new().await;
    let pki = Pki::ephemeral(&[], api.server.env()).unwrap();
    let ca = pki.ca.certificate_pem();
    let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[ca]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
    let limits = Limits {
        connections: 1,
        ..Limits::default()
    };
    let server_task = tokio::spawn(serve(listener, tls, api.server.clone(), limits, shutdown.clone()));
    let mut config = client_config(ca, None).unwrap();
    config.alpn_protocols.clear();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let name = rustls_pki_types::ServerName::try_from("localhost").unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let stream = connector.connect(name.clone(), stream).await.unwrap();

    let mut request = format!("wss://localhost{CONFIG_MAPS}?watch=1")
        .into_client_request()
        .unwrap();
    let offered = "base64url.bearer.authorization.k8s.io.YWRt,base64.binary.k8s.io";
    request
        .headers_mut()
        .insert("sec-websocket-protocol", offered.parse().unwrap());
    let (mut socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    assert_eq!(
        response.headers()["sec-websocket-protocol"],
        "base64.binary.k8s.io"
    );
    let created = api
        .post(CONFIG_MAPS, json!({"metadata": {"name": "a"}}))
        .await
        .expect(201);
    let message = socket.next().await.unwrap().unwrap();
    let event: Value = serde_json::from_str(message.to_text().unwrap()).unwrap();
    assert_eq!(event, json!({"type": "ADDED", "object": created}));

    let second = TcpStream::connect(address).await.unwrap();
    assert!(connector.connect(name, second).await.is_err());
    shutdown.cancel();
    assert!(socket.next().await.unwrap().unwrap().is_close());
    drop(socket);
    server_task.await.unwrap();
}
