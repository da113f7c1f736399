//! The data path: serves the node's Kubernetes clients from the cloud, a pool leader or the mirror.
//!
//! A request is authenticated (`identity`) and routed (`edge_policy::route`). Watches, and reads that allow stale data,
//! are served from shared streams (`stream`, `sync`). Other reads are forwarded, stored, and served from the mirror
//! when forwarding fails. The entry type is [`Proxy`]; it is independent of sockets or certificates.

mod clients;
mod documents;
mod forward;
mod history;
mod identity;
mod inputs;
mod leases;
mod lists;
mod objects;
mod peers;
mod pool;
mod present;
mod references;
mod registration;
mod rejoin;
mod reviews;
mod stream;
mod streams;
mod sync;
mod tokens;
mod verify;
mod watch;
mod wire;
mod writes;

use std::sync::{Arc, Mutex};

use aws_lc_rs::hmac;
use clock::Env;
use edge_policy::filter::FilterSet;
use edge_policy::route::{self, Route};
use futures::future::BoxFuture;
use http::header::{HeaderName, USER_AGENT};
use http::{HeaderMap, Method, Request, Response, Uri};
use kube_http::negotiate::Encoding;
use kube_http::query::Query;
use kube_http::{Body, BoxError, Peer, RequestInfo, respond};
use machinery::{ApiError, Reason};
use mirror::{ImportCounts, Mirror, StreamKey};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use runtime::Supervisor;
use tokio_util::sync::CancellationToken;

use crate::cloud::Cloud;
use crate::config::{Config, Mode};
use crate::listen::Listener;
use crate::status::ProxyStatus;
use identity::{AuthCache, Credential};

type ProxyResult = Result<Response<Body>, ApiError>;

/// The proxy behind every listener.
pub struct Proxy {
    config: Arc<Config>,
    cloud: Cloud,
    mirror: Mirror,
    env: Env,
    shutdown: CancellationToken,
    streams: Mutex<streams::Streams>,
    auth_cache: Mutex<AuthCache>,
    /// The key that signs the tokens that are issued offline.
    token_key: hmac::Key,
    inputs: inputs::Inputs,
    pod_reports: peers::PodReportExchange,
    restore_checks: verify::RestoreChecks,
    /// Held while a queued write is changed or replayed, so that the writes to an object stay in order.
    write_queue_lock: tokio::sync::Mutex<()>,
    /// Held while a Lease is updated offline. It is separate from `write_queue_lock`, which a replay may hold for
    /// longer than a Lease's duration.
    lease_update_lock: tokio::sync::Mutex<()>,
    /// The memory left for buffered responses, in bytes.
    buffer_budget: Arc<tokio::sync::Semaphore>,
    metrics: Metrics,
}

#[derive(Default)]
struct Metrics {
    cloud_bytes: Counter,
    leader_bytes: Counter,
    lists: Counter,
}

/// An authenticated request without its body.
struct ApiCall {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    info: RequestInfo,
    query: Query,
    credential: Credential,
    /// All objects of the requested resource, as the caller's principal sees them.
    collection: StreamKey,
    /// The caller is another node's proxy, and is served pool-scope resources only.
    is_follower: bool,
    filters: FilterSet,
}

impl ApiCall {
    fn header(&self, name: HeaderName) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// The namespace of the requested objects; empty for Namespaces, which are cluster-scoped.
    fn namespace(&self) -> &str {
        let is_namespace = self.info.group.is_empty() && self.info.resource == "namespaces";
        if is_namespace { "" } else { &self.info.namespace }
    }

    fn route(&self) -> Route {
        let parameters: Vec<&str> = self.query.pairs().iter().map(|(name, _)| name.as_str()).collect();
        let info = &self.info;
        let request = route::Request {
            verb: &info.verb,
            path: &info.path,
            group: &info.group,
            version: &info.version,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            parameters: &parameters,
        };
        let impersonates = self
            .headers
            .keys()
            .any(|name| name.as_str().starts_with("impersonate-"));
        let upgrades = kube_http::relay::requested_upgrade(&self.headers).is_some();
        if impersonates || upgrades || self.method == Method::HEAD || !info.rest.is_empty() {
            return Route::Relay;
        }
        request.route()
    }
}

