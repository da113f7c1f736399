//! The single writer: commits a batch as one frame with one sync, then publishes it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::thread::JoinHandle;

use clock::RwLockExt as _;
use clock::disk::Disk;
use storage_api::{Change, Error, Event, EventKind, Key, Object, Revision, Write};
use tokio::sync::Notify;

use crate::codec;
use crate::decide::event_for_write;
use crate::disk_full::DiskFullState;
use crate::encryption::Encryption;
use crate::frame::{self, FileHeader, FileKind};
use crate::options::Mode;
use crate::recover::{self, BATCH_TAG, StoreFiles};
use crate::reserve::WriteClass;
use crate::resident::InMemoryObject;
use crate::segment::{self, Segment, WriteFailure, classify_failure, fatal_failure};
use crate::snapshot;
use crate::state::{EvictedData, State};
use crate::stats::Counters;

/// The state that the writer shares with readers.
#[derive(Debug)]
pub(crate) struct SharedState {
    state: RwLock<State>,
    pub(crate) counters: Counters,
}

impl SharedState {
    pub(crate) fn new(state: State) -> Self {
        Self {
            state: RwLock::new(state),
            counters: Counters::default(),
        }
    }

    /// Never held across a sync.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read_locked()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write_locked()
    }
}

pub(crate) type WriteResult = Result<Arc<Object>, Error>;

/// The result of each write in a batch, and the watchers to wake.
#[derive(Debug, Default)]
pub(crate) struct BatchOutcome {
    pub(crate) results: Vec<WriteResult>,
    notifiers: Vec<Arc<Notify>>,
}

impl BatchOutcome {
    pub(crate) fn rejected(count: usize, error: &Error) -> Self {
        Self {
            results: vec![Err(error.clone()); count],
            notifiers: Vec::new(),
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.results.extend(other.results);
        self.notifiers.extend(other.notifiers);
    }

    /// Replaces the result at `index` with that of a single-write batch.
    pub(crate) fn replace(&mut self, index: usize, mut other: Self) {
        self.results[index] = other.results.pop().expect("each write has a result");
        self.notifiers.append(&mut other.notifiers);
    }

    pub(crate) fn wake_watchers(&self) {
        for notifier in &self.notifiers {
            notifier.notify_waiters();
        }
    }
}

#[derive(Debug)]
pub(crate) struct SnapshotJob {
    thread: JoinHandle<Result<u64, WriteFailure>>,
    /// The size of the log that it replaces.
    log_bytes: u64,
}

/// Owns the log.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) mode: Mode,
    pub(crate) max_segment_bytes: u64,
    pub(crate) snapshot_threshold_bytes: u64,
    pub(crate) incarnation: u128,
    pub(crate) segment: Segment,
    /// The size of the log that no snapshot covers.
    pub(crate) log_bytes: u64,
    pub(crate) last_snapshot_bytes: u64,
    pub(crate) reserve_bytes: u64,
    pub(crate) encryption: Encryption,
    pub(crate) disk_full: DiskFullState,
    pub(crate) buffer: Vec<u8>,
    pub(crate) snapshot_job: Option<SnapshotJob>,
    pub(crate) fatal_error: Option<String>,
}

