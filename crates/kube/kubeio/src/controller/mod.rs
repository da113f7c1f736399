//! The controller runtime: shared informers, indexes, a rate-limited queue, the executor of plans, leader election and
//! workqueue metrics. It knows no kind and decides nothing. The entry types are [`Manager`] and [`Controller`].
//!
//! A controller is a pure plan and the lines that register it:
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use kubeio::controller::{Action, Context, Controller, Index, Manager, Plan};
//! use kubeio::{CacheOptions, CancellationToken, ObjectKey};
//! use machinery::{ApiResource, meta};
//! use serde_json::{Value, json};
//!
//! const POOLS: ApiResource = ApiResource::cluster("example.io", "v1", "pools", "Pool");
//! const NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");
//!
//! /// A Pool's status counts its nodes.
//! fn plan(pool: &Value, nodes: &[Arc<Value>]) -> Plan {
//!     let status = json!({"nodes": nodes.len()});
//!     Plan::from_iter((pool["status"] != status).then(|| Action::patch_status(&POOLS, pool, status)))
//! }
//!
//! fn pool_of(node: &Value) -> Vec<ObjectKey> {
//!     Vec::from_iter(meta::label(node, "example.io/pool").map(|name| ObjectKey::new("", name)))
//! }
//!
//! async fn count_nodes(context: Context) {
//!     let pools = context.informer(POOLS, CacheOptions::default());
//!     let nodes = context.informer(NODES, CacheOptions::default());
//!     let by_pool = Index::new(&nodes, pool_of);
//!     Controller::new("pool", &context)
//!         .reconciles(&pools)
//!         .watches(&nodes, pool_of)
//!         .run(|key| {
//!             let plan = pools.get_key(&key).map(|pool| plan(&pool, &by_pool.find(&key)));
//!             async { Ok(plan.unwrap_or_default()) }
//!         })
//!         .await;
//! }
//!
//! async fn run(client: kubeio::Client, env: clock::Env, shutdown: CancellationToken) {
//!     Manager::new(client, env, "pool-controller").run(&shutdown, count_nodes).await;
//! }
//! ```
//!
//! The response to a patch goes into the informers at once, so the next plan sees it. A created object arrives by the
//! watch: give it a name that follows from its owner, and a second attempt fails with `AlreadyExists` and is retried.
//!
//! Nothing here asks the system for time or randomness, and every order is fixed: on one thread with paused time, equal
//! inputs give equal runs.

mod context;
mod execute;
mod index;
mod metrics;

use std::fmt;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use context::{Context, Manager};
pub use execute::{FailedAction, is_stale};
pub use index::Index;
pub use metrics::Metrics;
pub(crate) use metrics::QueueMetrics;
pub use reconcile::{Action, EventKind, Next, Plan};

use crate::{Cache, Change, Error, ObjectKey, Outcome, Queue, QueueOptions};

type OnError<'a, K> = Box<dyn Fn(&K, &Error) + Send + Sync + 'a>;

/// A queue of keys, the watches that fill it, and the workers that reconcile them. A key is with one worker at a time.
#[must_use]
pub struct Controller<'a, K = ObjectKey> {
    name: &'static str,
    context: Context,
    queue: Queue<K>,
    workers: usize,
    watches: Vec<(Cache, BoxFuture<'a, ()>)>,
    on_error: OnError<'a, K>,
}

impl<K> fmt::Debug for Controller<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Controller({})", self.name)
    }
}

impl Controller<'_, ObjectKey> {
    /// Reconciles each object of an informer when it is added, updated or deleted.
    pub fn reconciles(self, informer: &Cache) -> Self {
        self.watches_changes(informer, |change| vec![change.key.clone()])
    }

    /// Reconciles the controlling owner of each object that changes, if it is of the resource `owner`.
    pub fn owns(self, informer: &Cache, owner: &ApiResource) -> Self {
        let owner = owner.clone();
        self.watches(informer, move |object| {
            Vec::from_iter(controller_key(object, &owner))
        })
    }
}

