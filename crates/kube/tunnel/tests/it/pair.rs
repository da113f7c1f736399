//! A registry and a client over in-memory pipes: streams, rejections, take-over, reconnects and dead links.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::Env;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use runtime::CancellationToken;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Notify;
use tunnel::client::{self, ClientConfig, ClientState};
use tunnel::{AllowList, BoxIo, Connector, DialFailure, Dialer, DialerError, Limits, Registry, SessionEnd};

const CLUSTER: &str = "00000000-0000-4000-8000-000000000001";

/// A hub that accepts connections over in-memory pipes.
#[derive(Clone)]
struct Hub {
    registry: Registry,
    session_ends: Arc<Mutex<Vec<SessionEnd>>>,
    /// The rejections to send before an attempt is accepted.
    rejections: Arc<Mutex<VecDeque<&'static str>>>,
    /// The `Authorization` header of each connection attempt.
    tokens: Arc<Mutex<Vec<String>>>,
    /// The time of each connection attempt.
    attempts: Arc<Mutex<Vec<tokio::time::Instant>>>,
    /// Bytes sent right after the handshake, before any from the registry.
    initial_bytes: Vec<u8>,
    /// When notified, the pipes stay open and carry nothing more.
    stall: Arc<Notify>,
    /// The pipes carry [`SLOW_LINK_RATE`] bytes a second each way.
    is_slow: bool,
}

/// The speed of a slow link, in bytes per second.
const SLOW_LINK_RATE: usize = 2_000;

/// Copies bytes one way, slowly.
async fn copy_slowly(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut part = [0; SLOW_LINK_RATE / 10];
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let size = from.read(&mut part).await?;
        to.write_all(&part[..size]).await?;
    }
}

impl Hub {
    fn new() -> Self {
        Self {
            registry: Registry::new(Env::system(), Limits::default()),
            session_ends: Arc::default(),
            rejections: Arc::default(),
            tokens: Arc::default(),
            attempts: Arc::default(),
            initial_bytes: Vec::new(),
            stall: Arc::default(),
            is_slow: false,
        }
    }

    async fn accept(self, mut io: DuplexStream) {
        let head = read_head(&mut io).await;
        let headers = parse_headers(&head);
        let token = headers
            .get("authorization")
            .map_or("none", |value| value.to_str().expect("valid text"));
        self.tokens.lock().expect("not poisoned").push(token.to_owned());
        let now = tokio::time::Instant::now();
        self.attempts.lock().expect("not poisoned").push(now);
        let rejection = self.rejections.lock().expect("not poisoned").pop_front();
        if let Some(rejection) = rejection {
            io.write_all(rejection.as_bytes())
                .await
                .expect("the client is connected");
            return;
        }
        let response = tunnel::switch_protocols(&headers).expect("a WebSocket handshake");
        let mut text = "HTTP/1.1 101 Switching Protocols\r\n".to_owned();
        for (name, value) in response.headers() {
            text.push_str(&format!("{name}: {}\r\n", value.to_str().expect("valid text")));
        }
        text.push_str("\r\n");
        io.write_all(text.as_bytes())
            .await
            .expect("the client is connected");
        io.write_all(&self.initial_bytes)
            .await
            .expect("the client is connected");
        // An intermediate pipe that a test can stall.
        let (mut relay_io, registry_io) = duplex(64 << 10);
        let (stall, is_slow) = (Arc::clone(&self.stall), self.is_slow);
        let relay = async move {
            let copying = async {
                if is_slow {
                    let (relay_io, io) = (tokio::io::split(&mut relay_io), tokio::io::split(&mut io));
                    tokio::try_join!(copy_slowly(relay_io.0, io.1), copy_slowly(io.0, relay_io.1)).map(drop)
                } else {
                    tokio::io::copy_bidirectional(&mut relay_io, &mut io)
                        .await
                        .map(drop)
                }
            };
            tokio::select! {
                biased;
                () = stall.notified() => std::future::pending::<()>().await,
                done = copying => drop(done),
            }
        };
        tokio::spawn(relay);
        let end = self.registry.serve(CLUSTER, registry_io).await;
        self.session_ends.lock().expect("not poisoned").push(end);
    }
}

