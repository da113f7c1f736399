//! Large responses on slow links: compression and deadlines.

use std::convert::Infallible;
use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use k8s_client::{Body, Client, Error, ReadLimits};
use serde_json::json;

use crate::server::{Options, Server, body, client};

/// A client whose server sends a byte after each pause.
fn slow_server_client(pause: Duration, bytes: usize) -> Client {
    Client::from_service(tower::service_fn(move |_| async move {
        let frames = stream::iter(0..bytes).then(move |_| async move {
            tokio::time::sleep(pause).await;
            Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"x")))
        });
        Ok::<_, Infallible>(Response::new(StreamBody::new(frames)))
    }))
}

async fn response_length(client: &Client) -> Result<usize, Error> {
    Ok(client.request(Request::new(Vec::new())).await?.body().len())
}

#[tokio::test(start_paused = true)]
async fn only_untrusted_servers_have_a_total_body_timeout() {
    let steady = slow_server_client(Duration::from_secs(59), 100);
    assert_eq!(response_length(&steady).await.unwrap(), 100);
    for (client, seconds) in [
        (slow_server_client(Duration::from_secs(61), 1), 60),
        (steady.with_read_limits(ReadLimits::default()), 600),
    ] {
        let error = response_length(&client).await.unwrap_err();
        assert!(
            matches!(error, Error::Timeout { limit, .. } if limit.as_secs() == seconds),
            "{error}"
        );
    }
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

/// Sends `compressed` in chunks to clients that accept gzip, and `plain` to others.
async fn gzip_server(compressed: Vec<u8>, chunk: usize) -> Server {
    Server::start(Options::default(), move |request| {
        if request
            .headers()
            .get("accept-encoding")
            .is_none_or(|value| value != "gzip")
        {
            return Response::new(body("plain"));
        }
        let frames = compressed
            .chunks(chunk)
            .map(|chunk| Ok(Frame::data(Bytes::copy_from_slice(chunk))));
        let body = Body::new(StreamBody::new(stream::iter(frames.collect::<Vec<_>>())));
        Response::builder()
            .header("content-encoding", "gzip")
            .body(body)
            .unwrap()
    })
    .await
}

#[tokio::test]
async fn responses_are_compressed_unless_compression_is_disabled() {
    let list = json!((0..30_000).map(|n| format!("pod-{}", n % 7)).collect::<Vec<_>>());
    for chunk in [7, 1 << 20] {
        let server = gzip_server(gzip(list.to_string().as_bytes()), chunk).await;
        assert_eq!(server.client(json!({})).await.get_path("/").await.unwrap(), list);
        let plain = client(server.cluster(json!({"disable-compression": true})), json!({}));
        assert_eq!(
            response_length(&plain.await.unwrap()).await.unwrap(),
            "plain".len()
        );
    }
}

#[tokio::test]
async fn every_member_of_a_gzip_stream_is_read() {
    let members = ["[1,", "", "2,", "3]"].map(|it| gzip(it.as_bytes()));
    for chunk in [1, members[0].len(), 1 << 20] {
        let server = gzip_server(members.concat(), chunk).await;
        assert_eq!(
            server.client(json!({})).await.get_path("/").await.unwrap(),
            json!([1, 2, 3])
        );
    }
}

#[tokio::test]
async fn the_size_limit_counts_decompressed_bytes() {
    let server = gzip_server(gzip(&vec![b' '; 1 << 20]), 1 << 20).await;
    let read_limits = ReadLimits {
        response_bytes: 100_000,
        ..ReadLimits::default()
    };
    let error = response_length(&server.client(json!({})).await.with_read_limits(read_limits))
        .await
        .unwrap_err();
    assert!(error.is_too_large(), "{error}");
}

#[tokio::test]
async fn damaged_gzip_is_an_error() {
    let intact = gzip(b"[1, 2, 3]");
    for damaged in [
        intact[..intact.len() - 3].to_vec(),
        [&intact, &b"more"[..]].concat(),
        b"not gzip at all".to_vec(),
    ] {
        let server = gzip_server(damaged, 1 << 20).await;
        let outcome = response_length(&server.client(json!({})).await).await;
        assert!(matches!(outcome, Err(Error::Transport { .. })), "{outcome:?}");
    }
}
