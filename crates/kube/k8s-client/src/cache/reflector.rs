//! The writer of a cache: lists, watches, and recovers like client-go's reflector.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, iter};

use clock::{Backoff, RwLockExt as _};
use machinery::ApiResource;
use runtime::Chain;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{CacheOptions, EntryBuilder, Freshness, Objects, Store, is_older, parse_revision};
use crate::ObjectKey;
use crate::client::Client;
use crate::error::Error;
use crate::options::{ListOptions, WatchOptions};
use crate::watch::WatchEvent;

const RETRY_BASE: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// The delay before retrying a list that exceeded the size limit.
const TOO_LARGE_DELAY: Duration = Duration::from_mins(5);
/// How long requests may fail before the cache warns and becomes not ready.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// A watch that ends sooner without an event counts as failed.
const MIN_WATCH_DURATION: Duration = Duration::from_secs(1);

pub(super) struct Reflector<T> {
    pub(super) client: Client,
    pub(super) resource: ApiResource,
    pub(super) options: CacheOptions,
    pub(super) store: Arc<Store<T>>,
    pub(super) builder: EntryBuilder<T>,
    pub(super) freshness: watch::Sender<Freshness>,
    pub(super) usage: MemoryUsage,
}

/// The bytes that the objects of bounded caches use.
pub(super) struct MemoryUsage {
    cache_bytes: AtomicUsize,
    /// The total over all caches of the client.
    client_bytes: Arc<AtomicUsize>,
}

impl MemoryUsage {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            cache_bytes: AtomicUsize::new(0),
            client_bytes: client.cache_bytes(),
        }
    }

    /// Replaces one object's size with another's and returns the client's total.
    fn replace(&self, before: usize, after: usize) -> usize {
        self.cache_bytes.fetch_add(after, Ordering::Relaxed);
        self.cache_bytes.fetch_sub(before, Ordering::Relaxed);
        self.client_bytes.fetch_add(after, Ordering::Relaxed);
        self.client_bytes
            .fetch_sub(before, Ordering::Relaxed)
            .saturating_sub(before)
    }

    fn clear(&self) {
        self.replace(self.cache_bytes.load(Ordering::Relaxed), 0);
    }
}

impl Drop for MemoryUsage {
    fn drop(&mut self) {
        self.clear();
    }
}

enum Step {
    /// List, at the start and after the resource version is lost.
    List,
    /// Watch from a resource version, after a list or a finished watch.
    Watch { resource_version: String },
    /// Check a resource version after an interruption. If the server was restored from a snapshot in the
    /// meantime, it would accept a watch from that version and never report the rolled-back changes.
    Verify { resource_version: String },
}

/// The failures since the last successful watch. A successful list does not reset them. If it did, a watch that keeps
/// failing would cause relists without any backoff.
struct Failures {
    started_at: Instant,
    /// When the cache was last known to be current.
    last_current: Instant,
    backoff: Backoff,
    is_logged: bool,
}

impl Failures {
    fn new() -> Self {
        Self {
            started_at: Instant::now(),
            last_current: Instant::now(),
            backoff: Backoff::new(RETRY_BASE, RETRY_MAX),
            is_logged: false,
        }
    }
}

