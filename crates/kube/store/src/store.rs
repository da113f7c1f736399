//! Opens the store and implements `ObjectSource`.
//!
//! An incarnation is the life of a store from its creation or restore until the next restore. Each has a random ID.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use clock::MutexExt as _;
use clock::disk::Disk;
use futures::future::BoxFuture;
use smol_str::SmolStr;
use storage_api::{
    Change, Error, Key, ListRequest, Object, ObjectSource, Page, Revision, Watch, WatchRequest, Write,
};
use tokio::sync::{mpsc, oneshot};

use crate::codec::Decoder;
use crate::encryption::Encryption;
use crate::error::OpenError;
use crate::frame::{FileHeader, FileKind};
use crate::options::{Mode, Options};
use crate::recover::{self, Recovered, disk_error};
use crate::resident::InMemoryObject;
use crate::segment::{Segment, WriteFailure, fatal_failure};
use crate::snapshot;
use crate::state::MemoryLimits;
use crate::stats::Stats;
use crate::watch::WatchCursor;
use crate::writer::{self, BatchOutcome, SharedState, WriteResult, Writer, write_snapshot};

/// The number of entries that a list visits per lock acquisition, so that it cannot stall the writer.
const SCAN_CHUNK_ENTRIES: usize = 2_048;

/// The maximum number of commands taken from the queue at a time.
const MAX_BATCH_WRITES: usize = 512;

/// A batch is closed once its objects have this many bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The minimum revision increase at a new incarnation.
const MIN_REVISION_JUMP: u64 = 1 << 32;

/// Versioned objects in memory with a write-ahead log.
pub struct Store {
    shared: Arc<SharedState>,
    writer_handle: WriterHandle,
    max_object_bytes: usize,
    incarnation: u128,
    encryption: Encryption,
}

enum WriterHandle {
    /// `None` once it is closed.
    Inline(Box<Mutex<Option<Writer>>>),
    Thread {
        /// `None` only while the store is dropped.
        commands: Option<mpsc::Sender<Command>>,
        thread: Option<JoinHandle<()>>,
    },
}

#[expect(
    clippy::large_enum_variant,
    reason = "nearly all commands are writes, and boxing would add an allocation to each"
)]
enum Command {
    Write(Write, oneshot::Sender<WriteResult>),
    Close(oneshot::Sender<()>),
}

