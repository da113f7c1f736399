//! The controller runtime: shared informers, indexes, a rate-limited queue, the executor of plans, leader election and
//! workqueue metrics. It has no kind-specific logic. The entry types are [`Manager`] and [`Controller`].
//!
//! A controller consists of a pure function that returns a plan, and the code that registers it:
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use k8s_client::controller::{Action, Context, Controller, Index, Manager, Plan};
//! use k8s_client::{CacheOptions, CancellationToken, ObjectKey};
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
//! async fn run(client: k8s_client::Client, env: clock::Env, shutdown: CancellationToken) {
//!     Manager::new(client, env, "pool-controller").run(&shutdown, count_nodes).await;
//! }
//! ```
//!
//! The response to a patch goes into the informers at once, so the next plan sees it. A created object only arrives
//! through the watch. Derive its name from its owner, so that a duplicate create fails with `AlreadyExists` and the
//! reconcile is retried.
//!
//! A controller that makes its own writes, for example to two clusters or through an external program, is built with
//! [`Controller::for_queue`] and run with [`Controller::serve`].
//!
//! This module uses neither the system clock nor system randomness, and polls in a fixed order. On one thread with
//! paused time, it is deterministic.

mod context;
mod execute;
mod index;
mod metrics;

use std::fmt;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, join, join_all, poll_fn};
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use context::{Context, Manager};
pub use execute::{FailedAction, is_stale};
pub use index::Index;
pub use machinery::reconcile::{Action, EventKind, Next, Plan};
pub use metrics::Metrics;
pub(crate) use metrics::QueueMetrics;

use crate::queue::{WorkFn, box_work};
use crate::{Cache, Change, Changes, Error, ObjectKey, Outcome, Queue, QueueOptions};

/// How many cached objects are replayed at startup before the task yields. The same task renews the leader's Lease, so
/// it must not be blocked for long.
const REPLAY_BATCH: usize = 256;

type OnError<'a, K> = Arc<dyn Fn(&K, &Error) + Send + Sync + 'a>;

/// A queue of keys, the watches that fill it, and the workers that reconcile them. A key is processed by one worker at
/// a time.
///
/// Watches have priority in the order in which they were added: an event is handled only if no earlier watch has one.
#[must_use]
pub struct Controller<'a, K = ObjectKey, E = Executor<'a, K>> {
    executor: E,
    queue: Queue<K>,
    workers: usize,
    workers_first: bool,
    informer_syncs: Vec<BoxFuture<'a, ()>>,
    /// Each handler yields once for every event that it has handled.
    handlers: Vec<BoxStream<'a, ()>>,
    tasks: Vec<BoxFuture<'a, ()>>,
}

/// What [`Controller::run`] needs to execute plans.
#[derive(Clone)]
pub struct Executor<'a, K> {
    name: &'static str,
    context: Context,
    on_error: OnError<'a, K>,
}

impl<K, E> fmt::Debug for Controller<'_, K, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Controller")
    }
}

impl<E> Controller<'_, ObjectKey, E> {
    /// Reconciles each object of an informer when it is added, updated or deleted.
    pub fn reconciles(self, informer: &Cache) -> Self {
        self.watches_keys(informer, |change| vec![change.key.clone()])
    }

    /// Reconciles the controlling owner of each object that changes, if it is of the resource `owner`.
    pub fn owns(self, informer: &Cache, owner: &ApiResource) -> Self {
        let owner = owner.clone();
        self.watches(informer, move |object| {
            Vec::from_iter(controller_key(object, &owner))
        })
    }
}

impl<K: Ord + Clone + Send + Sync + 'static> Controller<'_, K, ()> {
    /// Creates a controller whose reconciler makes its own writes instead of returning plans. The reconciler can keep
    /// a clone of `queue`, to requeue keys and to count failures.
    pub fn for_queue(queue: &Queue<K>, workers: usize) -> Self {
        Self::with_executor((), queue.clone()).workers(workers)
    }
}

