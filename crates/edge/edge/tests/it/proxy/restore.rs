//! Test support: backup and restore of the cloud, per-node clock skew, and a reflector client.

use clock::Clock;
use futures::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use machinery::{ApiError, Reason};

use super::*;

/// One run of the API server.
#[derive(Clone)]
pub(super) struct ServerInstance {
    pub server: Arc<ApiServer>,
    disk: SimDisk,
    /// The resourceVersion at its start, where its watch cache begins.
    start_revision: u64,
    stopped: CancellationToken,
}

impl ServerInstance {
    pub(super) async fn start(disk: SimDisk, env: &Env) -> Self {
        let options = store::Options::new(env.clone());
        let store = store::Store::open(Arc::new(disk.clone()), options, store::Mode::Inline).unwrap();
        let rbac = Arc::new(apiserver::authz::Rbac::new(store.clone()));
        let config = apiserver::Config::new(store, env.clone(), rbac);
        let server = ApiServer::start(config).await.unwrap();
        Self {
            start_revision: server.source().revision().0,
            stopped: CancellationToken::new(),
            server,
            disk,
        }
    }

    /// Handles a request as kube-apiserver does: a watch from before the server's start gets 410, a watch from a future
    /// resourceVersion blocks, and all watches end at shutdown.
    pub(super) async fn handle(self, request: Request<Body>, user: UserInfo) -> Response<Body> {
        let query = kube_http::query::Query::parse(request.uri().query().unwrap_or_default());
        let from = query.get("resourceVersion").and_then(|text| text.parse().ok());
        let Some(from) = from.filter(|from| *from > 0 && query.is_on("watch")) else {
            return self.server.handle(request, Caller::User(user)).await;
        };
        if from < self.start_revision {
            let error = ApiError::new(Reason::Expired, "too old").to_value();
            return Response::new(format!("{}\n", json!({"type": "ERROR", "object": error})).into());
        }
        let (server, stopped) = (self.server, self.stopped.cancelled_owned());
        let is_future = server.source().revision().0 < from;
        let response_future = async move {
            while server.source().revision().0 < from {
                sleep(Duration::from_secs(1)).await;
            }
            server.handle(request, Caller::User(user)).await
        };
        if !is_future {
            return response_future
                .await
                .map(|body| Body::from_stream(body.into_data_stream().take_until(stopped)));
        }
        let seconds = query
            .get("timeoutSeconds")
            .map_or(1_800, |text| text.parse().unwrap());
        let chunks = futures::stream::once(response_future)
            .flat_map(|response| response.into_body().into_data_stream());
        let chunks = chunks
            .take_until(stopped)
            .take_until(sleep(Duration::from_secs(seconds)));
        Response::new(Body::from_stream(chunks))
    }
}

/// A node's clock: the cloud's time plus the node's skew.
#[derive(Debug)]
struct NodeClock {
    cloud_env: Env,
    /// The skew of each node, in seconds.
    skews: Arc<Mutex<BTreeMap<String, i64>>>,
    node: String,
}

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        let skew = self.skews.lock().unwrap().get(&self.node).copied().unwrap_or(0);
        self.cloud_env.now() + SignedDuration::from_secs(skew)
    }
}

impl TestCluster {
    pub(super) fn instance(&self) -> ServerInstance {
        self.instance.lock().unwrap().clone()
    }

    pub(super) fn revision(&self) -> u64 {
        self.instance().server.source().revision().0
    }

    pub(super) fn backup(&self) -> SimDisk {
        self.instance().disk.after_crash(0)
    }

    /// Starts the API server on a backup. The old one goes on serving its open watches until the guard is dropped.
    pub(super) async fn restore(&self, backup: &SimDisk) -> tokio_util::sync::DropGuard {
        let new = ServerInstance::start(backup.after_crash(0), &self.env).await;
        let old = std::mem::replace(&mut *self.instance.lock().unwrap(), new);
        old.stopped.drop_guard()
    }

