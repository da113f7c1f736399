//! A test fixture with a hub and a member API server and an agent between them. Tests play all other components.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent::{Config, Credential, HubConnector, MemberCluster};
use apiserver::ApiServer;
use bytes::Bytes;
use clock::Env;
use fleet_api::entry::Entry;
use fleet_api::{apps, clusters, finalizers, kubernetes, labels, names, proxies, secret};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use k8s_client::{CancellationToken, Client, DeleteOptions, ListOptions, Patch};
use kube_http::{GroupHandler, RequestInfo, UserInfo};
use machinery::{ApiError, ApiResource, Reason};
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::task::JoinHandle;
use tower::ServiceExt;

pub(crate) const NAMESPACE: &str = "clusternet-abcde";
pub(crate) const BOOTSTRAP: &str = "abcdef.0123456789abcdef";

/// Patterns that match a prefix of a request's `METHOD path`, or all of it if they end with `$`.
pub(crate) type RequestPatterns = Arc<Mutex<Vec<String>>>;

pub(crate) struct Fixture {
    pub(crate) hub: Client,
    pub(crate) member: Client,
    pub(crate) config: Config,
    /// The tokens that the hub accepts, besides the unexpired ones it issued.
    pub(crate) tokens: Arc<Mutex<BTreeSet<String>>>,
    /// The agent's requests to the member that get a 403.
    pub(crate) forbidden: RequestPatterns,
    /// The agent's requests to the member, as `METHOD path?query`.
    pub(crate) requests: Arc<Mutex<Vec<String>>>,
    /// The requests to the hub that get a 503. The path includes the query.
    pub(crate) unavailable: RequestPatterns,
    /// The requests to the hub that get a 403. The path includes the query.
    pub(crate) denied: RequestPatterns,
    /// The payloads that the hub serves, by digest.
    pub(crate) payloads: Payloads,
    /// Whether the hub issues expiring tokens for the account of [`long_lived_token`].
    pub(crate) issues_tokens: Arc<AtomicBool>,
    agent_client: Client,
    pub(crate) connector: Arc<Connector>,
    env: Env,
    servers_stop: CancellationToken,
}

pub(crate) struct Agent {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Agent {
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }

    /// Ends the agent without releasing its Lease.
    pub(crate) async fn kill(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }
}

/// Payloads by digest.
pub(crate) type Payloads = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// A fake of `sockets/ID/payloads`, for one payload at a time.
struct PayloadServer(Payloads);

impl GroupHandler for PayloadServer {
    fn group(&self) -> &str {
        proxies::GROUP
    }

    fn version(&self) -> &str {
        proxies::VERSION
    }

    fn discovery(&self) -> Value {
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": proxies::SOCKETS.api_version(),
            "resources": [{"name": "sockets/payloads", "singularName": "", "namespaced": false, "kind": "Socket",
                           "verbs": ["get"]}]})
    }

    fn handle(
        &self,
        info: RequestInfo,
        _: UserInfo,
        request: Request<kube_http::Body>,
    ) -> BoxFuture<'_, Response<kube_http::Body>> {
        assert_eq!(info.subresource, "payloads");
        let query = request.uri().query().unwrap();
        let prefix = query.strip_prefix("description=app&digests=").unwrap();
        let all = self.0.lock().unwrap();
        let found = all.iter().find(|it| it.0.contains(prefix)).map(|(_, payload)| {
            let mut line = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            line.write_all(&[payload.as_slice(), b"\n"].concat()).unwrap();
            line.finish().unwrap()
        });
        Box::pin(async move {
            match found {
                Some(bytes) => Response::new(kube_http::Body::from(bytes)),
                None => error_response(Reason::NotFound, "there is no such payload"),
            }
        })
    }
}

pub(crate) struct Connector {
    server: Arc<ApiServer>,
    tokens: Arc<Mutex<BTreeSet<String>>>,
    unavailable: RequestPatterns,
    denied: RequestPatterns,
    issues_tokens: Arc<AtomicBool>,
    env: Env,
    pub(crate) tunnels: Arc<Tunnels>,
    /// How many more status reports get a 409.
    pub(crate) conflicts: Arc<AtomicU32>,
    /// The bodies of the hub's responses about ManagedClusters.
    pub(crate) cluster_responses: Arc<Mutex<String>>,
}

/// A hub's tunnel endpoint that never accepts. Each running tunnel client holds one reference to it.
pub(crate) struct Tunnels;

