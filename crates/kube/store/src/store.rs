//! Opens the store and implements `ObjectSource`.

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
use crate::frame::{Header, Kind};
use crate::options::{Mode, Options};
use crate::recover::{self, Recovered, disk_error};
use crate::resident::ResidentObject;
use crate::segment::{Failure, Segment, fatal};
use crate::snapshot;
use crate::state::Limits;
use crate::stats::Stats;
use crate::watch::Cursor;
use crate::writer::{self, Committed, Shared, WriteResult, Writer, write_snapshot};

/// The number of entries that a list visits per lock acquisition, so that it cannot stall the writer.
const SCAN_CHUNK: usize = 2_048;

/// The maximum number of commands taken from the queue at a time.
const BATCH_WRITES: usize = 512;

/// A batch is closed once its objects have this many bytes.
const BATCH_BYTES: usize = 4 << 20;

/// The minimum revision increase at a new incarnation.
const MIN_REVISION_JUMP: u64 = 1 << 32;

/// Versioned objects in memory with a write-ahead log.
pub struct Store {
    shared: Arc<Shared>,
    backend: Backend,
    object_limit: usize,
    incarnation: u128,
    encryption: Encryption,
}

enum Backend {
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
        let limits = Limits {
            events: options.window_events,
            bytes: options.window_bytes,
            compressed: options.compressed,
            plain_bytes: options.plain_bytes,
        };
        let mut decoder = Decoder::new(options.encryption.clone());
        let mut recovered = recover::recover(disk.as_ref(), limits, &mut decoder)?;
        if options.new_incarnation && recovered.incarnation.is_none() {
            return Err(OpenError::Missing);
        }
        writer::clean_up(disk.as_ref(), recovered.base.as_ref(), &recovered.untrimmed)
            .map_err(disk_error("clean up", ""))?;
        let incarnation = match (recovered.incarnation, options.new_incarnation) {
            (Some(incarnation), false) if decoder.stale > 0 => {
                rewrite(disk.as_ref(), incarnation, &options, &mut recovered)
                    .map_err(open_failure("change the encryption of"))?;
                tracing::info!(
                    records = decoder.stale,
                    "rewrote the object store with each resource's current encryption provider"
                );
                incarnation
            }
            (Some(incarnation), false) => incarnation,
            (Some(_), true) => begin_incarnation(disk.as_ref(), &options, &mut recovered)?,
            (None, _) => new_incarnation(&options),
        };
        let Recovered {
            state,
            incarnation: _,
            base: _,
            untrimmed: _,
            tail,
            next_segment,
            log_bytes,
            snapshot_size,
        } = recovered;
        let segment = match tail {
            Some(tail) => {
                let last = (tail.last.0, tail.last.1.as_slice());
                Segment::resume(
                    disk.as_ref(),
                    tail.number,
                    tail.salt,
                    tail.end,
                    last,
                    options.segment_bytes,
                )
                .map_err(disk_error("repair", &crate::segment::file_name(tail.number)))?
            }
            None => {
                let header = Header {
                    kind: Kind::Segment,
                    incarnation,
                    segment: next_segment,
                    revision: state.revision().0,
                    count: 0,
                };
                Segment::create(disk.as_ref(), &header, options.segment_bytes, 0)
                    .map_err(open_failure("create the log"))?
            }
        };
        let shared = Arc::new(Shared::new(state));
        let mut writer = Writer {
            shared: shared.clone(),
            disk,
            mode,
            segment_bytes: options.segment_bytes,
            snapshot_bytes: options.snapshot_bytes,
            incarnation,
            segment,
            log_bytes,
            snapshot_size,
            reserve_bytes: options.reserve_bytes,
            encryption: options.encryption.clone(),
            disk_full: Default::default(),
            buffer: Vec::new(),
            snapshot_job: None,
            failed: None,
        };
        writer.prepare().map_err(open_failure("prepare the log"))?;
        let backend = match mode {
            Mode::Inline => Backend::Inline(Box::new(Mutex::new(Some(writer)))),
            Mode::Thread => {
                spawn_writer(writer, options.queue).map_err(disk_error("start a thread for", ""))?
            }
        };
        Ok(Arc::new(Self {
            shared,
            backend,
            object_limit: options.object_limit,
            incarnation,
            encryption: options.encryption,
        }))
    }

    /// Returns the incarnation ID in hexadecimal. It changes when a backup is restored.
    pub fn incarnation(&self) -> String {
        format!("{:032x}", self.incarnation)
    }

    /// Returns the oldest revision from which every resource can be listed and watched.
    pub fn oldest(&self) -> Revision {
        self.shared.read().oldest()
    }

    /// Returns the reason if the store was closed, on request or by a disk failure.
    pub fn closed(&self) -> Option<String> {
        self.shared.read().closed().map(str::to_owned)
    }

    pub fn stats(&self) -> Stats {
        let counters = &self.shared.counters;
        let state = self.shared.read();
        let (objects, object_bytes) = state.size();
        let (events, event_bytes) = state.window();
        Stats {
            writes: counters.writes.get(),
            refused: counters.refused.get(),
            full: counters.full.get(),
            read_only: counters.read_only.get(),
            batches: counters.batches.get(),
            log_bytes: counters.log_bytes.get(),
            snapshots: counters.snapshots.get(),
            snapshots_full: counters.snapshots_full.get(),
            objects: objects as u64,
            object_bytes,
            events: events as u64,
            event_bytes: event_bytes as u64,
            revision: state.revision(),
            oldest: state.oldest(),
        }
    }

    /// Completes pending writes and closes the store and its files. Later reads and writes fail, and watches end.
    pub async fn close(&self) {
        match &self.backend {
            Backend::Inline(writer) => {
                let writer = writer.locked().take();
                if let Some(writer) = writer {
                    writer.finish(CLOSED);
                }
            }
            Backend::Thread { commands, .. } => {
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
            (state.all(), state.revision())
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
        let recovered = recover::recover(from, Limits::new(1, 1), &mut decoder)?;
        let incarnation = recovered.incarnation.ok_or(OpenError::Missing)?;
        write_backup(
            to,
            incarnation,
            &recovered.state.all(),
            recovered.state.revision(),
            encryption,
        )
    }

    fn closed_error(&self) -> Error {
        Error::Closed(self.closed().unwrap_or_else(|| CLOSED.to_owned()))
    }

    fn check(&self, write: &Write) -> Result<(), Error> {
        let Change::Put(draft) = &write.change else {
            return Ok(());
        };
        assert!(
            is_draft(&draft.json, draft.splice),
            "a draft must have an empty resource version at its splice offset"
        );
        let size = draft.json.len();
        if size > self.object_limit {
            return Err(Error::TooLarge {
                key: write.key.clone(),
                size,
                limit: self.object_limit,
            });
        }
        Ok(())
    }

    async fn commit(&self, write: Write) -> Result<Arc<Object>, Error> {
        self.check(&write)?;
        match &self.backend {
            Backend::Inline(writer) => {
                let committed = match writer.locked().as_mut() {
                    Some(writer) => writer.commit(vec![write]),
                    None => return Err(self.closed_error()),
                };
                committed.wake();
                let Committed { mut results, .. } = committed;
                results.pop().expect("each write has a result")
            }
            Backend::Thread { commands, .. } => {
                let (reply, receiver) = oneshot::channel();
                let commands = commands.as_ref().ok_or_else(|| self.closed_error())?;
                if commands.send(Command::Write(write, reply)).await.is_err() {
                    return Err(self.closed_error());
                }
                receiver.await.unwrap_or_else(|_| Err(self.closed_error()))
            }
        }
    }

    async fn list_as(
        &self,
        request: &ListRequest<'_>,
        load: fn(&ResidentObject) -> Arc<Object>,
    ) -> Result<Page, Error> {
        match self.list_page(request, SCAN_CHUNK, load).await {
            // The newest revision expired between two chunks: retry under a single lock.
            Err(Error::Expired { .. }) if request.at.is_none() => {
                self.list_page(request, usize::MAX, load).await
            }
            result => result,
        }
    }

    /// Lists a page, visiting `visits` entries per lock. The client's filter may be slow, so it runs unlocked.
    async fn list_page(
        &self,
        request: &ListRequest<'_>,
        visits: usize,
        load: fn(&ResidentObject) -> Arc<Object>,
    ) -> Result<Page, Error> {
        let (mut at, mut position) = (request.at, None::<(SmolStr, SmolStr)>);
        let (mut objects, mut remaining, mut part) = (Vec::new(), 0, Vec::new());
        loop {
            let revision = {
                let state = self.shared.read();
                state.check_open()?;
                let revision = *at.get_or_insert(state.revision());
                state.check(request.resource, request.namespace, revision)?;
                let after = position.as_ref().map(|(namespace, name)| (&**namespace, &**name));
                position = state.scan(request, revision, after.or(request.after), visits, &mut part);
                revision
            };
            for object in part.drain(..).filter(|object| (request.filter)(object.head())) {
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
    objects: &[ResidentObject],
    revision: Revision,
    encryption: &Encryption,
) -> Result<BackupInfo, OpenError> {
    let header = Header {
        kind: Kind::Snapshot,
        incarnation,
        segment: 1,
        revision: revision.0,
        count: objects.len() as u64,
    };
    snapshot::write(disk, &header, objects, encryption).map_err(open_failure("write a backup"))?;
    Ok(BackupInfo {
        revision,
        objects: header.count,
    })
}

const CLOSED: &str = "it is shutting down";

fn new_incarnation(options: &Options) -> u128 {
    let mut bytes = [0; 16];
    options.env.random.fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

fn is_draft(json: &[u8], splice: usize) -> bool {
    splice > 0 && json.get(splice - 1..=splice) == Some(b"\"\"")
}

fn open_failure(action: &'static str) -> impl FnOnce(Failure) -> OpenError {
    move |failure| {
        let error = match failure {
            Failure::Full => std::io::Error::from(std::io::ErrorKind::StorageFull),
            Failure::NoDescriptor => std::io::Error::other("too many open files"),
            Failure::Fatal(reason) => std::io::Error::other(reason),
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
    let incarnation = new_incarnation(options);
    // This backup or an older one may have been restored before. Only the clock prevents reusing revisions.
    let now = options.env.now().as_microsecond().unsigned_abs();
    let revision =
        Revision(now.max(recovered.state.revision().0 + MIN_REVISION_JUMP + now % MIN_REVISION_JUMP));
    recovered.state.reset_to(revision);
    rewrite(disk, incarnation, options, recovered).map_err(open_failure("start a new incarnation"))?;
    Ok(incarnation)
}

/// Durably replaces all files with a snapshot of the recovered state.
fn rewrite(
    disk: &dyn Disk,
    incarnation: u128,
    options: &Options,
    recovered: &mut Recovered,
) -> Result<(), Failure> {
    let objects = recovered.state.all();
    let header = Header {
        kind: Kind::Snapshot,
        incarnation,
        segment: recovered.next_segment,
        revision: recovered.state.revision().0,
        count: objects.len() as u64,
    };
    recovered.snapshot_size = write_snapshot(disk, &header, &objects, &options.encryption)?;
    recovered.tail = None;
    recovered.log_bytes = 0;
    disk.sync_directory()
        .map_err(|error| fatal("sync the directory of", "a snapshot", &error))
}

fn spawn_writer(writer: Writer, queue: usize) -> std::io::Result<Backend> {
    let (commands, queue) = mpsc::channel(queue.max(1));
    let thread = std::thread::Builder::new()
        .name("store-writer".to_owned())
        .spawn(move || {
            let _guard = CloseOnPanic(writer.shared.clone());
            run_writer(writer, queue);
        })?;
    Ok(Backend::Thread {
        commands: Some(commands),
        thread: Some(thread),
    })
}

/// Ends all watches if the writer panics.
struct CloseOnPanic(Arc<Shared>);

impl Drop for CloseOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.write().close("its writer panicked");
        }
    }
}

/// The writer thread, which commits queued writes in batches.
fn run_writer(mut writer: Writer, mut queue: mpsc::Receiver<Command>) {
    let mut commands = Vec::with_capacity(BATCH_WRITES);
    let mut closing = Vec::new();
    while closing.is_empty() && queue.blocking_recv_many(&mut commands, BATCH_WRITES) > 0 {
        let mut batch = Batch::default();
        for command in commands.drain(..) {
            match command {
                Command::Write(write, reply) => batch.push(write, reply),
                Command::Close(done) => closing.push(done),
            }
            if batch.bytes >= BATCH_BYTES {
                std::mem::take(&mut batch).commit(&mut writer);
            }
        }
        batch.commit(&mut writer);
    }
    queue.close();
    // Callers treat dropped commands as a closed store.
    drop(queue);
    writer.finish(CLOSED);
    for done in closing {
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
        let mut committed = writer.commit(self.writes);
        for (reply, result) in self.replies.into_iter().zip(committed.results.drain(..)) {
            // The write stays committed even if its caller was cancelled.
            reply.send(result).ok();
        }
        committed.wake();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Backend::Thread { commands, thread } = &mut self.backend {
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
            let resident = {
                let state = self.shared.read();
                state.check_open()?;
                state.get(key).cloned()
            };
            Ok(resident.as_ref().map(ResidentObject::load))
        })
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_as(request, ResidentObject::load))
    }

    fn list_heads<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_as(request, |resident| Arc::clone(resident.head())))
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        Box::pin(async move {
            let cursor = Cursor::open(&self.shared, request)?;
            Ok(Box::new(cursor) as Box<dyn Watch>)
        })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        Box::pin(self.commit(write))
    }
}