impl Store {
    /// Opens or creates the store on a disk, blocking while it reads. Afterwards all files are encrypted as
    /// [`Options::encryption`] specifies.
    ///
    /// # Errors
    /// [`OpenError::Corrupt`] if acknowledged writes would be lost, [`OpenError::Format`] if a newer version wrote the
    /// files, [`OpenError::Missing`] for a new incarnation without a store (such as an unfinished backup),
    /// [`OpenError::Key`] if the keys do not match, [`OpenError::Disk`] for I/O errors.
    pub fn open(disk: Arc<dyn Disk>, options: Options, mode: Mode) -> Result<Arc<Self>, OpenError> {
        let limits = MemoryLimits {
            history_events: options.history_events,
            history_bytes: options.history_bytes,
            compressed_resources: options.compressed,
            similarity_label: options.similarity_label,
            compression_threshold_bytes: options.compression_threshold_bytes,
        };
        let mut decoder = Decoder::new(options.encryption.clone());
        let mut recovered = recover::recover(disk.as_ref(), limits, &mut decoder)?;
        if options.new_incarnation && recovered.incarnation.is_none() {
            return Err(OpenError::Missing);
        }
        writer::clean_up(
            disk.as_ref(),
            recovered.base_snapshot.as_ref(),
            &recovered.segments_to_truncate,
        )
        .map_err(disk_error("clean up", ""))?;
        let incarnation = match (recovered.incarnation, options.new_incarnation) {
            (Some(incarnation), false) if decoder.records_to_reencrypt > 0 => {
                replace_files_with_snapshot(disk.as_ref(), incarnation, &options, &mut recovered)
                    .map_err(to_open_error("change the encryption of"))?;
                tracing::info!(
                    records = decoder.records_to_reencrypt,
                    "rewrote the object store with each resource's current encryption provider"
                );
                incarnation
            }
            (Some(incarnation), false) => incarnation,
            (Some(_), true) => begin_incarnation(disk.as_ref(), &options, &mut recovered)?,
            (None, _) => random_incarnation(&options),
        };
        let Recovered {
            state,
            incarnation: _,
            base_snapshot: _,
            segments_to_truncate: _,
            last_segment,
            next_segment,
            log_bytes,
            last_snapshot_bytes,
        } = recovered;
        let segment = match last_segment {
            Some(last_segment) => {
                let (frame_offset, frame) = &last_segment.last_frame;
                let file_name = crate::segment::file_name(last_segment.number);
                Segment::resume(
                    disk.as_ref(),
                    last_segment.number,
                    last_segment.salt,
                    last_segment.end,
                    (*frame_offset, frame.as_slice()),
                    options.segment_bytes,
                )
                .map_err(disk_error("repair", &file_name))?
            }
            None => {
                let header = FileHeader {
                    kind: FileKind::Segment,
                    incarnation,
                    segment: next_segment,
                    revision: state.revision().0,
                    object_count: 0,
                };
                Segment::create(disk.as_ref(), &header, options.segment_bytes, 0)
                    .map_err(to_open_error("create the log"))?
            }
        };
        let shared = Arc::new(SharedState::new(state));
        let mut writer = Writer {
            shared: shared.clone(),
            disk,
            mode,
            max_segment_bytes: options.segment_bytes,
            snapshot_threshold_bytes: options.snapshot_bytes,
            incarnation,
            segment,
            log_bytes,
            last_snapshot_bytes,
            reserve_bytes: options.reserve_bytes,
            encryption: options.encryption.clone(),
            disk_full: Default::default(),
            buffer: Vec::new(),
            snapshot_job: None,
            fatal_error: None,
        };
        writer.prepare_log().map_err(to_open_error("prepare the log"))?;
        let writer_handle = match mode {
            Mode::Inline => WriterHandle::Inline(Box::new(Mutex::new(Some(writer)))),
            Mode::Thread => spawn_writer(writer, options.write_queue_capacity)
                .map_err(disk_error("start a thread for", ""))?,
        };
        Ok(Arc::new(Self {
            shared,
            writer_handle,
            max_object_bytes: options.max_object_bytes,
            incarnation,
            encryption: options.encryption,
        }))
    }

    /// Returns the incarnation ID in hexadecimal. It changes when a backup is restored.
    pub fn incarnation(&self) -> String {
        format!("{:032x}", self.incarnation)
    }

    /// Returns the oldest revision from which every resource can be listed and watched.
    pub fn oldest_revision(&self) -> Revision {
        self.shared.read().oldest_revision()
    }

    /// Returns the reason if the store was closed, on request or by a disk failure.
    pub fn closed(&self) -> Option<String> {
        self.shared.read().close_reason().map(str::to_owned)
    }

    pub fn stats(&self) -> Stats {
        let counters = &self.shared.counters;
        let state = self.shared.read();
        let (objects, object_bytes) = (state.object_count(), state.object_bytes());
        let (events, event_bytes) = state.history_size();
        Stats {
            writes: counters.writes.get(),
            failed_preconditions: counters.failed_preconditions.get(),
            writes_rejected_disk_full: counters.writes_rejected_disk_full.get(),
            read_only: counters.read_only.get(),
            batches: counters.batches.get(),
            log_bytes: counters.log_bytes.get(),
            snapshots: counters.snapshots.get(),
            snapshots_failed_disk_full: counters.snapshots_failed_disk_full.get(),
            objects: objects as u64,
            object_bytes,
            events: events as u64,
            event_bytes: event_bytes as u64,
            revision: state.revision(),
            oldest_revision: state.oldest_revision(),
        }
    }

