//! In-process end-to-end tests of the cluster proxy: a fake hub API server with one cluster, the hub's HTTP server, an
//! agent with a tunnel, and the member's API server behind TLS. All connections are pipes.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use clock::Env;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hub::peers::{PeerAddress, Peers};
use hub::{Config, Hub};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kube_http::Body;
use runtime::CancellationToken;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tunnel::client::{self, ClientConfig, ClientState};
use tunnel::{AllowList, BoxIo, Connector, Dialer, DialerError};

use crate::support::{FakeApiServer, call, call_raw, connect};

const ID: &str = "00000000-0000-4000-8000-000000000001";
const ROOT: &str = "/apis/proxies.clusternet.io/v1alpha1/sockets/00000000-0000-4000-8000-000000000001";

struct Tls {
    config: Arc<rustls::ServerConfig>,
    ca: String,
    /// A client certificate and key that the server trusts.
    client: (String, String),
}

/// The member's servers: its TLS API server at 10.0.0.1:6443, plain HTTP at web:80, an untrusted certificate at
/// 10.0.0.2:443, and a 4 GiB response at flood:80.
#[derive(Clone)]
struct Servers {
    trusted: Arc<rustls::ServerConfig>,
    untrusted: Arc<rustls::ServerConfig>,
    ca: String,
    client: (String, String),
    dials: Arc<AtomicUsize>,
    /// The number of bytes that flood:80 has written.
    flooded: Arc<AtomicUsize>,
}

fn tls(address: &str) -> Tls {
    let ca_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = rcgen::CertificateParams::new(Vec::new()).expect("valid SANs");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key).expect("a certificate");
    let issuer = rcgen::Issuer::new(params, ca_key);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let certificate = rcgen::CertificateParams::new(vec![address.to_owned()])
        .expect("valid SANs")
        .signed_by(&key, &issuer)
        .expect("a certificate");
    let client_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let client = rcgen::CertificateParams::new(Vec::new())
        .expect("valid SANs")
        .signed_by(&client_key, &issuer)
        .expect("a certificate");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.der().clone()).expect("a certificate");
    let clients =
        rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .expect("a valid CA");
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_client_cert_verifier(clients)
        .with_single_cert(
            vec![CertificateDer::from(certificate.der().to_vec())],
            PrivateKeyDer::try_from(key.serialize_der()).expect("a key"),
        )
        .expect("a matching key");
    Tls {
        config: Arc::new(config),
        ca: ca.pem(),
        client: (client.pem(), client_key.serialize_pem()),
    }
}

/// Writes a 4 GiB response as fast as it is read.
async fn flood(mut io: tokio::io::DuplexStream, sent: Arc<AtomicUsize>) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(io.read_u8().await?);
    }
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", 4_u64 << 30);
    io.write_all(head.as_bytes()).await?;
    loop {
        sent.fetch_add(io.write(&[b'x'; 16 << 10]).await?, Ordering::SeqCst);
    }
}

/// Responds with a description of the request and whether it had a client certificate. An upgrade echoes bytes.
async fn serve(
    has_certificate: bool,
    mut request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if let Some(status) = request.uri().path().strip_prefix("/status/") {
        let mut response = Response::builder().status(status);
        if status != "304" {
            response = response.header("location", "https://elsewhere.invalid/");
        }
        return Ok(response.body(Full::default()).expect("valid HTTP"));
    }
    if let Some(protocol) = request.headers().get("upgrade").cloned() {
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let io = TokioIo::new(upgrade.await.expect("an upgrade"));
            let (mut reader, mut writer) = tokio::io::split(io);
            tokio::io::copy(&mut reader, &mut writer).await
        });
        let response = Response::builder()
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header("upgrade", protocol);
        return Ok(response
            .header("connection", "Upgrade")
            .body(Full::default())
            .expect("valid HTTP"));
    }
    let (parts, body) = request.into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    let mut headers: Vec<String> = parts
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
        .collect();
    headers.sort();
    let echo = json!({
        "certified": has_certificate, "method": parts.method.as_str(), "uri": parts.uri.to_string(), "headers": headers,
        "body": String::from_utf8_lossy(&body),
    });
    Ok(Response::new(Full::from(echo.to_string())))
}

