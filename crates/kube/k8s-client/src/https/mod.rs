//! Requests over the network, as client-go makes them: credentials, TLS, proxies, connections and compression.
//!
//! Deadlines and retries are handled by `Client`. `kube` supplies the configuration, the base URL and impersonation.

mod credentials;
mod dial;
mod exec;
mod gzip;
mod pool;
mod proxy;
mod tls;
mod traffic;

use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::MutexExt as _;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use kube::client::ConfigExt as _;
use rustls::sign::CertifiedKey;
use tower::ServiceBuilder;

use self::credentials::{Credential, Credentials};
pub use self::dial::Dialer;
use self::pool::Pool;
pub(crate) use self::pool::{DedicatedConnection, NotSent};
pub(crate) use self::proxy::{Proxy, Variables, process_variable};
pub use self::tls::BundleVerifier;
pub use self::traffic::{CountingStream, traffic_metrics};
use crate::error::{BoxError, Error};
use crate::transport::{Body, Transport};
use crate::{Client, impersonation};

/// How a server's certificate is verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// Trust these CA certificates (PEM).
    Ca(Vec<u8>),
    /// Trust the operating system's CA certificates.
    System,
    /// Trust the operating system's CA certificates and these (PEM).
    SystemAndCa(Vec<u8>),
    /// Skip verification, so a man in the middle can read the token.
    Insecure,
}

/// How to reach an API server with a bearer token.
#[derive(Clone, PartialEq, Eq)]
pub struct Connection {
    /// `https://HOST[:PORT][/PREFIX]`.
    pub server: String,
    pub trust: Trust,
    /// The bearer token; empty for none.
    pub token: String,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

impl Connection {
    pub(crate) fn config(&self) -> Result<kube::Config, Error> {
        let mut config = kube::Config::new(server_url(&self.server)?);
        let parse_cas = |pem| tls::ca_bundle(pem).map_err(Error::Config);
        match &self.trust {
            Trust::Ca(pem) => config.root_cert = Some(parse_cas(pem)?),
            Trust::System => {}
            Trust::SystemAndCa(pem) => config.root_cert = Some([parse_cas(pem)?, tls::system_cas()].concat()),
            Trust::Insecure => config.accept_invalid_certs = true,
        }
        if !self.token.is_empty() {
            config.auth_info.token = Some(self.token.clone().into());
        }
        Ok(config)
    }
}

/// Parses the URL of an API server.
pub(crate) fn server_url(server: &str) -> Result<Uri, Error> {
    let usable = |url: &Uri| {
        matches!(url.scheme_str(), Some("https" | "http")) && url.host().is_some_and(|host| !host.is_empty())
    };
    server.parse().ok().filter(usable).ok_or_else(|| {
        // The URL's userinfo may contain a password.
        let redacted = server.rsplit('@').next().unwrap_or_default();
        Error::Config(format!("server: {redacted:?} is not a URL of the form https://HOST[:PORT]").into())
    })
}

/// The HTTPS transport for one server and one user.
pub(crate) struct Https {
    config: kube::Config,
    dialer: Dialer,
    credentials: Credentials,
    /// The connections, and the client certificate that they present.
    pool: Mutex<(Option<Arc<CertifiedKey>>, Arc<Pool>)>,
}

impl Https {
    /// Validates a configuration, without dialling or running a plugin.
    pub(crate) fn new(config: kube::Config, proxy: Option<Proxy>) -> Result<Self, Error> {
        server_url(&config.cluster_url.to_string())?;
        let dialer = Dialer::from_config(&config, proxy).map_err(Error::Config)?;
        Ok(Self {
            credentials: Credentials::new(&config.auth_info).map_err(Error::Config)?,
            pool: Mutex::new((None, Arc::new(Pool::new(dialer.clone())))),
            dialer,
            config,
        })
    }

    pub(crate) fn server(&self) -> String {
        self.config
            .cluster_url
            .to_string()
            .trim_end_matches('/')
            .to_owned()
    }

    /// Returns the `as` of the kubeconfig's user.
    pub(crate) fn impersonated_user(&self) -> Option<&str> {
        self.config.auth_info.impersonate.as_deref()
    }

    /// Authenticates with the tokens of a ServiceAccount, which `issuer` requests.
    pub(crate) fn with_account_tokens(self, issuer: Client, namespace: &str, name: &str) -> Self {
        Self {
            credentials: Credentials::of_account(issuer, namespace, name),
            ..self
        }
    }

    /// Gets the first credential now, so that an interactive login does not run under a request's deadline.
    pub(crate) async fn log_in(&self) -> Result<(), Error> {
        self.credentials.current().await.map(drop).map_err(Error::Config)
    }

    pub(crate) fn into_transport(self) -> Result<Transport, Error> {
        let config_error = |error: kube::Error| Error::Config(error.into());
        let mut legacy = kube::Config::new(self.config.cluster_url.clone());
        legacy.auth_info = credentials::legacy_auth(&self.config.auth_info).map_err(Error::Config)?;
        let layers = ServiceBuilder::new()
            .layer(self.config.base_uri_layer())
            .option_layer(legacy.auth_layer().map_err(config_error)?)
            .layer(self.config.extra_headers_layer().map_err(config_error)?);
        let https = Arc::new(self);
        Ok(Transport::service(
            layers.service_fn(move |request| Arc::clone(&https).send(request)),
        ))
    }

    async fn send(self: Arc<Self>, mut request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
        // A reloaded kubeconfig may have gained `as` since the client was built.
        if request.headers().get_all(impersonation::USER).iter().count() > 1 {
            return Err("the request would impersonate twice; remove `as` from the kubeconfig's user".into());
        }
        let credential = self.credentials.current().await?;
        if let Some(authorization) = &credential.authorization {
            let headers = request.headers_mut();
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }
        let compress = !self.config.disable_compression && request.method() == Method::GET;
        let compress = compress && gzip::accept_gzip(request.headers_mut());
        let response = self.pool(&credential).send(request).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            credential.reject();
        }
        Ok(if compress {
            gzip::decode(response)
        } else {
            response
        })
    }

    /// A new client certificate needs new connections. Requests in flight finish on the old ones.
    fn pool(&self, credential: &Credential) -> Arc<Pool> {
        let (pool_certificate, pool) = &mut *self.pool.locked();
        let certificate = &credential.certificate;
        if pool_certificate.as_ref().map(|key| &key.cert) != certificate.as_ref().map(|key| &key.cert) {
            let dialer = self.dialer.with_certificate(certificate.clone());
            *pool = Arc::new(Pool::new(dialer));
            pool_certificate.clone_from(certificate);
        }
        Arc::clone(pool)
    }
}