async fn read_head(io: &mut DuplexStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(io.read_u8().await.expect("a request"));
    }
    String::from_utf8(head).expect("valid text")
}

fn parse_headers(head: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        let name = HeaderName::try_from(name).expect("a header name");
        headers.append(name, HeaderValue::from_str(value).expect("a header value"));
    }
    headers
}

impl Connector for Hub {
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, io::Result<BoxIo>> {
        assert_eq!((host, port, tls), ("hub.example", 6443, true));
        let hub = self.clone();
        Box::pin(async move {
            let (client_io, server_io) = duplex(64 << 10);
            tokio::spawn(hub.accept(server_io));
            Ok(Box::new(client_io) as BoxIo)
        })
    }
}

/// Targets of the cluster: `echo:1` sends everything back, `hello:1` sends "hello" and closes, `hang:1` never reads.
#[derive(Clone, Copy)]
struct Targets;

impl Dialer for Targets {
    fn dial(&self, _: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        let address = address.to_owned();
        Box::pin(async move {
            let (client_io, mut server_io) = duplex(16 << 10);
            match address.as_str() {
                "echo:1" => {
                    tokio::spawn(async move {
                        let (mut reader, mut writer) = tokio::io::split(server_io);
                        tokio::io::copy(&mut reader, &mut writer).await
                    });
                }
                "hello:1" => {
                    tokio::spawn(async move { server_io.write_all(b"hello").await });
                }
                "hang:1" => std::mem::forget(server_io),
                _ => {
                    return Err(DialerError::Failed {
                        address,
                        source: io::ErrorKind::ConnectionRefused.into(),
                    });
                }
            }
            Ok(Box::new(client_io) as BoxIo)
        })
    }
}

struct Agent {
    state: tokio::sync::watch::Receiver<ClientState>,
    shutdown: CancellationToken,
}

fn start_agent(hub: &Hub) -> Agent {
    let mut config = ClientConfig::new(
        format!("https://hub.example:6443/apis/proxies.clusternet.io/v1alpha1/sockets/{CLUSTER}"),
        CLUSTER,
    );
    let attempt = Arc::new(Mutex::new(0));
    config.headers = Arc::new(move || {
        let attempt = Arc::clone(&attempt);
        Box::pin(async move {
            let mut number = attempt.lock().expect("not poisoned");
            *number += 1;
            let value = HeaderValue::try_from(format!("Bearer t{number}"))?;
            Ok([(http::header::AUTHORIZATION, value)].into_iter().collect())
        })
    });
    let state = config.state.subscribe();
    let shutdown = CancellationToken::new();
    let targets = ["echo:1", "hello:1", "hang:1", "closed:1"].map(str::to_owned);
    let dialer = Arc::new(AllowList::new(targets, Targets));
    let run = client::run(
        config,
        Arc::new(hub.clone()),
        dialer,
        Env::system(),
        shutdown.clone(),
    );
    tokio::spawn(async move { run.await.expect("the URL is valid") });
    Agent { state, shutdown }
}