impl Writer {
    /// Commits a batch. On return, the accepted writes are durable and visible.
    pub(crate) fn commit(&mut self, writes: Vec<Write>) -> BatchOutcome {
        let count = writes.len();
        if let Some(reason) = &self.fatal_error {
            return BatchOutcome::rejected(count, &Error::Closed(reason.clone()));
        }
        if count > 1 && self.disk_full.is_read_only() {
            return self.commit_individually(writes);
        }
        let deletes = if count > 1 {
            indexed_deletes(&writes)
        } else {
            Vec::new()
        };
        let StagedBatch {
            results,
            events,
            class,
        } = self.stage(writes);
        let failed_preconditions = (results.len() - events.len()) as u64;
        if events.is_empty() {
            self.shared
                .counters
                .failed_preconditions
                .add(failed_preconditions);
            return BatchOutcome {
                results,
                notifiers: Vec::new(),
            };
        }
        // If persisting fails, the precondition errors are discarded too: they may depend on other writes in the batch.
        match self.persist(class) {
            Ok(()) => {
                let counters = &self.shared.counters;
                counters.failed_preconditions.add(failed_preconditions);
                counters.writes.add(events.len() as u64);
                counters.batches.add(1);
                counters.log_bytes.add(self.buffer.len() as u64);
                let notifiers = self.publish(events);
                BatchOutcome { results, notifiers }
            }
            Err(WriteFailure::DiskFull | WriteFailure::TooManyOpenFiles) => {
                self.shared
                    .counters
                    .writes_rejected_disk_full
                    .add(events.len() as u64);
                self.commit_deletes(count, deletes)
            }
            Err(WriteFailure::Fatal(reason)) => {
                self.close_after_failure(&reason);
                BatchOutcome::rejected(count, &Error::Closed(reason))
            }
        }
    }

    fn close_after_failure(&mut self, reason: &str) {
        tracing::error!(
            error = reason,
            "the object store's disk failed; closing the store"
        );
        self.fatal_error = Some(reason.to_owned());
        self.shared.write().close(reason);
    }

    /// Checks each write's precondition and encodes the frame into the buffer. Only accepted writes have an event.
    fn stage(&mut self, writes: Vec<Write>) -> StagedBatch {
        let (mut revision, current_versions) = {
            let state = self.shared.read();
            let current_versions: Vec<_> = writes
                .iter()
                .map(|write| state.get(&write.key).map(InMemoryObject::to_object))
                .collect();
            (state.revision(), current_versions)
        };
        let is_batch = writes.len() > 1;
        let mut staged: BTreeMap<Key, Option<Arc<Object>>> = BTreeMap::new();
        let mut results = Vec::with_capacity(writes.len());
        let mut events = Vec::with_capacity(writes.len());
        let mut class = WriteClass::Delete;
        frame::begin(&mut self.buffer);
        self.buffer.push(BATCH_TAG);
        for (write, current_version) in writes.into_iter().zip(current_versions) {
            let previous = match staged.get(&write.key) {
                Some(staged) => staged.clone(),
                None => current_version,
            };
            match event_for_write(write, previous, Revision(revision.0 + 1)) {
                Ok(event) => {
                    revision.0 += 1;
                    let object = event.object.clone();
                    let newest = match event.kind {
                        EventKind::Added | EventKind::Modified => {
                            codec::encode_put(&mut self.buffer, &object, &self.encryption);
                            class = class.max(WriteClass::for_put(&object, event.previous.as_deref()));
                            Some(object.clone())
                        }
                        EventKind::Deleted => {
                            codec::encode_delete(&mut self.buffer, &object.key, revision);
                            None
                        }
                    };
                    if is_batch {
                        staged.insert(object.key.clone(), newest);
                    }
                    results.push(Ok(object));
                    events.push(Arc::new(event));
                }
                Err(error) => results.push(Err(error)),
            }
        }
        StagedBatch {
            results,
            events,
            class,
        }
    }

    /// Makes the buffered frame durable.
    fn persist(&mut self, class: WriteClass) -> Result<(), WriteFailure> {
        if self
            .snapshot_job
            .as_ref()
            .is_some_and(|job| job.thread.is_finished())
        {
            self.join_snapshot()?;
        }
        if !self.disk_full.is_read_only() && self.segment.is_full_for(self.buffer.len() as u64) {
            match self.rotate_segment(false) {
                // Without space for a new segment, continue in this one.
                Ok(()) | Err(WriteFailure::DiskFull) => {}
                Err(WriteFailure::TooManyOpenFiles) => {
                    tracing::warn!(
                        "too many open files: the object store's log continues in its current segment"
                    );
                    // Do not retry on every write: each attempt releases and reacquires the reserve.
                    self.segment.raise_limit(self.max_segment_bytes / 8);
                }
                Err(error @ WriteFailure::Fatal(_)) => return Err(error),
            }
        }
        self.persist_or_reclaim(class)
    }

