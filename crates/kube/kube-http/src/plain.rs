//! A plain HTTP/1.1 server for probes, metrics and loopback listeners.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;

use crate::Body;
use crate::listen::{Limits, serve_connections};

const MAX_CONNECTIONS: usize = 512;

/// Handles a request whose body has been read.
pub type Handler = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Serves requests whose bodies have at most `body_limit` bytes. Never returns.
pub async fn serve<B: Into<Body>>(
    listener: TcpListener,
    body_limit: usize,
    handle: impl Fn(&Request<Bytes>) -> Response<B> + Send + Sync + 'static,
) {
    let handler: Handler =
        Arc::new(move |request| Box::pin(std::future::ready(handle(&request).map(Into::into))));
    serve_async(listener, body_limit, handler).await;
}

/// Like [`serve`], with an async handler.
pub async fn serve_async(listener: TcpListener, body_limit: usize, handle: Handler) {
    let service = move |request: Request<Incoming>| {
        let handle = handle.clone();
        async move {
            let (parts, body) = request.into_parts();
            Ok::<_, Infallible>(match Limited::new(body, body_limit).collect().await {
                Ok(body) => handle(Request::from_parts(parts, body.to_bytes())).await,
                Err(_) => {
                    let status = StatusCode::PAYLOAD_TOO_LARGE;
                    respond(status, "text/plain", "the body is too large").map(Into::into)
                }
            })
        }
    };
    let limits = Limits {
        connections: MAX_CONNECTIONS,
        ..Limits::default()
    };
    serve_connections(&listener, limits.with_reserved_descriptors(), |stream, _| {
        // With a timer, an idle connection is closed after 30 s.
        http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service_fn(service.clone()))
    })
    .await;
}

pub fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
