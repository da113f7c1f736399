//! Tests which requests the client retries.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use k8s_client::Client;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::server::TlsStream;

use crate::server::{Identity, body, client, cluster};

#[tokio::test(start_paused = true)]
async fn retry_after_is_obeyed_within_bounds() {
    // `expected` is the final status, the number of requests and the elapsed seconds.
    for (status, retry_after, failures, expected) in [
        (429, Some("2"), 3, (200, 4, 6)),
        (503, Some("1"), 1, (200, 2, 1)),
        (429, Some("1"), 99, (429, 11, 10)),
        (429, Some("25"), 99, (429, 3, 50)),
        (429, Some("4000000000"), 1, (429, 1, 0)),
        (429, Some("soon"), 1, (429, 1, 0)),
        (429, None, 1, (429, 1, 0)),
        (403, Some("1"), 1, (403, 1, 0)),
    ] {
        let bodies = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&bodies);
        let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
            let received = Arc::clone(&received);
            async move {
                let sent = request.into_body().collect().await?.to_bytes();
                let mut received = received.lock().unwrap();
                received.push(sent);
                let mut response =
                    Response::builder().status(if received.len() > failures { 200 } else { status });
                if let Some(seconds) = retry_after {
                    response = response.header("retry-after", seconds);
                }
                Ok::<_, Infallible>(response.body(body("")).unwrap())
            }
        }));
        let start = Instant::now();
        let response = client.request(Request::post("/").body(b"object".to_vec()).unwrap());
        let final_status = response.await.unwrap().status().as_u16();
        let bodies = bodies.lock().unwrap();
        assert_eq!(
            (final_status, bodies.len(), start.elapsed().as_secs()),
            expected,
            "{status} {retry_after:?}"
        );
        assert!(bodies.iter().all(|sent| sent == "object"));
    }
}

// HTTP/2 frame types, an error code and flags (RFC 9113).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const REFUSED_STREAM: u32 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in HPACK.
const STATUS_200: [u8; 1] = [0x88];

/// The server's end of an HTTP/2 connection, frame by frame.
struct RawHttp2Connection(TlsStream<TcpStream>);

impl RawHttp2Connection {
    async fn accept(listener: &TcpListener, identity: &Identity) -> Self {
        let socket = listener.accept().await.unwrap().0;
        let mut connection = Self(identity.acceptor(&["h2"]).accept(socket).await.unwrap());
        // Skip the client's connection preface.
        connection.0.read_exact(&mut [0; 24]).await.unwrap();
        connection.send(SETTINGS, 0, 0, &[]).await;
        connection
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        self.0.write_all(&frame).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Waits for the next request and returns its stream ID.
    async fn request(&mut self) -> u32 {
        loop {
            let [a, b, c, kind] = self.0.read_u32().await.unwrap().to_be_bytes();
            self.0.read_u8().await.unwrap();
            let stream = self.0.read_u32().await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.0.read_exact(&mut payload).await.unwrap();
            if kind == HEADERS {
                return stream;
            }
        }
    }

    async fn respond(&mut self) {
        let stream = self.request().await;
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, &STATUS_200)
            .await;
    }

    async fn go_away(&mut self, last_stream: u32) {
        self.send(GOAWAY, 0, 0, &[last_stream.to_be_bytes(), [0; 4]].concat())
            .await;
    }
}

async fn setup() -> (TcpListener, Identity, Client) {
    let (listener, identity) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Identity::new());
    let client = client(cluster(listener.local_addr().unwrap(), &identity.ca), json!({}));
    let client = client.await.unwrap();
    (listener, identity, client)
}

async fn send(client: &Client, method: Method) -> Result<Response<Bytes>, k8s_client::Error> {
    client
        .request(
            Request::builder()
                .method(method)
                .uri("/")
                .body(Vec::new())
                .unwrap(),
        )
        .await
}

#[tokio::test]
async fn goaway_retries_a_write_and_keeps_an_earlier_watch_open() {
    let (listener, identity, client) = setup().await;
    let server = async {
        let mut old = RawHttp2Connection::accept(&listener, &identity).await;
        let watch = old.request().await;
        old.send(HEADERS, END_HEADERS, watch, &STATUS_200).await;
        old.request().await;
        old.go_away(watch).await;
        let mut new = RawHttp2Connection::accept(&listener, &identity).await;
        new.respond().await;
        old.send(DATA, 0, watch, b"event").await;
        (old, new)
    };
    let requests = async {
        let mut watch = client.download("/").await.unwrap();
        send(&client, Method::POST).await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap(), "event");
    };
    tokio::join!(server, requests);
}

#[tokio::test]
async fn a_write_on_a_refused_stream_is_retried() {
    let (listener, identity, client) = setup().await;
    let server = async {
        let mut connection = RawHttp2Connection::accept(&listener, &identity).await;
        let stream = connection.request().await;
        connection
            .send(RST_STREAM, 0, stream, &REFUSED_STREAM.to_be_bytes())
            .await;
        connection.respond().await;
        connection
    };
    let (_frames, response) = tokio::join!(server, send(&client, Method::POST));
    assert_eq!(response.unwrap().status(), 200);
}

#[tokio::test]
async fn retries_only_reads_if_the_server_may_have_processed_them() {
    for (method, is_retried) in [
        (Method::GET, true),
        (Method::POST, false),
        (Method::DELETE, false),
    ] {
        let (listener, identity, client) = setup().await;
        tokio::spawn(async move {
            let mut closing = RawHttp2Connection::accept(&listener, &identity).await;
            let stream = closing.request().await;
            closing.go_away(stream).await;
            closing.0.shutdown().await.unwrap();
            let mut next = RawHttp2Connection::accept(&listener, &identity).await;
            next.respond().await;
            std::future::pending::<()>().await;
        });
        let outcome = send(&client, method.clone()).await;
        assert_eq!(outcome.is_ok(), is_retried, "{method}: {outcome:?}");
    }
}