    /// Appends the buffered frame; see [`Segment::append`].
    pub(crate) fn append(
        &mut self,
        preferred_reserve: u64,
        minimum_reserve: u64,
    ) -> Result<(), WriteFailure> {
        frame::write_prefix(&mut self.buffer, self.segment.salt());
        self.segment
            .append(&self.buffer, preferred_reserve, minimum_reserve)?;
        self.log_bytes += self.buffer.len() as u64;
        Ok(())
    }

    fn publish(&self, events: Vec<Arc<Event>>) -> Vec<Arc<Notify>> {
        let mut evicted_data = EvictedData::default();
        let mut notifiers: Vec<Arc<Notify>> = Vec::new();
        let mut state = self.shared.write();
        for event in events {
            let key = &event.object.key;
            let history = state.history(&key.resource);
            for notifier in history
                .iter()
                .flat_map(|history| history.notifiers(&key.namespace))
            {
                if !notifiers.iter().any(|existing| Arc::ptr_eq(existing, notifier)) {
                    notifiers.push(Arc::clone(notifier));
                }
            }
            state.apply(event, &mut evicted_data);
        }
        drop(state);
        for in_memory in evicted_data.compress() {
            self.shared.write().replace_in_memory_form(in_memory);
        }
        notifiers
    }

    /// Starts a new segment, and a snapshot if requested or if the log is long.
    pub(crate) fn rotate_segment(&mut self, take_snapshot: bool) -> Result<(), WriteFailure> {
        let (revision, live_bytes) = {
            let state = self.shared.read();
            (state.revision(), state.object_bytes())
        };
        let header = FileHeader {
            kind: FileKind::Segment,
            incarnation: self.incarnation,
            segment: self.segment.number() + 1,
            revision: revision.0,
            object_count: 0,
        };
        let reserve = self.required_reserve(0).total();
        // Release the reserve first, so that the new segment can take it.
        self.segment.release_reserve()?;
        match Segment::create(self.disk.as_ref(), &header, self.max_segment_bytes, reserve) {
            Ok(next) => self.segment = next,
            Err(error) => {
                self.segment.reserve_up_to(reserve)?;
                return Err(error);
            }
        }
        let take_snapshot = take_snapshot || self.log_bytes >= self.snapshot_threshold_bytes.max(live_bytes);
        if self.snapshot_job.is_none() && take_snapshot {
            self.start_snapshot(revision)?;
        }
        Ok(())
    }

    /// Takes a snapshot that replaces all segments but the newest, which must be empty.
    fn start_snapshot(&mut self, revision: Revision) -> Result<(), WriteFailure> {
        let objects = self.shared.read().all_objects();
        let header = FileHeader {
            kind: FileKind::Snapshot,
            incarnation: self.incarnation,
            segment: self.segment.number(),
            revision: revision.0,
            object_count: objects.len() as u64,
        };
        let log_bytes = std::mem::take(&mut self.log_bytes);
        let (disk, encryption) = (self.disk.clone(), self.encryption.clone());
        let job = move || write_snapshot(disk.as_ref(), &header, &objects, &encryption);
        match self.mode {
            Mode::Inline => self.record_snapshot(job(), log_bytes),
            Mode::Thread => {
                let thread = std::thread::Builder::new()
                    .name("store-snapshot".to_owned())
                    .spawn(job)
                    .map_err(|error| WriteFailure::Fatal(format!("cannot start a thread: {error}")))?;
                self.snapshot_job = Some(SnapshotJob { thread, log_bytes });
                Ok(())
            }
        }
    }

    pub(crate) fn is_snapshotting(&self) -> bool {
        self.snapshot_job.is_some()
    }

    /// Waits for a running snapshot, if any.
    pub(crate) fn join_snapshot(&mut self) -> Result<(), WriteFailure> {
        let Some(SnapshotJob { thread, log_bytes }) = self.snapshot_job.take() else {
            return Ok(());
        };
        let result = thread
            .join()
            .unwrap_or_else(|_| Err(WriteFailure::Fatal("the snapshot thread panicked".to_owned())));
        self.record_snapshot(result, log_bytes)
    }

