//! Copies one resource of one cluster into the catalog: list, sweep, watch. No object stays in memory.
//!
//! The cursor is committed with the changes that it covers, so a restart resumes the watch. After any failure of the
//! member it lists again: that member may have come back from a backup.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use catalog::{Batch, Change, Cursor, Record, Stream};
use clock::Backoff;
use futures::FutureExt as _;
use kubeio::{CancellationToken, Client, ListOptions, WatchEvent, WatchOptions};
use machinery::raw::{self, Fields};
use machinery::{ApiError, meta};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cluster::Reporter;
use super::report::State;
use super::select::Wanted;
use super::{Shared, WRITING_BYTES, describe};

/// Bytes of one page of a list. A page that is larger is asked for again with fewer objects.
const PAGE_BYTES: usize = 32 << 20;
/// Watch events in one transaction, and their bytes.
const BATCH: (usize, usize) = (500, 4 << 20);
/// Keys read at once in a sweep.
const SWEEP: usize = 2_000;
/// A watch lasts this long, and up to as long again.
const WATCH_SECONDS: u64 = 900;
/// Bookmarks alone move the cursor this seldom.
const BOOKMARK_PERIOD: Duration = Duration::from_mins(5);
/// A failure after so many health periods without one starts the backoff anew.
const STABLE: u32 = 24;

enum Failure {
    Stopped,
    Member(kubeio::Error),
    Storage(catalog::Error),
}

impl From<catalog::Error> for Failure {
    fn from(error: catalog::Error) -> Self {
        Self::Storage(error)
    }
}

pub(super) struct Syncer {
    pub(super) shared: Arc<Shared>,
    pub(super) reporter: Reporter,
    pub(super) client: Client,
    pub(super) stream: Stream,
    pub(super) wanted: Wanted,
    /// Where the stored objects are complete up to; an empty resourceVersion asks for a list.
    pub(super) cursor: Cursor,
    pub(super) page_size: u32,
    /// Bounds the lists of its cluster.
    pub(super) lists: Arc<Semaphore>,
    /// Never interrupts a write, so nothing is committed after [`Syncer::run`] has returned.
    pub(super) stop: CancellationToken,
}

