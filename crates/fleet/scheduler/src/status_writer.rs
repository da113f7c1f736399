//! Writes bindings concurrently, at most one per Subscription. A Subscription is not rescheduled until its write
//! returns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps;
use k8s_client::{Client, Error, ObjectKey, Patch};
use machinery::meta;
use placement::queue::Item;
use serde_json::{Value, json};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use crate::cached::CachedSubscription;
use crate::conditions;
use crate::metrics::Outcome;
use crate::predictions::Cycle;

/// Bounds concurrent writes, so that later decisions see their results and the server is not flooded.
const MAX_CONCURRENT: usize = 32;

/// The number of attempts to write conditions on conflicts.
const MAX_ATTEMPTS: usize = 4;

/// How long to assume that a CRD still prunes conditions. It may be upgraded at any time.
const PRUNED_TTL: Duration = Duration::from_mins(1);

/// The time at which written conditions were last pruned. Clusternet's CRD has no `status.conditions`.
#[derive(Default)]
struct PruningDetector(Mutex<Option<Instant>>);

impl PruningDetector {
    fn observe(&self, response: &Value) {
        let is_pruned = response["status"]["conditions"].is_null();
        *self.0.locked() = is_pruned.then(Instant::now);
    }

    fn is_recent(&self) -> bool {
        let at = *self.0.locked();
        at.is_some_and(|at| at.elapsed() < PRUNED_TTL)
    }
}

#[derive(Debug)]
pub(crate) struct Write {
    /// `None` if the binding is already current.
    pub(crate) binding: Option<Bind>,
    pub(crate) conditions: Vec<Value>,
}

#[derive(Debug)]
pub(crate) struct Bind {
    /// A merge patch of the status.
    pub(crate) patch: Value,
    pub(crate) count: usize,
    pub(crate) note: String,
}

#[derive(Debug)]
pub(crate) struct WriteResult {
    pub(crate) cycle: Cycle,
    /// The state that the decision was based on.
    pub(crate) cached: Arc<CachedSubscription>,
    pub(crate) write: Write,
    /// The outcome to record on success, or `None` if it is already recorded.
    pub(crate) result: Option<Outcome>,
    pub(crate) elapsed: Duration,
    /// The latest state of the Subscription, if known.
    pub(crate) response: Result<Option<Value>, Error>,
    /// Set if only the write of the conditions failed.
    pub(crate) conditions_error: Option<Error>,
    /// An item that was dequeued during the write.
    pub(crate) postponed: Option<Item<ObjectKey>>,
}

pub(crate) struct StatusWriter {
    client: Client,
    pruning: Arc<PruningDetector>,
    tasks: JoinSet<WriteResult>,
    /// The Subscriptions being written, each with its postponed item.
    in_flight: BTreeMap<ObjectKey, Option<Item<ObjectKey>>>,
}

impl StatusWriter {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            pruning: Arc::default(),
            tasks: JoinSet::new(),
            in_flight: BTreeMap::new(),
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.in_flight.len() < MAX_CONCURRENT
    }

    pub(crate) fn is_writing(&self, key: &ObjectKey) -> bool {
        self.in_flight.contains_key(key)
    }

    /// Holds an item while its Subscription is being written, and otherwise returns it.
    pub(crate) fn postpone(&mut self, item: Item<ObjectKey>) -> Option<Item<ObjectKey>> {
        match self.in_flight.get_mut(&item.key) {
            Some(postponed) => {
                *postponed = Some(item);
                None
            }
            None => Some(item),
        }
    }

    pub(crate) fn start(
        &mut self,
        cycle: Cycle,
        cached: Arc<CachedSubscription>,
        write: Write,
        result: Option<Outcome>,
    ) {
        self.in_flight.insert(cycle.item.key.clone(), None);
        let (client, pruning) = (self.client.clone(), Arc::clone(&self.pruning));
        self.tasks.spawn(async move {
            let started = Instant::now();
            let sent = send(&client, &cycle.item.key, &cached, &write, &pruning).await;
            let (response, conditions_error) = match sent {
                Ok((latest, conditions_error)) => (Ok(latest), conditions_error),
                Err(error) => (Err(error), None),
            };
            WriteResult {
                cycle,
                cached,
                write,
                result,
                elapsed: started.elapsed(),
                response,
                conditions_error,
                postponed: None,
            }
        });
    }

    /// Waits for the next completed write. Never returns while none is running.
    pub(crate) async fn next(&mut self) -> WriteResult {
        loop {
            match self.tasks.join_next().await {
                Some(joined) => {
                    if let Some(written) = self.finish(joined) {
                        return written;
                    }
                }
                None => std::future::pending().await,
            }
        }
    }

    pub(crate) fn try_next(&mut self) -> Option<WriteResult> {
        let joined = self.tasks.try_join_next()?;
        self.finish(joined)
    }

    /// Returns `None` for a cancelled task, which happens only at runtime shutdown.
    fn finish(&mut self, joined: Result<WriteResult, JoinError>) -> Option<WriteResult> {
        match joined {
            Ok(mut written) => {
                written.postponed = self.in_flight.remove(&written.cycle.item.key).flatten();
                Some(written)
            }
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_cancelled) => None,
            },
        }
    }
}

