//! Tests connection pooling and connection errors.

use futures::future::try_join_all;
use k8s_client::{Client, ListOptions, WatchOptions, WatchStream};
use machinery::ApiResource;
use serde_json::json;

use crate::server::{Options, Server, client, echo, error_chain};

async fn open_watches(client: &Client, count: usize) -> Vec<WatchStream> {
    let (pods, options) = (
        ApiResource::namespaced("", "v1", "pods", "Pod"),
        WatchOptions::default(),
    );
    try_join_all((0..count).map(|_| client.watch(&pods, None, &options)))
        .await
        .unwrap()
}

#[tokio::test]
async fn opens_a_connection_only_when_the_others_are_full() {
    let server = Server::start_echo().await;
    let client = server.client(json!({})).await;
    let _watches = open_watches(&client, 1_050).await;
    client.get_path("/").await.unwrap();
    assert_eq!(server.connections(), 11);
}

#[tokio::test]
async fn uses_the_servers_stream_limit_and_reuses_slots() {
    for (max_streams, connections) in [(5, 3), (250, 1)] {
        let server = Server::start(
            Options {
                max_streams,
                ..Options::default()
            },
            echo,
        )
        .await;
        let client = server.client(json!({})).await;
        for _ in 0..20 {
            client.get_path("/").await.unwrap();
        }
        assert_eq!(server.connections(), 1);
        let _watches = open_watches(&client, (max_streams as usize - 1) * connections).await;
        assert_eq!(server.connections(), connections, "{max_streams} streams");
    }
}

#[tokio::test]
async fn a_server_without_http2_gets_a_connection_for_each_watch() {
    let server = Server::start(
        Options {
            alpn: &[],
            ..Options::default()
        },
        echo,
    )
    .await;
    let client = server.client(json!({})).await;
    let _watches = open_watches(&client, 3).await;
    // The first connection negotiated the protocol.
    assert_eq!(server.connections(), 1 + 3);
}

#[tokio::test]
async fn connection_refused_is_in_the_error_chain() {
    let closed_port = tokio::net::TcpSocket::new_v4().unwrap();
    closed_port.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let cluster = crate::server::cluster(closed_port.local_addr().unwrap(), &Options::default().identity.ca);
    let client = crate::server::client(cluster, json!({})).await.unwrap();
    let error = client.get_path("/").await.unwrap_err();
    let mut causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<std::io::Error>());
    assert_eq!(cause.unwrap().kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_connection_error_names_the_address_but_no_password() {
    // A port that is bound but not listened on refuses connections, and no other test can take it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = closed.local_addr().unwrap();
    let pods = ApiResource::namespaced("", "v1", "pods", "Pod");
    for (scheme, user, prefix) in [
        ("https", "", ""),
        ("http", "", "/a@b"),
        ("https", "me:hunter2@", ""),
    ] {
        let server = format!("{scheme}://{user}{address}{prefix}");
        let cluster = json!({"server": server, "insecure-skip-tls-verify": true});
        let client = client(cluster, json!({})).await.unwrap();
        let get = || http::Request::get("/api");
        for error in [
            client.get(&pods, Some("shop"), "web").await.err(),
            client.list(&pods, None, &ListOptions::default()).await.err(),
            client.create(&pods, Some("shop"), &json!({})).await.err(),
            client.watch(&pods, None, &WatchOptions::default()).await.err(),
            client.discover().await.err(),
            client.download("/api").await.err(),
            client.request(get().body(Vec::new()).unwrap()).await.err(),
            client
                .forward(get().body(bytes::Bytes::new()).unwrap())
                .await
                .err(),
        ] {
            let text = error_chain(error.unwrap());
            assert!(
                text.contains(&format!(" {scheme}://{address}{prefix}/api")),
                "{text}"
            );
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
}