    /// Completes pending writes and closes the store and its files. Later reads and writes fail, and watches end.
    pub async fn close(&self) {
        match &self.writer_handle {
            WriterHandle::Inline(writer) => {
                let writer = writer.locked().take();
                if let Some(writer) = writer {
                    writer.finish(SHUTDOWN_REASON);
                }
            }
            WriterHandle::Thread { commands, .. } => {
                let (done, receiver) = oneshot::channel();
                if let Some(commands) = commands
                    && commands.send(Command::Close(done)).await.is_ok()
                {
                    // An error means that the writer has already exited.
                    receiver.await.ok();
                }
            }
        }
    }

    /// Writes a consistent copy of all objects to an empty disk while the store runs. Blocks. Open the copy with
    /// [`Options::new_incarnation`], which rejects an unfinished one.
    ///
    /// # Errors
    /// I/O errors from `disk`.
    pub fn backup(&self, disk: &dyn Disk) -> Result<BackupInfo, OpenError> {
        let (objects, revision) = {
            let state = self.shared.read();
            (state.all_objects(), state.revision())
        };
        write_backup(disk, self.incarnation, &objects, revision, &self.encryption)
    }

    /// Like [`Store::backup`] for a store that is not open. `from` is only read.
    ///
    /// # Errors
    /// As [`Store::open`]; [`OpenError::Missing`] if there is no store.
    pub fn backup_closed(
        from: &dyn Disk,
        to: &dyn Disk,
        encryption: &Encryption,
    ) -> Result<BackupInfo, OpenError> {
        let mut decoder = Decoder::new(encryption.clone());
        let recovered = recover::recover(from, MemoryLimits::new(1, 1), &mut decoder)?;
        let incarnation = recovered.incarnation.ok_or(OpenError::Missing)?;
        write_backup(
            to,
            incarnation,
            &recovered.state.all_objects(),
            recovered.state.revision(),
            encryption,
        )
    }

    fn closed_error(&self) -> Error {
        Error::Closed(self.closed().unwrap_or_else(|| SHUTDOWN_REASON.to_owned()))
    }

    fn validate_write(&self, write: &Write) -> Result<(), Error> {
        let Change::Put(draft) = &write.change else {
            return Ok(());
        };
        assert!(
            has_empty_string_at(&draft.json, draft.revision_offset),
            "a draft must have an empty resource version at the offset where the revision is inserted"
        );
        let size = draft.json.len();
        if size > self.max_object_bytes {
            return Err(Error::TooLarge {
                key: write.key.clone(),
                size,
                limit: self.max_object_bytes,
            });
        }
        Ok(())
    }

    async fn commit(&self, write: Write) -> Result<Arc<Object>, Error> {
        self.validate_write(&write)?;
        match &self.writer_handle {
            WriterHandle::Inline(writer) => {
                let batch_outcome = match writer.locked().as_mut() {
                    Some(writer) => writer.commit(vec![write]),
                    None => return Err(self.closed_error()),
                };
                batch_outcome.wake_watchers();
                let BatchOutcome { mut results, .. } = batch_outcome;
                results.pop().expect("each write has a result")
            }
            WriterHandle::Thread { commands, .. } => {
                let (reply, receiver) = oneshot::channel();
                let commands = commands.as_ref().ok_or_else(|| self.closed_error())?;
                if commands.send(Command::Write(write, reply)).await.is_err() {
                    return Err(self.closed_error());
                }
                receiver.await.unwrap_or_else(|_| Err(self.closed_error()))
            }
        }
    }

    async fn list_with_loader(
        &self,
        request: &ListRequest<'_>,
        load: fn(&InMemoryObject) -> Arc<Object>,
    ) -> Result<Page, Error> {
        match self.list_page(request, SCAN_CHUNK_ENTRIES, load).await {
            // The list asked for the newest revision, but that revision expired while the lock was released between
            // two chunks. Retry, and hold the lock for the whole scan.
            Err(Error::Expired { .. }) if request.at.is_none() => {
                self.list_page(request, usize::MAX, load).await
            }
            result => result,
        }
    }

