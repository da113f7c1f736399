//! The network between a proxy and the cloud or a leader: it records requests and breaks on demand.

use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use edge::cloud::{Cloud, Identity};
use edge::listen::Listener;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use kube_http::negotiate::Encoding;
use kube_http::{Body, BoxError, UserInfo, respond};
use machinery::{ApiError, Reason};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::TestCluster;

#[derive(Default)]
pub(super) struct Link(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// `METHOD TARGET` of each request.
    pub requests: Vec<String>,
    /// The bytes of all responses.
    pub bytes: usize,
    /// Breaks the connection after this many more response bytes.
    pub break_after_bytes: Option<usize>,
    /// Watches from a lower resourceVersion get 410.
    pub compacted_version: u64,
    /// Drops all traffic without an error.
    pub drops_traffic: bool,
    /// Leaders do not announce heartbeats, as with YurtHub.
    pub hides_heartbeat: bool,
    pub is_http2: bool,
    /// Connections are refused.
    pub is_down: bool,
    /// Requests whose target contains this text fail.
    pub failing_target: Option<&'static str>,
    /// The certificate that the node presents to its peers.
    pub certificate: kube_http::Peer,
    /// The time from which the cloud rejects the node's credential.
    pub expires: Option<jiff::Timestamp>,
    /// Each open response holds a clone.
    open_response_counter: Arc<()>,
    reset: CancellationToken,
}

impl Link {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Breaks the open responses.
    pub(super) fn reset(&self) {
        std::mem::take(&mut self.state().reset).cancel();
    }

    pub(super) fn open_responses(&self) -> usize {
        Arc::strong_count(&self.state().open_response_counter) - 1
    }

    /// How many requests contained all of these texts.
    pub(super) fn count_requests(&self, texts: &[&str]) -> usize {
        let state = self.state();
        state
            .requests
            .iter()
            .filter(|line| texts.iter().all(|text| line.contains(text)))
            .count()
    }

    async fn transmit(
        self: Arc<Self>,
        request: Request<Bytes>,
        server: impl FnOnce(Request<Body>) -> BoxFuture<'static, Response<Body>>,
    ) -> Result<Response<Body>, BoxError> {
        let query = kube_http::query::Query::parse(request.uri().query().unwrap_or_default());
        let from = query
            .get("resourceVersion")
            .and_then(|text| text.parse::<u64>().ok());
        let (drops_traffic, is_compacted, handles) = {
            let mut state = self.state();
            if state.is_down
                || state
                    .failing_target
                    .is_some_and(|text| request.uri().to_string().contains(text))
            {
                return Err("connection refused".into());
            }
            state
                .requests
                .push(format!("{} {}", request.method(), request.uri()));
            let is_compacted =
                query.is_on("watch") && from.is_some_and(|from| from < state.compacted_version);
            (
                state.drops_traffic,
                is_compacted,
                (state.open_response_counter.clone(), state.reset.clone()),
            )
        };
        if drops_traffic {
            std::future::pending::<()>().await;
        }
        let version = if self.state().is_http2 {
            http::Version::HTTP_2
        } else {
            http::Version::HTTP_11
        };
        if is_compacted {
            let event =
                json!({"type": "ERROR", "object": ApiError::new(Reason::Expired, "too old").to_value()});
            return Ok(Response::builder()
                .version(version)
                .body(format!("{event}\n").into())?);
        }
        let (mut head, body) = server(request.map(Body::from)).await.into_parts();
        head.version = version;
        if self.state().hides_heartbeat {
            head.headers.remove("x-tombolo-heartbeat");
        }
        let chunks = futures::stream::unfold(
            (self, body, handles, false),
            async |(link, mut body, handles, is_cut)| {
                let (_, reset) = &handles;
                let frame = if is_cut {
                    None
                } else {
                    reset.run_until_cancelled(body.frame()).await
                };
                let Some(frame) = frame else {
                    return Some((Err("connection reset".into()), (link, body, handles, true)));
                };
                let mut chunk = frame?.unwrap().into_data().unwrap();
                if link.state().drops_traffic {
                    std::future::pending::<()>().await;
                }
                let is_cut = {
                    let mut state = link.state();
                    let cut = state
                        .break_after_bytes
                        .take_if(|remaining| *remaining < chunk.len());
                    chunk.truncate(cut.unwrap_or(chunk.len()));
                    state.break_after_bytes =
                        state.break_after_bytes.map(|remaining| remaining - chunk.len());
                    state.bytes += chunk.len();
                    cut.is_some()
                };
                Some((Ok(chunk), (link, body, handles, is_cut)))
            },
        );
        Ok(Response::from_parts(head, Body::from_stream(chunks)))
    }
}

