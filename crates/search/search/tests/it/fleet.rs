//! Test fixtures: a host that runs search, and members with fault injection.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::testdb::{DatabaseServer, Engine};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use catalog::{Catalog, StorageConfig};
use clock::Env;
use extension::delegated::AccessReviewer;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use k8s_client::controller::Manager;
use k8s_client::{CancellationToken, Client};
use kube_http::authz::{Attributes, Decision, Target};
use kube_http::pki::{Pki, ServingCertificate, server_config};
use kube_http::{Body, BoxError, Caller, Peer, UserInfo};
use machinery::{ApiError, ApiResource, Reason, meta};
use search::{Api, CLUSTER_ANNOTATION, Config};
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::task::JoinHandle;

pub(crate) const CONFIG_MAPS: ApiResource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
pub(crate) const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
pub(crate) const API_PREFIX: &str = "/apis/clusterpedia.io/v1beta1";

/// In a member's responses this string becomes a list that nests 200 levels deep.
pub(crate) const TOO_DEEP: &str = "too deep";
/// In a member's responses this string grows to 16 MiB.
pub(crate) const TOO_LARGE: &str = "too-large";

/// Polls until `poll` returns `Ok`; panics with its last error after a minute.
pub(crate) async fn eventually<T>(mut poll: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = tokio::time::Instant::now() + Duration::from_mins(1);
    loop {
        match poll().await {
            Ok(value) => return value,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Down,
    /// Discovery lists `example.io/v1` as stale.
    StaleGroup,
    /// Requests hang forever.
    Stalled,
    /// A list of ConfigMaps never ends.
    Endless,
}

pub(crate) struct Member {
    url: String,
    ca: String,
    state: Mutex<(TestPlane, Fault, CancellationToken)>,
    /// The URI of every request.
    pub(crate) requests: Mutex<Vec<String>>,
    /// The `Authorization` header of the last request.
    pub(crate) credential: Mutex<String>,
    /// If set, this server is a hub, and proxies requests to that member.
    proxied: std::sync::OnceLock<Arc<Self>>,
}

impl Member {
    pub(crate) async fn start() -> Arc<Self> {
        let pki = Pki::ephemeral(&[], &Env::system()).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Arc::new(Self {
            url: format!("https://{}", listener.local_addr().unwrap()),
            ca: pki.trusted_pem.clone(),
            state: Mutex::new((empty_plane().await, Fault::None, CancellationToken::new())),
            requests: Mutex::default(),
            credential: Mutex::default(),
            proxied: std::sync::OnceLock::new(),
        });
        let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[]).unwrap();
        tokio::spawn(kube_http::listen::serve(
            listener,
            tls,
            member.clone(),
            kube_http::listen::Limits::default(),
            CancellationToken::new(),
        ));
        member
    }

    /// Makes the host read this member through a hub's proxy, and returns that hub.
    pub(crate) async fn behind_hub(self: &Arc<Self>, host: &mut Host) -> Arc<Self> {
        let hub = Self::start().await;
        hub.switch_to(host.plane.clone(), Fault::None);
        hub.proxied.get_or_init(|| self.clone());
        let connection = k8s_client::Connection {
            server: hub.url.clone(),
            trust: k8s_client::Trust::Ca(hub.ca.clone().into()),
            token: String::new(),
        };
        host.stop_sync().await;
        host.plane.client = Client::from_token(&connection).unwrap();
        host.start_sync();
        hub
    }

    pub(crate) fn plane(&self) -> TestPlane {
        let (plane, ..) = &*self.state.lock().unwrap();
        plane.clone()
    }

    /// Replaces the backing control plane and the injected fault, and breaks every open response.
    pub(crate) fn switch_to(&self, plane: TestPlane, fault: Fault) {
        let (.., old_connections) = std::mem::replace(
            &mut *self.state.lock().unwrap(),
            (plane, fault, CancellationToken::new()),
        );
        old_connections.cancel();
    }

    /// Creates or replaces a ConfigMap with one label.
    pub(crate) async fn put_config_map(&self, namespace: &str, name: &str, tier: &str) {
        let (plane, object) = (
            self.plane(),
            json!({"metadata": {"name": name, "labels": {"tier": tier}}}),
        );
        if plane
            .client
            .create(&CONFIG_MAPS, Some(namespace), &object)
            .await
            .is_err()
        {
            plane.patch(&CONFIG_MAPS, Some(namespace), name, &object).await;
        }
    }
}

pub(crate) async fn empty_plane() -> TestPlane {
    let plane = TestPlane::start(&Env::system()).await;
    plane.create_namespaces(&["web", "db"]).await;
    plane
}

fn expand_placeholders(chunk: bytes::Bytes) -> bytes::Bytes {
    match std::str::from_utf8(&chunk) {
        Ok(text) if text.contains(TOO_DEEP) => {
            let deep = "[".repeat(200) + &"]".repeat(200);
            text.replace(&format!("{TOO_DEEP:?}"), &deep).into()
        }
        Ok(text) if text.contains(TOO_LARGE) => text.replace(TOO_LARGE, &"x".repeat(16 << 20)).into(),
        Ok(_) | Err(_) => chunk,
    }
}

impl kube_http::listen::Handle for Member {
    fn handle(self: Arc<Self>, mut request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        if let Some((_, target)) = request.uri().to_string().split_once("/proxy/direct") {
            *request.uri_mut() = target.parse().unwrap();
            kube_http::relay::filter_request(request.headers_mut(), &[]);
            kube_http::watch_keepalive::remove_bookmarks(&mut request);
            return self
                .proxied
                .get()
                .unwrap()
                .clone()
                .handle(request, Peer::default());
        }
        self.requests.lock().unwrap().push(request.uri().to_string());
        let credential = request
            .headers()
            .get("authorization")
            .map(|value| value.to_str().unwrap());
        credential
            .unwrap_or_default()
            .clone_into(&mut self.credential.lock().unwrap());
        let (plane, fault, disconnect) = self.state.lock().unwrap().clone();
        Box::pin(async move {
            if fault == Fault::Stalled {
                return std::future::pending().await;
            }
            if fault == Fault::Endless && request.uri().path().ends_with("/configmaps") {
                let chunk = bytes::Bytes::from(vec![b' '; 1 << 20]);
                return Response::new(Body::from_stream(stream::repeat(chunk).map(Ok::<_, BoxError>)));
            }
            if fault == Fault::Down {
                return kube_http::respond::error(
                    &ApiError::new(Reason::ServiceUnavailable, "down"),
                    kube_http::negotiate::Encoding::Json,
                );
            }
            if fault == Fault::StaleGroup && request.uri().path() == "/apis" {
                let stale = json!({"metadata": {"name": "example.io"}, "versions": [{"version": "v1", "freshness": "Stale"}]});
                return kube_http::respond::json(
                    http::StatusCode::OK,
                    &json!({"kind": "APIGroupDiscoveryList", "items": [stale]}),
                );
            }
            let response =
                apiserver::ApiServer::handle(&plane.server, request, Caller::User(UserInfo::loopback()))
                    .await;
            let broken = stream::iter([disconnect.clone()]).filter_map(async |disconnect| {
                disconnect
                    .is_cancelled()
                    .then(|| Err(BoxError::from("connection closed by the test")))
            });
            response.map(|body| {
                Body::from_stream(
                    body.into_data_stream()
                        .map(|chunk| chunk.map(expand_placeholders))
                        .take_until(disconnect.cancelled_owned())
                        .chain(broken),
                )
            })
        })
    }
}

/// An authorizer that allows the requests listed as `user verb resource/subresource namespace name`; an empty name or
/// namespace allows any.
pub(crate) struct AccessRules(pub(crate) Vec<[&'static str; 5]>);

impl AccessRules {
    /// Returns `rules` plus access to the search endpoints for all users.
    pub(crate) fn with_search_access(mut rules: Vec<[&'static str; 5]>) -> Self {
        rules.extend(["any", "api", "clusters"].map(|name| ["", "get", "", "", name]));
        Self(rules)
    }
}

impl AccessReviewer for AccessRules {
    fn review<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        let Target::Resource {
            resource,
            subresource,
            namespace,
            name,
            ..
        } = &attributes.target
        else {
            panic!("{attributes:?}");
        };
        let resource = format!("{resource}/{subresource}");
        let requested = [
            &*user.name,
            &attributes.verb,
            resource.trim_end_matches('/'),
            namespace,
            name,
        ];
        let allowed = self.0.iter().any(|rule| {
            rule.iter()
                .zip(requested)
                .all(|(rule, requested)| rule.is_empty() || *rule == requested)
        });
        Box::pin(async move {
            Ok(if allowed {
                Decision::allowed("")
            } else {
                Decision::no_opinion()
            })
        })
    }
}

/// The environment variable that selects a database server instead of SQLite.
const DATABASE_ENV_VAR: &str = "TOMBOLO_TEST_DATABASE";

fn server() -> Option<Arc<DatabaseServer>> {
    let name = std::env::var(DATABASE_ENV_VAR).ok()?;
    let engine = [Engine::Postgres, Engine::Mysql]
        .into_iter()
        .find(|it| it.name() == name);
    Some(DatabaseServer::shared(engine.unwrap()).unwrap())
}

/// A new database, and its name.
async fn storage(folder: &Path) -> (StorageConfig, String) {
    static CREATED: AtomicUsize = AtomicUsize::new(0);
    let database = format!("test_{}", CREATED.fetch_add(1, Ordering::Relaxed));
    let config = match server() {
        Some(server) => StorageConfig::parse(&server.create(&database).await, &|_| None).unwrap(),
        None => StorageConfig::sqlite(folder.join(&database)),
    };
    (config, database)
}

/// The tests whose outcome depends on the database: its limits, its numbers, its journal, and a restore. `catalog`'s own
/// tests compare the queries on all three.
const DATABASE_TESTS: [&str; 9] = [
    "access::objects_are_authorized_by_cluster_namespace_and_resource",
    "coverage::an_oversized_object_does_not_block_sync",
    "coverage::an_unstorable_object_is_reported_until_fixed_or_deleted",
    "coverage::history_survives_a_change_of_the_stored_version",
    "coverage::responses_warn_immediately_after_a_restore_despite_new_writes",
    "history::changes_are_listed_with_their_time_bounds",
    "queries::ambiguous_queries_are_rejected_or_get_a_warning",
    "sync::a_restart_resumes_unless_the_member_was_rolled_back",
    "watch::watches_same_named_objects_in_two_clusters_and_resumes_after_a_restart",
];

/// Runs [`DATABASE_TESTS`] again, in a child process that uses `engine` as the database.
fn run_database_tests_on(engine: Engine) {
    if std::env::var_os(DATABASE_ENV_VAR).is_some() || !engine.is_installed() {
        return;
    }
    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    tests.arg("--exact").args(DATABASE_TESTS);
    let output = tests.env(DATABASE_ENV_VAR, engine.name()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let all_passed = format!(" {} passed;", DATABASE_TESTS.len());
    assert!(output.status.success() && text.contains(&all_passed), "{text}");
}

#[test]
fn the_database_tests_pass_on_postgres() {
    run_database_tests_on(Engine::Postgres);
}

#[test]
fn the_database_tests_pass_on_mysql() {
    run_database_tests_on(Engine::Mysql);
}

pub(crate) struct Host {
    pub(crate) plane: TestPlane,
    pub(crate) config: Config,
    pub(crate) catalog: Arc<dyn Catalog>,
    running: Option<(CancellationToken, JoinHandle<()>)>,
    database: String,
    folder: tempfile::TempDir,
}

impl Host {
    pub(crate) async fn start() -> Self {
        let (plane, folder) = (
            TestPlane::start(&Env::system()).await,
            tempfile::tempdir().unwrap(),
        );
        for crd in search_api::crds() {
            plane.create(&CRDS, None, &crd).await;
        }
        let (storage, database) = storage(folder.path()).await;
        let catalog = catalog::open(&storage, Env::system()).await.unwrap();
        let config = Config {
            health_period: Duration::from_millis(50),
            page_size: 3,
            ..Config::default()
        };
        let mut host = Self {
            plane,
            config,
            catalog,
            running: None,
            database,
            folder,
        };
        host.restart_api(AccessRules(Vec::new()));
        host.start_sync();
        host
    }

    /// Runs SQL directly, bypassing the catalog.
    pub(crate) async fn execute(&self, sql: &str) {
        if let Some(server) = server() {
            return server.execute(&self.database, sql).await;
        }
        let connection = rusqlite::Connection::open(self.folder.path().join(&self.database));
        connection.unwrap().execute_batch(sql).unwrap();
    }

    /// Restarts the search API with the current configuration.
    pub(crate) fn restart_api(&self, rules: AccessRules) {
        let (config, catalog, client) = (
            self.config.clone(),
            self.catalog.clone(),
            self.plane.client.clone(),
        );
        let api = Api::new(
            config,
            catalog,
            client,
            Arc::new(rules),
            Env::system(),
            CancellationToken::new(),
        );
        self.plane.server.add_group(Arc::new(api));
    }

    pub(crate) fn spawn_sync(&self, config: Config) -> (CancellationToken, JoinHandle<()>) {
        let (stop, catalog) = (CancellationToken::new(), self.catalog.clone());
        let (manager, shutdown) = (
            Manager::new(self.plane.client.clone(), Env::system(), "test"),
            stop.clone(),
        );
        let task = tokio::spawn(async move {
            let run = |context| {
                search::sync::run(
                    config.clone(),
                    catalog.clone(),
                    search::sync::Metrics::default(),
                    context,
                )
            };
            manager.run(&shutdown, run).await;
        });
        (stop, task)
    }

    pub(crate) fn start_sync(&mut self) {
        if self.running.is_none() {
            self.running = Some(self.spawn_sync(self.config.clone()));
        }
    }

    pub(crate) async fn stop_sync(&mut self) {
        if let Some((stop, task)) = self.running.take() {
            stop.cancel();
            task.await.unwrap();
        }
    }

    /// Imports a member with its ConfigMaps and Namespaces, and waits until they are stored.
    pub(crate) async fn import(&self, name: &str, member: &Member) {
        let spec = json!({
            "apiserver": member.url, "caData": STANDARD.encode(&member.ca), "tokenData": STANDARD.encode("token"),
            "syncResources": [{"group": "", "resources": ["configmaps", "namespaces"]}],
        });
        let object = json!({"apiVersion": PEDIA_CLUSTERS.api_version(), "kind": "PediaCluster", "metadata": {"name": name}, "spec": spec});
        self.plane.create(&PEDIA_CLUSTERS, None, &object).await;
        self.await_condition_reason(name, "ResourcesSynced", "Synced")
            .await;
        self.await_warnings(&format!("resources/clusters/{name}/api/v1/configmaps"), &[])
            .await;
        self.await_warnings(&format!("resources/clusters/{name}/api/v1/namespaces"), &[])
            .await;
    }

    pub(crate) async fn await_condition_reason(&self, name: &str, condition: &str, reason: &str) -> Value {
        eventually(async || {
            let cluster = self.plane.get(&PEDIA_CLUSTERS, None, name).await;
            let mut conditions = machinery::json::list(&cluster["status"]["conditions"]).iter();
            let has_reason = conditions.any(|it| it["type"] == condition && it["reason"] == reason);
            has_reason
                .then(|| cluster.clone())
                .ok_or_else(|| cluster["status"].to_string())
        })
        .await
    }

    pub(crate) async fn await_warnings(&self, path: &str, expected: &[&str]) {
        eventually(async || {
            let result = self.get(path).await;
            (result.code == 200 && result.warnings == expected)
                .then_some(())
                .ok_or_else(|| format!("{result:?}"))
        })
        .await;
    }

    pub(crate) async fn await_names(&self, path: &str, expected: &str) {
        eventually(async || {
            let result = self.get(path).await;
            (result.names() == expected)
                .then_some(())
                .ok_or_else(|| format!("{result:?}"))
        })
        .await;
    }

    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        send_request(&self.plane.client, path, "application/json").await
    }
}

#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) code: u16,
    pub(crate) body: Value,
    pub(crate) warnings: Vec<String>,
}

impl TestResponse {
    /// `cluster/namespace/name` of each item, separated by spaces.
    pub(crate) fn names(&self) -> String {
        machinery::json::list(&self.body["items"])
            .iter()
            .map(key)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// The uid and the labels of each item.
    pub(crate) fn contents(&self) -> BTreeMap<String, String> {
        machinery::json::list(&self.body["items"])
            .iter()
            .map(|item| (key(item), content(item)))
            .collect()
    }
}

pub(crate) fn content(object: &Value) -> String {
    format!("{} {}", meta::uid(object), object["metadata"]["labels"])
}

pub(crate) fn key(object: &Value) -> String {
    let cluster = meta::annotation(object, CLUSTER_ANNOTATION).unwrap_or_default();
    format!("{cluster}/{}/{}", meta::namespace(object), meta::name(object))
}

pub(crate) async fn send_request(client: &Client, path: &str, accept: &str) -> TestResponse {
    let request = Request::get(format!("{API_PREFIX}/{path}"))
        .header("accept", accept)
        .body(Vec::new())
        .unwrap();
    let response = client.request(request).await.unwrap();
    let warnings = response.headers().get_all("warning").iter();
    let warnings =
        warnings.map(|value| serde_json::from_str(&value.to_str().unwrap()["299 - ".len()..]).unwrap());
    TestResponse {
        code: response.status().as_u16(),
        body: serde_json::from_slice(response.body()).unwrap(),
        warnings: warnings.collect(),
    }
}

/// Starts a host and members `a` and `b`, each with `web/same`, and `a` with `db/only`.
pub(crate) async fn two_members() -> (Host, Arc<Member>, Arc<Member>) {
    let (host, a, b) = (Host::start().await, Member::start().await, Member::start().await);
    a.put_config_map("web", "same", "front").await;
    a.put_config_map("db", "only", "back").await;
    b.put_config_map("web", "same", "back").await;
    host.import("a", &a).await;
    host.import("b", &b).await;
    (host, a, b)
}