    fn record_snapshot(
        &mut self,
        result: Result<u64, WriteFailure>,
        log_bytes: u64,
    ) -> Result<(), WriteFailure> {
        match result {
            Ok(bytes) => {
                tracing::debug!(bytes, "wrote a snapshot of the object store");
                self.shared.counters.snapshots.add(1);
                self.last_snapshot_bytes = bytes;
                Ok(())
            }
            Err(WriteFailure::DiskFull) => {
                tracing::warn!("no disk space for a snapshot of the object store; its log keeps growing");
                self.shared.counters.snapshots_failed_disk_full.add(1);
                self.log_bytes += log_bytes;
                Ok(())
            }
            Err(WriteFailure::TooManyOpenFiles) => {
                tracing::warn!(
                    "too many open files for a snapshot of the object store; its log keeps growing"
                );
                self.log_bytes += log_bytes;
                Ok(())
            }
            Err(error @ WriteFailure::Fatal(_)) => Err(error),
        }
    }

    /// Waits for a running snapshot and closes the store.
    pub(crate) fn finish(mut self, reason: &str) {
        if let Err(WriteFailure::Fatal(reason)) = self.join_snapshot() {
            self.close_after_failure(&reason);
        }
        self.shared.write().close(reason);
    }
}

/// A batch whose preconditions have been checked, and whose frame is in the buffer.
struct StagedBatch {
    results: Vec<WriteResult>,
    /// One for each accepted write.
    events: Vec<Arc<Event>>,
    class: WriteClass,
}

/// Returns a batch's deletes with their indexes.
fn indexed_deletes(writes: &[Write]) -> Vec<(usize, Write)> {
    let as_delete = |(index, write): (usize, &Write)| match write.change {
        Change::Delete => Some((
            index,
            Write {
                key: write.key.clone(),
                expect: write.expect,
                change: Change::Delete,
            },
        )),
        Change::Put(_) => None,
    };
    writes.iter().enumerate().filter_map(as_delete).collect()
}

/// Writes a snapshot, then deletes the files that it replaces.
pub(crate) fn write_snapshot(
    disk: &dyn Disk,
    header: &FileHeader,
    objects: &[InMemoryObject],
    encryption: &Encryption,
) -> Result<u64, WriteFailure> {
    // List the old files before writing the snapshot, because listing can fail for lack of file descriptors. If it
    // failed afterwards, the old files would stay and the new snapshot would only waste space.
    let files = recover::list_files(disk)
        .map_err(|error| classify_failure("list", "the files that a snapshot replaces", &error))?;
    let bytes = snapshot::write(disk, header, objects, encryption)?;
    remove_replaced_files(disk, files, header)
        .map_err(|error| fatal_failure("remove", "the files that a snapshot replaces", &error))?;
    Ok(bytes)
}

/// Removes crash leftovers: a partial snapshot, files that the newest snapshot replaces, and preallocated space in
/// closed segments.
pub(crate) fn clean_up(
    disk: &dyn Disk,
    base: Option<&FileHeader>,
    segments_to_truncate: &[(u64, u64)],
) -> io::Result<()> {
    match disk.remove(snapshot::TEMPORARY_FILE) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    base.map_or(Ok(()), |header| {
        remove_replaced_files(disk, recover::list_files(disk)?, header)
    })?;
    for (number, end) in segments_to_truncate {
        disk.open(&segment::file_name(*number))?.truncate(*end)?;
    }
    // Make the removals durable. The removed files may hold unencrypted copies of data that is now encrypted, so they
    // must not reappear after a crash.
    base.map_or(Ok(()), |_| disk.sync_directory())
}

/// Removes segments and snapshots that a durable snapshot replaces.
fn remove_replaced_files(disk: &dyn Disk, files: StoreFiles, header: &FileHeader) -> io::Result<()> {
    for number in files.segments {
        if number < header.segment {
            disk.remove(&segment::file_name(number))?;
        }
    }
    for revision in files.snapshots {
        if revision < header.revision {
            disk.remove(&snapshot::file_name(Revision(revision)))?;
        }
    }
    Ok(())
}
