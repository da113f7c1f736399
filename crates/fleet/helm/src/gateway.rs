//! A loopback proxy that lasts for one Helm run and forwards its requests to our own cluster client.
//!
//! Helm therefore gets no credential, works the same through the tunnel and against an in-process control plane, and
//! cannot write once the process that started it is gone. client-go sends no token over plain HTTP, so a random path
//! prefix keeps other local users out.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use clock::Env;
use http::header::{ACCEPT, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, USER_AGENT};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_client::{Body, BoxError, Client};
use kube_http::listen::{Limits, serve_connections};
use runtime::Chain;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// The request size limit. kube-apiserver accepts 3 MiB.
const REQUEST_LIMIT: usize = 8 << 20;

pub(crate) struct Gateway {
    listener: TcpListener,
    /// The server URL for Helm. Remove it from errors before showing them.
    pub(crate) url: String,
    prefix: Arc<str>,
}

impl Gateway {
    pub(crate) async fn bind(env: &Env) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let prefix: Arc<str> = format!("/{}", env.uuid()).into();
        let url = format!("http://{}{prefix}", listener.local_addr()?);
        Ok(Self {
            listener,
            url,
            prefix,
        })
    }

    pub(crate) fn kubeconfig(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "member",
            "clusters": [{"name": "member", "cluster": {"server": self.url}}],
            "contexts": [{"name": "member", "context": {"cluster": "member"}}],
        })
    }

    /// Never returns. Dropping the future closes every connection.
    pub(crate) async fn serve(&self, cluster: &Client) {
        serve_connections(
            &self.listener,
            Limits::default().with_reserved_descriptors(),
            |stream, _| {
                let (cluster, prefix) = (cluster.clone(), Arc::clone(&self.prefix));
                let service = service_fn(move |request| {
                    let (cluster, prefix) = (cluster.clone(), Arc::clone(&prefix));
                    async move {
                        let response = forward(&cluster, &prefix, request).await;
                        let bad_gateway =
                            |error: BoxError| failure(StatusCode::BAD_GATEWAY, &Chain(&*error).to_string());
                        Ok::<_, Infallible>(response.unwrap_or_else(bad_gateway))
                    }
                });
                http1::Builder::new().serve_connection(TokioIo::new(stream), service)
            },
        )
        .await;
    }
}

async fn forward(
    cluster: &Client,
    prefix: &str,
    request: Request<Incoming>,
) -> Result<Response<Body>, BoxError> {
    let (parts, body) = request.into_parts();
    let path = parts
        .uri
        .path_and_query()
        .and_then(|path| path.as_str().strip_prefix(prefix));
    let Some(path) = path.filter(|path| path.starts_with('/')) else {
        return Ok(failure(StatusCode::FORBIDDEN, "forbidden"));
    };
    let body = Limited::new(body, REQUEST_LIMIT).collect().await?.to_bytes();
    let mut request = Request::builder().method(parts.method).uri(path).body(body)?;
    for name in [ACCEPT, CONTENT_TYPE, USER_AGENT] {
        if let Some(value) = parts.headers.get(&name) {
            request.headers_mut().insert(name, value.clone());
        }
    }
    let is_watch = parts
        .uri
        .query()
        .is_some_and(|query| query.split('&').any(|it| it == "watch=true"));
    let mut response = if is_watch {
        cluster.forward(request).await?
    } else {
        cluster.request(request.map(Vec::from)).await?.map(full_body)
    };
    for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    *response.version_mut() = parts.version;
    Ok(response)
}

fn full_body(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes).map_err(BoxError::from))
}

fn failure(code: StatusCode, message: &str) -> Response<Body> {
    let status = json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code.as_u16(), "message": message});
    let response = Response::builder()
        .status(code)
        .header(CONTENT_TYPE, "application/json");
    response
        .body(full_body(status.to_string().into()))
        .expect("status and header are valid")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn forwards_only_prefixed_requests_and_strips_identity_headers() {
        let echo = tower::service_fn(|request: Request<Full<Bytes>>| async move {
            let echoed = format!("{} {:?}", request.uri(), request.headers());
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(echoed))))
        });
        let (cluster, gateway) = (
            Client::from_service(echo),
            Gateway::bind(&Env::system()).await.unwrap(),
        );
        let get = async |path: &str| {
            let mut stream = TcpStream::connect(gateway.listener.local_addr().unwrap())
                .await
                .unwrap();
            let head = format!(
                "GET {path} HTTP/1.1\r\nConnection: close\r\nAccept: a/b\r\nImpersonate-User: root\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response
        };
        let requests = async {
            let response = get(&format!("{}/api?limit=1", gateway.prefix)).await;
            assert!(
                response.contains("\r\n/api?limit=1 ")
                    && response.contains("a/b")
                    && !response.contains("root"),
                "{response}"
            );
            for path in ["/api", "/wrong/api", &format!("{}x/api", gateway.prefix)] {
                assert!(get(path).await.starts_with("HTTP/1.1 403"), "{path}");
            }
        };
        tokio::select! {
            () = requests => {}
            () = gateway.serve(&cluster) => panic!("the gateway stopped"),
        }
    }
}
