//! The one writer of a cache: lists, watches, and recovers by the rules of client-go's reflector.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, iter};

use clock::Backoff;
use machinery::ApiResource;
use runtime::Chain;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{CacheOptions, Freshness, Objects, Reader, Store, is_older, revision};
use crate::client::Client;
use crate::error::Error;
use crate::key::ObjectKey;
use crate::options::{ListOptions, WatchOptions};
use crate::watch::WatchEvent;

/// How long one watch is asked to last.
const WATCH_TIMEOUT: Duration = Duration::from_secs(290);
const RETRY_BASE: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// Before what was too much is looked at again.
const TOO_MUCH_PAUSE: Duration = Duration::from_mins(5);
/// For how long attempts may fail before the cache warns and is not ready.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// A watch that ends sooner, without an event, has failed.
const SHORTEST_WATCH: Duration = Duration::from_secs(1);

/// The one writer.
pub(super) struct Reflector<T> {
    pub(super) client: Client,
    pub(super) resource: ApiResource,
    pub(super) options: CacheOptions,
    pub(super) store: Arc<Store<T>>,
    pub(super) reader: Reader<T>,
    pub(super) synced: watch::Sender<Freshness>,
    pub(super) held: Held,
}

/// What objects take, as far as that is bounded.
pub(super) struct Held {
    /// Those of this cache.
    own: AtomicUsize,
    /// Those of all caches of the client.
    all: Arc<AtomicUsize>,
}

impl Held {
    pub(super) fn of(client: &Client) -> Self {
        Self {
            own: AtomicUsize::new(0),
            all: client.held(),
        }
    }

    /// Counts one object in another's place; answers what all take then.
    fn change(&self, before: usize, now: usize) -> usize {
        self.own.fetch_add(now, Ordering::Relaxed);
        self.own.fetch_sub(before, Ordering::Relaxed);
        self.all.fetch_add(now, Ordering::Relaxed);
        self.all
            .fetch_sub(before, Ordering::Relaxed)
            .saturating_sub(before)
    }

    fn clear(&self) {
        self.change(self.own.load(Ordering::Relaxed), 0);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Where the reflector is in the protocol.
enum Step {
    /// At the start, and after the revision was lost: list, which leads to `Watch`.
    List,
    /// After a list or a watch that ended: watch from the revision.
    Watch { from: String },
}

/// The failures since a watch last worked. A list does not end them: one whose watch fails would be repeated at once.
struct Failures {
    since: Instant,
    /// When the cache was last known to be current.
    current: Instant,
    backoff: Backoff,
    is_logged: bool,
}

impl Failures {
    fn none() -> Self {
        Self {
            since: Instant::now(),
            current: Instant::now(),
            backoff: Backoff::new(RETRY_BASE, RETRY_MAX),
            is_logged: false,
        }
    }
}

impl<T: PartialEq + Send + Sync + 'static> Reflector<T> {
    pub(super) async fn run(self) {
        let (mut step, mut failures) = (Step::List, Failures::none());
        let mut jitter = self.client.jitter(&self.resource.plural);
        loop {
            let result;
            (step, result) = match step {
                Step::List => match self.list().await {
                    Ok(from) => {
                        failures.current = Instant::now();
                        (Step::Watch { from }, Ok(()))
                    }
                    Err(error) => (Step::List, Err(error)),
                },
                Step::Watch { from } => self.watch(from, &mut failures).await,
            };
            match result {
                Ok(()) => {}
                // What is known of a server that is trusted stays.
                Err(error) if self.reader.weighs && error.is_too_large() => {
                    tracing::warn!(
                        resource = %self.resource.plural, error = %Chain(&error),
                        "the list exceeds the watch cache's size limit; the cache stays empty"
                    );
                    self.set(Freshness::Empty);
                    self.store.replace_all(Objects::new());
                    self.held.clear();
                    step = Step::List;
                    tokio::time::sleep(TOO_MUCH_PAUSE).await;
                }
                Err(error) => {
                    self.report(&error, &mut failures);
                    let delay = failures.backoff.next_delay(jitter.next());
                    tokio::time::sleep(error.retry_after().unwrap_or_default().max(delay)).await;
                }
            }
        }
    }

    fn set(&self, freshness: Freshness) {
        self.synced
            .send_if_modified(|now| std::mem::replace(now, freshness) != freshness);
    }

    /// Warns once of failures that go on.
    fn report(&self, error: &Error, failures: &mut Failures) {
        if failures.current.elapsed() >= STALE_AFTER && *self.synced.borrow() == Freshness::Current {
            self.set(Freshness::Stale);
        }
        let (resource, error) = (&self.resource.plural, Chain(error));
        if failures.since.elapsed() >= STALE_AFTER && !failures.is_logged {
            failures.is_logged = true;
            tracing::warn!(%resource, server = self.client.server(), %error, "list and watch keep failing");
        } else {
            tracing::debug!(%resource, %error, "watch cache retries");
        }
    }

    /// Replaces everything; returns the resource version to watch from.
    async fn list(&self) -> Result<String, Error> {
        let options = ListOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            ..ListOptions::default()
        };
        let namespace = self.options.namespace.as_deref();
        let entry = |object: Value| (ObjectKey::of(&object), self.reader.entry(object));
        let (entries, from) = self
            .client
            .list_mapped(&self.resource, namespace, &options, entry)
            .await?;
        let objects: Objects<T> = entries.into_iter().collect();
        self.held.clear();
        for entry in objects.values() {
            self.hold(entry.weight, 0)?;
        }
        self.store.replace_all(objects);
        self.set(Freshness::Current);
        Ok(from)
    }

