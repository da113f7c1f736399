//! Verifies that a stream still matches the cloud, and repairs the mirror after the cloud is restored from a backup.
//!
//! A resourceVersion does not identify which history it belongs to: a restored kube-apiserver accepts a watch from any
//! version beyond the backup's. So a stream that resumes after an interruption is unverified until one of these holds:
//!
//! - A *probe*: the cloud can replay an event that the node saw before the interruption. A restored server cannot:
//!   either the backup is older than the event, or its watch cache begins after it. One small request covers
//!   all streams.
//! - An *audit*: a list of metadata equals the contents. It follows a failed probe, and is repeated every hour.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, MutexExt as _};
use machinery::raw::Fields;
use mirror::{NODE_PRINCIPAL, Object, StreamKey};
use serde_json::Value;
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Proxy;
use super::forward::CALL_TIMEOUT;
use super::history::ChangeKind;
use super::stream::{INEXACT_CURSOR, Phase, Stream};
use super::sync::{ObjectDetail, Source};
use super::wire::{self, EventDecoder, ListPage, UpstreamError, WatchEvent};

/// The interval between audits of a running stream.
const AUDIT_PERIOD: Duration = Duration::from_hours(1);
/// The pause before a check, in which the other streams resume, so that one probe covers all streams.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// An audit waits for the stream to catch up with the list. It gives up if the cursor does not advance for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of streams that one probe tries. Trying one is not enough, because the cloud may have dropped
/// that stream's event from its watch cache.
const PROBE_CANDIDATES: usize = 3;
/// How long `resync` waits for a running stream's list.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(120);

/// The verification state of a stream against the cloud's current history.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Verification {
    /// The time since which the stream is verified; `None` if it needs an audit.
    pub verified_since: Option<Instant>,
    /// The last list or audit.
    pub audited_at: Option<Instant>,
    /// The time and cursor of an interruption that has not been verified yet.
    pub interruption: Option<(Instant, u64)>,
    /// When the watch was opened after the last interruption.
    pub resumed_at: Option<Instant>,
    /// Whether the stream has read from a leader. Until a leader detects a restore, it may send a mix of events from
    /// before and after the restore.
    pub is_from_leader: bool,
}

/// The outcome of a probe: whether the cloud is known not to have been restored between two moments.
struct ProbeResult {
    from: Instant,
    until: Instant,
    passed: bool,
}

pub(super) struct RestoreChecks {
    last_probe: Mutex<Option<ProbeResult>>,
    /// Limits concurrent audits, and so their connections.
    audits: Semaphore,
    /// Notified when a restore is detected.
    refresh_needed: Notify,
    /// The principals whose stored data could not be read again, because they had presented no valid token.
    postponed_principals: std::sync::Mutex<BTreeSet<String>>,
}

impl Default for RestoreChecks {
    fn default() -> Self {
        Self {
            last_probe: Mutex::default(),
            audits: Semaphore::new(2),
            refresh_needed: Notify::new(),
            postponed_principals: std::sync::Mutex::default(),
        }
    }
}

/// Whether two objects have equal metadata. Comparing resourceVersions is not enough, because after a restore the
/// cloud can reuse a resourceVersion for a different state.
pub(super) fn same_metadata(one: &Object, other: &Object) -> bool {
    let [one, other] = [one, other].map(|object| Fields::from_json(&object.bytes).unwrap_or_default());
    one.text("metadata") == other.text("metadata")
        || one.parse::<Value>("metadata").ok() == other.parse::<Value>("metadata").ok()
}

