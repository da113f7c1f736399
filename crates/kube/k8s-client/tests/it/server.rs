//! A scripted TLS server on loopback, and clients of it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use k8s_client::{Body, BoxError, Client, ConfigOverrides, Kubeconfig};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// A name that only the proxies of these tests resolve.
pub(crate) const SERVER_NAME: &str = "api.test";

/// A server's certificate and key, and the CA bundle that verifies it.
pub(crate) struct Identity {
    pub(crate) ca: String,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) key: KeyPair,
}

impl Identity {
    pub(crate) fn new() -> Self {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca =
            CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = CertificateParams::new(["127.0.0.1".to_owned(), SERVER_NAME.to_owned()]).unwrap();
        Self {
            ca: ca.pem(),
            certificate: leaf.signed_by(&key, &ca).unwrap().der().clone(),
            key,
        }
    }

    pub(crate) fn acceptor(&self, alpn: &[&str]) -> TlsAcceptor {
        let key = PrivateKeyDer::try_from(self.key.serialize_der()).unwrap();
        let builder =
            ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_client_cert_verifier(Arc::new(AcceptAnyCertificate));
        let mut config = builder
            .with_single_cert(vec![self.certificate.clone()], key)
            .unwrap();
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Arc::new(config).into()
    }
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) ca: String,
    accepted: Arc<AtomicUsize>,
}

pub(crate) struct Options {
    pub(crate) identity: Identity,
    pub(crate) alpn: &'static [&'static str],
    pub(crate) max_streams: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            identity: Identity::new(),
            alpn: &["h2", "http/1.1"],
            max_streams: 100,
        }
    }
}

impl Server {
    /// Starts a server that responds with [`echo`].
    pub(crate) async fn start_echo() -> Self {
        Self::start(Options::default(), echo).await
    }

    /// The client's certificate, if it sent one, is an extension of each request.
    pub(crate) async fn start(
        options: Options,
        handler: impl Fn(Request<Incoming>) -> Response<Body> + Clone + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (acceptor, accepted) = (
            options.identity.acceptor(options.alpn),
            Arc::<AtomicUsize>::default(),
        );
        let server = Self {
            address: listener.local_addr().unwrap(),
            ca: options.identity.ca,
            accepted: Arc::clone(&accepted),
        };
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http2().max_concurrent_streams(options.max_streams);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::Relaxed);
                socket.set_nodelay(true).unwrap();
                let Ok(stream) = acceptor.accept(socket).await else {
                    continue;
                };
                let presented = stream
                    .get_ref()
                    .1
                    .peer_certificates()
                    .map(|chain| chain[0].clone());
                let (handler, http) = (handler.clone(), http.clone());
                let service = hyper::service::service_fn(move |mut request| {
                    if let Some(certificate) = &presented {
                        request.extensions_mut().insert(certificate.clone());
                    }
                    std::future::ready(Ok::<_, Infallible>(handler(request)))
                });
                tokio::spawn(
                    async move { http.serve_connection(TokioIo::new(stream), service).await.is_ok() },
                );
            }
        });
        server
    }

    pub(crate) fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the server's kubeconfig `cluster`, with `fields` added or replaced.
    pub(crate) fn cluster(&self, fields: Value) -> Value {
        let mut cluster = cluster(self.address, &self.ca);
        cluster
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        cluster
    }

    pub(crate) async fn client(&self, user: Value) -> Client {
        client(self.cluster(json!({})), user).await.unwrap()
    }
}

pub(crate) fn cluster(address: SocketAddr, ca: &str) -> Value {
    json!({"server": format!("https://{address}"), "certificate-authority-data": STANDARD.encode(ca)})
}

/// The client of a kubeconfig, or the error with its causes.
pub(crate) async fn client(cluster: Value, user: Value) -> Result<Client, String> {
    Ok(target(cluster, user).await?.client)
}

pub(crate) async fn target(cluster: Value, user: Value) -> Result<k8s_client::Target, String> {
    let config = json!({
        "current-context": "x",
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, config.to_string()).unwrap();
    let kubeconfig = Kubeconfig::read(&[file.path().to_owned()]).map_err(error_chain)?;
    kubeconfig
        .resolve(&ConfigOverrides::default())
        .await
        .map_err(error_chain)
}

pub(crate) fn error_chain(error: k8s_client::Error) -> String {
    runtime::Chain(&error).to_string()
}

/// Returns the request's credentials. `/401` is rejected, and a watch never ends.
pub(crate) fn echo(request: Request<Incoming>) -> Response<Body> {
    if request
        .uri()
        .query()
        .is_some_and(|query| query.contains("watch=true"))
    {
        return Response::new(Body::new(StreamBody::new(futures::stream::pending())));
    }
    let certificate = request.extensions().get::<CertificateDer<'static>>();
    let credentials = json!({
        "authorization": request.headers().get("authorization").map(|value| value.to_str().unwrap()),
        "certificate": certificate.map(|der| STANDARD.encode(der)),
    });
    let status = if request.uri().path() == "/401" { 401 } else { 200 };
    Response::builder()
        .status(status)
        .body(body(credentials.to_string()))
        .unwrap()
}

pub(crate) fn body(bytes: impl Into<Bytes>) -> Body {
    Body::new(Full::new(bytes.into()).map_err(BoxError::from))
}

/// Runs one test of this binary again in a process with more environment variables. Returns its stderr.
pub(crate) async fn rerun_in_subprocess(test: &str, variables: &[(&str, &str)]) -> String {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).envs(variables.iter().copied());
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains(" 1 passed"),
        "{stdout}"
    );
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Accepts any client certificate, so that tests can see which one was sent.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ClientCertVerifier for AcceptAnyCertificate {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384,
        ]
    }
}
