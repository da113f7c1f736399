//! Watches single Secrets and ConfigMaps while something refers to them, because the hub may hold too many to cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::{Cache, CacheOptions, ObjectKey, Queue};
use machinery::ApiResource;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::shared::Shared;

/// How long after its start a watch's initial list is waited for.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Reference = (ApiResource, ObjectKey);

/// Queues the dependents of an object when it changes.
pub(crate) struct ObjectWatches<J> {
    queue: Queue<J>,
    watches: Mutex<BTreeMap<Reference, Watch<J>>>,
}

struct Watch<J> {
    cache: Cache,
    deadline: Instant,
    dependents: Arc<Mutex<BTreeSet<J>>>,
    /// Aborts the task that queues the dependents.
    _task: JoinSet<()>,
}

impl<J: Ord + Clone + Send + Sync + 'static> ObjectWatches<J> {
    pub(crate) fn new(queue: Queue<J>) -> Self {
        Self {
            queue,
            watches: Mutex::default(),
        }
    }

    /// Sets the objects that a dependent refers to, and waits until they have been listed.
    pub(crate) async fn set(&self, shared: &Shared, dependent: &J, references: &[Reference]) {
        self.retain(dependent, references);
        let register = |reference: &Reference| {
            let mut watches = self.watches.locked();
            let watch = watches
                .entry(reference.clone())
                .or_insert_with(|| self.watch(shared, reference));
            watch.dependents.locked().insert(dependent.clone());
            (watch.cache.clone(), watch.deadline)
        };
        let started = Vec::from_iter(references.iter().map(register));
        for (cache, deadline) in started {
            if !cache.has_synced() && tokio::time::timeout_at(deadline, cache.ready()).await.is_err() {
                tracing::debug!(kind = %cache.resource().kind, "a referenced object cannot be listed");
            }
        }
    }

    /// Unregisters a dependent from every object except those `kept`.
    pub(crate) fn retain(&self, dependent: &J, kept: &[Reference]) {
        self.watches.locked().retain(|reference, watch| {
            let mut dependents = watch.dependents.locked();
            kept.contains(reference) || !(dependents.remove(dependent) && dependents.is_empty())
        });
    }

    /// Returns the cache of an object, or `None` if it has not been listed.
    pub(crate) fn cache(&self, reference: &Reference) -> Option<Cache> {
        Some(self.watches.locked().get(reference)?.cache.clone()).filter(Cache::has_synced)
    }

    fn watch(&self, shared: &Shared, (resource, key): &Reference) -> Watch<J> {
        let options = CacheOptions {
            field_selector: format!("metadata.name={}", key.name),
            ..CacheOptions::namespace(&*key.namespace)
        };
        let cache = shared.context.informer(resource.clone(), options);
        let dependents = Arc::new(Mutex::new(BTreeSet::<J>::new()));
        let (mut changes, queue, task_dependents) =
            (cache.subscribe(), self.queue.clone(), Arc::clone(&dependents));
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                changes.next().await;
                for dependent in task_dependents.locked().iter() {
                    queue.add(dependent.clone());
                }
            }
        });
        Watch {
            cache,
            deadline: Instant::now() + SYNC_TIMEOUT,
            dependents,
            _task: task,
        }
    }
}