    /// Lists a page, visiting `entries_per_lock` entries per lock. The client's filter may be slow, so it runs
    /// unlocked.
    async fn list_page(
        &self,
        request: &ListRequest<'_>,
        entries_per_lock: usize,
        load: fn(&InMemoryObject) -> Arc<Object>,
    ) -> Result<Page, Error> {
        let (mut at, mut position) = (request.at, None::<(SmolStr, SmolStr)>);
        let (mut objects, mut remaining, mut scanned) = (Vec::new(), 0, Vec::new());
        loop {
            let revision = {
                let state = self.shared.read();
                state.check_open()?;
                let revision = *at.get_or_insert(state.revision());
                state.check_revision(request.resource, request.namespace, revision)?;
                let after = position.as_ref().map(|(namespace, name)| (&**namespace, &**name));
                position = state.scan(
                    request,
                    revision,
                    after.or(request.after),
                    entries_per_lock,
                    &mut scanned,
                );
                revision
            };
            for object in scanned
                .drain(..)
                .filter(|object| (request.filter)(object.metadata_view()))
            {
                if request.limit == 0 || objects.len() < request.limit {
                    objects.push(load(&object));
                } else {
                    remaining += 1;
                }
            }
            // Only the first page counts the remaining objects. Counting on every page would take quadratic time.
            let is_continued = request.at.is_some() && request.after.is_some();
            if position.is_none() || is_continued && remaining > 0 {
                return Ok(Page {
                    objects,
                    revision,
                    more: remaining > 0,
                    remaining: position.is_none().then_some(remaining),
                });
            }
            tokio::task::yield_now().await;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupInfo {
    pub revision: Revision,
    pub objects: u64,
}

fn write_backup(
    disk: &dyn Disk,
    incarnation: u128,
    objects: &[InMemoryObject],
    revision: Revision,
    encryption: &Encryption,
) -> Result<BackupInfo, OpenError> {
    let header = FileHeader {
        kind: FileKind::Snapshot,
        incarnation,
        segment: 1,
        revision: revision.0,
        object_count: objects.len() as u64,
    };
    snapshot::write(disk, &header, objects, encryption).map_err(to_open_error("write a backup"))?;
    Ok(BackupInfo {
        revision,
        objects: header.object_count,
    })
}

const SHUTDOWN_REASON: &str = "it is shutting down";

fn random_incarnation(options: &Options) -> u128 {
    let mut bytes = [0; 16];
    options.env.random.fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

fn has_empty_string_at(json: &[u8], offset: usize) -> bool {
    offset > 0 && json.get(offset - 1..=offset) == Some(b"\"\"")
}

fn to_open_error(action: &'static str) -> impl FnOnce(WriteFailure) -> OpenError {
    move |failure| {
        let error = match failure {
            WriteFailure::DiskFull => std::io::Error::from(std::io::ErrorKind::StorageFull),
            WriteFailure::TooManyOpenFiles => std::io::Error::other("too many open files"),
            WriteFailure::Fatal(reason) => std::io::Error::other(reason),
        };
        disk_error(action, "")(error)
    }
}

/// Starts a new incarnation at a much later revision, with a snapshot that replaces all files.
fn begin_incarnation(
    disk: &dyn Disk,
    options: &Options,
    recovered: &mut Recovered,
) -> Result<u128, OpenError> {
    let incarnation = random_incarnation(options);
    // Derive the new revision from the clock, not only from the backup. This backup or an older one may have been
    // restored before, and the backup does not record which revisions were handed out after that restore.
    let now = options.env.now().as_microsecond().unsigned_abs();
    let revision =
        Revision(now.max(recovered.state.revision().0 + MIN_REVISION_JUMP + now % MIN_REVISION_JUMP));
    recovered.state.reset_to(revision);
    replace_files_with_snapshot(disk, incarnation, options, recovered)
        .map_err(to_open_error("start a new incarnation"))?;
    Ok(incarnation)
}

/// Durably replaces all files with a snapshot of the recovered state.
fn replace_files_with_snapshot(
    disk: &dyn Disk,
    incarnation: u128,
    options: &Options,
    recovered: &mut Recovered,
) -> Result<(), WriteFailure> {
    let objects = recovered.state.all_objects();
    let header = FileHeader {
        kind: FileKind::Snapshot,
        incarnation,
        segment: recovered.next_segment,
        revision: recovered.state.revision().0,
        object_count: objects.len() as u64,
    };
    recovered.last_snapshot_bytes = write_snapshot(disk, &header, &objects, &options.encryption)?;
    recovered.last_segment = None;
    recovered.log_bytes = 0;
    disk.sync_directory()
        .map_err(|error| fatal_failure("sync the directory of", "a snapshot", &error))
}

fn spawn_writer(writer: Writer, queue: usize) -> std::io::Result<WriterHandle> {
    let (commands, queue) = mpsc::channel(queue.max(1));
    let thread = std::thread::Builder::new()
        .name("store-writer".to_owned())
        .spawn(move || {
            let _guard = CloseOnPanic(writer.shared.clone());
            run_writer(writer, queue);
        })?;
    Ok(WriterHandle::Thread {
        commands: Some(commands),
        thread: Some(thread),
    })
}

/// Ends all watches if the writer panics.
struct CloseOnPanic(Arc<SharedState>);

impl Drop for CloseOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.write().close("its writer panicked");
        }
    }
}

/// The writer thread, which commits queued writes in batches.
fn run_writer(mut writer: Writer, mut queue: mpsc::Receiver<Command>) {
    let mut commands = Vec::with_capacity(MAX_BATCH_WRITES);
    let mut close_requests = Vec::new();
    while close_requests.is_empty() && queue.blocking_recv_many(&mut commands, MAX_BATCH_WRITES) > 0 {
        let mut batch = Batch::default();
        for command in commands.drain(..) {
            match command {
                Command::Write(write, reply) => batch.push(write, reply),
                Command::Close(done) => close_requests.push(done),
            }
            if batch.bytes >= MAX_BATCH_BYTES {
                std::mem::take(&mut batch).commit(&mut writer);
            }
        }
        batch.commit(&mut writer);
    }
    queue.close();
    // Callers treat dropped commands as a closed store.
    drop(queue);
    writer.finish(SHUTDOWN_REASON);
    for done in close_requests {
        done.send(()).ok();
    }
}

#[derive(Default)]
struct Batch {
    writes: Vec<Write>,
    replies: Vec<oneshot::Sender<WriteResult>>,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, write: Write, reply: oneshot::Sender<WriteResult>) {
        self.bytes += match &write.change {
            Change::Put(draft) => draft.json.len(),
            Change::Delete => 0,
        };
        self.writes.push(write);
        self.replies.push(reply);
    }

