//! [`Mirror`], the public handle to the in-memory state and the log writer.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use aws_lc_rs::hmac;
use bytes::Bytes;
use clock::disk::{Disk, SystemDisk};
use clock::{Env, MutexExt as _};
use jiff::Timestamp;
use smol_str::SmolStr;
use store::encryption::NamedKey;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::recover::{Recovered, recover};
use crate::state::{State, Table, TableMetadata, queue_sequence};
use crate::writer::{MirrorFiles, Writer};
use crate::{
    Change, Event, ImportCounts, ImportError, Integrity, Object, OpenError, QueueFull, Snapshot, StreamInfo,
    StreamKey, WriteError, format, key_file, yurthub,
};

/// How long changes are collected before they are written.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// How long a bookmark may stay unwritten. Edge nodes often have flash storage that wears out.
const BOOKMARK_WRITE_DELAY: Duration = Duration::from_secs(60);
/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Streams, a key-value cache and queued writes. Cheap to clone.
///
/// Only the constructors, [`Self::flush`] and [`Self::import_yurthub`] block on the disk.
#[derive(Clone)]
pub struct Mirror(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Locked before `state`. `None` for a mirror in memory.
    writer: Option<Mutex<Writer>>,
    write_status: Mutex<WriteStatus>,
    changed: Notify,
    damaged_at_open: usize,
    secret: hmac::Key,
    env: Env,
    /// When the mirror was opened, and its running time at that point.
    opened_at: (Instant, Timestamp),
}

#[derive(Clone)]
struct WriteStatus {
    log_bytes: u64,
    /// Why the last write to the log failed, if it did.
    error: Option<String>,
}

/// An offline write that awaits replay to the cloud.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedWrite {
    /// A later write with the same key replaces this one.
    pub key: SmolStr,
    /// A monotonically increasing sequence number.
    pub sequence: u64,
    /// The write, as the caller encoded it.
    pub value: Bytes,
}

/// Statistics for status and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    pub streams: usize,
    /// The objects of all streams. A shared one counts once in each.
    pub objects: usize,
    pub cache_entries: usize,
    pub queued: usize,
    pub log_bytes: u64,
    /// How many objects or commits were found lost when the mirror was opened.
    pub damaged_at_open: usize,
    /// Why the last write to the disk failed, until one succeeds.
    pub write_error: Option<String>,
}

impl Mirror {
    /// Opens the mirror in a directory, which it locks. The directory and the key file are created if needed.
    pub fn open_directory(directory: &Path, key_file: &Path, env: &Env) -> Result<Self, OpenError> {
        let path_error = |path: &Path, source| OpenError::Path {
            path: path.to_owned(),
            source,
        };
        let disk = SystemDisk::open(directory).map_err(|error| path_error(directory, error))?;
        let secret = key_file::read_or_create(key_file, env).map_err(|error| path_error(key_file, error))?;
        let mirror = Self::open(Arc::new(disk), &secret, env)?;
        if let Some(writer) = &mirror.0.writer {
            writer.locked().files = Some(MirrorFiles {
                directory: directory.to_owned(),
                key_file: key_file.to_owned(),
                secret,
            });
        }
        Ok(mirror)
    }

    /// Opens the mirror on a disk, without writing to it. Data encrypted with another `secret` counts as lost.
    ///
    /// # Errors
    /// [`OpenError::Read`], [`OpenError::NewerFormat`].
    pub fn open(disk: Arc<dyn Disk>, secret: &[u8], env: &Env) -> Result<Self, OpenError> {
        let cipher = NamedKey::new("mirror", secret);
        let Recovered {
            state,
            layout,
            losses,
        } = match disk.read(format::LOG_FILE) {
            Ok(file) => recover(&file, &cipher)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Recovered::default(),
            Err(error) => return Err(OpenError::Read(error)),
        };
        if losses > 0 {
            tracing::warn!(losses, "the mirror's log is damaged or its key has changed");
        }
        let writer = Writer::new(disk, cipher, env.clone(), layout);
        Ok(Self::new(state, Some(writer), losses, secret, env))
    }

    pub fn in_memory(env: &Env) -> Self {
        Self::new(State::default(), None, 0, &key_file::random_secret(env), env)
    }

