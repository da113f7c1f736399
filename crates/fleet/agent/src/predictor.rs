//! The built-in predictor, which reports through the tunnel how many more replicas of a workload fit into the member.
//!
//! To the hub it is a server at the member's `localhost:PORT` that speaks Clusternet's predictor protocol. No port is
//! opened: only the tunnel reaches it. This module handles HTTP. `placement` computes the capacity from the caches in
//! [`Informers`], and from the objects of the workload's namespace, which are listed for each request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::tunnel::{BoxIo, Dialer, DialerError};
use bytes::Bytes;
use clock::Env;
use fleet_api::kubernetes::{LIMIT_RANGES, PODS, RESOURCE_QUOTAS};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_client::{Client, ListOptions};
use placement::capacity::{Namespace, Requirements};
use placement::predict;
use serde_json::Value;
use tokio::time::Instant;

use crate::informers::Informers;
use crate::metrics::{Metrics, PredictResult};

/// The buffer size of an in-memory connection.
const PIPE_BUFFER: usize = 16 << 10;
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// How long a request waits for the node and pod caches to sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// A dialer that serves the predictor's address itself and delegates all others.
#[derive(Clone)]
pub(crate) struct Predictor {
    informers: Arc<Informers>,
    /// The predictor's virtual `host:port`.
    address: String,
    fallback: Arc<dyn Dialer>,
    metrics: Metrics,
    env: Env,
}

impl Predictor {
    /// Creates a predictor at `address`. Other addresses are dialed with `fallback`.
    pub(crate) fn new(
        informers: Arc<Informers>,
        address: String,
        fallback: Arc<dyn Dialer>,
        metrics: Metrics,
        env: Env,
    ) -> Self {
        Self {
            informers,
            address,
            fallback,
            metrics,
            env,
        }
    }
}

impl Dialer for Predictor {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        if proto != "tcp" || !address.eq_ignore_ascii_case(&self.address) {
            return self.fallback.dial(proto, address);
        }
        let predictor = self.clone();
        Box::pin(async move {
            let (client_io, server_io) = tokio::io::duplex(PIPE_BUFFER);
            // It ends when the tunnel's side of the pipe is dropped.
            tokio::spawn(serve(predictor, TokioIo::new(server_io)));
            Ok(Box::new(client_io) as BoxIo)
        })
    }
}