/// Writes the binding and then the conditions. Returns the latest state seen and any error from the conditions. `Err`
/// means that the binding failed.
async fn send(
    client: &Client,
    key: &ObjectKey,
    cached: &CachedSubscription,
    write: &Write,
    pruning: &PruningDetector,
) -> Result<(Option<Value>, Option<Error>), Error> {
    let mut latest = match &write.binding {
        Some(binding) => Some(bind(client, key, cached, &binding.patch, &write.conditions, pruning).await?),
        None => None,
    };
    let mut conditions_error = None;
    if !write.conditions.is_empty() && !pruning.is_recent() {
        conditions_error =
            write_conditions(client, key, &cached.uid, &mut latest, &write.conditions, pruning)
                .await
                .err();
    }
    Ok((latest, conditions_error))
}

/// Writes the binding as a merge patch. The first status goes as a JSON patch with its conditions, because merging many
/// clusters into an empty status costs kube-apiserver an eighth of the request's time. That patch applies only if there
/// is still no status.
async fn bind(
    client: &Client,
    key: &ObjectKey,
    cached: &CachedSubscription,
    patch: &Value,
    conditions: &[Value],
    pruning: &PruningDetector,
) -> Result<Value, Error> {
    if let Some(revision) = &cached.version_without_status {
        let mut status = patch["status"].clone();
        if !conditions.is_empty() {
            status["conditions"] = conditions.into();
        }
        let first = json!([
            {"op": "test", "path": "/metadata/resourceVersion", "value": revision},
            {"op": "add", "path": "/status", "value": status},
        ]);
        match patch_status(client, key, Patch::Json, &first).await {
            Err(error) if error.is_invalid() || error.is_conflict() => {}
            Ok(response) if !conditions.is_empty() => {
                pruning.observe(&response);
                return Ok(response);
            }
            result => return result,
        }
    }
    patch_status(client, key, Patch::Merge, patch).await
}

/// Merges the scheduler's conditions into the status if they differ, and updates `latest`. Does nothing if the
/// Subscription was deleted.
async fn write_conditions(
    client: &Client,
    key: &ObjectKey,
    uid: &str,
    latest: &mut Option<Value>,
    desired: &[Value],
    pruning: &PruningDetector,
) -> Result<(), Error> {
    let mut attempts = 0;
    loop {
        if attempts > 0 || latest.is_none() {
            let live = client
                .get_opt(&apps::SUBSCRIPTIONS, key.namespace(), &key.name)
                .await?;
            match live.filter(|live| meta::uid(live) == uid) {
                Some(live) => *latest = Some(live),
                None => return Ok(()),
            }
        }
        let Some(patch) = latest
            .as_ref()
            .and_then(|latest| conditions::patch(latest, desired))
        else {
            return Ok(());
        };
        attempts += 1;
        match patch_status(client, key, Patch::Merge, &patch).await {
            Ok(response) => {
                pruning.observe(&response);
                *latest = Some(response);
                return Ok(());
            }
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) if error.is_conflict() && attempts < MAX_ATTEMPTS => {}
            Err(error) => return Err(error),
        }
    }
}

async fn patch_status(client: &Client, key: &ObjectKey, kind: Patch, body: &Value) -> Result<Value, Error> {
    let resource = &apps::SUBSCRIPTIONS;
    client
        .patch(resource, key.namespace(), &key.name, Some("status"), kind, body)
        .await
}
