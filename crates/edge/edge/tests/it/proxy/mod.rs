//! Tests the data path with tokio's paused clock. The proxies reach an in-process API server with RBAC over a
//! simulated network link, which tests can break.

mod clients;
mod convergence;
mod faults;
mod filters;
mod identity;
mod leases;
mod link;
mod peers;
mod pool;
mod readings;
mod reads;
mod references;
mod restore;
mod simulation;
mod tokens;
mod watches;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apiserver::ApiServer;
use bytes::Bytes;
use clock::Env;
use clock::disk::SimDisk;
use edge::Config;
use edge::cloud::Cloud;
use edge::listen::Listener;
use edge::proxy::Proxy;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use kube_http::pki::CertificateAuthority;
use kube_http::{Body, Caller, Peer, UserInfo};
use mirror::Mirror;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use link::Link;

const SERVICES: &str = "/api/v1/services";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const MERGE: &str = "application/merge-patch+json";
/// Longer than any back-off of the proxy.
const WAIT_TIMEOUT: Duration = Duration::from_secs(200);

/// A proxy, and the simulated network link through which its peers reach it.
type PeerProxy = (Arc<Proxy>, Arc<Link>);

/// The cloud, and the network among the nodes.
struct TestCluster {
    env: Env,
    instance: Mutex<restore::ServerInstance>,
    /// How many seconds each node's clock is ahead.
    clock_skews: Arc<Mutex<BTreeMap<String, i64>>>,
    ca: CertificateAuthority,
    /// The user of each bearer token.
    tokens: Mutex<BTreeMap<String, UserInfo>>,
    /// The running proxies, keyed by address.
    peers: Mutex<BTreeMap<String, PeerProxy>>,
}

/// A request under construction: `METHOD TARGET` or just the target of a GET.
#[derive(Clone)]
struct TestRequest {
    request: Request<Bytes>,
    listener: Listener,
    peer: Peer,
}

impl<T: AsRef<str>> From<T> for TestRequest {
    fn from(line: T) -> Self {
        let (method, target) = line.as_ref().split_once(' ').unwrap_or(("GET", line.as_ref()));
        Self {
            request: Request::builder()
                .method(method)
                .uri(target)
                .body(Bytes::new())
                .unwrap(),
            listener: Listener::Loopback,
            peer: Peer::default(),
        }
    }
}

fn req(line: impl AsRef<str>) -> TestRequest {
    line.into()
}

impl TestRequest {
    fn header(mut self, name: &'static str, value: &str) -> Self {
        self.request.headers_mut().insert(name, value.parse().unwrap());
        self
    }

    fn body(mut self, content_type: &str, body: impl Into<Bytes>) -> Self {
        *self.request.body_mut() = body.into();
        self.header("content-type", content_type)
    }

    fn json(self, body: &Value) -> Self {
        let is_patch = self.request.method() == "PATCH";
        self.body(
            if is_patch { MERGE } else { "application/json" },
            body.to_string(),
        )
    }

    fn on(self, listener: Listener) -> Self {
        Self { listener, ..self }
    }

    fn token(self, token: &str) -> Self {
        self.on(Listener::Secure)
            .header("authorization", &format!("Bearer {token}"))
    }
}

#[derive(Debug)]
struct Reply {
    code: u16,
    headers: HeaderMap,
    /// The body, decoded from JSON or protobuf.
    value: Value,
}

impl Reply {
    async fn of(response: Response<Body>) -> Self {
        let (head, body) = response.into_parts();
        let body = body.read(usize::MAX).await.unwrap();
        let value = match head.headers.get("content-type") {
            Some(content_type) if content_type == PROTOBUF => codec::protobuf::decode(&body).unwrap(),
            _ => serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()),
        };
        Self {
            code: head.status.as_u16(),
            headers: head.headers,
            value,
        }
    }

    #[track_caller]
    fn ok(self) -> Value {
        assert!(self.code < 300, "{self:?}");
        self.value
    }

    #[track_caller]
    fn names(self) -> Vec<String> {
        self.ok()["items"].as_array().unwrap().iter().map(name).collect()
    }
}

fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap_or_default().to_owned()
}

fn version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

impl TestCluster {
    async fn start() -> Arc<Self> {
        Self::seeded(0).await
    }

