//! Copies one resource of one cluster into the catalog: list, sweep, watch. No object stays in memory.
//!
//! The cursor is committed together with the changes that it covers, so a restart resumes the watch. Any error from
//! the member causes a relist, because the member may have been restored from a backup. The database may also be
//! restored, so each write checks that the stored cursor is the last one written.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use catalog::{Batch, Change, Cursor, HistoryContext, ObjectRecord, ResourceStream, SyncPhase};
use clock::Backoff;
use futures::{FutureExt as _, StreamExt as _, stream};
use k8s_client::{CancellationToken, Client, ListOptions, ObjectKey, WatchEvent, WatchOptions};
use machinery::ApiError;
use machinery::raw::{self, Fields};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cluster::Reporter;
use super::health::LinkType;
use super::report::SyncState;
use super::select::SyncTarget;
use super::{MAX_IN_FLIGHT_BYTES, SharedState, error_message, verify};

/// The size limit of a list page. A larger page is requested again with fewer objects.
pub(super) const PAGE_BYTES: usize = 32 << 20;
/// The maximum number of watch events per transaction.
const MAX_BATCH_EVENTS: usize = 500;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The number of stored keys read at a time while sweeping deleted objects after a list.
const SWEEP_PAGE_SIZE: usize = 2_000;
/// After this many consecutive broken watches, the syncer asks for bookmarks again. A load balancer in the member may
/// be closing idle connections, and bookmarks keep the connection busy.
const MAX_BROKEN_WATCHES: u32 = 2;
/// The minimum interval between cursor writes caused only by bookmarks.
const BOOKMARK_PERIOD: Duration = Duration::from_mins(5);
/// The backoff resets after this many health periods without a failure.
const BACKOFF_RESET_PERIODS: u32 = 24;
/// The fingerprint of a stream with objects that cannot be stored.
const INCOMPLETE_FINGERPRINT: &str = "incomplete";

enum Failure {
    Stopped,
    Member(k8s_client::Error),
    Storage(catalog::Error),
}

impl From<catalog::Error> for Failure {
    fn from(error: catalog::Error) -> Self {
        Self::Storage(error)
    }
}

pub(super) struct Syncer {
    pub(super) shared: Arc<SharedState>,
    pub(super) reporter: Reporter,
    pub(super) client: Client,
    /// The fallback client, which is swapped with `client` after a 403.
    pub(super) fallback_client: Option<Client>,
    pub(super) stream: ResourceStream,
    pub(super) target: SyncTarget,
    /// The filter's fingerprint.
    pub(super) fingerprint: String,
    /// One resourceVersion for each of [`SyncTarget::namespaces`]. The stored objects include every change up to that
    /// resourceVersion. If any is missing, the resource is relisted.
    pub(super) resource_versions: Vec<String>,
    /// The cursor that the next write continues from.
    pub(super) stored_cursor: Option<Cursor>,
    /// Whether this syncer has committed a batch.
    pub(super) has_written: bool,
    /// Whether the stored objects can be trusted without comparing them with the member's. This is true if a watch
    /// kept them up to date until this syncer started.
    pub(super) is_verified: bool,
    /// Set when an object has another kind than discovery reported, because its CRD was recreated.
    pub(super) needs_discovery: Arc<AtomicBool>,
    pub(super) link: LinkType,
    /// Set when a failure calls for a health check of the cluster.
    pub(super) needs_health_check: Arc<AtomicBool>,
    /// The number of broken watches since a watch without bookmarks last ended normally.
    pub(super) broken_watches: u32,
    /// The objects that exist and cannot be stored.
    pub(super) unstored: BTreeSet<ObjectKey>,
    pub(super) page_size: u32,
    /// Limits the cluster's concurrent lists.
    pub(super) list_permits: Arc<Semaphore>,
    /// Stops the syncer. A write in progress is allowed to finish, so nothing is committed after [`Syncer::run`] has
    /// returned.
    pub(super) stop: CancellationToken,
}

