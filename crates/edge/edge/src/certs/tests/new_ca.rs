//! Recovery from a replaced cluster CA, against a TLS server on loopback.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube_http::listen::{self, Handle, Limits};
use kube_http::pki::{ServingCertificate, server_config};
use kube_http::{Body, Peer, respond};
use rcgen::{CertificateSigningRequestParams, Issuer, KeyPair};
use serde_json::{Value, json};

use super::*;
use crate::config::{Probing, TokenBootstrap};

const TOKEN: &str = "abcdef.0123456789abcdef";

/// Accepts the token and the certificates of its CA, and signs every CertificateSigningRequest.
struct ApiServer {
    ca: CertificateAuthority,
    last_csr: watch::Sender<Value>,
}

impl Handle for ApiServer {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let ca = self.ca.certificate_pem();
            let chain: String = peer
                .certificates
                .iter()
                .map(|der| csr::pem("CERTIFICATE", der))
                .collect();
            let has_token = request
                .headers()
                .get("authorization")
                .is_some_and(|it| *it == format!("Bearer {TOKEN}"));
            if !has_token && store::is_untrusted_by(chain.as_bytes(), ca) {
                return respond::json(StatusCode::UNAUTHORIZED, &json!({}));
            }
            if let Ok(csr) =
                serde_json::from_slice::<Value>(&request.into_body().read(1 << 20).await.unwrap())
            {
                let pem = STANDARD.decode(csr["spec"]["request"].as_str().unwrap()).unwrap();
                let csr = CertificateSigningRequestParams::from_pem(str::from_utf8(&pem).unwrap()).unwrap();
                let key = KeyPair::from_pem(self.ca.key_pem().expose()).unwrap();
                let signed = csr
                    .signed_by(&Issuer::from_ca_cert_pem(ca, key).unwrap())
                    .unwrap();
                let status = json!({"certificate": STANDARD.encode(signed.pem())});
                self.last_csr
                    .send_replace(json!({"metadata": {"name": "csr"}, "status": status}));
            }
            respond::json(StatusCode::OK, &self.last_csr.borrow())
        })
    }
}

/// Starts a server with a new CA, and returns its URL and that CA.
async fn serve(ca_name: &str, env: &Env) -> (String, String) {
    let ca = CertificateAuthority::create(ca_name, env.now(), env).unwrap();
    let identity = ca.issue_server(
        "api",
        &["127.0.0.1".to_owned()],
        SignedDuration::from_hours(1),
        env,
    );
    let pem = ca.certificate_pem().to_owned();
    let tls = server_config(ServingCertificate::new(&identity.unwrap()).unwrap(), &[&pem]).unwrap();
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", socket.local_addr().unwrap());
    let server = Arc::new(ApiServer {
        ca,
        last_csr: watch::Sender::default(),
    });
    tokio::spawn(listen::serve(
        socket,
        tls,
        server,
        Limits::default(),
        runtime::CancellationToken::new(),
    ));
    (url, pem)
}

/// Runs the credential manager and the probes during `steps`.
async fn run_proxy(config: &Arc<Config>, steps: impl AsyncFnOnce(&CredentialManager, &Cloud)) {
    let (credentials, cloud) = CredentialManager::connect(config.clone(), &Env::system())
        .await
        .unwrap();
    let (_, autonomy) = watch::channel(Autonomy::Off);
    cloud.set_online(false);
    tokio::select! {
        () = credentials.run(&cloud, &autonomy) => unreachable!(),
        () = cloud.probe("/lease", Probing::default()) => unreachable!(),
        () = sleep(Duration::from_mins(10)) => panic!("{:?}: {cloud:?}", config.bootstrap),
        () = steps(&credentials, &cloud) => {}
    }
}

/// Advances the paused clock in small steps, so that no timeout overtakes the sockets.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_mode_recovers_with_the_new_ca_and_a_token_in_either_order() {
    for mode in ["kubeconfig", "kubeletcertificate", "token"] {
        for (ca_name, is_token_first) in [("ca", true), ("renamed", false)] {
            let old = Cluster::new();
            let (url, new_ca) = serve(ca_name, &old.env).await;
            let store = Store::new(old.root(), "yurthub");
            store.save(&old.issue("n1", 500_000), old.env.now());
            let (ca_file, kubeconfig) = (old.root().join("pki/ca.crt"), old.root().join("kubelet.conf"));
            let text = json!({
                "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
                "clusters": [{"name": "c", "cluster": {"server": url, "certificate-authority": ca_file}}],
                "users": [{"name": "u", "user": {"client-certificate": store.current_path(), "client-key": store.current_path()}}],
            });
            files::write(&kubeconfig, text.to_string().as_bytes()).unwrap();
            let (bootstrap, named_file) = match mode {
                "kubeconfig" => (Bootstrap::Kubeconfig(kubeconfig), "kubelet.conf"),
                "token" => (Bootstrap::Token(TokenBootstrap::default()), "ca.crt"),
                _ => (
                    Bootstrap::KubeletCertificate {
                        ca_file: ca_file.clone(),
                        certificate_file: store.current_path(),
                    },
                    "ca.crt",
                ),
            };
            let config = Arc::new(Config {
                root_dir: old.root().to_owned(),
                servers: vec![url],
                bootstrap,
                ..Config::for_node("n1", "a")
            });
            run_proxy(&config, async |credentials, cloud| {
                until(|| cloud.has_problem(&Problem::UnknownCa)).await;
                assert!(credentials.explain(&Problem::UnknownCa).contains(named_file));
                files::write(&ca_file, new_ca.as_bytes()).unwrap();
                until(|| is_token_first || cloud.has_problem(&Problem::Unauthorized)).await;
                credentials.set_bootstrap_token(TOKEN, cloud).unwrap();
                until(|| cloud.is_online()).await;
            })
            .await;
            // A restart needs no token.
            std::fs::remove_file(old.root().join("bootstrap-hub.conf")).unwrap();
            run_proxy(&config, async |_, cloud| until(|| cloud.is_online()).await).await;
        }
    }
}