impl Proxy {
    /// Checks a running stream whenever that is due, and makes it list again if it differs. Never returns.
    pub(super) async fn run_verification(&self, stream: &Stream) {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(10));
        loop {
            let verification = stream.state().verification;
            let due = verification
                .audited_at
                .map_or_else(Instant::now, |last| last + AUDIT_PERIOD);
            if verification.resumed_at.is_none() {
                stream.recheck.notified().await;
            } else if verification.verified_since.is_some()
                && verification.interruption.is_none()
                && due > Instant::now()
            {
                drop(timeout_at(due, stream.recheck.notified()).await);
            } else if let Err(error) = Box::pin(self.verify_once(stream)).await {
                tracing::debug!(resource = stream.key.resource, %error, "cannot check a stream");
                let delay = backoff.next_delay(self.env.random_u64());
                drop(timeout(delay, stream.recheck.notified()).await);
            } else {
                backoff.reset();
            }
        }
    }

    async fn verify_once(&self, stream: &Stream) -> Result<(), UpstreamError> {
        sleep(BATCH_DELAY).await;
        let (verification, leader) = {
            let state = stream.state();
            (state.verification, state.leader.clone())
        };
        let Some(resumed) = verification.resumed_at else {
            return Ok(());
        };
        let is_due = verification
            .audited_at
            .is_some_and(|last| last.elapsed() >= AUDIT_PERIOD);
        // Run the periodic audit against the cloud, if it is reachable, rather than against the leader. A YurtHub
        // stays stale after a restore, and only the cloud can reveal that.
        let source = match leader.filter(|_| !(is_due && self.cloud.is_online())) {
            Some(leader) => self.leader_source(&leader)?,
            None => Source::Cloud,
        };
        let probe_passed = match (verification.verified_since, verification.interruption, &source) {
            (Some(_), Some((interrupted, _)), Source::Cloud) if !is_due => {
                self.rules_out_restore(interrupted, resumed).await
            }
            _ => false,
        };
        let is_equal = probe_passed || self.matches_metadata_list(stream, &source).await?;
        let mut state = stream.state();
        if state.verification.resumed_at != verification.resumed_at {
            return Ok(());
        }
        if probe_passed {
            state.verification.interruption = None;
        } else if is_equal {
            state.mark_listed();
        } else {
            drop(state);
            let (resource, namespace) = (&stream.key.resource, &stream.key.namespace);
            tracing::warn!(resource, namespace, "a stream differs from its source; relisting");
            stream.relist();
        }
        Ok(())
    }

    /// Whether the cloud is known not to have been restored between two moments.
    async fn rules_out_restore(&self, from: Instant, until: Instant) -> bool {
        let mut last_probe = self.restore_checks.last_probe.lock().await;
        if let Some(last_probe) = last_probe
            .as_ref()
            .filter(|probe| probe.from <= from && probe.until >= until)
        {
            return last_probe.passed;
        }
        let streams: Vec<_> = self.streams.locked().values().cloned().collect();
        let mut candidates: Vec<_> = streams
            .iter()
            .filter_map(|stream| probe_candidate(stream, from))
            .collect();
        candidates
            .sort_by_key(|(_, object, _)| std::cmp::Reverse(wire::parse_version(&object.resource_version)));
        let mut outcome = ProbeResult {
            from,
            until: Instant::now(),
            passed: false,
        };
        for (key, object, since) in candidates.into_iter().take(PROBE_CANDIDATES) {
            outcome.from = since;
            match timeout(CALL_TIMEOUT, self.can_replay_event(key, &object)).await {
                Ok(Err(UpstreamError::Status(error))) if error.code == 410 => continue,
                result => outcome.passed = matches!(result, Ok(Ok(true))),
            }
            break;
        }
        last_probe.insert(outcome).passed
    }

    /// Returns whether the cloud can replay the event that produced an object's current version.
    async fn can_replay_event(&self, key: &StreamKey, object: &Object) -> Result<bool, UpstreamError> {
        let key = StreamKey {
            namespace: object.namespace.to_string(),
            label_selector: String::new(),
            field_selector: match key.field_selector.as_str() {
                "" => format!("metadata.name={}", object.name),
                selector if selector.contains("metadata.name=") => selector.to_owned(),
                selector => format!("metadata.name={},{selector}", object.name),
            },
            ..key.clone()
        };
        let previous_version = wire::parse_version(&object.resource_version) - 1;
        let query = format!("watch=true&resourceVersion={previous_version}&timeoutSeconds=1");
        let response = self
            .send_list_or_watch(&key, &Source::Cloud, &query, ObjectDetail::Metadata)
            .await?;
        // Drain the response, so that its connection can be reused.
        let mut decoder = EventDecoder::default();
        decoder.push(wire::buffer(response, 4 << 20).await?.body());
        Ok(matches!(decoder.next()?, Some(WatchEvent::Put(first)) if same_metadata(&first, object)))
    }

    /// Whether a stream, once it has caught up, equals a list of metadata.
    async fn matches_metadata_list(&self, stream: &Stream, source: &Source) -> Result<bool, UpstreamError> {
        let permit = self.restore_checks.audits.acquire().await;
        let cursor_before = stream.cursor().unwrap_or(INEXACT_CURSOR);
        let list = self
            .list_all(&stream.key, source, None, ObjectDetail::Metadata)
            .await?;
        drop(permit);
        if list.version() <= INEXACT_CURSOR {
            return Ok(true);
        }
        if list.version() < cursor_before && matches!(source, Source::Cloud) {
            return Ok(false);
        }
        loop {
            let cursor = stream.cursor();
            let is_equal = is_consistent_with(stream, &list, cursor_before);
            if is_equal || cursor >= Some(list.version()) {
                return Ok(is_equal);
            }
            sleep(STALL_TIMEOUT).await;
            if stream.cursor() == cursor {
                return Ok(false);
            }
        }
    }

    /// Stores a list from the source, and handles a restore of the cloud if the list reveals one.
    ///
    /// `cursor_before` is the stream's cursor before the request. Pass `None` if the list may legitimately be older
    /// than that cursor.
    pub(super) fn store_list(
        &self,
        stream: &Stream,
        objects: Vec<Object>,
        version: u64,
        cursor_before: Option<u64>,
    ) {
        if stream.store(objects, version, cursor_before) {
            self.handle_restore(stream);
        }
    }

    /// Handles a restore that one stream has detected, which invalidates all other stored resourceVersions.
    pub(super) fn handle_restore(&self, detected_by: &Stream) {
        let resource = &detected_by.key.resource;
        tracing::warn!(
            resource,
            "the cloud was restored from a backup; revalidating the mirror"
        );
        self.mark_stale(Some(&detected_by.key));
        self.restore_checks.refresh_needed.notify_one();
    }

    /// Revalidates all stored data against the cloud, in the background.
    pub(super) fn revalidate_all(&self) {
        self.mark_stale(None);
        self.restore_checks.refresh_needed.notify_one();
    }

    /// Marks all stored data as stale. It stays available offline until the next read replaces it.
    fn mark_stale(&self, except: Option<&StreamKey>) {
        let streams: Vec<_> = self.streams.locked().values().cloned().collect();
        for stream in streams.iter().filter(|stream| Some(&stream.key) != except) {
            stream.mark_stale();
        }
        self.mark_cached_objects_stale();
    }

    /// Refetches, after each restore, the data that no watch keeps current.
    pub(super) async fn refresh_after_restores(&self) {
        loop {
            self.restore_checks.refresh_needed.notified().await;
            // Wait a moment, because several streams notice the same restore and one refresh covers them all.
            sleep(STALL_TIMEOUT).await;
            self.cloud.wait_until_online().await;
            if !self.refresh_stored().await.is_empty() && !self.cloud.is_online() {
                self.restore_checks.refresh_needed.notify_one();
            }
        }
    }

    /// Reads the dormant streams and single objects from the cloud. Returns the failures.
    async fn refresh_stored(&self) -> Vec<String> {
        let mut streams: Vec<_> = self.streams.locked().values().cloned().collect();
        streams.sort_by_cached_key(|stream| !stream.state().is_pinned);
        let mut failures = Vec::new();
        self.restore_checks.postponed_principals.locked().clear();
        for stream in streams {
            let (cursor_before, is_pinned) = (stream.cursor(), stream.state().is_pinned);
            let is_inexact = cursor_before.map_or(is_pinned, |cursor| cursor == INEXACT_CURSOR);
            let result = if !is_inexact || stream.phase() != Phase::Dormant {
                continue;
            } else if is_pinned {
                self.poll_object(&stream).await
            } else {
                let list = self.list_all(&stream.key, &Source::Cloud, None, ObjectDetail::Full);
                list.await.map(|list| {
                    let version = list.version();
                    self.store_list(&stream, list.items, version, None);
                })
            };
            match result {
                Err(UpstreamError::Status(error)) if matches!(error.code, 403 | 404) => {
                    stream.clear_unless_pinned()
                }
                result => failures.extend(self.describe_or_postpone(&stream.key, result)),
            }
        }
        for (key, namespace, name) in self.stale_cached_objects() {
            match self
                .get_as_principal(&key, &namespace, &name, ObjectDetail::Full)
                .await
            {
                Ok(Some(object)) => self.store_object(&key, &object),
                Ok(None) => self.store_not_found(&key, &namespace, &name),
                Err(UpstreamError::Status(error)) if error.code == 403 => {
                    self.remove_cached_object(&key, &namespace, &name)
                }
                Err(failure) => failures.extend(self.describe_or_postpone(&key, Err(failure))),
            }
        }
        failures
    }

    /// Reads the whole mirror again, from the cloud rather than from a leader. Stored data is served until it is
    /// replaced.
    ///
    /// Returns the users for whom the proxy has no valid token. Their data is read when they next present one.
    ///
    /// # Errors
    /// The cloud is unreachable, or some data could not be read.
    pub async fn resync(&self) -> Result<BTreeSet<String>, String> {
        if !self.cloud.is_online() {
            return Err("no API server is reachable; the mirror is unchanged".to_owned());
        }
        self.mark_stale(None);
        let mut running: Vec<_> = self.streams.locked().values().cloned().collect();
        running.retain(|stream| !matches!(stream.phase(), Phase::Dormant | Phase::Refused(_)));
        for stream in &running {
            stream.relist();
        }
        let mut failures = self.refresh_stored().await;
        let deadline = Instant::now() + RESYNC_TIMEOUT;
        for stream in running {
            let mut changes = stream.changes();
            let is_done = || {
                let state = stream.state();
                !state.must_list || matches!(state.phase, Phase::Dormant | Phase::Refused(_))
            };
            let listed = timeout_at(deadline, async {
                while !is_done() && changes.changed().await.is_ok() {}
            });
            failures.extend(
                self.describe_or_postpone(&stream.key, listed.await.map_err(UpstreamError::unreachable)),
            );
        }
        // Refresh once more, because a stream may have noticed a restore meanwhile and marked stored data as stale.
        if failures.is_empty() {
            failures = self.refresh_stored().await;
        }
        match failures.len() {
            0 => Ok(self.restore_checks.postponed_principals.locked().clone()),
            count => Err(format!("{count} reads failed; first error: {}", failures[0])),
        }
    }

    /// Returns the error message for a failed read. If the read failed because its principal has no valid token,
    /// postpones the read and returns `None`.
    fn describe_or_postpone(&self, key: &StreamKey, result: Result<(), UpstreamError>) -> Option<String> {
        let failure = result.err()?;
        if key.principal != NODE_PRINCIPAL
            && matches!(&failure, UpstreamError::Status(error) if error.code == 401)
        {
            self.restore_checks
                .postponed_principals
                .locked()
                .insert(key.principal.clone());
            return None;
        }
        Some(format!("{} as {}: {failure}", key.resource, key.principal))
    }

    /// Runs the reads that were postponed until this principal presented a token.
    pub(super) fn resume_postponed(&self, principal: &str) {
        if self
            .restore_checks
            .postponed_principals
            .locked()
            .remove(principal)
        {
            self.restore_checks.refresh_needed.notify_one();
        }
    }
}

