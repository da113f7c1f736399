//! Interoperability with `rancher/remotedialer` in both roles. `tests/interop` has the Go peer.
//!
//! Without Go the tests are skipped.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use http::{HeaderMap, HeaderName, HeaderValue};
use runtime::CancellationToken;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tunnel::client::{self, ClientConfig, ClientState};
use tunnel::{AllowList, Limits, Registry, TcpDialer, TlsConnector};

/// A child process that dies with the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Builds the Go peer. Returns `None` if Go is not installed.
fn build_go_peer() -> Option<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interop");
    // Use one binary per test process, so that a concurrent test run cannot overwrite it while it is running.
    let binary =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("tunnel-interop-{}", std::process::id()));
    static BUILT: std::sync::Once = std::sync::Once::new();
    if !testkit::requires(&["go"]) {
        return None;
    }
    BUILT.call_once(|| {
        let status = Command::new("go")
            .args(["build", "-o"])
            .arg(&binary)
            .arg(".")
            .current_dir(source)
            .status()
            .expect("Go starts");
        assert!(status.success(), "the Go program does not build");
    });
    Some(binary)
}

async fn start_echo_target() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = socket.split();
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
    });
    address
}

/// A transfer size that exceeds both ends' buffers.
const BULK: usize = 16 << 20;

/// Starts a target for bulk uploads (`u`) or downloads (`d`). The tests never do both at once, because that would
/// deadlock remotedialer. It uses one flag for "paused" and "pausing", so its writer blocks when its own reader has
/// paused the peer.
async fn start_bulk_target() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                if socket.read_u8().await? == b'u' {
                    socket.read_exact(&mut vec![0; BULK]).await?;
                    socket.write_all(b".").await
                } else {
                    socket.write_all(&vec![7; BULK]).await
                }
            });
        }
    });
    address
}

async fn read_head(io: &mut TcpStream) -> HeaderMap {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(io.read_u8().await.expect("a request"));
    }
    let head = String::from_utf8(head).expect("valid text");
    let mut headers = HeaderMap::new();
    for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        let name = HeaderName::try_from(name).expect("a header name");
        headers.append(name, HeaderValue::from_str(value).expect("a header value"));
    }
    headers
}

fn empty_trust_config() -> Arc<rustls::ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    Arc::new(config)
}

async fn get(address: &str, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.expect("the Go program listens");
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    socket
        .write_all(request.as_bytes())
        .await
        .expect("the Go program reads");
    let mut reply = String::new();
    socket
        .read_to_string(&mut reply)
        .await
        .expect("the Go program responds");
    reply
        .split_once("\r\n\r\n")
        .expect("an HTTP response")
        .1
        .to_owned()
}

/// A generous timeout, so that a deadlock fails the test instead of hanging it.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn our_client_serves_a_remotedialer_server() {
    let Some(binary) = build_go_peer() else { return };
    tokio::time::timeout(TEST_TIMEOUT, serve_a_remotedialer_server(&binary))
        .await
        .expect("the test does not deadlock");
}

async fn serve_a_remotedialer_server(binary: &Path) {
    let child = Command::new(binary)
        .arg("server")
        .stdout(Stdio::piped())
        .spawn()
        .expect("the Go program starts");
    let mut child = Process(child);
    let mut address = String::new();
    let stdout = child.0.stdout.take().expect("stdout is piped");
    BufReader::new(stdout)
        .read_line(&mut address)
        .expect("the Go program prints its address");
    let address = address.trim();
    let (target, bulk) = (start_echo_target().await, start_bulk_target().await);

    let config = ClientConfig::new(format!("ws://{address}/sockets/c1"), "c1");
    let mut state = config.state.subscribe();
    let shutdown = CancellationToken::new();
    let run = client::run(
        config,
        Arc::new(TlsConnector::new(empty_trust_config())),
        Arc::new(AllowList::new(
            [target.clone(), bulk.clone(), "127.0.0.1:1".to_owned()],
            TcpDialer,
        )),
        Env::system(),
        shutdown.clone(),
    );
    let running = tokio::spawn(run);
    state
        .wait_for(|state| *state == ClientState::Connected)
        .await
        .expect("the client runs");
    // The remotedialer server registers a session shortly after it completes the handshake.
    while get(address, &format!("/echo?address={target}&bytes=1"))
        .await
        .contains("failed to find Session")
    {
        tokio::task::yield_now().await;
    }

    for (exchange, target, size) in [
        ("echo", &target, 1),
        ("echo", &target, 70_000),
        ("echo", &target, 1 << 20),
        ("download", &bulk, BULK),
        ("upload", &bulk, BULK),
    ] {
        assert_eq!(
            get(address, &format!("/{exchange}?address={target}&bytes={size}")).await,
            format!("passed {size}")
        );
    }
    let rejected = get(address, "/echo?address=10.0.0.1:443&bytes=1").await;
    assert_eq!(rejected, "error: 10.0.0.1:443 is not on the agent's allow list");
    let failed = get(address, "/echo?address=127.0.0.1:1&bytes=1").await;
    assert!(
        failed.starts_with("error: dial 127.0.0.1:1: Connection refused"),
        "{failed}"
    );
    assert_eq!(*state.borrow(), ClientState::Connected);
    shutdown.cancel();
    running
        .await
        .expect("the task does not panic")
        .expect("the URL is valid");
}