impl<'a, K: Ord + Clone + Send + Sync + 'static, E> Controller<'a, K, E> {
    fn with_executor(executor: E, queue: Queue<K>) -> Self {
        Self {
            executor,
            queue,
            workers: 1,
            workers_first: false,
            informer_syncs: Vec::new(),
            handlers: Vec::new(),
            tasks: Vec::new(),
        }
    }

    /// Sets how many keys are reconciled concurrently.
    pub fn workers(self, workers: usize) -> Self {
        Self { workers, ..self }
    }

    /// Polls the workers before the event handlers and background tasks. When an idle controller is stopped, it then
    /// returns before a handler or task can start new work.
    pub fn workers_first(mut self) -> Self {
        self.workers_first = true;
        self
    }

    /// Reconciles the keys that `map` returns for the old and the new state of each object that changes.
    pub fn watches(self, informer: &Cache, map: impl Fn(&Value) -> Vec<K> + Send + 'a) -> Self {
        self.watches_changes(informer, move |change| change.states().flat_map(&map).collect())
    }

    /// Reconciles the keys that `map` returns for a change, for filters that compare the two states.
    pub fn watches_changes<T: PartialEq + Send + Sync + 'static>(
        self,
        informer: &Cache<T>,
        map: impl Fn(&Change<T>) -> Vec<K> + Send + 'a,
    ) -> Self {
        let queue = self.queue.clone();
        let enqueue = move |change: Change<T>| map(&change).into_iter().for_each(|key| queue.add(key));
        self.waits_for(informer).on_event(changes(informer), enqueue)
    }

    /// Like [`Controller::watches_changes`], but `map` receives only the key of each change and not the objects. A
    /// packed informer then does not have to decode them.
    pub fn watches_keys(self, informer: &Cache, map: impl Fn(&Change<()>) -> Vec<K> + Send + 'a) -> Self {
        let (queue, state) = (self.queue.clone(), (informer.subscribe(), informer.clone()));
        let next = |mut state: (Changes, Cache)| async move {
            Some((state.0.next_as(|_| Arc::new(())).await, state))
        };
        self.waits_for(informer)
            .on_event(stream::unfold(state, next), move |change| {
                map(&change).into_iter().for_each(|key| queue.add(key))
            })
    }

    /// Starts only once an informer has synced.
    pub fn waits_for<T: PartialEq + Send + Sync + 'static>(mut self, informer: &Cache<T>) -> Self {
        let informer = informer.clone();
        self.informer_syncs
            .push(Box::pin(async move { informer.ready().await }));
        self
    }

    /// Calls `handler`, which enqueues keys itself, for each change. The controller does not wait for this informer.
    pub fn on_change(self, informer: &Cache, mut handler: impl FnMut(&Change) + Send + 'a) -> Self {
        self.on_event(changes(informer), move |change| handler(&change))
    }

    /// Like [`Controller::on_change`], but does not call `handler` for the objects that are already cached. The caller
    /// must enqueue those itself.
    pub fn on_later_change(self, informer: &Cache, mut handler: impl FnMut(&Change) + Send + 'a) -> Self {
        let mut later_changes = informer.subscribe();
        while later_changes.pop().is_some() {}
        self.on_event(to_stream(later_changes, informer), move |change| handler(&change))
    }

    /// Like [`Controller::on_change`], for any source of events.
    pub fn on_event<S: Stream + Send + 'a>(
        mut self,
        events: S,
        handler: impl FnMut(S::Item) + Send + 'a,
    ) -> Self {
        self.handlers.push(events.map(handler).fuse().boxed());
        self
    }

    /// Runs `task` for as long as the workers run.
    pub fn with_background_task(mut self, task: impl Future<Output = ()> + Send + 'a) -> Self {
        self.tasks.push(Box::pin(task));
        self
    }

    /// Waits until the watched informers have synced, then reconciles until `stop`. Running reconciles are allowed to
    /// finish.
    pub fn serve<R: Future<Output = Outcome> + Send + 'a>(
        self,
        stop: &'a CancellationToken,
        reconcile: impl Fn(K) -> R + Send + Sync + 'a,
    ) -> BoxFuture<'a, ()>
    where
        E: Send + 'a,
    {
        Box::pin(self.serve_boxed(stop, box_work(reconcile)))
    }

    async fn serve_boxed(mut self, stop: &CancellationToken, reconcile: WorkFn<'_, K, Outcome>) {
        let replay = async {
            join_all(self.informer_syncs).await;
            while poll_fn(|context| Poll::Ready(dispatch_events(&mut self.handlers, REPLAY_BATCH, context)))
                .await
            {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = replay => {}
        }
        let handlers = poll_fn(|context| {
            dispatch_events(&mut self.handlers, usize::MAX, context);
            Poll::<()>::Pending
        });
        let background = join(handlers, join_all(self.tasks));
        let workers = self.queue.serve(self.workers, stop, reconcile);
        if self.workers_first {
            tokio::select! { biased; () = workers => {} _ = background => {} }
        } else {
            tokio::select! { biased; _ = background => {} () = workers => {} }
        }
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
        let executor = Executor {
            name,
            context: context.clone(),
            on_error: Arc::new(|_, _| {}),
        };
        Self::with_executor(executor, context.queue(name, backoff))
    }

    /// Calls `report` whenever a reconcile fails, for example to record an event. The failure is still logged and
    /// retried.
    pub fn on_error(mut self, report: impl Fn(&K, &Error) + Send + Sync + 'a) -> Self {
        self.executor.on_error = Arc::new(report);
        self
    }

    /// A handle for adding keys and watches while the controller runs.
    pub fn handle(&self) -> Handle<K> {
        Handle {
            queue: self.queue.clone(),
        }
    }

    /// Like [`Controller::serve`], but executes the plans that `plan` returns, until the context is stopped.
    pub fn run<R>(self, plan: impl Fn(K) -> R + Send + Sync + 'a) -> BoxFuture<'a, ()>
    where
        R: Future<Output = Result<Plan, Error>> + Send + 'a,
    {
        Box::pin(self.run_boxed(box_work(plan)))
    }

    async fn run_boxed(self, plan: WorkFn<'a, K, Result<Plan, Error>>) {
        let Executor {
            name: controller,
            context,
            on_error,
        } = self.executor.clone();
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
        self.serve_boxed(context.stop(), box_work(reconcile)).await;
    }
}

/// Handles up to `limit` pending events, starting over at the first handler after each one. Returns whether it reached
/// the limit.
fn dispatch_events(
    handlers: &mut [BoxStream<'_, ()>],
    limit: usize,
    context: &mut std::task::Context<'_>,
) -> bool {
    (0..limit).all(|_| {
        handlers
            .iter_mut()
            .any(|it| it.poll_next_unpin(context) == Poll::Ready(Some(())))
    })
}

/// Returns an informer's changes, beginning with its current objects. The stream keeps the informer running.
pub fn changes<T: PartialEq + Send + Sync + 'static>(informer: &Cache<T>) -> BoxStream<'static, Change<T>> {
    to_stream(informer.subscribe(), informer)
}

fn to_stream<T: Send + Sync + 'static>(
    changes: Changes<T>,
    informer: &Cache<T>,
) -> BoxStream<'static, Change<T>> {
    let next = |mut state: (Changes<T>, Cache<T>)| async move { Some((state.0.next().await, state)) };
    stream::unfold((changes, informer.clone()), next).boxed()
}

