//! The TLS listener, whose certificate follows its files.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::listen::{Handle, Limits};
use kube_http::pki::{Identity, Secret, ServingCertificate};
use kube_http::user::Peer;
use kube_http::{Body, plain};
use machinery::ApiError;
use runtime::{CancellationToken, Chain};
use rustls::ServerConfig;
use tokio::net::TcpListener;

use super::{BODY_LIMIT, forbidden};

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// A certificate and its key, from PEM files.
pub struct Tls {
    files: [PathBuf; 2],
    certificate: Arc<ServingCertificate>,
}

fn invalid(files: &[PathBuf; 2], error: &dyn std::error::Error) -> ApiError {
    let [certificate, key] = files;
    ApiError::bad_request(format!(
        "cannot use the certificate {certificate:?} with the key {key:?}: {error}"
    ))
}

fn read(files: &[PathBuf; 2]) -> Result<Identity, ApiError> {
    let [certificate, key] = files
        .each_ref()
        .map(|it| std::fs::read_to_string(it).map_err(|error| invalid(files, &error)));
    Ok(Identity {
        certificate_pem: certificate?,
        key_pem: Secret::new(key?),
    })
}

struct Handler(plain::Handler);

impl Handle for Handler {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            match body.read(BODY_LIMIT).await {
                Ok(body) => self.0(Request::from_parts(parts, body)).await,
                Err(_) => forbidden("The request's body is too large."),
            }
        })
    }
}

impl Tls {
    /// # Errors
    /// Fails if a file cannot be read, or the key is not the certificate's.
    pub fn load(certificate: PathBuf, key: PathBuf) -> Result<Self, ApiError> {
        let files = [certificate, key];
        let certificate = ServingCertificate::new(&read(&files)?).map_err(|error| invalid(&files, &error))?;
        Ok(Self { files, certificate })
    }

    pub(super) async fn serve(self, listener: TcpListener, handler: plain::Handler) {
        // A request for a client certificate would make browsers prompt for one.
        let mut config = ServerConfig::builder_with_provider(kube_http::pki::provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports its default versions")
            .with_no_client_auth()
            .with_cert_resolver(self.certificate.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let (handler, never) = (Arc::new(Handler(handler)), CancellationToken::new());
        let serve = kube_http::listen::serve(listener, Arc::new(config), handler, Limits::default(), never);
        let reload = async {
            loop {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let replace = |it| {
                    self.certificate
                        .replace(&it)
                        .map_err(|error| invalid(&self.files, &error))
                };
                if let Err(error) = read(&self.files).and_then(replace) {
                    tracing::warn!(error = %Chain(&error), "the console keeps its previous certificate");
                }
            }
        };
        tokio::select! {
            () = serve => {}
            () = reload => {}
        }
    }
}