#[tokio::test]
async fn our_hub_dials_through_a_remotedialer_client() {
    let Some(binary) = build_go_peer() else { return };
    tokio::time::timeout(TEST_TIMEOUT, dial_through_a_remotedialer_client(&binary))
        .await
        .expect("the test does not deadlock");
}

async fn dial_through_a_remotedialer_client(binary: &Path) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!(
        "ws://{}/sockets/c1",
        listener.local_addr().expect("the listener is bound")
    );
    let _child = Process(
        Command::new(binary)
            .args(["client", &url])
            .spawn()
            .expect("the Go program starts"),
    );
    let (mut socket, _) = listener.accept().await.expect("the client connects");
    let headers = read_head(&mut socket).await;
    assert_eq!(headers["authorization"], "Bearer t");
    let response = tunnel::switch_protocols(&headers).expect("a WebSocket handshake");
    let mut text = "HTTP/1.1 101 Switching Protocols\r\n".to_owned();
    for (name, value) in response.headers() {
        text.push_str(&format!("{name}: {}\r\n", value.to_str().expect("valid text")));
    }
    text.push_str("\r\n");
    socket.write_all(text.as_bytes()).await.expect("the client reads");
    let registry = Registry::new(Env::system(), Limits::default());
    let serving = registry.clone();
    tokio::spawn(async move { serving.serve("c1", socket).await });
    while !registry.is_connected("c1") {
        tokio::task::yield_now().await;
    }

    let target = start_echo_target().await;
    for size in [1, 70_000, 1 << 20] {
        let stream = registry.dial("c1", "tcp", &target).expect("the dial succeeds");
        let (mut reader, mut writer) = tokio::io::split(stream);
        let sent: Vec<u8> = (0..size).map(|n: u32| (n ^ (n >> 8)) as u8).collect();
        let mut read = vec![0; sent.len()];
        let expected = sent.clone();
        let writing = tokio::spawn(async move { writer.write_all(&sent).await.map(|()| writer) });
        reader.read_exact(&mut read).await.expect("all bytes are echoed");
        assert!(read == expected);
        drop(
            writing
                .await
                .expect("the task does not panic")
                .expect("an open stream"),
        );
    }
    let target = start_bulk_target().await;
    let mut upload = registry.dial("c1", "tcp", &target).expect("the dial succeeds");
    upload.write_all(b"u").await.expect("an open stream");
    upload.write_all(&vec![7; BULK]).await.expect("an open stream");
    assert_eq!(upload.read_u8().await.expect("the upload is acknowledged"), b'.');
    let mut download = registry.dial("c1", "tcp", &target).expect("the dial succeeds");
    download.write_all(b"d").await.expect("an open stream");
    // Wait until the peer has been paused.
    while registry.connected()[0].stats.pauses_sent == 0 {
        tokio::task::yield_now().await;
    }
    let mut all = Vec::new();
    download
        .read_to_end(&mut all)
        .await
        .expect("the stream closes cleanly");
    assert_eq!(all.len(), BULK);
    let mut stream = registry
        .dial("c1", "tcp", "127.0.0.1:1")
        .expect("the dial succeeds");
    let error = stream.read_u8().await.expect_err("the port is closed");
    assert!(error.to_string().contains("connection refused"), "{error}");

    // Wait longer than either side's ping interval, so that both have pinged.
    tokio::time::timeout(Duration::from_secs(6), wait_for_disconnect(&registry))
        .await
        .expect_err("the tunnel stays connected");
}

async fn wait_for_disconnect(registry: &Registry) {
    while registry.is_connected("c1") {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