impl Agent {
    async fn wait_until_connected(&mut self, hub: &Hub) {
        self.state
            .wait_for(|state| *state == ClientState::Connected)
            .await
            .expect("the agent runs");
        while !hub.registry.is_connected(CLUSTER) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn wait_until_disconnected(&mut self) -> String {
        let state = self
            .state
            .wait_for(|state| matches!(state, ClientState::Disconnected(Some(_))))
            .await;
        match &*state.expect("the agent runs") {
            ClientState::Disconnected(Some(reason)) => reason.clone(),
            ClientState::Disconnected(None) | ClientState::Connected => {
                unreachable!("excluded by `wait_for`")
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn carries_streams_both_ways_under_back_pressure() {
    let hub = Hub::new();
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let stream = hub
        .registry
        .dial(CLUSTER, "tcp", "echo:1")
        .expect("the dial succeeds");
    let (mut reader, mut writer) = tokio::io::split(stream);
    let sent: Vec<u8> = (0..8_000_000_u32).map(|n| (n ^ (n >> 9)) as u8).collect();
    let expected = sent.clone();
    let writing = tokio::spawn(async move { writer.write_all(&sent).await.map(|()| writer) });
    let mut read = vec![0; expected.len()];
    reader.read_exact(&mut read).await.expect("all bytes are echoed");
    assert!(read == expected);
    let mut writer = writing
        .await
        .expect("the task does not panic")
        .expect("an open stream");
    let stats = hub.registry.connected()[0].stats;
    assert!(stats.unread_bytes + stats.unsent_bytes == 0, "{stats:?}");
    writer.shutdown().await.expect("an open stream");
    let mut rest = Vec::new();
    reader
        .read_to_end(&mut rest)
        .await
        .expect("the stream closes cleanly");
    assert!(rest.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_remote_close_reads_as_eof() {
    let hub = Hub::new();
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let mut stream = hub
        .registry
        .dial(CLUSTER, "tcp", "hello:1")
        .expect("the dial succeeds");
    let mut read = String::new();
    stream
        .read_to_string(&mut read)
        .await
        .expect("the stream closes cleanly");
    assert_eq!(read, "hello");
}

#[tokio::test(start_paused = true)]
async fn a_rejected_or_failed_dial_reports_the_reason() {
    let hub = Hub::new();
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    for (address, text) in [
        ("metadata:80", "metadata:80 is not on the agent's allow list"),
        ("closed:1", "dial closed:1: connection refused"),
    ] {
        let mut stream = hub
            .registry
            .dial(CLUSTER, "tcp", address)
            .expect("the dial succeeds");
        let error = stream
            .read_u8()
            .await
            .expect_err("the agent reports a dial error");
        assert_eq!(error.to_string(), text);
    }
    let error = hub
        .registry
        .dial("unknown", "tcp", "echo:1")
        .expect_err("no such cluster");
    assert_eq!(
        error,
        DialFailure::NotConnected {
            cluster_id: "unknown".to_owned()
        }
    );
    assert_eq!(hub.registry.metrics().dials_total, 2);
    assert_eq!(hub.registry.metrics().dial_failures_total, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_stream_does_not_block_other_streams() {
    let hub = Hub::new();
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let mut stuck = hub
        .registry
        .dial(CLUSTER, "tcp", "hang:1")
        .expect("the dial succeeds");
    let filling = tokio::spawn(async move { stuck.write_all(&vec![0; 16 << 20]).await });
    let mut stream = hub
        .registry
        .dial(CLUSTER, "tcp", "echo:1")
        .expect("the dial succeeds");
    for _ in 0..100 {
        stream.write_all(&[7; 10_000]).await.expect("an open stream");
        stream.read_exact(&mut [0; 10_000]).await.expect("an open stream");
    }
    assert!(!filling.is_finished());
    filling.abort();
}

#[tokio::test(start_paused = true)]
async fn the_newest_session_of_a_cluster_wins() {
    let hub = Hub::new();
    let mut first = start_agent(&hub);
    first.wait_until_connected(&hub).await;
    let mut stream = hub
        .registry
        .dial(CLUSTER, "tcp", "echo:1")
        .expect("the dial succeeds");
    let mut second = start_agent(&hub);
    second.wait_until_connected(&hub).await;
    first.wait_until_disconnected().await;
    first.shutdown.cancel();
    let error = stream.read_u8().await.expect_err("the tunnel is disconnected");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    assert_eq!(
        error.to_string(),
        "the tunnel is disconnected: a newer connection of the same cluster took over"
    );
    let mut stream = hub
        .registry
        .dial(CLUSTER, "tcp", "hello:1")
        .expect("the newer tunnel");
    assert_eq!(stream.read_u8().await.expect("the target sends data"), b'h');
    let metrics = hub.registry.metrics();
    assert_eq!((metrics.sessions, metrics.replaced_total), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn reconnects_with_a_fresh_credential_until_accepted() {
    let hub = Hub::new();
    for _ in 0..5 {
        hub.rejections
            .lock()
            .expect("not poisoned")
            .push_back("HTTP/1.1 403 Forbidden\r\nContent-Length: 9\r\n\r\nforbidden");
    }
    let mut agent = start_agent(&hub);
    let reason = agent.wait_until_disconnected().await;
    assert!(reason.contains("HTTP 403"), "{reason}");
    agent.wait_until_connected(&hub).await;
    let expected: Vec<String> = (1..=6).map(|number| format!("Bearer t{number}")).collect();
    assert_eq!(*hub.tokens.lock().expect("not poisoned"), expected);
    hub.registry.disconnect(CLUSTER);
    agent.wait_until_disconnected().await;
    agent.wait_until_connected(&hub).await;
}

/// The times between attempts.
fn reconnect_delays(hub: &Hub) -> Vec<Duration> {
    let attempts = hub.attempts.lock().expect("not poisoned");
    attempts.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[tokio::test(start_paused = true)]
async fn retries_forever_with_backoff_and_jitter() {
    const FAILURES: usize = 1_000;
    let hub = Hub::new();
    let rejection = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n";
    hub.rejections
        .lock()
        .expect("not poisoned")
        .extend(std::iter::repeat_n(rejection, FAILURES));
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let delays = reconnect_delays(&hub);
    assert_eq!(delays.len(), FAILURES);
    // The timer's rounding tolerance.
    let tick = Duration::from_millis(2);
    let mut backoff = Duration::from_millis(500);
    for wait in &delays {
        assert!(
            *wait >= backoff / 2 && *wait <= backoff + tick,
            "waited {wait:?} with a backoff of {backoff:?}"
        );
        backoff = (backoff * 2).min(Duration::from_secs(30));
    }
    let capped_delays: std::collections::BTreeSet<_> = delays[10..].iter().collect();
    assert!(
        capped_delays.len() > 100,
        "{} distinct delays",
        capped_delays.len()
    );

    // The agent reconnects quickly after a session that lasted a minute, but backs off after a short one.
    for (session_length, expect_quick_retry) in
        [(Duration::from_secs(61), true), (Duration::from_secs(1), false)]
    {
        tokio::time::sleep(session_length).await;
        let disconnected_at = tokio::time::Instant::now();
        hub.registry.disconnect(CLUSTER);
        agent.wait_until_disconnected().await;
        agent.wait_until_connected(&hub).await;
        let reconnected_at = *hub
            .attempts
            .lock()
            .expect("not poisoned")
            .last()
            .expect("an attempt");
        let wait = reconnected_at - disconnected_at;
        let base = Duration::from_millis(500);
        let as_expected = if expect_quick_retry {
            wait <= base + tick
        } else {
            wait >= base
        };
        assert!(as_expected, "{wait:?} after {session_length:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn both_ends_notice_a_dead_link_in_seconds() {
    let hub = Hub::new();
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let mut stream = hub
        .registry
        .dial(CLUSTER, "tcp", "echo:1")
        .expect("the dial succeeds");
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert!(
        hub.registry.is_connected(CLUSTER),
        "pings keep an idle tunnel connected"
    );
    let start = tokio::time::Instant::now();
    hub.stall.notify_waiters();
    let (reason, error) = tokio::join!(agent.wait_until_disconnected(), stream.read_u8());
    assert!(
        start.elapsed() <= Duration::from_secs(30),
        "{:?}",
        start.elapsed()
    );
    assert_eq!(reason, "the peer has been silent for 29 s");
    let error = error.expect_err("the tunnel is disconnected");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    agent.wait_until_connected(&hub).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_finds_a_dead_link_sooner_and_survives_a_slow_target() {
    for idle in [0, 1, 7, 19, 21] {
        let hub = Hub::new();
        let mut agent = start_agent(&hub);
        agent.wait_until_connected(&hub).await;
        let mut stream = hub
            .registry
            .dial(CLUSTER, "tcp", "hang:1")
            .expect("the dial succeeds");
        stream.write_all(b"unanswered").await.expect("an open stream");
        tokio::time::sleep(Duration::from_secs(100 + idle)).await;
        hub.stall.notify_waiters();
        stream
            .write_all(b"lost")
            .await
            .expect("a silent target does not end the tunnel");
        let read = tokio::time::timeout(Duration::from_secs(10), stream.read_u8()).await;
        let error = read
            .expect("the loss is detected")
            .expect_err("the tunnel is disconnected");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_works_and_its_loss_is_detected_quickly() {
    const SIZE: usize = 300_000;
    let hub = Hub {
        is_slow: true,
        ..Hub::new()
    };
    let mut agent = start_agent(&hub);
    agent.wait_until_connected(&hub).await;
    let start = tokio::time::Instant::now();
    let stream = hub
        .registry
        .dial(CLUSTER, "tcp", "echo:1")
        .expect("the dial succeeds");
    let (mut reader, mut writer) = tokio::io::split(stream);
    // The last third is still in flight.
    let writing = tokio::spawn(async move { writer.write_all(&[7; SIZE * 3 / 2]).await.map(|()| writer) });
    let mut read = vec![0; SIZE];
    reader
        .read_exact(&mut read)
        .await
        .expect("the tunnel stays connected");
    assert!(start.elapsed() >= Duration::from_secs((SIZE / SLOW_LINK_RATE) as u64));

    let start = tokio::time::Instant::now();
    hub.stall.notify_waiters();
    let (reason, error) = tokio::join!(agent.wait_until_disconnected(), reader.read_to_end(&mut read));
    assert!(
        start.elapsed() <= Duration::from_secs(30),
        "{:?}",
        start.elapsed()
    );
    assert_eq!(reason, "the peer has been silent for 29 s");
    let error = error.expect_err("the tunnel is disconnected");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    drop(writing.await);
}

/// A malicious hub sends the agent an oversized frame header.
#[tokio::test(start_paused = true)]
async fn the_agent_rejects_a_two_gigabyte_frame() {
    // A final binary WebSocket frame, unmasked, whose 64-bit length follows.
    let mut initial_bytes = vec![0x82, 0x7f];
    initial_bytes.extend_from_slice(&(1_u64 << 31).to_be_bytes());
    initial_bytes.extend_from_slice(&[0; 10]);
    let mut hub = Hub {
        initial_bytes,
        ..Hub::new()
    };
    let mut agent = start_agent(&hub);
    let reason = agent.wait_until_disconnected().await;
    assert!(reason.contains("too long"), "{reason}");
    hub.initial_bytes.clear();
    let mut other = start_agent(&hub);
    other.wait_until_connected(&hub).await;
}

/// The header declares 2^31 bytes but only 10 follow, so the frame must be rejected by its header alone.
#[tokio::test(start_paused = true)]
async fn a_frame_that_claims_two_gigabytes_closes_the_tunnel() {
    let registry = Registry::new(Env::system(), Limits::default());
    let (mut client_io, server_io) = duplex(1 << 16);
    let serving = tokio::spawn(async move { registry.serve(CLUSTER, server_io).await });
    // A final binary WebSocket frame, masked, whose 64-bit length follows.
    let mut frame = vec![0x82, 0xff];
    frame.extend_from_slice(&(1_u64 << 31).to_be_bytes());
    frame.extend_from_slice(&[0; 14]);
    client_io.write_all(&frame).await.expect("an open pipe");
    let end = serving.await.expect("the task does not panic");
    assert!(
        matches!(&end, SessionEnd::Socket(text) if text.contains("too long")),
        "{end}"
    );
}