impl Proxy {
    /// Opens the mirror, imports YurtHub's cache on the first start, and starts the background tasks.
    ///
    /// # Errors
    /// The mirror cannot be opened, or the list of disabled filters has an unknown name.
    pub async fn start(
        config: Arc<Config>,
        cloud: Cloud,
        env: Env,
        registry: &mut Registry,
        supervisor: &mut Supervisor,
    ) -> Result<Arc<Self>, BoxError> {
        let mirror = match config.mode {
            Mode::Cloud => Mirror::in_memory(&env),
            Mode::Edge => {
                let (config, env) = (config.clone(), env.clone());
                tokio::task::spawn_blocking(move || open_mirror(&config, &env)).await??
            }
        };
        Self::with_mirror(config, cloud, mirror, env, registry, supervisor)
    }

    /// Starts the proxy with a mirror that is already open.
    ///
    /// # Errors
    /// The list of disabled filters has an unknown name.
    pub fn with_mirror(
        config: Arc<Config>,
        cloud: Cloud,
        mirror: Mirror,
        env: Env,
        registry: &mut Registry,
        supervisor: &mut Supervisor,
    ) -> Result<Arc<Self>, BoxError> {
        let metrics = Metrics::default();
        for (name, help, counter) in [
            (
                "stream_cloud_bytes",
                "Uncompressed bytes that streams read from the cloud",
                &metrics.cloud_bytes,
            ),
            (
                "stream_leader_bytes",
                "Uncompressed bytes that streams read from pool leaders",
                &metrics.leader_bytes,
            ),
            ("stream_lists", "Full lists that streams made", &metrics.lists),
        ] {
            registry.register(name, help, counter.clone());
        }
        let proxy = Arc::new(Self {
            inputs: inputs::Inputs::new(&config, &mirror)?,
            pod_reports: peers::PodReportExchange::default(),
            streams: Mutex::new(streams::load_stored(&mirror)),
            token_key: hmac::Key::new(hmac::HMAC_SHA256, &mirror.derive_key("service account tokens")),
            shutdown: supervisor.shutdown().clone(),
            auth_cache: Mutex::default(),
            restore_checks: verify::RestoreChecks::default(),
            buffer_budget: Arc::new(tokio::sync::Semaphore::new(forward::BUFFER_BUDGET)),
            write_queue_lock: tokio::sync::Mutex::default(),
            lease_update_lock: tokio::sync::Mutex::default(),
            config,
            cloud,
            mirror,
            env,
            metrics,
        });
        supervisor.spawn("proxy", proxy.clone().run());
        Ok(proxy)
    }