    fn new(state: State, writer: Option<Writer>, damaged_at_open: usize, secret: &[u8], env: &Env) -> Self {
        let last_use = state.streams.values().map(|table| table.metadata.last_used).max();
        Self(Arc::new(Shared {
            opened_at: (Instant::now(), last_use.unwrap_or_else(|| env.now())),
            state: Mutex::new(state),
            write_status: Mutex::new(WriteStatus {
                log_bytes: writer.as_ref().map_or(0, Writer::log_bytes),
                error: None,
            }),
            writer: writer.map(Mutex::new),
            changed: Notify::new(),
            damaged_at_open,
            secret: hmac::Key::new(hmac::HMAC_SHA256, secret),
            env: env.clone(),
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.locked()
    }

    /// Changes the state and wakes the writer.
    fn modify_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.0.changed.notify_one();
        result
    }

    /// Writes changes to the disk shortly after they are made, and retries after failures. Never returns.
    pub async fn run(&self) {
        loop {
            tokio::select! {
                () = self.0.changed.notified() => tokio::time::sleep(DEBOUNCE).await,
                () = tokio::time::sleep(BOOKMARK_WRITE_DELAY) => {}
            }
            while self.sync().await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Makes all changes so far durable.
    ///
    /// # Errors
    /// If the disk is full or fails. The changes stay in memory and are included in the next write.
    pub async fn sync(&self) -> Result<(), WriteError> {
        let mirror = self.clone();
        let flushed = tokio::task::spawn_blocking(move || mirror.flush()).await;
        flushed.map_err(io::Error::other)?
    }

    /// The blocking variant of [`Self::sync`].
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub fn flush(&self) -> Result<(), WriteError> {
        let Some(mut writer) = self.0.writer.as_ref().map(Mutex::locked) else {
            self.state().take_changes();
            return Ok(());
        };
        let restored = writer.restore_files();
        let (changes, full_batch) = {
            let mut state = self.state();
            (
                state.take_changes(),
                writer.needs_rewrite().then(|| state.full_batch()),
            )
        };
        let result = writer.write(&changes, full_batch).and(restored);
        if result.is_err() {
            self.state().mark_unwritten(changes);
        }
        let error = result.as_ref().err().map(io::Error::to_string);
        let mut write_status = self.0.write_status.locked();
        match (&write_status.error, &error) {
            (None, Some(error)) => {
                tracing::error!(%error, "cannot write the mirror; changes are kept in memory")
            }
            (Some(_), None) => tracing::info!("writes to the mirror succeed again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        *write_status = WriteStatus {
            log_bytes: writer.log_bytes(),
            error,
        };
        Ok(result?)
    }

    /// Returns statistics for status and metrics.
    pub fn stats(&self) -> Stats {
        let WriteStatus {
            log_bytes,
            error: write_error,
        } = self.0.write_status.locked().clone();
        let state = self.state();
        Stats {
            streams: state.streams.len(),
            objects: state.streams.values().map(|table| table.objects().len()).sum(),
            cache_entries: state.cache.objects().len(),
            queued: state.queue.objects().len(),
            log_bytes,
            damaged_at_open: self.0.damaged_at_open,
            write_error,
        }
    }

    /// Derives a key for one purpose. The key is stable as long as the key file is unchanged.
    pub fn derive_key(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&self.0.secret, purpose.as_bytes());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Imports the objects that YurtHub cached with the node's identity, as one [`Integrity::Imported`] stream per
    /// resource. YurtHub's files are left as they are. If this mirror has been written before, imports nothing and
    /// returns `None`.
    ///
    /// # Errors
    /// If a directory cannot be listed. Unreadable files are skipped and counted.
    pub fn import_yurthub(&self, folder: &Path) -> Result<Option<ImportCounts>, ImportError> {
        if self.stats() != Stats::default() {
            return Ok(None);
        }
        let (lists, imported) = yurthub::read(folder)?;
        self.modify_state(|state| {
            for (key, objects) in lists {
                let newest = objects.iter().map(yurthub::revision).max().unwrap_or(0);
                state.replace(
                    &key,
                    objects,
                    self.new_metadata(&newest.to_string(), Integrity::Imported),
                );
            }
        });
        // A failed flush is logged and retried later. No log file exists until a flush succeeds, so a restart before
        // then repeats the import.
        drop(self.flush());
        Ok(Some(imported))
    }

    /// Returns the current time on the clock that [`StreamInfo::last_used`] is measured with.
    ///
    /// This clock advances in whole minutes, and only while the mirror is open. After a restart it resumes from the
    /// latest stored use. A jump of the wall clock therefore does not age a stream.
    pub fn running_time(&self) -> Timestamp {
        let (opened_at, time_at_open) = self.0.opened_at;
        let elapsed = Duration::from_mins(opened_at.elapsed().as_secs() / 60);
        time_at_open.checked_add(elapsed).unwrap_or(time_at_open)
    }

    fn new_metadata(&self, resource_version: &str, integrity: Integrity) -> TableMetadata {
        TableMetadata {
            resource_version: resource_version.into(),
            integrity,
            last_updated: self.0.env.now(),
            last_used: self.running_time(),
        }
    }
}

/// Streams.
impl Mirror {
    /// Sets a stream to a complete list, creating it if needed, and returns the difference. An object that was
    /// recreated under the same name is reported as deleted and added.
    pub fn replace(&self, key: &StreamKey, objects: Vec<Object>, resource_version: &str) -> Vec<Event> {
        self.modify_state(|state| {
            state.replace(
                key,
                objects,
                self.new_metadata(resource_version, Integrity::Synced),
            )
        })
    }

    /// Applies one watch event and advances the stream's resourceVersion. Returns `None` if no object changed or there
    /// is no such stream.
    pub fn apply(&self, key: &StreamKey, change: Change, resource_version: &str) -> Option<Event> {
        self.modify_state(|state| state.apply(key, change, resource_version, self.0.env.now()))
    }

    /// Advances a stream's resourceVersion without changing its objects.
    pub fn bookmark(&self, key: &StreamKey, resource_version: &str) {
        if let Some(table) = self.state().streams.get_mut(key) {
            table.set_resource_version(resource_version, self.0.env.now());
        }
    }

    /// Updates a stream's last-used time.
    pub fn touch(&self, key: &StreamKey) {
        let now = self.running_time();
        if let Some(table) = self.state().streams.get_mut(key) {
            if now.as_second() / 3600 != table.metadata.last_used.as_second() / 3600 {
                table.mark_metadata_dirty();
            }
            table.metadata.last_used = now;
        }
    }

    /// Removes a stream and returns whether it existed.
    pub fn remove_stream(&self, key: &StreamKey) -> bool {
        self.modify_state(|state| state.remove_stream(key))
    }

    pub fn snapshot(&self, key: &StreamKey) -> Option<Snapshot> {
        self.state().streams.get(key).map(|table| Snapshot {
            resource_version: table.metadata.resource_version.clone(),
            integrity: table.metadata.integrity,
            objects: table.objects().values().cloned().collect(),
        })
    }

    pub fn get(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.state().streams.get(key)?.get(namespace, name).cloned()
    }

    /// One stream without its objects.
    pub fn stream(&self, key: &StreamKey) -> Option<StreamInfo> {
        self.state().streams.get_key_value(key).map(stream_info)
    }

    /// All streams, sorted by key.
    pub fn streams(&self) -> Vec<StreamInfo> {
        self.state().streams.iter().map(stream_info).collect()
    }
}

fn stream_info((key, table): (&StreamKey, &Table)) -> StreamInfo {
    let TableMetadata {
        resource_version,
        integrity,
        last_updated,
        last_used,
    } = table.metadata.clone();
    StreamInfo {
        key: key.clone(),
        resource_version,
        integrity,
        objects: table.objects().len(),
        last_updated,
        last_used,
    }
}

/// The key-value cache. Values are encrypted on disk; keys are not.
impl Mirror {
    /// Stores a value. Beyond 20,000 entries or 32 MiB the least recently used are evicted; a value above 16 MiB is
    /// not stored.
    pub fn cache_put(&self, key: &str, value: &[u8]) {
        if self.state().cache_put(key, value) {
            self.0.changed.notify_one();
        }
    }

    /// A cache entry's value. Reading it counts as a use.
    pub fn cache_get(&self, key: &str) -> Option<Bytes> {
        self.state().cache_get(key).map(|entry| entry.bytes.clone())
    }

    /// The cache entries whose keys begin with `prefix`, sorted by key.
    pub fn cache_entries(&self, prefix: &str) -> Vec<(SmolStr, Bytes)> {
        let state = self.state();
        let from_prefix = state
            .cache
            .objects()
            .range((SmolStr::default(), SmolStr::new(prefix))..);
        from_prefix
            .take_while(|(_, entry)| entry.name.starts_with(prefix))
            .map(|(_, entry)| (entry.name.clone(), entry.bytes.clone()))
            .collect()
    }

    /// Removes a cache entry and returns whether it existed.
    pub fn cache_remove(&self, key: &str) -> bool {
        self.modify_state(|state| state.cache_remove(key))
    }
}

/// The queue of offline writes. Values are encrypted on disk; keys are not.
impl Mirror {
    /// Puts a write at the end of the queue, replacing an earlier one with the same key, and returns its sequence
    /// number. It is durable after [`Self::sync`].
    ///
    /// # Errors
    /// If the queue would exceed 10,000 writes or 16 MiB. It is then unchanged.
    pub fn enqueue(&self, key: &str, value: &[u8]) -> Result<u64, QueueFull> {
        self.modify_state(|state| state.enqueue(key, value))
    }

    /// The queue, oldest first.
    pub fn queued(&self) -> Vec<QueuedWrite> {
        let mut writes: Vec<_> = self.state().queue.objects().values().map(queued_write).collect();
        writes.sort_by_key(|write| write.sequence);
        writes
    }

    pub fn queued_write(&self, key: &str) -> Option<QueuedWrite> {
        self.state().queue.get("", key).map(queued_write)
    }

    /// Removes a write that was replayed. Returns `false` if it is gone or a later write has replaced it.
    pub fn dequeue(&self, key: &str, replayed_sequence: u64) -> bool {
        self.modify_state(|state| {
            let write = state
                .queue
                .get("", key)
                .filter(|write| queue_sequence(write) == replayed_sequence);
            write
                .map(|write| write.key())
                .and_then(|key| state.queue.remove(key))
                .is_some()
        })
    }
}

fn queued_write(write: &Arc<Object>) -> QueuedWrite {
    QueuedWrite {
        key: write.name.clone(),
        sequence: queue_sequence(write),
        value: write.bytes.clone(),
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").finish_non_exhaustive()
    }
}
