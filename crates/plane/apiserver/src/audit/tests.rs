//! Tests audit events in-process. End-to-end tests compare them with kube-apiserver's.

use futures::FutureExt as _;
use serde_json::{Value, json};

use super::*;
use crate::authz::Rbac;
use crate::authz::fake::FakeSource;
use crate::{ApiServer, Config};

const NODES: &str = "/api/v1/nodes";

struct Fixture {
    server: Arc<ApiServer>,
    auditor: Arc<Auditor>,
    lines: EventReceiver,
}

impl Fixture {
    async fn with_level(level: &str) -> Self {
        let source = Arc::new(FakeSource::default());
        let config = Config::new(source.clone(), Env::system(), Arc::new(Rbac::new(source)));
        let server = ApiServer::start(config).await.unwrap();
        let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": level}]});
        let policy = Policy::parse(&policy.to_string()).unwrap();
        let (auditor, lines) = Auditor::new(policy, Env::system(), |key| key == "token");
        server.audit(auditor.clone());
        Self {
            server,
            auditor,
            lines,
        }
    }

    async fn send(&self, request: http::request::Builder, body: Body) -> Response<Body> {
        self.server
            .handle(request.body(body).unwrap(), Caller::User(UserInfo::loopback()))
            .await
    }

    /// Creates a node in protobuf and returns the last event.
    async fn create_node(&mut self) -> Value {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}});
        let protobuf = "application/vnd.kubernetes.protobuf";
        let request = Request::post(NODES)
            .header("content-type", protobuf)
            .header("accept", protobuf);
        let response = self
            .send(request, codec::protobuf::encode(&node).unwrap().into())
            .await;
        response.into_body().read(usize::MAX).await.unwrap();
        self.take_events().pop().unwrap_or_default()
    }

    fn take_events(&mut self) -> Vec<Value> {
        let lines = std::iter::from_fn(|| self.lines.try_recv().ok());
        lines
            .map(|line| serde_json::from_slice(&line.text).unwrap())
            .collect()
    }

    fn take_stages(&mut self) -> Vec<String> {
        let summarize = |event: &Value| {
            format!(
                "{} {}",
                event["stage"].as_str().unwrap(),
                event["responseStatus"]["code"]
            )
        };
        self.take_events().iter().map(summarize).collect()
    }
}

#[tokio::test]
async fn higher_audit_levels_record_more_fields() {
    let pointers = [
        "/objectRef/name",
        "/requestObject/metadata/name",
        "/responseObject/metadata/name",
    ];
    for (count, level) in ["None", "Metadata", "Request", "RequestResponse"]
        .iter()
        .enumerate()
    {
        let event = Fixture::with_level(level).await.create_node().await;
        let present: Vec<&str> = pointers
            .into_iter()
            .filter(|pointer| event.pointer(pointer) == Some(&json!("a")))
            .collect();
        assert_eq!(present, pointers[..count], "{event}");
    }
}

#[tokio::test]
async fn a_watch_records_response_complete_when_it_ends() {
    let mut fixture = Fixture::with_level("Metadata").await;
    let watch = fixture
        .send(Request::get(format!("{NODES}?watch=1")), Body::empty())
        .await;
    assert_eq!(
        fixture.take_stages(),
        ["RequestReceived null", "ResponseStarted 200"]
    );
    let id = watch.headers()[AUDIT_ID].to_str().unwrap().to_owned();
    drop(watch);
    let last = &fixture.take_events()[0];
    assert_eq!([&last["stage"], &last["auditID"]], ["ResponseComplete", &id]);
}

#[tokio::test]
async fn records_disconnects_and_panics() {
    let mut fixture = Fixture::with_level("Metadata").await;
    let endless_body = Body::from_stream(futures::stream::pending());
    assert!(
        fixture
            .send(Request::post(NODES), endless_body)
            .now_or_never()
            .is_none()
    );
    assert_eq!(
        fixture.take_stages(),
        ["RequestReceived null", "ResponseComplete 504"]
    );
    fixture
        .server
        .add_path("/broken", Arc::new(|| panic!("deliberate test panic")));
    fixture.send(Request::get("/broken"), Body::empty()).await;
    assert_eq!(fixture.take_stages(), ["RequestReceived null", "Panic 500"]);
}

#[tokio::test]
async fn omits_credentials_in_extras() {
    let mut fixture = Fixture::with_level("RequestResponse").await;
    let request = Request::get(NODES)
        .header("impersonate-user", "ann")
        .header("impersonate-extra-token", "s3cret");
    fixture.send(request, Body::empty()).await;
    let rejection = crate::authz::forbidden("authentication.k8s.io", "userextras", "s3cret", "no").to_value();
    fixture.server.add_path(
        "/refused",
        Arc::new(move || kube_http::respond::json(http::StatusCode::FORBIDDEN, &rejection)),
    );
    let response = fixture.send(Request::get("/refused"), Body::empty()).await;
    response.into_body().read(usize::MAX).await.unwrap();
    let log = json!(fixture.take_events()).to_string();
    assert!(
        log.contains("(redacted)") && log.contains("userextras") && !log.contains("s3cret"),
        "{log}"
    );
}

#[tokio::test]
async fn slow_log_drops_objects_before_events() {
    let mut fixture = Fixture::with_level("RequestResponse").await;
    fixture.auditor.send(vec![0; BACKLOG_BYTES / 2].into());
    let _unwritten = fixture.lines.try_recv().unwrap();
    let event = fixture.create_node().await;
    assert_eq!(event["annotations"]["audit.k8s.io/truncated"], "true");
    assert!(event["requestObject"].is_null() && event["objectRef"]["name"] == "a");
}

#[tokio::test]
async fn long_errors_displace_no_events() {
    let mut fixture = Fixture::with_level("Metadata").await;
    fixture.auditor.send(vec![0; BACKLOG_BYTES / 2].into());
    let _unwritten = fixture.lines.try_recv().unwrap();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a".repeat(50_000)}});
    let response = fixture.send(Request::post(NODES), node.to_string().into()).await;
    response.into_body().read(usize::MAX).await.unwrap();
    let event = fixture.take_events().pop().unwrap();
    assert_eq!(event["responseStatus"]["code"], 422);
    assert!(event.to_string().len() < 5_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_body_is_recorded_like_a_small_one() {
    let mut fixture = Fixture::with_level("Request").await;
    let mut node = json!({"metadata": {"name": "a"}}).to_string();
    node.push_str(&" ".repeat(kube_http::bulk::LARGE_BODY_BYTES));
    let response = fixture.send(Request::post(NODES), node.into()).await;
    response.into_body().read(usize::MAX).await.unwrap();
    let event = fixture.take_events().pop().unwrap();
    assert_eq!(event["requestObject"]["metadata"]["name"], "a");
}