async fn serve(predictor: Predictor, io: TokioIo<tokio::io::DuplexStream>) {
    let service = service_fn(|request: Request<Incoming>| {
        let predictor = predictor.clone();
        async move {
            let (started, is_prediction) = (Instant::now(), request.uri().path() == predict::PATH);
            let response = handle(&predictor, request).await;
            if is_prediction {
                let result = if response.status() == StatusCode::OK {
                    PredictResult::Success
                } else {
                    PredictResult::Error
                };
                predictor.metrics.observe_request(result, started.elapsed());
            }
            Ok::<_, Infallible>(response)
        }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .serve_connection(io, service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection to the predictor broke");
    }
}

async fn handle(
    Predictor {
        informers,
        metrics,
        env,
        ..
    }: &Predictor,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    match (request.method(), request.uri().path()) {
        (&Method::POST, predict::PATH) => {}
        (_, predict::PATH) => return text(StatusCode::METHOD_NOT_ALLOWED, "only POST is allowed"),
        (&Method::GET, "/replicas/unscheduled") => {
            return text(
                StatusCode::NOT_IMPLEMENTED,
                "unscheduled replicas are not implemented",
            );
        }
        _ => return text(StatusCode::NOT_FOUND, "not found"),
    }
    let Ok(body) = Limited::new(request.into_body(), MAX_REQUEST_BYTES)
        .collect()
        .await
    else {
        let problem = format!("the request is larger than {MAX_REQUEST_BYTES} bytes");
        return text(StatusCode::PAYLOAD_TOO_LARGE, problem);
    };
    let requirements = match parse(&body.to_bytes()) {
        Ok(requirements) => requirements,
        Err(problem) => return text(StatusCode::BAD_REQUEST, problem),
    };
    let (nodes, pods) = (informers.nodes(), informers.pods());
    let synced = async { tokio::join!(nodes.ready(), pods.ready()) };
    if tokio::time::timeout(SYNC_TIMEOUT, synced).await.is_err() {
        return text(
            StatusCode::SERVICE_UNAVAILABLE,
            "cannot watch the cluster's nodes or pods",
        );
    }
    let listed = match Listed::read(&informers.member, &requirements).await {
        Ok(listed) => listed,
        Err(error) => {
            let problem = format!("cannot read the workload's namespace: {}", runtime::Chain(&error));
            return text(StatusCode::SERVICE_UNAVAILABLE, problem);
        }
    };
    let namespace = Namespace {
        own_pods: &listed.own_pods,
        quotas: &listed.quotas,
        limit_ranges: &listed.limit_ranges,
    };
    let (nodes, pods) = (nodes.list(), pods.list());
    let started = Instant::now();
    let estimate = requirements.estimate(
        nodes.iter().map(Arc::as_ref),
        pods.iter().map(Arc::as_ref),
        &namespace,
        env.now(),
    );
    metrics.observe_algorithm(started.elapsed());
    let mut response = text(StatusCode::OK, predict::response_body(&estimate).to_string());
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static("application/json"),
    );
    response
}

/// The objects of a workload's namespace that an estimate reads.
#[derive(Default)]
struct Listed {
    own_pods: Vec<Value>,
    quotas: Vec<Value>,
    limit_ranges: Vec<Value>,
}

impl Listed {
    async fn read(member: &Client, requirements: &Requirements) -> Result<Self, k8s_client::Error> {
        let mut listed = Self::default();
        let Some(namespace) = requirements
            .namespace()
            .filter(|it| machinery::names::is_dns1123_label(it).is_ok())
        else {
            return Ok(listed);
        };
        let list = |resource: machinery::ApiResource, selector: String| async move {
            let listed = member
                .list_all(&resource, Some(namespace), &ListOptions::labels(selector))
                .await?;
            Ok::<_, k8s_client::Error>(listed.items)
        };
        let mut pods = BTreeMap::new();
        for selector in requirements.workload.selectors() {
            let selected = list(PODS, selector).await?.into_iter();
            pods.extend(selected.map(|it| (machinery::meta::name(&it).to_owned(), it)));
        }
        listed.own_pods = pods.into_values().collect();
        listed.quotas = list(RESOURCE_QUOTAS, String::new()).await?;
        if !listed.quotas.is_empty() {
            listed.limit_ranges = list(LIMIT_RANGES, String::new()).await?;
        }
        Ok(listed)
    }
}

fn parse(body: &[u8]) -> Result<Requirements, String> {
    let value: Value =
        serde_json::from_slice(body).map_err(|error| format!("the request is not valid JSON: {error}"))?;
    Requirements::from_value(&value).map_err(|error| error.to_string())
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use testplane::TestPlane;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use fleet_api::kubernetes;

    struct DenyAll;

    impl Dialer for DenyAll {
        fn dial(&self, _: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
            let address = address.to_owned();
            Box::pin(async move { Err(DialerError::NotAllowed { address }) })
        }
    }

    /// Starts a member with nodes of 8 and 15 CPUs, and a pod on the first that requests 2.
    async fn member() -> Client {
        let plane = TestPlane::start(&testplane::paused_env()).await;
        let nodes = &kubernetes::NODES;
        for (name, cpus) in [("n", "8"), ("m", "15")] {
            let amounts = json!({"cpu": cpus, "memory": "16Gi", "pods": "110"});
            plane
                .create(nodes, None, &json!({"metadata": {"name": name}}))
                .await;
            let status = json!({"allocatable": amounts, "capacity": amounts});
            plane.patch_status(nodes, None, name, &status).await;
        }
        plane.create_namespaces(&["foo"]).await;
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [
            {"name": "c", "image": "i", "resources": {"requests": {"cpu": "2"}}}]}});
        plane.create(&kubernetes::PODS, Some("foo"), &pod).await;
        let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "5"}}});
        plane.create(&RESOURCE_QUOTAS, Some("foo"), &quota).await;
        plane.client
    }

    async fn send(predictor: &Predictor, head: &str, body: &str) -> (String, String) {
        let mut io = predictor.dial("tcp", "LOCALHOST:8080").await.unwrap();
        let request = format!(
            "{head} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        io.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        io.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].to_owned(), body.to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn serves_predictions_through_the_dialer() {
        let informers = Arc::new(Informers::new(member().await, true));
        let metrics = Metrics::default();
        let address = "localhost:8080".to_owned();
        let predictor = Predictor::new(
            informers,
            address,
            Arc::new(DenyAll),
            metrics.clone(),
            testplane::paused_env(),
        );
        let request = json!({"nodeSelector": {}, "tolerations": [], "affinity": {},
            "resources": {"requests": {"cpu": "1500m"}}});
        let response = send(&predictor, "POST /replicas/predict", &request.to_string()).await;
        assert_eq!(
            response,
            ("200".to_owned(), r#"{"replicas":{"default":14}}"#.to_owned()),
            "the sum of 4 and 10"
        );
        let mut request = request;
        request["namespace"] = json!("foo");
        let response = send(&predictor, "POST /replicas/predict", &request.to_string()).await;
        let estimate = predict::parse_response(200, response.1.as_bytes()).unwrap();
        assert_eq!(
            (estimate.replicas, estimate.note.as_deref()),
            (3, Some("limited by requests.cpu of ResourceQuota foo/q"))
        );
        let long = "x".repeat(MAX_REQUEST_BYTES + 1);
        for (head, body, status) in [
            ("POST /replicas/predict", "{", "400"),
            (
                "POST /replicas/predict",
                r#"{"resources": {"requests": {"cpu": "lots"}}}"#,
                "400",
            ),
            ("POST /replicas/predict", long.as_str(), "413"),
            ("GET /replicas/predict", "", "405"),
            ("GET /replicas/unscheduled?x=y", "", "501"),
            ("GET /", "", "404"),
        ] {
            assert_eq!(send(&predictor, head, body).await.0, status, "{head}");
        }
        let rendered = metrics.render();
        for (result, count) in [("success", 2), ("error", 4)] {
            let line = format!(
                "clusternet_predictor_predictor_attempts_total{{result=\"{result}\",profile=\"default\"}} {count}\n"
            );
            assert!(rendered.contains(&line), "{line} is not in {rendered}");
        }
        assert!(matches!(
            predictor.dial("tcp", "localhost:8081").await,
            Err(DialerError::NotAllowed { .. })
        ));
    }
}