impl<'a, K: Ord + Clone + fmt::Debug + Send + Sync + 'static> Controller<'a, K> {
    /// A controller with one worker, whose retries back off from 50 ms to 30 s. `name` labels its logs and metrics.
    pub fn new(name: &'static str, context: &Context) -> Self {
        let backoff = QueueOptions {
            base: Duration::from_millis(50),
            max: Duration::from_secs(30),
        };
        Self::with_backoff(name, context, backoff)
    }

    /// Like [`Controller::new`], with a different backoff.
    pub fn with_backoff(name: &'static str, context: &Context, backoff: QueueOptions) -> Self {
        Self {
            name,
            context: context.clone(),
            queue: context.queue(name, backoff),
            workers: 1,
            watches: Vec::new(),
            on_error: Box::new(|_, _| {}),
        }
    }

    /// Sets how many keys are reconciled concurrently.
    pub fn workers(self, workers: usize) -> Self {
        Self { workers, ..self }
    }

    /// Reconciles the keys that `map` returns for the old and the new state of each object that changes.
    pub fn watches(self, informer: &Cache, map: impl Fn(&Value) -> Vec<K> + Send + 'a) -> Self {
        self.watches_changes(informer, move |change| change.states().flat_map(&map).collect())
    }

    /// Reconciles the keys that `map` returns for a change, for filters that compare the two states.
    pub fn watches_changes(mut self, informer: &Cache, map: impl Fn(&Change) -> Vec<K> + Send + 'a) -> Self {
        let route = route(informer.clone(), self.queue.clone(), map);
        self.watches.push((informer.clone(), Box::pin(route)));
        self
    }

    /// Calls `report` whenever a reconcile fails, for example to record an event. The failure is still logged and
    /// retried.
    pub fn on_error(self, report: impl Fn(&K, &Error) + Send + Sync + 'a) -> Self {
        Self {
            on_error: Box::new(report),
            ..self
        }
    }

    /// A handle for adding keys and watches while the controller runs.
    pub fn handle(&self) -> Handle<K> {
        Handle {
            queue: self.queue.clone(),
        }
    }

    /// Waits until the watched informers have synced, then plans and executes until the context is stopped. Running
    /// reconciles are allowed to finish.
    pub async fn run<R>(self, plan: impl Fn(K) -> R)
    where
        R: Future<Output = Result<Plan, Error>>,
    {
        let Self {
            name: controller,
            context,
            queue,
            workers,
            watches,
            on_error,
        } = self;
        let (informers, routes): (Vec<_>, Vec<_>) = watches.into_iter().unzip();
        tokio::select! {
            biased;
            () = context.stop().cancelled() => return,
            _ = join_all(informers.iter().map(Cache::ready)) => {}
        }
        let (context, plan, on_error) = (&context, &plan, &on_error);
        let reconcile = |key: K| async move {
            match async { context.execute(plan(key.clone()).await?).await }.await {
                Ok(Next::Done) => Outcome::Done,
                Ok(Next::RequeueAfter(delay)) => Outcome::After(delay),
                Ok(Next::Blocked(why)) => {
                    tracing::debug!(controller, ?key, why, "reconcile is blocked");
                    Outcome::Done
                }
                Err(error) => {
                    if is_stale(&error) {
                        tracing::debug!(controller, ?key, error = %Chain(&error), "planned from a stale state, retrying");
                    } else {
                        tracing::warn!(controller, ?key, error = %Chain(&error), "reconcile failed, retrying");
                    }
                    on_error(&key, &error);
                    Outcome::Retry
                }
            }
        };
        let route = async {
            join_all(routes).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = route => {}
            () = queue.serve(workers, context.stop(), reconcile) => {}
        }
    }
}

/// Adds keys and watches to a running controller.
#[derive(Debug, Clone)]
pub struct Handle<K = ObjectKey> {
    queue: Queue<K>,
}

impl<K: Ord + Clone + Send + Sync + 'static> Handle<K> {
    /// Enqueues a key.
    pub fn add(&self, key: K) {
        self.queue.add(key);
    }

    /// Watches an informer like [`Controller::watches`], until the result is dropped. The controller does not wait for
    /// it to sync, because its CRD may be created or deleted later. `owner` is reconciled whenever [`Cache::is_ready`]
    /// changes.
    pub fn watch(&self, owner: K, informer: Cache, map: impl Fn(&Value) -> Vec<K> + Send + 'static) -> Watch {
        let (queue, stop) = (self.queue.clone(), CancellationToken::new());
        let map = move |change: &Change| change.states().flat_map(&map).collect();
        let route = route(informer.clone(), queue.clone(), map);
        let mut readiness = informer.readiness();
        readiness.mark_unchanged();
        let wake_owner = async move {
            while readiness.changed().await.is_ok() {
                queue.add(owner.clone());
            }
        };
        let work = futures::future::join(route, wake_owner);
        tokio::spawn(stop.clone().run_until_cancelled_owned(work));
        Watch {
            informer,
            _stop: stop.drop_guard(),
        }
    }
}

/// A watch started at run time. Dropping it stops it, and also its informer unless that has other users.
#[derive(Debug)]
#[must_use]
pub struct Watch {
    informer: Cache,
    _stop: DropGuard,
}

impl Watch {
    /// Returns the informer. While it is not ready, a missing object may still exist.
    pub fn informer(&self) -> &Cache {
        &self.informer
    }
}

/// Returns the key of an object's controlling owner, if that is any version of the resource `owner`.
pub fn controller_key(object: &Value, owner: &ApiResource) -> Option<ObjectKey> {
    let reference = meta::controller(object)?;
    let (group, _) = machinery::resource::split_api_version(&reference.api_version);
    let namespace = if owner.namespaced {
        meta::namespace(object)
    } else {
        ""
    };
    (group == owner.group && reference.kind == owner.kind).then(|| ObjectKey::new(namespace, &reference.name))
}

/// Enqueues the keys of an informer's changes forever.
async fn route<K: Ord + Clone>(informer: Cache, queue: Queue<K>, map: impl Fn(&Change) -> Vec<K>) {
    let mut changes = informer.subscribe();
    loop {
        let change = changes.next().await;
        for key in map(&change) {
            queue.add(key);
        }
    }
}

#[cfg(test)]
mod tests;
