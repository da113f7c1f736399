use std::sync::atomic::AtomicUsize;

use clock::Env;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio_rustls::TlsConnector;

use super::*;
use crate::pki::{Identity, Pki, ServingCertificate, client_config, server_config};

#[derive(Default)]
struct Echo {
    handled: AtomicUsize,
    /// Requests for `/slow` wait for this.
    finish_slow_request: Notify,
}

impl Handle for Echo {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            if request.uri().path() == "/slow" {
                self.finish_slow_request.notified().await;
            }
            self.handled.fetch_add(1, Ordering::SeqCst);
            Response::new(Body::from(format!(
                "{} {}",
                request.uri().path(),
                peer.certificates.len()
            )))
        })
    }
}

struct TestServer {
    address: SocketAddr,
    pki: Pki,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<()>,
    handler: Arc<Echo>,
}

async fn start_server(limits: Limits) -> TestServer {
    let env = Env::system();
    let pki = Pki::ephemeral(&[], &env).unwrap();
    let certificate = ServingCertificate::new(&pki.serving).unwrap();
    let tls = server_config(certificate, &[pki.ca.certificate_pem()]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let handler = Arc::new(Echo::default());
    let task = tokio::spawn(serve(listener, tls, handler.clone(), limits, shutdown.clone()));
    TestServer {
        address,
        pki,
        shutdown,
        task,
        handler,
    }
}

impl TestServer {
    async fn connect(
        &self,
        identity: Option<&Identity>,
        protocol: &str,
    ) -> tokio_rustls::client::TlsStream<TcpStream> {
        let mut config = client_config(self.pki.ca.certificate_pem(), identity).unwrap();
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let stream = TcpStream::connect(self.address).await.unwrap();
        // Disable Nagle's algorithm, so that a server deadline cannot expire while the kernel holds written data back.
        stream.set_nodelay(true).unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .unwrap()
    }

    async fn get(&self, identity: Option<&Identity>, path: &str) -> String {
        let mut stream = self.connect(identity, "http/1.1").await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.rsplit("\r\n").next().unwrap().to_owned()
    }
}

#[tokio::test]
async fn passes_peer_certificates_to_the_handler() {
    let server = start_server(Limits::default()).await;
    assert_eq!(server.get(None, "/a").await, "/a 0");
    assert_eq!(server.get(Some(&server.pki.admin), "/b").await, "/b 1");
    let foreign = Pki::ephemeral(&[], &Env::system()).unwrap();
    assert_eq!(
        server.get(Some(&foreign.admin), "/c").await,
        "/c 1",
        "the handshake does not verify the client's chain"
    );
    let stream = server.connect(Some(&server.pki.admin), "h2").await;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    let request = Request::get("https://localhost/d").body(Body::empty()).unwrap();
    let response = sender.send_request(request).await.unwrap();
    let body = Body::new(response.into_body()).read(1_000).await.unwrap();
    assert_eq!(&body[..], b"/d 1");
}

#[tokio::test]
async fn stalled_handshakes_do_not_lock_out_clients() {
    let server = start_server(Limits {
        handshakes: 16,
        ..Limits::default()
    })
    .await;
    let mut stalled = Vec::new();
    for _ in 0..300 {
        stalled.push(TcpStream::connect(server.address).await.unwrap());
    }
    assert_eq!(server.get(None, "/a").await, "/a 0");
    // The oldest handshakes were evicted.
    let mut byte = [0];
    assert_eq!(stalled[0].read(&mut byte).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn a_slow_handshake_times_out() {
    let server = start_server(Limits {
        handshake_timeout: Duration::from_millis(50),
        ..Limits::default()
    })
    .await;
    let mut silent = TcpStream::connect(server.address).await.unwrap();
    let mut byte = [0];
    assert_eq!(silent.read(&mut byte).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn slow_headers_time_out() {
    let server = start_server(Limits {
        header_timeout: Duration::from_millis(50),
        ..Limits::default()
    })
    .await;
    let mut slow = server.connect(None, "http/1.1").await;
    slow.write_all(b"GET / HTTP/1.1\r\nX-One: ").await.unwrap();
    let mut response = Vec::new();
    // The connection must close, with or without a 408.
    let _read_result = slow.read_to_end(&mut response).await;
    assert_eq!(server.handler.handled.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_response_may_outlast_the_header_timeout() {
    let server = start_server(Limits {
        header_timeout: Duration::from_millis(50),
        ..Limits::default()
    })
    .await;
    let mut waiting = server.connect(None, "http/1.1").await;
    waiting
        .write_all(b"GET /slow HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    for _ in 0..3 {
        // The server closes each idle connection after the header timeout, so three timeouts elapse.
        let mut idle = server.connect(None, "http/1.1").await;
        let _read_result = idle.read_to_end(&mut Vec::new()).await;
    }
    server.handler.finish_slow_request.notify_one();
    let mut response = String::new();
    waiting.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn rejects_oversized_headers() {
    let server = start_server(Limits {
        header_bytes: 16 * 1024,
        ..Limits::default()
    })
    .await;
    let mut stream = server.connect(None, "http/1.1").await;
    let token = "x".repeat(1 << 20);
    let request = format!("GET / HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n");
    // The server may close before it has read everything.
    let _write_result = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    let _read_result = stream.read_to_end(&mut response).await;
    let response = String::from_utf8_lossy(&response);
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 431"),
        "{response}"
    );
    assert_eq!(server.handler.handled.load(Ordering::SeqCst), 0);
    assert_eq!(server.get(None, "/a").await, "/a 0");
}

#[tokio::test]
async fn shutdown_aborts_requests_after_the_drain_period() {
    let server = start_server(Limits {
        shutdown_drain: Duration::from_millis(200),
        ..Limits::default()
    })
    .await;
    let mut running = server.connect(None, "http/1.1").await;
    running
        .write_all(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    let mut stuck = server.connect(None, "http/1.1").await;
    stuck
        .write_all(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    // Send a third request. Once it has been served, the two slow requests are being handled.
    while server.handler.handled.load(Ordering::SeqCst) < 1 {
        assert_eq!(server.get(None, "/a").await, "/a 0");
    }
    server.shutdown.cancel();
    server.task.await.unwrap();
    let mut response = Vec::new();
    let _read_result = stuck.read_to_end(&mut response).await;
    assert!(response.is_empty());
    assert!(
        TcpStream::connect(server.address).await.is_err(),
        "the listener is closed"
    );
}

#[tokio::test]
async fn an_unread_body_is_drained_or_closes_the_connection() {
    let large = 256 * 1_024 + 1;
    let long = "x".repeat(large);
    for (headers, body, is_reused) in [
        ("Content-Length: 5", Some("hello"), true),
        ("Content-Length: 0", Some(""), true),
        (
            "Transfer-Encoding: chunked",
            Some("5\r\nhello\r\n0\r\n\r\n"),
            true,
        ),
        ("Content-Length: 262144", Some(&long[1..]), true),
        // The connection is closed if the body is too large, waits for `100 Continue`, or is never sent.
        ("Content-Length: 262145", None, false),
        ("Content-Length: 5\r\nExpect: 100-continue", None, false),
        ("Content-Length: 5", None, false),
        ("Transfer-Encoding: chunked", None, false),
    ] {
        // Only a body that never arrives may time out.
        let server = start_server(Limits {
            body_drain: body.map_or(Duration::from_millis(100), |_| Duration::from_secs(120)),
            ..Limits::default()
        })
        .await;
        let mut stream = server.connect(None, "http/1.1").await;
        let head = format!("POST /a HTTP/1.1\r\nHost: x\r\n{headers}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        while server.handler.handled.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        if let Some(body) = body {
            stream.write_all(body.as_bytes()).await.unwrap();
            let next = "GET /b HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            stream.write_all(next.as_bytes()).await.unwrap();
        }
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.unwrap();
        let (first, second) = responses.split_once("/a 0").unwrap();
        assert!(first.starts_with("HTTP/1.1 200 "), "{headers}: {responses}");
        assert_eq!(
            first.contains("connection: close"),
            !is_reused,
            "{headers}: {responses}"
        );
        assert_eq!(second.ends_with("/b 0"), is_reused, "{headers}: {responses}");
    }
}

#[test]
fn fewer_descriptors_mean_fewer_connections_and_handshakes() {
    for (files, expected) in [
        (256, (224, 224, 11)),
        (1_024, (896, 896, 45)),
        (20_000, (19_744, 19_744, 1_010)),
        (usize::MAX, (usize::MAX - 256, 20_000, 1_024)),
    ] {
        let limits = Limits::for_file_limit(files);
        assert_eq!(
            (limits.file_descriptors, limits.connections, limits.handshakes),
            expected
        );
    }
}

#[tokio::test]
async fn connections_cannot_use_reserved_descriptors() {
    let server = start_server(Limits {
        file_descriptors: 3,
        ..Limits::default()
    })
    .await;
    let config = client_config(server.pki.ca.certificate_pem(), None).unwrap();
    let stream = TcpStream::connect(server.address).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    assert!(connected.is_err());
}
