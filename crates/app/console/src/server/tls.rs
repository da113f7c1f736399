//! The TLS listener.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::listen::{Handle, Limits};
use kube_http::pki::TlsOptions;
use kube_http::user::Peer;
use kube_http::{Body, plain};
use runtime::CancellationToken;
use tokio::net::TcpListener;

use super::{BODY_LIMIT, forbidden};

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

pub(super) async fn serve(tls: &TlsOptions, listener: TcpListener, handler: plain::Handler) {
    // A request for a client certificate would make browsers prompt for one.
    let mut config = tls
        .builder()
        .with_no_client_auth()
        .with_cert_resolver(tls.resolver(None, Vec::new()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let (handler, never) = (Arc::new(Handler(handler)), CancellationToken::new());
    kube_http::listen::serve(listener, Arc::new(config), handler, Limits::default(), never).await;
}