/// Adds keys and watches to a running controller.
#[derive(Debug, Clone)]
pub struct Handle<K = ObjectKey> {
    queue: Queue<K>,
}

impl<K: Ord + Clone + Send + Sync + 'static> Handle<K> {
    pub fn add(&self, key: K) {
        self.queue.add(key);
    }

    /// Watches an informer like [`Controller::watches`], until the returned `Watch` is dropped. The controller does
    /// not wait for the informer to sync, because the resource's CRD may be created or deleted later. The key `owner`
    /// is reconciled whenever the informer's [`Cache::is_ready`] changes.
    pub fn watch(&self, owner: K, informer: Cache, map: impl Fn(&Value) -> Vec<K> + Send + 'static) -> Watch {
        let (queue, stop) = (self.queue.clone(), CancellationToken::new());
        let handle = self.clone();
        let enqueue_changes = changes(&informer).for_each(move |change| {
            change.states().flat_map(&map).for_each(|key| handle.add(key));
            std::future::ready(())
        });
        let mut readiness = informer.readiness();
        readiness.mark_unchanged();
        let wake_owner = async move {
            while readiness.changed().await.is_ok() {
                queue.add(owner.clone());
            }
        };
        let work = join(enqueue_changes, wake_owner);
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

#[cfg(test)]
mod tests;