impl<T: PartialEq + Send + Sync + 'static> Reflector<T> {
    pub(super) async fn run(self) {
        let (mut step, mut failures) = (Step::List, Failures::new());
        let mut jitter = self.client.jitter(&self.resource.plural);
        loop {
            let result;
            (step, result) = match step {
                Step::List => match self.list().await {
                    Ok(resource_version) => {
                        failures.last_current = Instant::now();
                        (Step::Watch { resource_version }, Ok(()))
                    }
                    Err(error) => (Step::List, Err(error)),
                },
                Step::Watch { resource_version } => self.watch(resource_version, &mut failures).await,
                Step::Verify { resource_version } => match self.can_resume(&resource_version).await {
                    Ok(true) => (Step::Watch { resource_version }, Ok(())),
                    Ok(false) => (Step::List, Ok(())),
                    Err(error) if error.api().is_some_and(|it| it.code == 429) => {
                        (Step::Verify { resource_version }, Err(error))
                    }
                    Err(error) => (step_after_error(&error, resource_version), Err(error)),
                },
            };
            match result {
                Ok(()) => {}
                // Only a bounded cache is emptied. An unbounded one keeps its last known state.
                Err(error) if self.builder.has_size_limit && error.is_too_large() => {
                    tracing::warn!(
                        resource = %self.resource.plural, error = %Chain(&error),
                        "the list exceeds the watch cache's size limit; the cache stays empty"
                    );
                    self.set_freshness(Freshness::Empty);
                    self.store.replace_all(Objects::new());
                    self.usage.clear();
                    step = Step::List;
                    tokio::time::sleep(TOO_LARGE_DELAY).await;
                }
                Err(error) => {
                    self.log_failure(&error, &mut failures);
                    let delay = failures.backoff.next_delay(jitter.next());
                    tokio::time::sleep(error.retry_after().unwrap_or_default().max(delay)).await;
                }
            }
        }
    }

    fn set_freshness(&self, freshness: Freshness) {
        self.freshness
            .send_if_modified(|current| std::mem::replace(current, freshness) != freshness);
    }

    /// Logs a failure, and warns once if failures persist.
    fn log_failure(&self, error: &Error, failures: &mut Failures) {
        if failures.last_current.elapsed() >= STALE_AFTER && *self.freshness.borrow() == Freshness::Current {
            self.set_freshness(Freshness::Stale);
        }
        let (resource, error) = (&self.resource.plural, Chain(error));
        if failures.started_at.elapsed() >= STALE_AFTER && !failures.is_logged {
            failures.is_logged = true;
            tracing::warn!(%resource, server = self.client.server(), %error, "list and watch keep failing");
        } else {
            tracing::debug!(%resource, %error, "list or watch failed, retrying");
        }
    }

    fn list_options(&self) -> ListOptions {
        ListOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            omit: self.options.omit,
            ..ListOptions::default()
        }
    }

    /// Returns whether a watch from `resource_version` would bring the cache fully up to date, so that no relist is
    /// needed. To find out, it lists the objects' metadata and compares their resource versions with the cached ones.
    async fn can_resume(&self, resource_version: &str) -> Result<bool, Error> {
        // Forget the resource versions of this cache's own writes. A server that was restored from a snapshot may
        // reuse them for other changes.
        self.store.own_writes.reset();
        let (namespace, options) = (self.options.namespace.as_deref(), self.list_options());
        let entry = |object: Value| (ObjectKey::from_object(&object), parse_revision(&object));
        let client = self.client.clone().with_metadata_lists();
        let (listed, list_version) = client
            .list_mapped(&self.resource, namespace, &options, entry)
            .await?;
        let (cached, watch_revision) = (self.store.objects.read_locked(), resource_version.parse().ok());
        let is_same_or_later = |(key, revision): &(ObjectKey, Option<u64>)| {
            let cached_revision = cached.get(key).and_then(|it| it.revision);
            *revision == cached_revision || *revision > cached_revision.max(watch_revision)
        };
        // A missing object forces a relist: it may have been deleted, or a restore may have undone its creation.
        let still_listed = listed.iter().filter(|it| cached.contains_key(&it.0)).count();
        Ok(!is_older(list_version.parse().ok(), watch_revision)
            && still_listed == cached.len()
            && listed.iter().all(is_same_or_later))
    }

    /// Replaces all objects and returns the resource version to watch from.
    async fn list(&self) -> Result<String, Error> {
        let (namespace, options) = (self.options.namespace.as_deref(), self.list_options());
        let count = AtomicUsize::new(0);
        let entry = |object: Value| {
            (
                ObjectKey::from_object(&object),
                self.builder.entry(object, count.fetch_add(1, Ordering::Relaxed)),
            )
        };
        let (entries, resource_version) = self
            .client
            .list_mapped(&self.resource, namespace, &options, entry)
            .await?;
        let objects: Objects<T> = entries.into_iter().collect();
        self.usage.clear();
        for entry in objects.values() {
            self.charge_memory(entry.size, 0)?;
        }
        self.store.replace_all(objects);
        self.store.own_writes.reset();
        self.store.set_observed_version(&resource_version);
        self.set_freshness(Freshness::Current);
        Ok(resource_version)
    }

    async fn watch(
        &self,
        mut resource_version: String,
        failures: &mut Failures,
    ) -> (Step, Result<(), Error>) {
        let options = WatchOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            resource_version: resource_version.clone(),
            timeout: self.client.watch_timeout,
            ..WatchOptions::default()
        };
        let namespace = self.options.namespace.as_deref();
        let own_writes = &self.store.own_writes;
        // While most events come from this cache's own status writes, Table rows are enough and save traffic.
        let is_table_watch = own_writes.prefers_table_watch();
        let opened = if is_table_watch {
            Box::pin(self.client.watch_rows(&self.resource, namespace, &options)).await
        } else {
            self.client.watch(&self.resource, namespace, &options).await
        };
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(error) => return (step_after_error(&error, resource_version), Err(error)),
        };
        self.set_freshness(Freshness::Current);
        let (started, mut has_events) = (Instant::now(), false);
        let result = loop {
            let event = match stream.next().await {
                Some(Ok(event)) => event,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            has_events = true;
            let version = event.resource_version();
            if is_table_watch
                && !matches!(event, WatchEvent::Bookmark(_))
                && !Box::pin(own_writes.take_own_event(version)).await
            {
                // Someone else may have changed the object, and a Table row does not carry it. Restart the watch with
                // full objects, from the resource version before this event.
                own_writes.reset();
                break Ok(());
            }
            if !version.is_empty() {
                version.clone_into(&mut resource_version);
            }
            if !is_table_watch && let Err(error) = self.apply_event(event) {
                return (Step::List, Err(error));
            }
            self.store.set_observed_version(&resource_version);
            if is_table_watch != own_writes.prefers_table_watch() {
                break Ok(());
            }
        };
        let was_healthy = has_events || started.elapsed() >= MIN_WATCH_DURATION;
        if was_healthy {
            *failures = Failures::new();
        }
        match result {
            // The server has not ended the watch on time, so the connection was lost.
            Ok(()) if stream.has_timed_out() => (Step::Verify { resource_version }, result),
            Ok(()) if was_healthy => (Step::Watch { resource_version }, result),
            Err(Error::Transport { .. }) if was_healthy && !resource_version.is_empty() => {
                (Step::Verify { resource_version }, result)
            }
            Err(error) => (step_after_error(&error, resource_version), Err(error)),
            Ok(()) => {
                let request = format!("watch {}", self.resource.plural);
                let problem = "the watch closed immediately".to_owned();
                (Step::List, Err(Error::InvalidResponse { request, problem }))
            }
        }
    }

    /// Applies a watch event to the cache. An event that is older than the cached object is ignored. That happens
    /// after [`Cache::put`](super::Cache::put) has stored the response to a write. Applying the event would make the
    /// caller of `put` see an older state and assume that its write was undone.
    fn apply_event(&self, event: WatchEvent) -> Result<(), Error> {
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                let key = ObjectKey::from_object(&object);
                if self.builder.packer.is_some()
                    && self
                        .store
                        .revision(&key)
                        .is_some_and(|it| Some(it) == parse_revision(&object))
                {
                    return Ok(());
                }
                let count = self.store.objects.read_locked().len();
                let entry = self.builder.entry(object, count);
                let (event_revision, size) = (entry.revision, entry.size);
                match self
                    .store
                    .apply(key, entry, |cached| !is_older(event_revision, cached))
                {
                    Some(before) => self.charge_memory(size, before),
                    None => Ok(()),
                }
            }
            WatchEvent::Deleted(object) => {
                let event_revision = parse_revision(&object);
                let removed = self.store.delete(ObjectKey::from_object(&object), |cached| {
                    !is_older(event_revision, cached)
                });
                self.usage.replace(removed.unwrap_or(0), 0);
                Ok(())
            }
            WatchEvent::Bookmark(_) => Ok(()),
        }
    }

    /// Accounts for an object that replaces one of `before` bytes.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the client's limit is exceeded.
    fn charge_memory(&self, size: usize, before: usize) -> Result<(), Error> {
        let limit = self.client.read_limits().total_bytes;
        if self.usage.replace(before, size) > limit {
            let request = format!("watch {}", self.resource.plural);
            return Err(Error::TooLarge { request, limit });
        }
        Ok(())
    }
}

/// Chooses the next step after a watch error, which is normally a relist. After a 429, the watch is resumed. After a
/// refused connection, the resource version is verified first.
fn step_after_error(error: &Error, resource_version: String) -> Step {
    let first: &dyn std::error::Error = error;
    let is_connection_refused = iter::successors(Some(first), |cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused);
    let is_throttled = error.api().is_some_and(|status| status.code == 429);
    if resource_version.is_empty() || !(is_connection_refused || is_throttled) {
        Step::List
    } else if is_connection_refused {
        Step::Verify { resource_version }
    } else {
        Step::Watch { resource_version }
    }
}

#[cfg(test)]
mod tests;