impl tunnel::Connector for Tunnels {
    fn connect(&self, _: &str, _: u16, _: bool) -> BoxFuture<'static, std::io::Result<tunnel::BoxIo>> {
        Box::pin(std::future::pending())
    }
}

/// Returns the expiry of a ServiceAccount token, if it has one.
pub(crate) fn expiry_of(token: &str) -> Option<i64> {
    let payload = token.split('.').nth(1)?.replace('-', "+").replace('_', "/");
    let padded = format!("{payload}{}", ["", "", "==", "="][payload.len() % 4]);
    let claims: Value = serde_json::from_slice(&secret::decode(&json!(padded))?).ok()?;
    claims["exp"].as_i64()
}

/// Returns the non-expiring token of the account in [`NAMESPACE`].
pub(crate) fn long_lived_token() -> String {
    signed(&json!({"sub": format!("system:serviceaccount:{NAMESPACE}:account")}))
}

fn signed(claims: &Value) -> String {
    let payload = secret::encode(claims.to_string())
        .replace('+', "-")
        .replace('/', "_");
    format!("e30.{}.c2ln", payload.trim_end_matches('='))
}

fn error_response(reason: Reason, message: &str) -> Response<kube_http::Body> {
    let error = ApiError::new(reason, message);
    let mut response = Response::new(kube_http::Body::from(error.to_value().to_string()));
    *response.status_mut() = http::StatusCode::from_u16(error.code).unwrap();
    response
}

/// Appends a body to `sink` as it is read.
fn recorded(body: kube_http::Body, sink: Option<Arc<Mutex<String>>>) -> kube_http::Body {
    let Some(sink) = sink else { return body };
    kube_http::Body::from_stream(body.into_data_stream().inspect_ok(move |chunk| {
        sink.lock().unwrap().push_str(&String::from_utf8_lossy(chunk));
    }))
}

impl HubConnector for Connector {
    fn connect(&self, credential: &Credential) -> Result<Client, k8s_client::Error> {
        let (token, tokens) = (credential.token.clone(), self.tokens.clone());
        let (unavailable, denied) = (self.unavailable.clone(), self.denied.clone());
        let (env, issues_tokens) = (self.env.clone(), self.issues_tokens.clone());
        let (conflicts, responses) = (self.conflicts.clone(), self.cluster_responses.clone());
        let service = self.server.client_service(UserInfo::loopback());
        Ok(Client::from_service(tower::service_fn(
            move |request: Request<Full<Bytes>>| {
                let is_unexpired = expiry_of(&token).is_some_and(|expiry| env.now().as_second() < expiry);
                let known = is_unexpired || tokens.lock().unwrap().contains(&token);
                let line = format!("{} {}", request.method(), request.uri());
                let (busy, denied) = (matches_any(&unavailable, &line), matches_any(&denied, &line));
                let service = service.clone();
                let responses = line.contains("/managedclusters").then(|| responses.clone());
                let is_conflict = line.contains("/managedclusters/edge-7/status")
                    && conflicts
                        .try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1))
                        .is_ok();
                let issues_tokens = issues_tokens.load(Ordering::SeqCst);
                let now = env.now().as_second();
                async move {
                    if !known {
                        return Ok(error_response(Reason::Unauthorized, "Unauthorized"));
                    }
                    if is_conflict {
                        return Ok(error_response(Reason::Conflict, "the object has been modified"));
                    }
                    if busy {
                        return Ok(error_response(Reason::ServiceUnavailable, "the server is busy"));
                    }
                    if denied {
                        return Ok(error_response(Reason::Forbidden, "a child does not change that"));
                    }
                    if issues_tokens && request.uri().path().ends_with("/serviceaccounts/account/token") {
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let mut response: Value = serde_json::from_slice(&body).unwrap();
                        // Capped at a day, as on EKS.
                        let expiry = now
                            + response["spec"]["expirationSeconds"]
                                .as_i64()
                                .unwrap()
                                .min(86_400);
                        let subject = format!("system:serviceaccount:{NAMESPACE}:account");
                        let claims = json!({"sub": subject, "iat": now, "exp": expiry});
                        response["status"] = json!({"token": signed(&claims)});
                        return Ok(Response::new(kube_http::Body::from(response.to_string())));
                    }
                    let response = service.oneshot(request).await;
                    response.map(|it| it.map(|body| recorded(body, responses)))
                }
            },
        )))
    }

    fn tunnel(&self, _: &Credential) -> Result<Arc<dyn tunnel::Connector>, k8s_client::BoxError> {
        Ok(self.tunnels.clone())
    }
}

