//! The state that a process's controllers share while it leads: the client, informers, recorder and metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use clock::{Env, MutexExt as _};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::Metrics;
use crate::cache::WeakCache;
use crate::{Cache, CacheOptions, Client, Elector, ElectorConfig, Queue, QueueOptions, Recorder};

/// Runs controllers, with optional leader election.
#[derive(Debug, Clone)]
pub struct Manager {
    pub client: Client,
    pub env: Env,
    /// The event source, and the field manager for server-side apply.
    pub component: &'static str,
    /// The leader election settings. Default `None`.
    pub election: Option<ElectorConfig>,
    pub metrics: Metrics,
}

impl Manager {
    /// Creates a manager without leader election.
    pub fn new(client: Client, env: Env, component: &'static str) -> Self {
        Self {
            client,
            env,
            component,
            election: None,
            metrics: Metrics::default(),
        }
    }

    /// Runs `controllers` until `shutdown`. With leader election, they run once per term, each time with a new context.
    pub async fn run<R: Future<Output = ()>>(
        &self,
        shutdown: &CancellationToken,
        controllers: impl Fn(Context) -> R,
    ) {
        let run_term = |stop| controllers(Context::start(self.clone(), stop));
        Elector::lead(self.election.clone(), &self.client, &self.env, shutdown, run_term).await;
    }
}

type Informers = BTreeMap<ApiResource, Vec<(CacheOptions, WeakCache)>>;

/// The controllers' shared access to one cluster. Clones share everything.
#[derive(Clone)]
pub struct Context {
    pub(super) manager: Manager,
    pub(super) recorder: Recorder,
    stop: CancellationToken,
    informers: Arc<Mutex<Informers>>,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context({})", self.manager.component)
    }
}

impl Context {
    pub(super) fn start(manager: Manager, stop: CancellationToken) -> Self {
        Self {
            recorder: Recorder::start(manager.client.clone(), manager.env.clone(), manager.component),
            manager,
            stop,
            informers: Arc::default(),
        }
    }

    /// Returns a context for another cluster, which stops with this one.
    #[must_use]
    pub fn for_cluster(&self, client: Client) -> Self {
        let manager = Manager {
            client,
            ..self.manager.clone()
        };
        Self::start(manager, self.stop.clone())
    }

    /// Returns the client, for reads that no informer covers.
    pub fn client(&self) -> &Client {
        &self.manager.client
    }

    pub fn env(&self) -> &Env {
        &self.manager.env
    }

    /// Returns a token that is cancelled at shutdown and when leadership is lost.
    pub fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    /// Returns the informer for a resource. Callers with equal options share one list and watch, which stops with the
    /// last clone. It keeps retrying while the resource is not served.
    pub fn informer(&self, resource: ApiResource, options: CacheOptions) -> Cache {
        let mut informers = self.informers.locked();
        informers.retain(|_, entries| {
            entries.retain(|(_, informer)| informer.upgrade().is_some());
            !entries.is_empty()
        });
        let entries = informers.entry(resource.clone()).or_default();
        let mut matching = entries.iter().filter(|(other, _)| other.is_same(&options));
        matching
            .find_map(|(_, informer)| informer.upgrade())
            .unwrap_or_else(|| {
                let informer = Cache::start(self.client().clone(), resource, options.clone());
                entries.push((options, informer.downgrade()));
                informer
            })
    }

    /// Creates a queue with metrics under `name`, for a loop that is not a [`Controller`](super::Controller).
    pub fn queue<K: Ord + Clone>(&self, name: &'static str, options: QueueOptions) -> Queue<K> {
        Queue::with_metrics(options, Some(self.manager.metrics.queue(name)))
    }

    /// Puts the response to a write into the informers that have the object, so that the next plan sees it.
    pub(super) fn update_informers(&self, resource: &ApiResource, object: Value) {
        // A terminating object without finalizers is already deleted.
        if meta::is_deleting(&object) && meta::finalizers(&object).next().is_none() {
            return;
        }
        let informers: Vec<Cache> = {
            let by_resource = self.informers.locked();
            let of_resource = by_resource.get(resource).into_iter().flatten();
            of_resource
                .filter_map(|(_, informer)| informer.upgrade())
                .collect()
        };
        for (informer, object) in informers.iter().zip(std::iter::repeat_n(object, informers.len())) {
            informer.put(object);
        }
    }
}
