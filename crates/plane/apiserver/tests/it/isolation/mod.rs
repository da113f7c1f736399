//! Tests client isolation: floods, slow senders and readers, deadlines and a full disk.

mod queues;
mod reads;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use apiserver::authz::AllowAll;
use apiserver::bootstrap_policy::Bootstrap;
use apiserver::{ApiServer, Config};
use clock::disk::SimDisk;
use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::{Body, Caller, Peer};
use serde_json::{Value, json};
use storage_api::{
    Error, Key, ListRequest, Object, ObjectSource, Page, Revision, Watch, WatchRequest, Write,
};
use store::{Mode, Options, Store};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// How long the store takes for objects whose names begin with `slow`.
const SLOW_LATENCY: Duration = Duration::from_secs(5);

/// The write latency for names that begin with `busy`: long enough for concurrent writers to read the same version.
const BUSY_LATENCY: Duration = Duration::from_millis(10);

/// A store whose slow writes complete even if the caller cancels, as with a real writer thread.
#[derive(Debug)]
struct SlowStore {
    inner: Arc<Store>,
}

impl ObjectSource for SlowStore {
    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>> {
        self.inner.get(key)
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        self.inner.list(request)
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        self.inner.watch(request)
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        let time = match write.key.name.get(..4) {
            Some("slow") => SLOW_LATENCY,
            Some("busy") => BUSY_LATENCY,
            _ => return self.inner.write(write),
        };
        let store = self.inner.clone();
        let written = tokio::spawn(async move {
            advance(time).await;
            store.write(write).await
        });
        Box::pin(async { written.await.unwrap() })
    }
}

/// A wall clock that follows Tokio's paused time.
#[derive(Debug)]
struct RuntimeClock {
    started_at: Instant,
}

impl clock::Clock for RuntimeClock {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::constant(1_800_000_000, 0) + self.started_at.elapsed()
    }
}

/// Advances paused time, running all tasks that become due.
async fn advance(time: Duration) {
    tokio::time::sleep(time).await;
}

#[derive(Clone)]
struct TestServer {
    server: Arc<ApiServer>,
    disk: SimDisk,
}

impl TestServer {
    async fn start() -> Self {
        let env = clock::Env {
            clock: Arc::new(RuntimeClock {
                started_at: Instant::now(),
            }),
            ..clock::Env::system()
        };
        let disk = SimDisk::new(1);
        let options = Options {
            history_bytes: 1 << 20,
            ..Options::new(env.clone())
        };
        let store = Store::open(Arc::new(disk.clone()), options, Mode::Inline).unwrap();
        let server = ApiServer::start(Config::new(
            Arc::new(SlowStore { inner: store }),
            env,
            Arc::new(AllowAll),
        ))
        .await
        .unwrap();
        apiserver::controllers::start_all(&server, Bootstrap::default(), &CancellationToken::new())
            .await
            .unwrap();
        Self { server, disk }
    }

    /// Sends a request as a network client. A patch is a merge patch, or an apply if it names its manager.
    async fn send(&self, user: &str, method: &str, uri: &str, body: Body) -> Response<Body> {
        let format = match method {
            "PATCH" if uri.contains("fieldManager") => "apply-patch+yaml",
            "PATCH" => "merge-patch+json",
            _ => "json",
        };
        let request = Request::builder()
            .method(method)
            .uri(uri)
            .header("content-type", format!("application/{format}"))
            .header("impersonate-user", user);
        self.server
            .handle(request.body(body).unwrap(), Caller::Peer(Peer::default()))
            .await
    }

    async fn get(&self, user: &str, uri: &str) -> Response<Body> {
        self.send(user, "GET", uri, Body::empty()).await
    }

    async fn post(&self, uri: &str, object: Value) -> Response<Body> {
        self.send("writer", "POST", uri, object.to_string().into()).await
    }

    /// Creates ConfigMaps of 20 kB.
    async fn create_config_maps(&self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.post(CONFIG_MAPS, config_map(20_000)).await.status(), 201);
        }
    }

    /// The value of the first metric whose line begins with `start`.
    fn metric(&self, start: &str) -> u64 {
        let text = self.server.metrics().to_text();
        let line = text.lines().find(|line| line.starts_with(start)).expect(start);
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }
}

fn config_map(size: usize) -> Value {
    json!({"metadata": {"generateName": "map-"}, "data": {"filler": "x".repeat(size)}})
}

/// Asserts the response's status, and returns its body.
async fn expect_status(status: u16, response: Response<Body>) -> Value {
    let (parts, body) = response.into_parts();
    let value = serde_json::from_slice(&body.read(usize::MAX).await.unwrap()).unwrap();
    assert_eq!(parts.status, status, "{value}");
    value
}
