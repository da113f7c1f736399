//! The two servers behind one way of asking. Knows nothing of what is asked.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use apiserver::authn::{self, Anonymous, Authenticator};
use apiserver::authz::Rbac;
use apiserver::bootstrap_policy::{self, Bootstrap};
use apiserver::controllers::{Loopback, start_config_controllers};
use apiserver::tokens::TokenKeys;
use apiserver::{ApiServer, Config};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use kube_http::pki::{Pki, ServingCertificate};
use kube_http::{Body, Caller, UserInfo};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{documents, text};

/// As `tests/realkube/control-plane.sh` has it.
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
const TIMEOUT: Duration = Duration::from_secs(40);
const ANSWER_LIMIT: usize = 16 << 20;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) code: u16,
    pub(crate) body: Value,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl Answer {
    pub(crate) fn is_success(&self) -> bool {
        self.code < 300
    }
}

#[derive(Debug)]
pub(crate) enum Server {
    /// The embedded one, in this process.
    Ours(Arc<ApiServer>),
    /// A kube-apiserver at a URL.
    Real(String, Box<Client<HttpsConnector<HttpConnector>, Body>>),
}

impl Server {
    /// An embedded server with its default objects and, like the real one, without a controller manager.
    pub(crate) async fn ours() -> Result<Self> {
        let env = clock::Env::system();
        let disk = Arc::new(clock::disk::SimDisk::new(1));
        let store = store::Store::open(disk, store::Options::new(env.clone()), store::Mode::Inline)?;
        let pki = Pki::ephemeral(&[], &env)?;
        let tokens = TokenKeys::from_pem(pki.service_account_key.expose(), ISSUER, &[ISSUER.to_owned()])?;
        let authenticator = Authenticator::new(authn::Config {
            source: store.clone(),
            env: env.clone(),
            tokens: Arc::new(tokens),
            client_cas_pem: None,
            front_proxy: None,
            anonymous: Anonymous::Allowed,
        })?;
        let mut config = Config::new(store.clone(), env, Arc::new(Rbac::new(store)));
        config.authenticator = Some(Arc::new(authenticator));
        let server = ApiServer::start(config).await?;
        let facts = Bootstrap {
            front_proxy: Some(ServingCertificate::new(&pki.front_proxy)?),
            ..Bootstrap::from_pki(&pki, ([127, 0, 0, 1], 443).into())
        };
        bootstrap_policy::ensure(&Loopback::new(&server), &facts).await?;
        start_config_controllers(&server, &facts, &Default::default()).await?;
        Ok(Self::Ours(server))
    }

    /// The first cluster of a kubeconfig, whose first user has an administrator's certificate inline.
    pub(crate) fn real(kubeconfig: &Path) -> Result<Self> {
        let config = documents(kubeconfig)?.pop().context("the kubeconfig is empty")?;
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let pem = |of: &Value, field: &str| {
            let data = of[field]
                .as_str()
                .with_context(|| format!("the kubeconfig has no {field}"))?;
            anyhow::Ok(STANDARD.decode(data)?)
        };
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&pem(
            cluster,
            "certificate-authority-data",
        )?)?)?;
        let tls =
            rustls::ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_client_auth_cert(
                    vec![CertificateDer::from_pem_slice(&pem(
                        user,
                        "client-certificate-data",
                    )?)?],
                    PrivateKeyDer::from_pem_slice(&pem(user, "client-key-data")?)?,
                )?;
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only()
            .enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(https.wrap_connector(tcp));
        Ok(Self::Real(text(&cluster["server"]).to_owned(), Box::new(client)))
    }

    /// One request, as the same user for both servers.
    pub(crate) async fn ask(&self, how: (&str, &str), path: &str, body: &Value) -> Result<Answer> {
        let answer = tokio::time::timeout(TIMEOUT, self.exchange(how, path, body)).await;
        answer.with_context(|| format!("no answer to {} {path}", how.0))?
    }

    async fn exchange(
        &self,
        (method, content_type): (&str, &str),
        path: &str,
        body: &Value,
    ) -> Result<Answer> {
        let request = Request::builder()
            .method(method)
            .header(header::CONTENT_TYPE, content_type)
            .header(header::USER_AGENT, "differential")
            .header("impersonate-user", "differential")
            .header("impersonate-group", "system:masters");
        let body = if body.is_null() {
            Body::empty()
        } else {
            body.to_string().into()
        };
        let response = match self {
            Self::Ours(server) => {
                let caller = Caller::User(UserInfo::loopback());
                Box::pin(server.handle(request.uri(path).body(body)?, caller)).await
            }
            Self::Real(url, client) => {
                let call = client.request(request.uri(format!("{url}{path}")).body(body)?);
                match call.await {
                    Ok(response) => response.map(Body::new),
                    Err(error) if error.is_connect() => return Err(error).context(url.clone()),
                    // A handler of kube-apiserver that panics drops the connection.
                    Err(error) => http::Response::builder()
                        .status(502)
                        .body(error.to_string().into())?,
                }
            }
        };
        let (head, body) = response.into_parts();
        let bytes = body
            .read(ANSWER_LIMIT)
            .await
            .unwrap_or_else(|error| error.to_string().into());
        let warnings = head.headers.get_all(header::WARNING).iter();
        Ok(Answer {
            code: head.status.as_u16(),
            body: serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()),
            warnings: warnings
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .collect(),
        })
    }
}