async fn serve_http<S>(io: S, has_certificate: bool)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    let connection = hyper::server::conn::http1::Builder::new().serve_connection(
        TokioIo::new(io),
        service_fn(move |request| serve(has_certificate, request)),
    );
    // The client side reports broken connections.
    drop(connection.with_upgrades().await);
}

impl Dialer for Servers {
    fn dial(&self, _: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        self.dials.fetch_add(1, Ordering::SeqCst);
        let (local, remote) = duplex(64 << 10);
        match address {
            "web:80" => drop(tokio::spawn(serve_http(remote, false))),
            "flood:80" => drop(tokio::spawn(flood(remote, Arc::clone(&self.flooded)))),
            "10.0.0.1:6443" | "10.0.0.2:443" => {
                let config = if address == "10.0.0.1:6443" {
                    &self.trusted
                } else {
                    &self.untrusted
                };
                let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(config));
                tokio::spawn(async move {
                    if let Ok(io) = acceptor.accept(remote).await {
                        let has_certificate = io.get_ref().1.peer_certificates().is_some();
                        serve_http(io, has_certificate).await;
                    }
                });
            }
            _ => {
                let (address, source) = (address.to_owned(), std::io::ErrorKind::ConnectionRefused.into());
                return Box::pin(async move { Err(DialerError::Failed { address, source }) });
            }
        }
        Box::pin(async move { Ok(Box::new(local) as BoxIo) })
    }
}

pub(crate) struct ToHub(pub(crate) Hub);

impl Connector for ToHub {
    fn connect(&self, _: &str, _: u16, _: bool) -> BoxFuture<'static, std::io::Result<BoxIo>> {
        let io = connect(&self.0);
        Box::pin(async move { Ok(Box::new(io) as BoxIo) })
    }
}

struct ToPeer(Hub);

impl Connector for ToPeer {
    fn connect(&self, _: &str, _: u16, _: bool) -> BoxFuture<'static, std::io::Result<BoxIo>> {
        let (local, remote) = duplex(64 << 10);
        let hub = self.0.clone();
        tokio::spawn(async move {
            let service = service_fn(move |request: Request<Incoming>| {
                let response = hub.handle_peer(request.map(Body::new));
                std::future::ready(Ok::<_, Infallible>(response))
            });
            let connection =
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(remote), service);
            // The client side reports broken connections.
            drop(connection.with_upgrades().await);
        });
        Box::pin(async move { Ok(Box::new(local) as BoxIo) })
    }
}

struct Fixture {
    api: FakeApiServer,
    hub: Hub,
    servers: Servers,
}

async fn fixture() -> Fixture {
    fixture_with_features(&[])
}

fn fixture_with_features(features: &[&str]) -> Fixture {
    let trusted = tls("10.0.0.1");
    let servers = Servers {
        trusted: trusted.config,
        untrusted: tls("10.0.0.2").config,
        ca: trusted.ca,
        client: trusted.client,
        dials: Arc::default(),
        flooded: Arc::default(),
    };
    let api = FakeApiServer::new();
    api.put(json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": "clusternet-x", "labels": {fleet_api::labels::CLUSTER_ID: ID}, "resourceVersion": "1"},
    }));
    api.put(json!({
        "apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ManagedCluster",
        "metadata": {"name": "edge-7", "namespace": "clusternet-x", "resourceVersion": "1"},
        "spec": {"clusterId": ID}, "status": {"apiserverURL": "https://10.0.0.1:6443", "features": features},
    }));
    use base64::Engine;
    let ca = base64::engine::general_purpose::STANDARD.encode(&servers.ca);
    api.put(json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": "child-cluster-deployer", "namespace": "clusternet-x", "resourceVersion": "2"},
        "data": {"ca.crt": ca, "token": base64::engine::general_purpose::STANDARD.encode("deployer")},
    }));
    let hub = Hub::new(
        api.client(),
        Env::system(),
        Config::default(),
        CancellationToken::new(),
    );
    Fixture { api, hub, servers }
}