pub(crate) fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        let stop = CancellationToken::new();
        let env = testplane::paused_env();
        let (hub, member) = (
            TestPlane::start_hub(&env).await,
            TestPlane::start_with_rbac(&env).await,
        );
        hub.start_controllers(&stop).await;
        member.start_controllers(&stop).await;
        hub.create_namespaces(&[NAMESPACE]).await;
        let tokens = Arc::new(Mutex::new(BTreeSet::from([BOOTSTRAP.to_owned()])));
        let (forbidden, unavailable, denied) =
            <(RequestPatterns, RequestPatterns, RequestPatterns)>::default();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let payloads = Payloads::default();
        hub.server.add_group(Arc::new(PayloadServer(payloads.clone())));
        let issues_tokens = Arc::new(AtomicBool::new(true));
        let mut config = Config::new("https://parent:6443", BOOTSTRAP, "host_1");
        config.gates.socket_connection = false;
        config.member_url = "https://child:6443".to_owned();
        config.cluster_name = Some("edge-7".to_owned());
        Self {
            agent_client: member_client(&member.server, &forbidden, &requests),
            connector: Arc::new(Connector {
                server: hub.server,
                tokens: tokens.clone(),
                unavailable: unavailable.clone(),
                denied: denied.clone(),
                issues_tokens: issues_tokens.clone(),
                env: env.clone(),
                tunnels: Arc::new(Tunnels),
                conflicts: Arc::default(),
                cluster_responses: Arc::default(),
            }),
            hub: hub.client,
            member: member.client,
            config,
            tokens,
            payloads,
            forbidden,
            requests,
            unavailable,
            denied,
            issues_tokens,
            env,
            servers_stop: stop,
        }
    }

    pub(crate) fn agent(&self) -> Agent {
        let stop = CancellationToken::new();
        let member = MemberCluster {
            client: self.agent_client.clone(),
            dialer: Arc::new(tunnel::TcpDialer),
        };
        let (config, connector, shutdown) = (self.config.clone(), self.connector.clone(), stop.clone());
        let env = self.env.clone();
        let task = tokio::spawn(async move {
            agent::run(config, member, connector, env, shutdown)
                .await
                .unwrap();
        });
        Agent { stop, task }
    }

    /// Starts a member whose agent is registered and has a ManagedCluster.
    pub(crate) async fn joined() -> (Self, Agent) {
        let fixture = Self::start().await;
        let agent = fixture.agent();
        fixture.approve("token-1").await;
        (fixture, agent)
    }

    /// Waits for the request and grants it, as the controllers would.
    pub(crate) async fn approve(&self, token: &str) -> String {
        self.approve_with_ca(token, "pem").await
    }

    /// Approves the request and returns this CA in its status.
    pub(crate) async fn approve_with_ca(&self, token: &str, ca: &str) -> String {
        let request = self
            .wait_one(&clusters::REGISTRATION_REQUESTS, None, |_| true)
            .await;
        let id = request["spec"]["clusterId"].as_str().unwrap().to_owned();
        let cluster = json!({
            "apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ManagedCluster",
            "metadata": {"name": "edge-7", "labels": {labels::CLUSTER_ID: id}},
            "spec": {"clusterId": id, "syncMode": "Pull"},
        });
        let created = self
            .hub
            .create(&clusters::MANAGED_CLUSTERS, Some(NAMESPACE), &cluster)
            .await;
        assert!(created.as_ref().is_ok_and(|_| true) || created.unwrap_err().is_already_exists());
        self.tokens.lock().unwrap().insert(token.to_owned());
        let status = json!({"status": {"result": "Approved", "dedicatedNamespace": NAMESPACE,
            "managedClusterName": "edge-7", "token": secret::encode(token), "caCertificate": secret::encode(ca)}});
        self.hub
            .patch(
                &clusters::REGISTRATION_REQUESTS,
                None,
                &names::for_cluster(&id),
                Some("status"),
                Patch::Merge,
                &status,
            )
            .await
            .unwrap();
        id
    }

    pub(crate) async fn set_description(&self, name: &str, objects: &[Value]) {
        let raw = objects
            .iter()
            .map(|object| Entry::Object(object.clone()).to_raw());
        self.set_raw_description(name, raw.collect()).await;
    }

    pub(crate) async fn set_raw_description(&self, name: &str, raw: Vec<Value>) {
        let description = json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Description",
            "metadata": {"name": name, "namespace": NAMESPACE, "finalizers": [finalizers::APP]},
            "spec": {"deployer": "Generic", "raw": raw},
        });
        let descriptions = &apps::DESCRIPTIONS;
        if self
            .hub
            .get_opt(descriptions, Some(NAMESPACE), name)
            .await
            .unwrap()
            .is_none()
        {
            self.hub
                .create(descriptions, Some(NAMESPACE), &description)
                .await
                .unwrap();
        } else {
            let patch = json!({"spec": description["spec"]});
            self.patch(&self.hub, descriptions, Some(NAMESPACE), name, &patch)
                .await;
        }
    }

    pub(crate) async fn patch(
        &self,
        client: &Client,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        patch: &Value,
    ) {
        client
            .patch(resource, namespace, name, None, Patch::Merge, patch)
            .await
            .unwrap();
    }

    /// Waits for a Description in a phase.
    pub(crate) async fn await_phase(&self, name: &str, phase: &str) -> Value {
        self.wait(&self.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name, |it| {
            it["status"]["phase"] == phase
        })
        .await
    }

    /// Waits for the member's ManagedCluster in the hub.
    pub(crate) async fn await_cluster(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let resource = &clusters::MANAGED_CLUSTERS;
        self.wait(&self.hub, resource, Some(NAMESPACE), "edge-7", condition)
            .await
    }

    /// Waits for the Secret in which the agent keeps its credentials for the hub.
    pub(crate) async fn await_hub_secret(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let (namespace, name) = (Some("clusternet-system"), names::PARENT_CLUSTER_SECRET);
        self.wait(&self.member, &kubernetes::SECRETS, namespace, name, condition)
            .await
    }

    pub(crate) async fn wait(
        &self,
        client: &Client,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut last = None;
        for _ in 0..1_200 {
            last = client.get_opt(resource, namespace, name).await.unwrap();
            if let Some(object) = last.as_ref().filter(|object| condition(object)) {
                return object.clone();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!(
            "timed out waiting for {} {name}; last seen {last:#?}",
            resource.kind
        );
    }

    pub(crate) async fn await_gone(
        &self,
        client: &Client,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) {
        for _ in 0..1_200 {
            if client.get_opt(resource, namespace, name).await.unwrap().is_none() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("{} {name} was not deleted", resource.kind);
    }

    pub(crate) async fn wait_one(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        for _ in 0..1_200 {
            let items = self
                .hub
                .list(resource, namespace, &ListOptions::default())
                .await
                .unwrap()
                .items;
            if let Some(found) = items.into_iter().find(&condition) {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("timed out waiting for a matching {}", resource.kind);
    }

    pub(crate) async fn delete(
        &self,
        client: &Client,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) {
        client
            .delete(resource, namespace, name, &DeleteOptions::background())
            .await
            .unwrap();
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.servers_stop.cancel();
    }
}

fn matches_any(patterns: &RequestPatterns, line: &str) -> bool {
    let patterns = patterns.lock().unwrap();
    patterns.iter().any(|pattern| match pattern.strip_suffix('$') {
        Some(exact) => line == exact,
        None => line.starts_with(pattern.as_str()),
    })
}

fn member_client(
    server: &Arc<ApiServer>,
    forbidden: &RequestPatterns,
    requests: &Arc<Mutex<Vec<String>>>,
) -> Client {
    let service = server.client_service(UserInfo::loopback());
    let (forbidden, requests) = (forbidden.clone(), requests.clone());
    Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let line = format!("{} {}", request.method(), request.uri().path());
        requests
            .lock()
            .unwrap()
            .push(format!("{} {}", request.method(), request.uri()));
        let is_forbidden = matches_any(&forbidden, &line);
        let service = service.clone();
        async move {
            if is_forbidden {
                let message = r#"x is forbidden: User "a" cannot create resource "x" in API group "" in the namespace "y""#;
                return Ok(error_response(Reason::Forbidden, message));
            }
            service
                .oneshot(request)
                .await
                .map(|response| response.map(|body| kube_http::Body::new(body.map_err(|error| error))))
        }
    }))
}