    async fn watch(&self, mut from: String, failures: &mut Failures) -> (Step, Result<(), Error>) {
        let options = WatchOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            resource_version: from.clone(),
            timeout: WATCH_TIMEOUT,
            ..WatchOptions::default()
        };
        let namespace = self.options.namespace.as_deref();
        let mut stream = match self.client.watch(&self.resource, namespace, &options).await {
            Ok(stream) => stream,
            Err(error) => return (after(&error, from), Err(error)),
        };
        self.set(Freshness::Current);
        let (started, mut has_events) = (Instant::now(), false);
        let result = loop {
            let event = match stream.next().await {
                Some(Ok(event)) => event,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            has_events = true;
            let version = event.resource_version();
            if !version.is_empty() {
                version.clone_into(&mut from);
            }
            if let Err(error) = self.take(event) {
                return (Step::List, Err(error));
            }
        };
        let has_worked = has_events || started.elapsed() >= SHORTEST_WATCH;
        if has_worked {
            *failures = Failures::none();
        }
        match result {
            Ok(()) if has_worked => (Step::Watch { from }, result),
            // A stream that is cut says nothing against its resource version.
            Err(Error::Transport { .. }) if has_worked && !from.is_empty() => (Step::Watch { from }, result),
            Err(error) => (after(&error, from), Err(error)),
            Ok(()) => {
                let request = format!("watch {}", self.resource.plural);
                let problem = "the watch closed immediately".to_owned();
                (Step::List, Err(Error::Answer { request, problem }))
            }
        }
    }

    /// What came before the answer to one's own write, which was [put in](super::Cache::put), changes nothing any more: else
    /// who wrote would see an older state after a newer one, and take their own write for undone.
    fn take(&self, event: WatchEvent) -> Result<(), Error> {
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                let key = ObjectKey::of(&object);
                let entry = self.reader.entry(object);
                let (new, weight) = (entry.revision, entry.weight);
                match self.store.apply(key, entry, |have| !is_older(new, have)) {
                    Some(before) => self.hold(weight, before),
                    None => Ok(()),
                }
            }
            WatchEvent::Deleted(object) => {
                let new = revision(&object);
                let gone = self
                    .store
                    .delete(ObjectKey::of(&object), |have| !is_older(new, have));
                self.held.change(gone.unwrap_or(0), 0);
                Ok(())
            }
            WatchEvent::Bookmark(_) => Ok(()),
        }
    }

    /// Counts an object in place of one that took `before`.
    ///
    /// # Errors
    /// It is too much.
    fn hold(&self, weight: usize, before: usize) -> Result<(), Error> {
        let limit = self.client.bounds().whole;
        if self.held.change(before, weight) > limit {
            let request = format!("watch {}", self.resource.plural);
            return Err(Error::TooLarge { request, limit });
        }
        Ok(())
    }
}

/// Any error of a watch leads to a list, but for those that say only that the server is down or busy.
fn after(error: &Error, from: String) -> Step {
    let first: &dyn std::error::Error = error;
    let is_refused = iter::successors(Some(first), |cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused);
    let is_throttled = error.api().is_some_and(|status| status.code == 429);
    if (is_refused || is_throttled) && !from.is_empty() {
        Step::Watch { from }
    } else {
        Step::List
    }
}

#[cfg(test)]
mod tests;