impl Syncer {
    pub(super) async fn run(mut self) {
        let period = self.shared.config.health_period;
        let mut backoff = Backoff::new(period / 6, period * 6);
        loop {
            let began = Instant::now();
            match self.synchronize().await {
                Ok(()) if began.elapsed() > period / 5 => continue,
                Ok(()) => {}
                Err(Failure::Stopped) => return,
                Err(Failure::Storage(error)) => {
                    self.shared.metrics.failed.inc();
                    self.set(State::StorageFailed(describe(error)));
                }
                Err(Failure::Member(error)) => {
                    self.cursor.resource_version.clear();
                    if error.is_too_large() {
                        self.page_size = (self.page_size / 4).max(1);
                    }
                    self.set(if error.is_expired() {
                        State::Listing
                    } else {
                        State::Failed(describe(error))
                    });
                }
            }
            if began.elapsed() > period * STABLE {
                backoff.reset();
            }
            let pause = tokio::time::sleep(backoff.next_delay(self.shared.env.random_u64()));
            if self.stop.run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    }

    fn set(&self, state: State) {
        self.reporter.set_state(&self.stream.gvr, state);
    }

    async fn member<T>(&self, request: impl Future<Output = Result<T, kubeio::Error>>) -> Result<T, Failure> {
        self.stop
            .run_until_cancelled(request)
            .await
            .ok_or(Failure::Stopped)?
            .map_err(Failure::Member)
    }

    async fn synchronize(&mut self) -> Result<(), Failure> {
        if self.cursor.resource_version.is_empty() || self.is_rolled_back().await? {
            self.list().await?;
        }
        self.watch().await
    }

    /// kube-apiserver accepts a watch from a resourceVersion that it has not reached, and skips the changes before it.
    async fn is_rolled_back(&self) -> Result<bool, Failure> {
        let options = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        let newest = self
            .member(self.client.list(&self.wanted.resource, None, &options))
            .await?
            .resource_version;
        let numbers = newest
            .parse::<u64>()
            .ok()
            .zip(self.cursor.resource_version.parse::<u64>().ok());
        Ok(numbers.is_some_and(|(newest, stored)| newest < stored))
    }

    async fn list(&mut self) -> Result<(), Failure> {
        let (lists, shared) = (self.lists.clone(), self.shared.clone());
        let permits = async { Ok((lists.acquire().await, shared.lists.acquire().await)) };
        let _permits = self.member(permits).await?;
        self.cursor.resource_version.clear();
        let (limit, mut token) = (self.page_size.to_string(), String::new());
        let (mut seen, hasher) = (HashSet::new(), RandomState::new());
        let resource_version = loop {
            let parameters = [
                ("labelSelector", &*self.wanted.filter.label_selector),
                ("limit", &limit),
                ("continue", &token),
            ];
            let path = self.wanted.resource.path(None, None) + kubeio::query_string(&parameters).as_str();
            let body = self.member(fetch(&self.client, &path)).await?;
            let bytes = body.len().min(WRITING_BYTES as usize) as u32;
            let _writing = shared.writing.acquire_many(bytes).await;
            let page = Fields::of(&body)
                .and_then(|page| Ok((page.parse::<Value>("metadata")?, raw::items(page.text("items"))?)));
            let (metadata, items) = page.map_err(|error| unusable(&path, error.to_string()))?;
            self.set(State::Listing);
            let mut changes = Vec::new();
            for item in items {
                let Ok(object) = serde_json::from_str::<Value>(item).inspect_err(|error| self.dropped(error))
                else {
                    continue;
                };
                let key = hasher.hash_one((meta::namespace(&object), meta::name(&object)));
                if let Some(record) = self.record(object) {
                    seen.insert(key);
                    changes.push(Change::Put(record));
                }
            }
            drop(body);
            self.write(changes, "").await?;
            let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
            token = text("continue");
            if token.is_empty() {
                break text("resourceVersion");
            }
        };
        let mut after = None;
        loop {
            let mut keys = self
                .shared
                .catalog
                .keys(&self.stream, after.as_ref(), SWEEP)
                .await?;
            after = keys.last().cloned().filter(|_| keys.len() == SWEEP);
            keys.retain(|(namespace, name)| {
                !seen.contains(&hasher.hash_one((namespace.as_str(), name.as_str())))
            });
            let deletes = keys
                .into_iter()
                .map(|(namespace, name)| Change::Delete { namespace, name })
                .collect();
            if after.is_none() {
                return self.write(deletes, &resource_version).await;
            }
            self.write(deletes, "").await?;
        }
    }

    async fn watch(&mut self) -> Result<(), Failure> {
        let options = WatchOptions {
            label_selector: self.wanted.filter.label_selector.clone(),
            resource_version: self.cursor.resource_version.clone(),
            timeout: Duration::from_secs(WATCH_SECONDS + self.shared.env.random_u64() % WATCH_SECONDS),
            ..WatchOptions::default()
        };
        let mut events = self
            .member(self.client.watch(&self.wanted.resource, None, &options))
            .await?;
        self.set(State::Watching);
        let mut written = Instant::now();
        while let Some(first) = self.member(events.next().map(Option::transpose)).await? {
            let (mut changes, mut bytes, mut next) = (Vec::new(), 0, Some(Ok(first)));
            let mut resource_version = String::new();
            while let Some(event) = next.take() {
                let event = event.map_err(Failure::Member)?;
                event.resource_version().clone_into(&mut resource_version);
                let change = self.change(event);
                if let Some(Change::Put(record)) = &change {
                    bytes += record.len();
                }
                changes.extend(change);
                if changes.len() < BATCH.0 && bytes < BATCH.1 {
                    next = events.next().now_or_never().flatten();
                }
            }
            if !changes.is_empty() || written.elapsed() > BOOKMARK_PERIOD {
                self.write(changes, &resource_version).await?;
                written = Instant::now();
            }
            self.cursor.resource_version = resource_version;
        }
        Ok(())
    }

    fn change(&self, event: WatchEvent) -> Option<Change> {
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => self.record(object).map(Change::Put),
            WatchEvent::Deleted(object) => Some(Change::Delete {
                namespace: meta::namespace(&object).to_owned(),
                name: meta::name(&object).to_owned(),
            }),
            WatchEvent::Bookmark(_) => None,
        }
    }

    fn record(&self, mut object: Value) -> Option<Record> {
        let (fields, resource) = (object.as_object_mut()?, &self.wanted.resource);
        fields.insert("apiVersion".to_owned(), resource.api_version().into());
        fields.insert("kind".to_owned(), resource.kind.as_ref().into());
        let object = self.wanted.filter.apply(&self.stream.cluster, object)?;
        Record::new(&object).inspect_err(|error| self.dropped(error)).ok()
    }

    fn dropped(&self, error: &dyn std::error::Error) {
        self.shared.metrics.dropped.inc();
        tracing::debug!(cluster = self.stream.cluster, resource = self.stream.gvr.resource, %error, "an object is not stored");
    }

    async fn write(&mut self, changes: Vec<Change>, resource_version: &str) -> Result<(), Failure> {
        let cursor = Cursor {
            resource_version: resource_version.to_owned(),
            fingerprint: self.cursor.fingerprint.clone(),
        };
        let kind = self.wanted.resource.kind.to_string();
        let batch = Batch {
            stream: self.stream.clone(),
            kind,
            changes,
            cursor: Some(cursor),
        };
        let began = Instant::now();
        let written = self.shared.catalog.write(batch).await?;
        self.shared.metrics.count(&written, began.elapsed());
        resource_version.clone_into(&mut self.cursor.resource_version);
        Ok(())
    }
}

fn unusable(path: &str, problem: String) -> Failure {
    Failure::Member(kubeio::Error::Answer {
        request: format!("GET {path}"),
        problem,
    })
}

/// The body of a successful GET.
pub(super) async fn fetch(client: &Client, path: &str) -> Result<bytes::Bytes, kubeio::Error> {
    let request = http::Request::get(path)
        .header(http::header::ACCEPT, "application/json, */*")
        .body(Vec::new());
    let request = request.map_err(|error| kubeio::Error::Config(error.into()))?;
    let response = client.request_at_most(request, PAGE_BYTES).await?;
    if !response.status().is_success() {
        return Err(ApiError::from_body(response.status().as_u16(), response.body()).into());
    }
    Ok(response.into_body())
}