/// Builds one node's client for the cloud and the leaders, routed through `link`.
pub(super) fn cloud(cluster: &Arc<TestCluster>, node: &str, link: &Arc<Link>) -> Cloud {
    let user = UserInfo::new(format!("system:node:{node}"), &["system:nodes"]);
    let (cluster, link) = (cluster.clone(), link.clone());
    link.state().certificate = cluster.certificate(&user.name, "system:nodes");
    let (env, ca) = (cluster.env.clone(), cluster.ca.certificate_pem().to_owned());
    Cloud::from_fn(env, ca, move |identity, request| {
        if let Some(host) = request.uri().host() {
            let certificate = link.state().certificate.clone();
            let Some((leader, link)) = cluster.peers.lock().unwrap().get(host).cloned() else {
                return Box::pin(async { Err("no route to host".into()) });
            };
            return Box::pin(link.transmit(request, move |request| {
                leader.handle(request, certificate, Listener::Pool)
            }));
        }
        let user = match (identity, request.headers().get("authorization")) {
            (Identity::Node, _) if link.state().expires.is_some_and(|time| time < cluster.env.now()) => None,
            (Identity::Node, _) => Some(user.clone()),
            (Identity::Caller, None) => Some(UserInfo::anonymous()),
            (Identity::Caller, Some(header)) => cluster
                .tokens
                .lock()
                .unwrap()
                .get(header.to_str().unwrap().trim_start_matches("Bearer "))
                .cloned(),
        };
        let cluster = cluster.clone();
        Box::pin(
            link.clone()
                .transmit(request, move |request| Box::pin(serve(cluster, user, request))),
        )
    })
}

/// Serves a request as the API server, with a table of tokens in place of an authenticator.
async fn serve(cluster: Arc<TestCluster>, user: Option<UserInfo>, request: Request<Body>) -> Response<Body> {
    let Some(user) = user else {
        return respond::error(
            &ApiError::new(Reason::Unauthorized, "Unauthorized"),
            Encoding::Json,
        );
    };
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, body.read(usize::MAX).await.unwrap());
    if let [
        "",
        "api",
        "v1",
        "namespaces",
        namespace,
        "serviceaccounts",
        name,
        "token",
    ] = request.uri().path().split('/').collect::<Vec<_>>()[..]
    {
        let attributes = json!({"verb": "create", "resource": "serviceaccounts", "subresource": "token"});
        let review =
            json!({"spec": {"user": user.name, "groups": user.groups, "resourceAttributes": attributes}});
        let review = cluster
            .create("/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
            .await;
        if review["status"]["allowed"] != true {
            return respond::error(&ApiError::new(Reason::Forbidden, "Forbidden"), Encoding::Json);
        }
        let request_body: serde_json::Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let claims = json!({"kubernetes.io": {"pod": request_body["spec"]["boundObjectRef"]}});
        let token = format!(
            "e30.{}.{}",
            URL_SAFE_NO_PAD.encode(claims.to_string()),
            cluster.env.suffix(20)
        );
        cluster
            .tokens
            .lock()
            .unwrap()
            .insert(token.clone(), UserInfo::service_account(namespace, name));
        let response_body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"audiences": ["api"]}, "status": {"token": token}});
        return respond::json(StatusCode::CREATED, &response_body);
    }
    if request.uri().path().ends_with("/tokenreviews") && user.is_in_group("system:nodes") {
        let mut review: serde_json::Value = serde_json::from_slice(request.body()).unwrap();
        let owner = cluster
            .tokens
            .lock()
            .unwrap()
            .get(review["spec"]["token"].as_str().unwrap())
            .cloned();
        review["status"] = owner.map_or(
            json!({}),
            |owner| json!({"authenticated": true, "user": {"username": owner.name, "groups": owner.groups}}),
        );
        return respond::json(StatusCode::CREATED, &review);
    }
    cluster.instance().handle(request.map(Body::from), user).await
}