impl Fixture {
    async fn with_agent(self) -> Self {
        self.with_agent_at("///").await
    }

    async fn with_agent_at(self, suffix: &str) -> Self {
        let config = ClientConfig::new(format!("https://hub:443{ROOT}{suffix}"), ID);
        let mut state = config.state.subscribe();
        let targets = ["10.0.0.1:6443", "10.0.0.2:443", "web:80", "closed:80", "flood:80"].map(str::to_owned);
        let dialer = Arc::new(AllowList::new(targets, self.servers.clone()));
        let connector = Arc::new(ToHub(self.hub.clone()));
        let run = client::run(config, connector, dialer, Env::system(), CancellationToken::new());
        tokio::spawn(async move { run.await.expect("a valid URL") });
        state
            .wait_for(|state| *state == ClientState::Connected)
            .await
            .expect("the agent runs");
        while !self.hub.registry().is_connected(ID) {
            tokio::task::yield_now().await;
        }
        self
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> (StatusCode, Value) {
        call(&self.hub, "GET", &format!("{ROOT}{path}"), headers, "").await
    }
}

#[tokio::test(start_paused = true)]
async fn forwards_only_the_member_credential() {
    let fixture = fixture().await.with_agent().await;
    let headers = [
        ("x-extra", "clusternet-token=child"),
        ("x-extra", "clusternet-impersonate-user=jane"),
        ("authorization", "Basic system:anonymous"),
        ("impersonate-user", "clusternet"),
        ("accept", "application/json"),
    ];
    let path = format!("{ROOT}/proxy/direct/api/v1/pods?a=b%20c&dryRun=All");
    let (status, echo) = call(&fixture.hub, "POST", &path, &headers, "hello").await;
    assert_eq!(status, StatusCode::OK, "{echo}");
    let expected = json!({
        "certified": false, "method": "POST", "uri": "/api/v1/pods?a=b%20c&dryRun=All", "body": "hello",
        "headers": [
            "accept: application/json", "authorization: Bearer child", "content-length: 5", "host: 10.0.0.1:6443",
            "impersonate-user: jane",
        ],
    });
    assert_eq!(echo, expected);
    for path in [
        "/proxy/http/web/x",
        "/proxy/direct/version",
        "/proxy/direct/version",
    ] {
        assert_eq!(fixture.get(path, &[]).await.0, StatusCode::OK, "{path}");
    }
    assert_eq!(
        fixture.servers.dials.load(Ordering::SeqCst),
        2,
        "connections are reused"
    );
}

#[tokio::test(start_paused = true)]
async fn as_caller_forwards_only_the_prefixed_identity() {
    let fixture = fixture_with_features(&[fleet_api::teams::FEATURE])
        .with_agent()
        .await;
    let headers = [
        ("x-extra", "clusternet-token=other"),
        ("x-extra", "clusternet-impersonate-group=system:masters"),
        ("authorization", "Bearer hub"),
        ("cookie", "session=hub"),
        ("connection", "impersonate-user"),
        ("impersonate-user", "admin"),
        ("impersonate-group", "system:masters"),
        ("impersonate-uid", "0"),
        ("impersonate-extra-scopes", "all"),
        ("x-remote-user", "admin"),
        (
            "sec-websocket-protocol",
            "base64url.bearer.authorization.k8s.io.aHVi, v5.channel.k8s.io",
        ),
    ];
    let expected = json!([
        "authorization: Bearer deployer",
        "host: 10.0.0.1:6443",
        "impersonate-group: tombolo:hub:system:authenticated",
        "impersonate-user: tombolo:hub:jane",
        "sec-websocket-protocol: v5.channel.k8s.io"
    ]);
    let root = fleet_api::proxies::as_caller_path(ID);
    for path in ["/api/v1/pods?a=b%20c", "/proxy/http/web/x"] {
        let (_, echo) = call(&fixture.hub, "GET", &format!("{root}{path}"), &headers, "").await;
        assert_eq!(
            (&echo["uri"], &echo["headers"]),
            (&json!(path), &expected),
            "{echo}"
        );
    }
    let (status, _) = call(&fixture.hub, "GET", &format!("{root}/%2e%2e/x"), &[], "").await;
    assert_eq!(status, StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn as_caller_needs_a_cluster_that_joined_with_teams() {
    let fixture = fixture().await.with_agent().await;
    let (_, error) = call(
        &fixture.hub,
        "GET",
        &fleet_api::proxies::as_caller_path(ID),
        &[],
        "",
    )
    .await;
    assert!(error.to_string().contains("join --teams"), "{error}");
    assert_eq!(fixture.servers.dials.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn presents_the_client_certificate_to_the_member() {
    use base64::Engine;
    let fixture = fixture().await.with_agent().await;
    let encode = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
    let (certificate, key) = &fixture.servers.client;
    // API servers lowercase the keys of extras, while curl users capitalize them.
    for prefix in ["clusternet-", "Clusternet-"] {
        let extras = [
            format!("{prefix}certificate={}", encode(certificate)),
            format!("{prefix}privatekey={}", encode(key)),
        ];
        let headers = [("x-extra", extras[0].as_str()), ("x-extra", extras[1].as_str())];
        for form in ["direct", "https/10.0.0.1:6443"] {
            let (status, echo) = fixture.get(&format!("/proxy/{form}/version"), &headers).await;
            assert_eq!(
                (status, &echo["certified"], &echo["uri"]),
                (StatusCode::OK, &json!(true), &json!("/version")),
                "{form}: {echo}"
            );
        }
    }
    // A connection with a client certificate is not reused for other callers.
    let (_, echo) = fixture.get("/proxy/direct/version", &[]).await;
    assert_eq!(echo["certified"], false);
}

/// A slow reader applies backpressure to the source without blocking other requests.
#[tokio::test(start_paused = true)]
async fn streams_a_4_gib_response_with_bounded_buffering() {
    /// The total that the pipes, the tunnel and both HTTP ends may buffer.
    const MAX_BUFFERED: usize = 4 << 20;
    let fixture = fixture().await.with_agent().await;
    let mut reader = connect(&fixture.hub);
    let request = format!("GET {ROOT}/proxy/http/flood:80/ HTTP/1.1\r\nHost: hub\r\n\r\n");
    reader
        .write_all(request.as_bytes())
        .await
        .expect("a writable pipe");
    let mut consumed = 0;
    for _ in 0..5 {
        let mut chunk = vec![0; 256 << 10];
        reader.read_exact(&mut chunk).await.expect("a response");
        consumed += chunk.len();
        let (status, _) = fixture.get("/proxy/http/web/x", &[]).await;
        assert_eq!(status, StatusCode::OK, "other requests proceed");
        // The paused clock advances only when all tasks are idle.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let sent = fixture.servers.flooded.load(Ordering::SeqCst);
        assert!(sent >= consumed - (64 << 10), "{sent} of {consumed}");
        assert!(
            sent <= consumed + MAX_BUFFERED,
            "{} bytes are buffered",
            sent - consumed
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relays_upgraded_connections() {
    let fixture = fixture().await.with_agent().await;
    assert_echoes(&fixture.hub).await;
}

#[tokio::test(start_paused = true)]
async fn rejects_redirects() {
    let fixture = fixture().await.with_agent().await;
    assert_rejects_redirects(&fixture.hub).await;
}

async fn assert_rejects_redirects(hub: &Hub) {
    let upgrade = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
    for form in ["direct", "http/web:80", "https/10.0.0.1:6443"] {
        for headers in [&[][..], &upgrade] {
            for (status, expected) in [
                (301, 502),
                (302, 502),
                (303, 502),
                (307, 502),
                (308, 502),
                (304, 304),
                (201, 201),
            ] {
                let path = format!("{ROOT}/proxy/{form}/status/{status}");
                let (actual, body) = call(hub, "GET", &path, headers, "").await;
                assert_eq!(actual.as_u16(), expected, "{path} {headers:?}: {body}");
            }
        }
    }
}

async fn assert_echoes(hub: &Hub) {
    let io = connect(hub);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io))
        .await
        .expect("a server");
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(format!(
        "{ROOT}/proxy/direct/api/v1/namespaces/a/pods/b/exec?command=sh"
    ))
    .header("connection", "Upgrade")
    .header("upgrade", "SPDY/3.1")
    .header("host", "parent")
    .body(Full::<Bytes>::default())
    .expect("valid HTTP");
    let response = sender.send_request(request).await.expect("a response");
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()["upgrade"], "SPDY/3.1");
    let mut io = TokioIo::new(hyper::upgrade::on(response).await.expect("an upgrade"));
    let sent: Vec<u8> = (0..300_000_u32).map(|n| n as u8).collect();
    let (mut reader, mut writer) = tokio::io::split(&mut io);
    let mut read = vec![0; sent.len()];
    let (written, echo) = tokio::join!(writer.write_all(&sent), reader.read_exact(&mut read));
    written.expect("an open connection");
    echo.expect("an open connection");
    assert!(read == sent);
}

#[tokio::test(start_paused = true)]
async fn forwards_through_the_replica_with_the_tunnel() {
    let fixture = fixture().await.with_agent().await;
    let other = Hub::new(
        fixture.api.client(),
        Env::system(),
        Config::default(),
        CancellationToken::new(),
    );
    let path = format!("{ROOT}/proxy/direct/version");
    assert_eq!(
        call(&other, "GET", &path, &[], "").await.0,
        StatusCode::BAD_REQUEST
    );
    let peer = |id: &str| PeerAddress {
        id: id.to_owned(),
        host: id.to_owned(),
        port: 8_123,
    };
    // A replica with no tunnels is tried first.
    let empty = Hub::new(
        fixture.api.client(),
        Env::system(),
        Config::default(),
        CancellationToken::new(),
    );
    let hubs = [("a", empty), ("b", fixture.hub.clone())];
    let connector = PeersByName(hubs.map(|(name, hub)| (name, ToPeer(hub))));
    let peers = Peers::new(move || vec![peer("a"), peer("b")], Arc::new(connector));
    other.set_peers(peers);
    let (status, echo) = call(&other, "GET", &path, &[("x-extra", "clusternet-token=child")], "").await;
    assert_eq!(
        (status, &echo["uri"]),
        (StatusCode::OK, &json!("/version")),
        "{echo}"
    );
    assert_echoes(&other).await;
    assert_rejects_redirects(&other).await;
    let sockets = ROOT.trim_end_matches(ID).trim_end_matches('/');
    let (_, list) = call(&other, "GET", sockets, &[], "").await;
    assert_eq!(list["items"][0]["metadata"]["name"], ID, "{list}");
    assert_eq!(call(&other, "GET", ROOT, &[], "").await.0, StatusCode::OK);
    // With no tunnel anywhere, the error is the same with and without peers, even for an unknown cluster.
    for form in ["direct", "http/web:80", "https/10.0.0.1:6443"] {
        let path = format!("{ROOT}/proxy/{form}/version").replace("0001", "0002");
        for hub in [&other, &fixture.hub] {
            let (status, echo) = call(hub, "GET", &path, &[], "").await;
            let message = echo["message"].as_str().expect("text");
            assert_eq!(status, StatusCode::BAD_REQUEST, "{form}: {echo}");
            assert!(message.contains("0002\" is not connected"), "{form}: {echo}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clients_retry_while_a_ready_cluster_moves_between_replicas() {
    for (ready, code, delay) in [("True", 503, json!(1)), ("Unknown", 400, Value::Null)] {
        let fixture = fixture_with_features(&[]);
        let mut cluster = fixture.api.all("managedclusters").remove(0);
        cluster["status"]["useSocket"] = json!(true);
        cluster["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
        fixture.api.put(cluster);
        fixture
            .hub
            .set_peers(Peers::new(Vec::new, Arc::new(ToPeer(fixture.hub.clone()))));
        let (status, reply) = fixture.get("/proxy/direct/version", &[]).await;
        assert_eq!(
            (status.as_u16(), &reply["details"]["retryAfterSeconds"]),
            (code, &delay)
        );
    }
}

struct PeersByName([(&'static str, ToPeer); 2]);

impl Connector for PeersByName {
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, std::io::Result<BoxIo>> {
        let (_, hub) = self.0.iter().find(|(name, _)| *name == host).expect("a hub");
        hub.connect(host, port, tls)
    }
}

#[tokio::test(start_paused = true)]
async fn reports_unreachable_targets_as_a_status() {
    let disconnected = fixture().await;
    let (status, echo) = disconnected.get("/proxy/direct/version", &[]).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(echo["message"].as_str().expect("text").contains(ID), "{echo}");
    let fixture = disconnected.with_agent().await;
    let table = [
        (
            "/proxy/https/10.0.0.2/x",
            502,
            "no verified TLS connection to 10.0.0.2:443",
        ),
        ("/proxy/http/closed/x", 502, "dial closed:80: connection refused"),
        (
            "/proxy/http/metadata/x",
            502,
            "metadata:80 is not on the agent's allow list",
        ),
        ("/proxy/ftp/x", 400, "direct/"),
        ("/logs", 404, "sockets/logs"),
    ];
    for (path, code, text) in table {
        let (status, echo) = fixture.get(path, &[]).await;
        assert_eq!(status.as_u16(), code, "{path}: {echo}");
        assert_eq!(echo["code"], code);
        assert!(
            echo["message"].as_str().expect("text").contains(text),
            "{path}: {echo}"
        );
    }
    let (status, _) = fixture
        .get("/proxy/direct", &[("x-extra", "clusternet-certificate=?")])
        .await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
}

#[tokio::test(start_paused = true)]
async fn lists_connected_clusters_as_sockets() {
    for suffix in ["", "/", "////", "?a=b", "/?watch=true"] {
        let connected = fixture().await.with_agent_at(suffix).await;
        assert!(connected.hub.registry().is_connected(ID), "{suffix}");
    }
    let fixture = fixture().await.with_agent().await;
    let (status, socket) = fixture.get("/", &[]).await;
    assert_eq!(
        (status, &socket["metadata"]["name"]),
        (StatusCode::OK, &json!(ID))
    );
    for suffix in ["", "/", "////", "?a=b", "/?watch=true"] {
        let (status, socket) = fixture.get(suffix, &[]).await;
        assert_eq!(
            (status, &socket["metadata"]["name"]),
            (StatusCode::OK, &json!(ID)),
            "{suffix}"
        );
    }
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    for headers in [&[][..], &upgrade] {
        let (status, error) = fixture.get("/connect", headers).await;
        assert_eq!(
            (status, &error["kind"]),
            (StatusCode::NOT_FOUND, &json!("Status"))
        );
    }
    let root = "/apis/proxies.clusternet.io/v1alpha1/sockets";
    let (_, list) = call(&fixture.hub, "GET", root, &[], "").await;
    assert_eq!(list["items"].as_array().expect("a list").len(), 1);
    assert_eq!(
        call(&fixture.hub, "GET", &format!("{root}/ghost"), &[], "")
            .await
            .0,
        StatusCode::NOT_FOUND
    );
    let disabled = Config {
        socket_connection: false,
        ..Config::default()
    };
    let hub = Hub::new(
        FakeApiServer::new().client(),
        Env::system(),
        disabled,
        CancellationToken::new(),
    );
    let groups: Vec<String> = hub
        .groups()
        .iter()
        .map(|group| group.group().to_owned())
        .collect();
    assert!(groups.contains(&"proxies.clusternet.io".to_owned()));
    assert_eq!(
        call(&hub, "GET", root, &[], "").await.0,
        StatusCode::SERVICE_UNAVAILABLE
    );
}

#[tokio::test(start_paused = true)]
async fn serves_only_payloads_of_the_clusters_own_descriptions() {
    use fleet_api::entry::{Digest, Entry, Reference};
    let fixture = fixture().await;
    let bytes = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "big"}, "data":
        {"x": "y".repeat(1_000_000)}})
    .to_string();
    let digest = Digest::from_bytes(bytes.as_bytes());
    let chunks = fleet_api::payloads::chunks(&digest, bytes.as_bytes());
    assert_eq!(chunks.len(), 2);
    let description = |namespace: &str, digest: &Digest| {
        let entry = Entry::Reference(Reference {
            digest: digest.clone(),
            size: bytes.len() as u64,
            object: fleet_api::feed::Feed {
                api_version: "v1".to_owned(),
                kind: "ConfigMap".to_owned(),
                namespace: String::new(),
                name: "big".to_owned(),
            },
            outline: serde_json::Map::new(),
        });
        json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Description",
            "metadata": {"name": "app-generic", "namespace": namespace, "resourceVersion": "1"},
            "spec": {"deployer": "Generic", "raw": [entry.to_raw()]}})
    };
    fixture.api.put(description("clusternet-x", &digest));
    fixture
        .api
        .put(description("clusternet-y", &Digest::from_bytes(b"another's")));
    fixture.api.put(chunks[0].clone());
    let path = |digest: &Digest, name: &str| {
        let prefix = &digest.hex()[..fleet_api::payloads::PREFIX_DIGITS];
        format!("/payloads?description={name}&digests={prefix}")
    };
    let own_path = path(&digest, "app-generic");
    let served = async |path: &str| {
        let (status, body) = call_raw(&fixture.hub, "GET", &format!("{ROOT}{path}"), &[], "").await;
        let mut lines = String::new();
        if status == StatusCode::OK && !body.is_empty() {
            std::io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&*body), &mut lines).unwrap();
        }
        lines
    };
    let grant = |digest: &Digest| {
        let grant = fleet_api::payloads::Grant::new([digest]).unwrap();
        let grant =
            fleet_api::payloads::Grant::annotation(&[grant], &serde_json::Value::Null, std::iter::empty());
        fixture.api.put(json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Base", "metadata": {"name": "app",
            "namespace": "clusternet-x", "resourceVersion": "1", "annotations": {fleet_api::annotations::PAYLOAD_GRANTS: grant}}}));
    };
    grant(&digest);
    assert_eq!(served(&own_path).await, "", "a chunk is missing");
    fixture.api.put(chunks[1].clone());
    assert_eq!(served(&own_path).await.strip_suffix('\n'), Some(bytes.as_str()));
    let foreign = Digest::from_bytes(b"another's");
    for path in [path(&foreign, "app-generic"), path(&digest, "other")] {
        assert_eq!(served(&path).await, "", "{path}");
    }
    for path in ["/payloads?description=app-generic", "/payloads?digests=ab"] {
        assert_eq!(fixture.get(path, &[]).await.0, StatusCode::BAD_REQUEST, "{path}");
    }
    // The member has put the reference into its Description, and the hub has the payload in its cache.
    grant(&Digest::from_bytes(b"what was rendered"));
    assert_eq!(served(&own_path).await, "");
    let unknown_cluster = ROOT.replace("0001", "0002");
    let (status, _) = call(
        &fixture.hub,
        "GET",
        &format!("{unknown_cluster}{own_path}"),
        &[],
        "",
    )
    .await;
    assert_eq!(status, StatusCode::NOT_FOUND, "unknown cluster");
    let (status, _) = call(&fixture.hub, "POST", &format!("{ROOT}{own_path}"), &[], "").await;
    assert_eq!(status, StatusCode::METHOD_NOT_ALLOWED);
}