/// Picks the object for a probe: the stream's newest object from before any interruption. The stream must have been
/// verified since `moment` or earlier.
///
/// Returns the stream's key, the object, and the time since which the stream has been verified.
fn probe_candidate(stream: &Stream, moment: Instant) -> Option<(&StreamKey, Arc<Object>, Instant)> {
    let state = stream.state();
    let is_eligible = stream.key.principal == NODE_PRINCIPAL
        && state.phase != Phase::Dormant
        && !state.verification.is_from_leader;
    let since = state
        .verification
        .verified_since
        .filter(|since| is_eligible && *since <= moment)?;
    let limit = state
        .verification
        .interruption
        .map_or(u64::MAX, |(_, cursor)| cursor);
    let version = |object: &Arc<Object>| wire::parse_version(&object.resource_version);
    let objects = stream.contents(&state)?.objects.into_iter();
    let newest = objects
        .filter(|object| (2..=limit).contains(&version(object)))
        .max_by_key(version)?;
    Some((&stream.key, newest, since))
}

/// Whether a stream's contents match a list, apart from changes that happened after the list. `cursor_before` is the
/// stream's cursor before the list was requested.
fn is_consistent_with(stream: &Stream, list: &ListPage, cursor_before: u64) -> bool {
    let name = |object: &Object| (object.namespace.clone(), object.name.clone());
    let (cached, deleted): (_, BTreeSet<_>) = {
        let state = stream.state();
        let position = state.history.position(list.version());
        let later = position
            .and_then(|position| state.history.since(position))
            .into_iter()
            .flatten();
        let deleted = later.filter(|change| matches!(change.kind, ChangeKind::Deleted));
        (
            stream.contents(&state),
            deleted.map(|change| name(&change.object)).collect(),
        )
    };
    let mut listed: BTreeMap<_, _> = list.items.iter().map(|object| (name(object), object)).collect();
    let newest = list.version().max(cursor_before);
    cached
        .iter()
        .flat_map(|contents| &contents.objects)
        .all(|cached| {
            let listed = listed.remove(&name(cached));
            wire::parse_version(&cached.resource_version) > newest
                || listed.is_some_and(|metadata| same_metadata(metadata, cached))
        })
        && listed.keys().all(|name| deleted.contains(name))
}