    fn commit(self, writer: &mut Writer) {
        if self.writes.is_empty() {
            return;
        }
        let mut batch_outcome = writer.commit(self.writes);
        for (reply, result) in self.replies.into_iter().zip(batch_outcome.results.drain(..)) {
            // The write stays committed even if its caller was cancelled.
            reply.send(result).ok();
        }
        batch_outcome.wake_watchers();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let WriterHandle::Thread { commands, thread } = &mut self.writer_handle {
            drop(commands.take());
            if let Some(thread) = thread.take()
                && thread.join().is_err()
            {
                tracing::error!("the object store's writer panicked");
            }
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("incarnation", &self.incarnation())
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl ObjectSource for Store {
    fn revision(&self) -> Revision {
        self.shared.read().revision()
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>> {
        Box::pin(async move {
            let in_memory = {
                let state = self.shared.read();
                state.check_open()?;
                state.get(key).cloned()
            };
            Ok(in_memory.as_ref().map(InMemoryObject::to_object))
        })
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_with_loader(request, InMemoryObject::to_object))
    }

    fn list_metadata<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_with_loader(request, |in_memory| Arc::clone(in_memory.metadata_view())))
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        Box::pin(async move {
            let cursor = WatchCursor::open(&self.shared, request)?;
            Ok(Box::new(cursor) as Box<dyn Watch>)
        })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        Box::pin(self.commit(write))
    }
}