    async fn seeded(seed: u64) -> Arc<Self> {
        let env = Env {
            random: Arc::new(clock::SeededRandom::named(seed, "edge")),
            ..testplane::paused_env()
        };
        let cluster = Arc::new(Self {
            instance: Mutex::new(restore::ServerInstance::start(SimDisk::new(1), &env).await),
            clock_skews: Arc::default(),
            ca: CertificateAuthority::create("ca", env.now(), &env).unwrap(),
            tokens: Mutex::default(),
            peers: Mutex::default(),
            env,
        });
        for namespace in ["default", "kube-system", "other"] {
            cluster
                .send(req("POST /api/v1/namespaces").json(&json!({"metadata": {"name": namespace}})))
                .await;
        }
        let everything = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]});
        cluster.grant("Group", "system:nodes", json!([everything])).await;
        let basics = json!([
            {"apiGroups": ["*"], "resources": ["selfsubjectreviews", "selfsubjectaccessreviews"], "verbs": ["create"]},
            {"nonResourceURLs": ["*"], "verbs": ["get"]},
        ]);
        cluster.grant("Group", "system:authenticated", basics).await;
        cluster
    }

    /// Sends a request directly to the cloud as administrator.
    async fn send(&self, req: impl Into<TestRequest>) -> Reply {
        let request = req.into().request.map(Body::from);
        Reply::of(
            self.instance()
                .server
                .handle(request, Caller::User(UserInfo::loopback()))
                .await,
        )
        .await
    }

    async fn create(&self, path: &str, object: Value) -> Value {
        self.send(req(format!("POST {path}")).json(&object)).await.ok()
    }

    async fn patch(&self, path: &str, patch: Value) -> Value {
        self.send(req(format!("PATCH {path}")).json(&patch)).await.ok()
    }

    async fn delete(&self, path: &str) {
        self.send(format!("DELETE {path}?gracePeriodSeconds=0"))
            .await
            .ok();
    }

    async fn create_config_map(&self, name: &str, app: &str) -> Value {
        self.create(
            CONFIG_MAPS,
            json!({"metadata": {"name": name, "labels": {"app": app}}}),
        )
        .await
    }

    async fn create_system_config_map(&self, metadata: Value, data: Value) {
        let path = "/api/v1/namespaces/kube-system/configmaps";
        self.create(path, json!({"metadata": metadata, "data": data}))
            .await;
    }

    async fn create_service(&self, name: &str, annotations: Value) -> Value {
        let service = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"ports": [{"name": "https", "port": 443}]}});
        self.create("/api/v1/namespaces/default/services", service).await
    }

    async fn create_pod(&self, name: &str, node: &str) -> Value {
        self.send(
            req("POST /api/v1/namespaces/default/serviceaccounts")
                .json(&json!({"metadata": {"name": "app"}})),
        )
        .await;
        let containers =
            json!([{"name": "c", "image": "i", "env": [{"name": "KUBERNETES_SERVICE_HOST", "value": "x"}]}]);
        let spec = json!({"nodeName": node, "serviceAccountName": "app", "containers": containers});
        self.create(PODS, json!({"metadata": {"name": name}, "spec": spec}))
            .await
    }

    /// Creates a CRD and waits until it is served.
    async fn create_crd(&self, group: &str, version: &str, kind: &str, plural: &str, scope: &str) {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let columns = json!([{"name": "Schedule", "type": "string", "jsonPath": ".schedule"}]);
        let versions = json!([{"name": version, "served": true, "storage": true, "schema": schema, "additionalPrinterColumns": columns}]);
        let spec = json!({"group": group, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": versions});
        let crd = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": spec});
        self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
            .await;
        eventually(async || self.send(format!("/apis/{group}/{version}/{plural}")).await.code == 200).await;
    }

    /// Replaces the RBAC rules of a user or group.
    async fn grant(&self, kind: &str, subject: &str, rules: Value) {
        const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
        let metadata = json!({"name": format!("test:{subject}")});
        let role = json!({"metadata": metadata, "rules": rules});
        self.send(req(format!("PUT {RBAC}/clusterroles/test:{subject}")).json(&role))
            .await
            .ok();
        let role =
            json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": metadata["name"]});
        let binding =
            json!({"metadata": metadata, "roleRef": role, "subjects": [{"kind": kind, "name": subject}]});
        self.send(req(format!("POST {RBAC}/clusterrolebindings")).json(&binding))
            .await;
        sleep(Duration::from_secs(1)).await;
    }

    /// Registers `token` for a user who may read `resources`.
    async fn create_user(&self, token: &str, user: &str, resources: &[&str]) {
        self.tokens
            .lock()
            .unwrap()
            .insert(token.to_owned(), UserInfo::new(user, &[]));
        let resources = [resources, &["nothing"]].concat();
        let rule = json!({"apiGroups": ["*"], "resources": resources, "verbs": ["get", "list", "watch"]});
        self.grant("User", user, json!([rule])).await;
    }

    fn certificate(&self, user: &str, group: &str) -> Peer {
        self.certificate_for(user, group, jiff::SignedDuration::from_hours(1_000))
    }

    fn certificate_for(&self, user: &str, group: &str, lifetime: jiff::SignedDuration) -> Peer {
        let identity = self
            .ca
            .issue_client(user, &[group.to_owned()], lifetime, &self.env)
            .unwrap();
        Peer {
            address: None,
            certificates: [CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes()).unwrap()]
                .into(),
        }
    }

    /// Starts the proxy of the node `edge-N`, whose address is `10.0.0.N`.
    async fn start_node(self: &Arc<Self>, number: u8) -> Node {
        self.start_node_with(Config::for_node(&format!("edge-{number}"), "site"))
            .await
    }

    async fn start_node_with(self: &Arc<Self>, config: Config) -> Node {
        Node::start(self.clone(), Arc::new(config), SimDisk::new(1), true).await
    }
}