    /// Writes unrelated objects until the cloud's resourceVersion exceeds `version`.
    pub(super) async fn advance_past(&self, version: u64) {
        while self.revision() <= version {
            let labels = json!({"n": self.revision().to_string()});
            self.patch(
                "/api/v1/namespaces/other",
                json!({"metadata": {"labels": labels}}),
            )
            .await;
        }
    }

    /// Sets how far a node's clock is ahead of the cloud's.
    pub(super) fn set_skew(&self, node: &str, seconds: i64) {
        self.clock_skews.lock().unwrap().insert(node.to_owned(), seconds);
    }

    pub(super) fn env_of(&self, node: &str) -> Env {
        Env {
            clock: Arc::new(NodeClock {
                cloud_env: self.env.clone(),
                skews: self.clock_skews.clone(),
                node: node.to_owned(),
            }),
            ..self.env.clone()
        }
    }

    /// Makes `edge-1` the leader for Services.
    pub(super) async fn elect_leader(&self) {
        let name = "leader-hub-site";
        let metadata = json!({"name": name, "labels": {"openyurt.io/configmap-name": name}});
        let data = json!({"leaders": "edge-1/10.0.0.1", "pool-scoped-metadata": "/v1/services", "enable-leader-election": "true"});
        let path = "/api/v1/namespaces/kube-system/configmaps";
        self.create(path, json!({"metadata": metadata, "data": data}))
            .await;
    }
}

/// A list's objects by name, without the fields that only watches and gets have.
pub(super) fn objects_by_name(list: &Value) -> BTreeMap<String, Value> {
    let items = list["items"].as_array().unwrap().iter();
    items
        .map(|item| (name(item), comparable_fields(item.clone())))
        .collect()
}

fn comparable_fields(mut object: Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.retain(|field, _| field != "kind" && field != "apiVersion");
    object
}

/// A client that lists and watches as client-go's reflector does. It relists only after a 410, and then requests its
/// last resourceVersion.
pub(super) struct Reflector {
    /// A path that ends in `?` or `&`.
    pub target: String,
    pub objects: BTreeMap<String, Value>,
    version: String,
    is_listed: bool,
    watch: Option<Watch>,
}

impl Reflector {
    pub(super) fn new(target: &str) -> Self {
        Self {
            target: format!("{target}{}", if target.contains('?') { '&' } else { '?' }),
            objects: BTreeMap::new(),
            version: "0".to_owned(),
            is_listed: false,
            watch: None,
        }
    }

    /// Consumes the events that are currently available.
    pub(super) async fn poll(&mut self, node: &Node) {
        for _ in 0..5 {
            let target = format!("{}resourceVersion={}", self.target, self.version);
            if !self.is_listed {
                let reply = node.send(target).await;
                (self.is_listed, self.version) = (reply.code == 200, String::new());
                if self.is_listed {
                    (self.objects, self.version) =
                        (objects_by_name(&reply.value), version(&reply.value).to_string());
                }
                continue;
            }
            let mut watch = match self.watch.take() {
                Some(watch) => watch,
                None => {
                    node.watch(format!("{target}&watch=true&allowWatchBookmarks=true"))
                        .await
                }
            };
            loop {
                let Ok(event) = timeout(Duration::from_millis(10), watch.event()).await else {
                    return self.watch = Some(watch);
                };
                let Some((kind, object)) = event else { break };
                if kind == "ERROR" {
                    self.is_listed = false;
                    break;
                }
                self.version = version(&object).to_string();
                match kind.as_str() {
                    "BOOKMARK" => {}
                    "DELETED" => drop(self.objects.remove(&name(&object))),
                    _ => drop(self.objects.insert(name(&object), comparable_fields(object))),
                }
            }
        }
    }

    /// Closes the watch, as a timeout would.
    pub(super) fn disconnect(&mut self) {
        self.watch = None;
    }

    pub(super) async fn is_current(&mut self, node: &Node) -> bool {
        self.poll(node).await;
        self.objects == objects_by_name(&node.cluster.send(&self.target).await.ok())
    }
}