    async fn run(self: Arc<Self>) -> Result<(), BoxError> {
        let work = async {
            tokio::join!(
                self.mirror.run(),
                self.run_garbage_collection(),
                self.watch_inputs(),
                self.exchange_pod_reports(),
                self.detect_cluster_change(),
                self.sync_references(),
                self.refresh_after_restores(),
                self.track_cloud_version(),
                self.replay_queued_writes()
            )
        };
        self.shutdown.run_until_cancelled(Box::pin(work)).await;
        let mirror = self.mirror.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || mirror.flush()).await? {
            tracing::error!(error = %runtime::Chain(&error), "the last changes were not written to the mirror");
        }
        Ok(())
    }

    pub fn handle(
        self: Arc<Self>,
        request: Request<Body>,
        peer: Peer,
        listener: Listener,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let result = self.serve(request, &peer, listener).await;
            result.unwrap_or_else(|error| respond::error(&error, Encoding::Json))
        })
    }

    /// Whether requests are served without waiting.
    ///
    /// # Errors
    /// A description of the input that is still loading.
    pub fn ready(&self) -> Result<(), String> {
        if self.inputs.config_maps_read.is_cancelled() {
            Ok(())
        } else {
            Err("the proxy's ConfigMaps have not been read yet".to_owned())
        }
    }

    /// The plural names of the pool-scope resources.
    pub(crate) fn pool_scope(&self) -> Vec<String> {
        let leadership = self.inputs.leadership.borrow();
        leadership
            .resources
            .iter()
            .map(|(.., name)| name.clone())
            .collect()
    }

    /// The streams, the write queue and the pool leader.
    pub fn status(&self) -> ProxyStatus {
        let stats = self.mirror.stats();
        ProxyStatus {
            streams: self.stream_statuses(),
            queued_writes: stats.queued,
            leader: self.leader(),
            peers: self.peer_states(),
            storage_error: stats.write_error,
        }
    }

    async fn serve(self: &Arc<Self>, request: Request<Body>, peer: &Peer, listener: Listener) -> ProxyResult {
        let (mut head, body) = request.into_parts();
        let (credential, principal) = self.authenticate(&head.headers, peer, listener).await?;
        self.record_client(principal.as_deref().unwrap_or_default());
        let query = Query::parse(head.uri.query().unwrap_or_default());
        let info = RequestInfo::parse(&head.method, head.uri.path(), &query);
        let mut call = ApiCall {
            collection: streams::collection_key(
                principal.as_deref().unwrap_or_default(),
                &info.group,
                &info.version,
                &info.resource,
            ),
            is_follower: matches!(listener, Listener::Pool)
                || matches!(credential, Credential::Certificate(_)),
            filters: FilterSet::EMPTY,
            method: head.method,
            uri: head.uri,
            headers: head.headers,
            info,
            query,
            credential,
        };
        if listener == Listener::Pool && call.method == Method::POST && call.uri.path() == peers::REPORT_PATH
        {
            return self.receive_report(&call, body).await;
        }
        let route = call.route();
        if matches!(route, Route::Get | Route::List | Route::Watch | Route::Write(_)) {
            self.inputs.config_maps_read.cancelled().await;
            if !call.is_follower {
                call.filters = self.filters(call.header(USER_AGENT), &call.info).await;
            }
        }
        let is_shared =
            matches!(route, Route::List | Route::Watch) && self.is_pool_scope_resource(&call.collection);
        if call.is_follower && !(is_shared && principal.is_some()) {
            return Err(match principal {
                None => ApiError::new(Reason::Unauthorized, "Unauthorized"),
                Some(_) => pool::not_shared_error(),
            });
        }
        // In cloud mode nothing is kept for an outage, so most requests need no more than forwarding.
        let is_pass_through =
            matches!(self.config.mode, Mode::Cloud) && !is_shared && call.filters.is_empty();
        match route {
            _ if principal.is_none() || is_pass_through => {
                self.forward_streaming(&call, body, head.extensions.remove())
                    .await
            }
            Route::Relay => {
                self.forward_streaming(&call, body, head.extensions.remove())
                    .await
            }
            Route::Document => self.serve_document(&call).await,
            Route::Get => self.get(&call).await,
            Route::List => self.list(&call).await,
            Route::Watch => self.watch(&call).await,
            Route::Token => self.token_request(&call, body).await,
            Route::Review => self.forward_review(&call, body).await,
            Route::Write(offline) => {
                let body = self.mark_registration(&mut call, body).await?;
                self.write(&call, body, offline).await
            }
            Route::Delete => self.delete(&call, body).await,
        }
    }
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proxy")
            .field("node", &self.config.node_name)
            .finish_non_exhaustive()
    }
}

fn open_mirror(config: &Config, env: &Env) -> Result<Mirror, BoxError> {
    let (directory, key) = (
        config.cache_dir.join("_tombolo"),
        config.root_dir.join("mirror.key"),
    );
    let mirror = Mirror::open_directory(&directory, &key, env)?;
    // An online node does not need YurtHub's cache, so a failed import must not block startup.
    match mirror.import_yurthub(&config.cache_dir) {
        Ok(Some(counts)) if counts != ImportCounts::default() => {
            tracing::info!(
                found.streams = counts.streams,
                found.objects = counts.objects,
                found.skipped = counts.skipped,
                "imported YurtHub's cache"
            );
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(error = %runtime::Chain(&error), "cannot import YurtHub's cache"),
    }
    Ok(mirror)
}