struct Node {
    cluster: Arc<TestCluster>,
    config: Arc<Config>,
    disk: SimDisk,
    proxy: Arc<Proxy>,
    cloud: Cloud,
    /// The link to the cloud.
    link: Arc<Link>,
    /// The link from the node's followers.
    pool_link: Arc<Link>,
    stop: CancellationToken,
    stopped: tokio::task::JoinHandle<()>,
}

impl Node {
    async fn start(cluster: Arc<TestCluster>, config: Arc<Config>, disk: SimDisk, online: bool) -> Self {
        let (link, pool_link) = (Arc::<Link>::default(), Arc::<Link>::default());
        let cloud = link::cloud(&cluster, &config.node_name, &link);
        cloud.set_online(online);
        let (stop, env) = (CancellationToken::new(), cluster.env_of(&config.node_name));
        let mirror = Mirror::open(Arc::new(disk.clone()), b"secret", &env).unwrap();
        let mut supervisor = runtime::Supervisor::new(stop.clone());
        let registry = &mut Default::default();
        let proxy = Proxy::with_mirror(
            config.clone(),
            cloud.clone(),
            mirror,
            env,
            registry,
            &mut supervisor,
        )
        .unwrap();
        let address = config.node_name.replace("edge-", "10.0.0.");
        cluster
            .peers
            .lock()
            .unwrap()
            .insert(address, (proxy.clone(), pool_link.clone()));
        let stopped = tokio::spawn(async { supervisor.run(WAIT_TIMEOUT).await.unwrap() });
        eventually(async || proxy.ready().is_ok()).await;
        Self {
            cluster,
            config,
            disk,
            proxy,
            cloud,
            link,
            pool_link,
            stop,
            stopped,
        }
    }

    /// Stops the proxy and starts it on the same disk without the cloud.
    async fn restart_offline(self) -> Self {
        self.stop.cancel();
        self.stopped.await.unwrap();
        Self::start(self.cluster, self.config, self.disk, false).await
    }

    /// Simulates a power loss, and restarts the proxy without the cloud.
    async fn crash_offline(self, seed: u64) -> Self {
        let disk = self.disk.after_crash(seed);
        self.stop.cancel();
        Self::start(self.cluster, self.config, disk, false).await
    }

    async fn set_online(&self, online: bool) {
        self.cloud.set_online(online);
        sleep(Duration::from_millis(1)).await;
    }

    async fn respond(&self, req: impl Into<TestRequest>) -> Response<Body> {
        let TestRequest {
            request,
            listener,
            peer,
        } = req.into();
        self.proxy
            .clone()
            .handle(request.map(Body::from), peer, listener)
            .await
    }

    async fn send(&self, req: impl Into<TestRequest>) -> Reply {
        Reply::of(self.respond(req).await).await
    }

    async fn watch(&self, req: impl Into<TestRequest>) -> Watch {
        let response = self.respond(req).await;
        if response.status() != 200 {
            panic!("{:?}", Reply::of(response).await);
        }
        Watch {
            is_protobuf: response.headers()["content-type"] == format!("{PROTOBUF};stream=watch"),
            body: response.into_body(),
            events: VecDeque::new(),
        }
    }
}

struct Watch {
    is_protobuf: bool,
    body: Body,
    events: VecDeque<(String, Value)>,
}

impl Watch {
    /// The next event; `None` at the end of the watch.
    async fn event(&mut self) -> Option<(String, Value)> {
        while self.events.is_empty() {
            let chunk = self.body.frame().await?.unwrap().into_data().unwrap();
            let mut rest = &chunk[..];
            while self.is_protobuf && !rest.is_empty() {
                let frame = codec::protobuf::next_watch_frame(rest).unwrap().unwrap();
                self.events.push_back((
                    frame.event.to_owned(),
                    codec::protobuf::decode(frame.object).unwrap(),
                ));
                rest = &rest[frame.consumed..];
            }
            for event in serde_json::Deserializer::from_slice(rest).into_iter::<Value>() {
                let mut event = event.unwrap();
                self.events
                    .push_back((event["type"].as_str().unwrap().to_owned(), event["object"].take()));
            }
        }
        self.events.pop_front()
    }

    /// Asserts that the next event is `TYPE name`, and returns its object.
    async fn expect(&mut self, expected: &str) -> Value {
        let event = timeout(WAIT_TIMEOUT, self.event()).await;
        let (kind, object) = event
            .unwrap_or_else(|_| panic!("no {expected}"))
            .expect("the watch ended");
        assert_eq!(
            format!("{kind} {}", name(&object)).trim_end(),
            expected,
            "{object}"
        );
        object
    }

    /// Asserts that the watch stays open and sends no events.
    async fn expect_silence(&mut self) {
        let event = timeout(Duration::from_secs(20), self.event()).await;
        assert!(event.is_err(), "{event:?}");
    }
}

async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait)
        .await
        .expect("the condition never held");
}