impl Syncer {
    pub(super) async fn run(mut self) {
        let period = self.shared.config.health_period;
        let mut backoff = Backoff::new(period / 6, period * 6 * self.link.interval_multiplier());
        let mut is_trying_fallback = false;
        loop {
            let started_at = Instant::now();
            let result = self.synchronize().await;
            let is_forbidden = matches!(&result, Err(Failure::Member(error)) if error.is_forbidden());
            is_trying_fallback &= is_forbidden;
            if let Some(fallback_client) = self.fallback_client.as_mut().filter(|_| is_forbidden) {
                std::mem::swap(&mut self.client, fallback_client);
                is_trying_fallback = !is_trying_fallback;
                if is_trying_fallback {
                    continue;
                }
            }
            match result {
                Ok(()) if started_at.elapsed() > period / 5 => continue,
                Ok(()) => {}
                Err(Failure::Stopped) => return,
                Err(Failure::Storage(error @ catalog::Error::Diverged)) => {
                    tracing::warn!(cluster = self.stream.cluster, resource = self.stream.gvr.resource, %error, "the stored cursor has changed, relisting");
                    self.resource_versions.clear();
                    self.set_state(SyncState::Listing);
                }
                Err(Failure::Storage(error)) => {
                    self.shared.metrics.storage_failures.inc();
                    self.set_state(SyncState::StorageFailed(error_message(error)));
                }
                Err(Failure::Member(error)) => {
                    self.resource_versions.clear();
                    if !error.is_forbidden() && !error.is_not_found() {
                        self.needs_health_check.store(true, Ordering::Relaxed);
                    }
                    if error.is_too_large() {
                        self.page_size = (self.page_size / 4).max(1);
                    }
                    self.set_state(if error.is_expired() {
                        SyncState::Listing
                    } else {
                        SyncState::Failed(error_message(error))
                    });
                }
            }
            if started_at.elapsed() > period * BACKOFF_RESET_PERIODS {
                backoff.reset();
            }
            let pause = tokio::time::sleep(backoff.next_delay(self.shared.env.random_u64()));
            if self.stop.run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    }

    fn set_state(&self, state: SyncState) {
        self.reporter.set_state(&self.stream.gvr, state);
    }

    async fn call_member<T>(
        &self,
        request: impl Future<Output = Result<T, k8s_client::Error>>,
    ) -> Result<T, Failure> {
        self.stop
            .run_until_cancelled(request)
            .await
            .ok_or(Failure::Stopped)?
            .map_err(Failure::Member)
    }

    async fn synchronize(&mut self) -> Result<(), Failure> {
        let namespaces = self.target.namespaces();
        if self.resource_versions.len() == namespaces.len()
            && !self.resource_versions.iter().any(String::is_empty)
            && let Some(newest) = self.check_resumable(namespaces[0].as_deref()).await?
            && (self.has_written || self.is_verified || self.verify(&namespaces).await?)
        {
            if !self.has_written {
                // Write an empty batch first. This starts the stream's history if its objects were stored without
                // history.
                self.write(Vec::new(), self.resource_versions.clone(), SyncPhase::Replaying)
                    .await?;
            }
            return self.watch(&namespaces, newest).await;
        }
        self.list(&namespaces).await?;
        self.watch(&namespaces, 0).await
    }

    /// Checks that a watch can resume from the stored resourceVersions. Returns the member's newest resourceVersion,
    /// or 0 if that is not numeric. Returns `None` if the member is behind the stored resourceVersions.
    ///
    /// The check is needed because kube-apiserver accepts a watch from a resourceVersion that it has not reached yet,
    /// and silently skips all changes up to that resourceVersion.
    async fn check_resumable(&self, namespace: Option<&str>) -> Result<Option<u64>, Failure> {
        let options = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        let newest = self
            .call_member(self.client.list(&self.target.resource, namespace, &options))
            .await?
            .resource_version;
        let stored = self
            .resource_versions
            .iter()
            .filter_map(|it| it.parse::<u64>().ok())
            .max();
        let Ok(newest) = newest.parse::<u64>() else {
            return Ok(Some(0));
        };
        Ok(Some(newest).filter(|newest| stored.is_none_or(|stored| stored <= *newest)))
    }

    /// Whether the stored objects match the member's objects at the stored resourceVersions. They differ if the member
    /// was restored from a backup and has since reached those resourceVersions again.
    async fn verify(&self, namespaces: &[Option<String>]) -> Result<bool, Failure> {
        let mut comparison = pin!(async {
            let _permits = (
                self.list_permits.acquire().await,
                self.shared.list_permits.acquire().await,
            );
            verify::matches_member(self, namespaces).await
        });
        let comparison = async {
            if let Ok(is_match) =
                tokio::time::timeout(self.shared.config.health_period, &mut comparison).await
            {
                return is_match;
            }
            self.set_state(SyncState::Listing);
            comparison.await
        };
        Ok(self
            .stop
            .run_until_cancelled(comparison)
            .await
            .ok_or(Failure::Stopped)??)
    }

    async fn list(&mut self, namespaces: &[Option<String>]) -> Result<(), Failure> {
        let (list_permits, shared) = (self.list_permits.clone(), self.shared.clone());
        let permits = async { Ok((list_permits.acquire().await, shared.list_permits.acquire().await)) };
        let _permits = self.call_member(permits).await?;
        (self.resource_versions, self.stored_cursor, self.unstored) = Default::default();
        let (mut listed_keys, hasher, mut resource_versions) =
            (HashSet::new(), RandomState::new(), Vec::new());
        for namespace in namespaces {
            let visit = |key: &ObjectKey| listed_keys.extend([hasher.hash_one((&key.namespace, &key.name))]);
            resource_versions.push(self.list_pages(namespace.as_deref(), visit).await?);
        }
        let mut after = None;
        loop {
            let mut keys = self
                .shared
                .catalog
                .keys(&self.stream, after.as_ref(), SWEEP_PAGE_SIZE)
                .await?;
            after = keys.last().cloned().filter(|_| keys.len() == SWEEP_PAGE_SIZE);
            keys.retain(|(namespace, name)| !listed_keys.contains(&hasher.hash_one((namespace, name))));
            let deletes = keys
                .into_iter()
                .map(|(namespace, name)| Change::Delete { namespace, name })
                .collect();
            if after.is_none() {
                return self.write(deletes, resource_versions, SyncPhase::Listed).await;
            }
            self.write(deletes, Vec::new(), SyncPhase::Listing).await?;
        }
    }

    /// Stores the objects of one namespace or of all, and calls `visit` on each. Returns the list's resourceVersion.
    async fn list_pages(
        &mut self,
        namespace: Option<&str>,
        mut visit: impl FnMut(&ObjectKey),
    ) -> Result<String, Failure> {
        let (shared, limit, mut token) = (self.shared.clone(), self.page_size.to_string(), String::new());
        loop {
            let parameters = [
                ("labelSelector", &*self.target.filter.label_selector),
                ("limit", &limit),
                ("continue", &token),
            ];
            let path =
                self.target.resource.path(namespace, None) + k8s_client::query_string(&parameters).as_str();
            let body = self.call_member(fetch(&self.client, &path)).await?;
            let bytes = body.len().min(MAX_IN_FLIGHT_BYTES as usize) as u32;
            let _writing = shared.write_byte_permits.acquire_many(bytes).await;
            let page = Fields::from_json(&body)
                .and_then(|page| Ok((page.parse::<Value>("metadata")?, raw::items(page.text("items"))?)));
            let (metadata, items) = page.map_err(|error| invalid_response(&path, error.to_string()))?;
            self.set_state(SyncState::Listing);
            let mut changes = Vec::new();
            for item in items {
                match k8s_client::deep_nesting::parse_object(item) {
                    Ok(object) => {
                        let key = ObjectKey::from_object(&object);
                        if let Some(record) = self.build_record(&key, object) {
                            visit(&key);
                            changes.push(Change::Put(record));
                        }
                    }
                    Err(stub) => self.mark_unstored(&ObjectKey::from_object(&stub)),
                }
            }
            drop(body);
            self.write(changes, Vec::new(), SyncPhase::Listing).await?;
            let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
            token = text("continue");
            if token.is_empty() {
                return Ok(text("resourceVersion"));
            }
        }
    }

    /// Watches until the watch of any namespace ends. Events up to resourceVersion `replay_until` happened before the
    /// watch started.
    async fn watch(&mut self, namespaces: &[Option<String>], replay_until: u64) -> Result<(), Failure> {
        // The watch of a whole resource can resume from its last event, so it needs no bookmarks.
        let skips_bookmarks = self.link != LinkType::Unmonitored
            && namespaces == [None]
            && self.target.filter.label_selector.is_empty()
            && self.broken_watches < MAX_BROKEN_WATCHES;
        let client = self.client.clone().with_headers(move |headers| {
            headers.extend(skips_bookmarks.then(|| {
                (
                    kube_http::watch_keepalive::HEADER,
                    http::HeaderValue::from_static("true"),
                )
            }));
            Ok(())
        });
        let seconds = self.link.watch_timeout().as_secs();
        let timeout = Duration::from_secs(seconds + self.shared.env.random_u64() % seconds);
        let mut events = stream::SelectAll::new();
        for (index, namespace) in namespaces.iter().enumerate() {
            let options = WatchOptions {
                label_selector: self.target.filter.label_selector.clone(),
                resource_version: self.resource_versions[index].clone(),
                timeout,
                ..WatchOptions::default()
            };
            let watch = client.watch(&self.target.resource, namespace.as_deref(), &options);
            let next = move |mut watch: k8s_client::WatchStream| async move {
                Some(((index, watch.next_with_skipped().await), watch))
            };
            events.push(stream::unfold(self.call_member(watch).await?, next).boxed());
        }
        self.reporter.set_unstored(&self.stream.gvr, &self.unstored);
        self.set_state(SyncState::Watching);
        let (mut cursors, mut last_write, mut has_ended) =
            (self.shared.cursors.subscribe(), Instant::now(), false);
        while !has_ended {
            let mut next = tokio::select! {
                () = self.stop.cancelled() => return Err(Failure::Stopped),
                event = events.next() => event,
                _ = cursors.changed() => None,
            };
            // If the polled cursor differs from this syncer's, the database may have been restored. The poll may also
            // just be older than the last write. Force a write to find out: it fails if the stored cursor really
            // differs.
            let may_have_diverged =
                next.is_none() && cursors.borrow().get(&self.stream) != self.stored_cursor.as_ref();
            let (mut changes, mut bytes, mut resource_versions) =
                (Vec::new(), 0, self.resource_versions.clone());
            let mut is_late = may_have_diverged;
            while let Some((index, event)) = next.take() {
                self.broken_watches +=
                    u32::from(matches!(event, Some(Err(k8s_client::Error::Transport { .. }))));
                let Some((event, skipped)) = event.transpose().map_err(Failure::Member)? else {
                    has_ended = true;
                    break;
                };
                event.resource_version().clone_into(&mut resource_versions[index]);
                is_late |= resource_versions[index]
                    .parse()
                    .is_ok_and(|version: u64| version <= replay_until);
                let change = self.build_change(event, skipped);
                if let Some(Change::Put(record)) = &change {
                    bytes += record.len();
                }
                changes.extend(change);
                if changes.len() < MAX_BATCH_EVENTS && bytes < MAX_BATCH_BYTES {
                    next = events.next().now_or_never().flatten();
                }
            }
            // Write periodically even without changes. This advances the cursor, and records in history that the
            // stream is still up to date.
            let is_due = (skips_bookmarks || resource_versions != self.resource_versions)
                && last_write.elapsed() > BOOKMARK_PERIOD;
            if !changes.is_empty() || may_have_diverged || is_due {
                let phase = if is_late {
                    SyncPhase::Replaying
                } else {
                    SyncPhase::Watching
                };
                self.write(changes, resource_versions, phase).await?;
                last_write = Instant::now();
            } else {
                self.resource_versions = resource_versions;
            }
        }
        if skips_bookmarks {
            self.broken_watches = 0;
        }
        Ok(())
    }

    /// Converts a watch event to a change. An object that cannot be stored is deleted, so that no outdated version
    /// remains.
    fn build_change(&mut self, event: WatchEvent, skipped: Option<ObjectKey>) -> Option<Change> {
        let key = match (skipped, event) {
            (Some(key), _) => {
                self.mark_unstored(&key);
                key
            }
            (None, WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                let key = ObjectKey::from_object(&object);
                if let Some(record) = self.build_record(&key, object) {
                    return Some(Change::Put(record));
                }
                key
            }
            (None, WatchEvent::Deleted(object)) => {
                let key = ObjectKey::from_object(&object);
                self.unstored.remove(&truncate_key(&key));
                key
            }
            (None, WatchEvent::Bookmark(_)) => return None,
        };
        let ObjectKey { namespace, name } = key;
        (!self.target.filter.excludes_namespace(&namespace)).then_some(Change::Delete { namespace, name })
    }

    fn build_record(&mut self, key: &ObjectKey, mut object: Value) -> Option<ObjectRecord> {
        let (fields, resource) = (object.as_object_mut()?, &self.target.resource);
        fields.insert("apiVersion".to_owned(), resource.api_version().into());
        let kind = fields.insert("kind".to_owned(), resource.kind.as_ref().into());
        if kind.is_some_and(|kind| kind != *resource.kind) {
            self.needs_discovery.store(true, Ordering::Relaxed);
        }
        let record = ObjectRecord::new(&self.target.filter.apply(&self.stream.cluster, object)?);
        let record = record.and_then(|record| {
            if record.len() > self.shared.catalog.max_object_bytes() {
                return Err(catalog::Error::Unstorable(format!("{record:?}: it is too large")));
            }
            Ok(record)
        });
        if let Err(error) = &record {
            tracing::debug!(cluster = self.stream.cluster, resource = self.stream.gvr.resource, %error, "an object is not stored");
            self.mark_unstored(key);
        } else if !self.unstored.is_empty() {
            self.unstored.remove(&truncate_key(key));
        }
        record.ok()
    }

    fn mark_unstored(&mut self, key: &ObjectKey) {
        if !self.target.filter.excludes_namespace(&key.namespace) && self.unstored.insert(truncate_key(key)) {
            self.shared.metrics.unstorable_objects.inc();
        }
    }

    /// Commits changes with the cursor. Empty `resource_versions` means that a list is in progress.
    async fn write(
        &mut self,
        changes: Vec<Change>,
        resource_versions: Vec<String>,
        phase: SyncPhase,
    ) -> Result<(), Failure> {
        // After a restart, a cursor is resumed only if it has the filter's fingerprint. Two cases store a different
        // fingerprint, and so force a relist. During a list it is random, because there is no resourceVersion yet to
        // tell one write from another. While some objects cannot be stored it is `INCOMPLETE_FINGERPRINT`, because
        // only a relist finds those objects again.
        let fingerprint = if resource_versions.is_empty() {
            format!("listing {}", self.shared.env.random_u64())
        } else if self.unstored.is_empty() {
            self.fingerprint.clone()
        } else {
            INCOMPLETE_FINGERPRINT.to_owned()
        };
        let cursor = Cursor {
            resource_version: resource_versions.join(","),
            fingerprint,
        };
        let context = HistoryContext {
            rules_fingerprint: self.fingerprint.clone(),
            phase,
            is_partial: !self.target.filter.label_selector.is_empty()
                || !self.unstored.is_empty()
                || self
                    .stored_cursor
                    .as_ref()
                    .is_some_and(|it| it.fingerprint == INCOMPLETE_FINGERPRINT),
        };
        let batch = Batch {
            stream: self.stream.clone(),
            kind: self.target.resource.kind.to_string(),
            changes,
            cursor: Some(cursor.clone()),
            expected_cursor: self.stored_cursor.clone(),
            history: self.shared.config.keeps_history().then_some(context),
        };
        let started_at = Instant::now();
        let written = self.shared.catalog.write(batch).await?;
        self.shared.metrics.record_commit(&written, started_at.elapsed());
        self.reporter.set_unstored(&self.stream.gvr, &self.unstored);
        (self.resource_versions, self.stored_cursor, self.has_written) =
            (resource_versions, Some(cursor), true);
        Ok(())
    }
}

/// Truncates an object key for display in the status. The object may be unstorable precisely because its key is too
/// long.
fn truncate_key(key: &ObjectKey) -> ObjectKey {
    let truncate = |text: &str| text[..text.floor_char_boundary(253)].to_owned();
    ObjectKey::new(truncate(&key.namespace), truncate(&key.name))
}

fn invalid_response(path: &str, problem: String) -> Failure {
    Failure::Member(k8s_client::Error::InvalidResponse {
        request: format!("GET {path}"),
        problem,
    })
}

/// The body of a successful GET.
pub(super) async fn fetch(client: &Client, path: &str) -> Result<bytes::Bytes, k8s_client::Error> {
    fetch_as(client, path, "application/json, */*").await
}

pub(super) async fn fetch_as(
    client: &Client,
    path: &str,
    accept: &str,
) -> Result<bytes::Bytes, k8s_client::Error> {
    let request = http::Request::get(path)
        .header(http::header::ACCEPT, accept)
        .body(Vec::new());
    let request = request.map_err(|error| k8s_client::Error::Config(error.into()))?;
    let response = client.request_at_most(request, PAGE_BYTES).await?;
    if !response.status().is_success() {
        return Err(ApiError::from_body(response.status().as_u16(), response.body()).into());
    }
    Ok(response.into_body())
}
