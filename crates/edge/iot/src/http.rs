//! A plain HTTP/1.1 server, for probes, metrics and the simulator.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Open connections. One more closes them all, so idle ones cannot starve the probes.
const CONNECTIONS: usize = 512;

/// Serves requests whose bodies have at most `body_limit` bytes. Never returns.
pub async fn serve(
    listener: TcpListener,
    body_limit: usize,
    handle: impl Fn(&Request<Bytes>) -> Response<Bytes> + Clone + Send + Sync + 'static,
) {
    let answer = move |request: Request<Incoming>| {
        let handle = handle.clone();
        async move {
            let (parts, body) = request.into_parts();
            let response = match Limited::new(body, body_limit).collect().await {
                Ok(body) => handle(&Request::from_parts(parts, body.to_bytes())),
                Err(_) => respond(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "text/plain",
                    "the body is too large",
                ),
            };
            Ok::<_, Infallible>(response.map(Full::new))
        }
    };
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS {
            connections.shutdown().await;
        }
        let mut builder = http1::Builder::new();
        // With a timer, an idle connection is closed after 30 s.
        builder.timer(TokioTimer::new());
        connections.spawn(builder.serve_connection(TokioIo::new(stream), service_fn(answer.clone())));
    }
}

/// A whole response.
pub fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
