//! Writes the log: appends batches, and rewrites it when it has doubled. After any failure it can be called again.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, fs, io};

use clock::Env;
use clock::disk::{Disk, DiskFile, SystemDisk};
use store::encryption::NamedKey;
use store::frame;

use crate::format::{self, BlobLocation, Commit, LOG_FILE, NEW_LOG_FILE};
use crate::key_file;
use crate::state::{Batch, TableId};

/// The log is compacted when it exceeds twice the size of its live data plus this many bytes.
const COMPACTION_SLACK_BYTES: u64 = 256 << 10;
/// Frames are written in chunks of about this many bytes.
const CHUNK_BYTES: usize = 128 << 10;

/// The offsets of a log's blobs and commits.
#[derive(Debug)]
pub(crate) struct LogLayout {
    salt: u32,
    /// The end of the valid part.
    end: u64,
    /// The size in bytes beyond which the log is compacted.
    compact_at: u64,
    /// The last commits of a log that was just read. They are written once more, because after a failed sync they may
    /// exist only in the page cache.
    pub(crate) last_commits: Vec<u8>,
    /// The offset of each written object, by its serial.
    pub(crate) blobs: HashMap<u64, u64>,
    /// The ID of each table's last commit.
    pub(crate) commits: BTreeMap<TableId, u64>,
}

impl LogLayout {
    pub(crate) fn new(salt: u32, end: u64) -> Self {
        Self {
            salt,
            end,
            compact_at: 0,
            last_commits: Vec::new(),
            blobs: HashMap::new(),
            commits: BTreeMap::new(),
        }
    }

    pub(crate) fn plan_compaction(&mut self, live_bytes: u64) {
        self.compact_at = 2 * live_bytes + COMPACTION_SLACK_BYTES;
    }

    /// Appends a batch durably. The layout changes only if all of it was written.
    fn append(&mut self, file: &mut dyn DiskFile, batch: &Batch, cipher: &NamedKey) -> io::Result<()> {
        let mut out = Appender::new(file, self.salt, self.end);
        let mut new_blobs = HashMap::new();
        let mut commits = Vec::new();
        for update in &batch.updates {
            let cipher = is_encrypted(&update.table).then_some(cipher);
            let mut entries = Vec::with_capacity(update.entries.len());
            for (key, object) in &update.entries {
                let mut offset = 0;
                if let Some(object) = object {
                    let existing_offset = self.blobs.get(&object.serial).or(new_blobs.get(&object.serial));
                    offset = existing_offset.copied().unwrap_or(out.end());
                    if existing_offset.is_none() {
                        let location = BlobLocation {
                            salt: self.salt,
                            offset,
                        };
                        out.frame(|payload| format::put_blob(payload, object, location, cipher))?;
                        new_blobs.insert(object.serial, offset);
                    }
                }
                entries.push((key.clone(), offset));
            }
            let previous_id = self.commits.get(&update.table).filter(|_| !update.is_full_table);
            commits.push(Commit {
                table: update.table.clone(),
                id: self.end,
                previous_id: previous_id.copied().unwrap_or(0),
                metadata: update.metadata.clone(),
                entries,
            });
        }
        if !new_blobs.is_empty() {
            out.sync()?;
        }
        for _copy in 0..2 {
            for commit in &commits {
                out.frame(|payload| format::put_commit(payload, commit))?;
            }
            for key in &batch.removed_streams {
                out.frame(|payload| format::put_removal(payload, key))?;
            }
        }
        out.sync()?;
        self.end = out.end();
        self.blobs.extend(new_blobs);
        self.commits
            .extend(commits.into_iter().map(|commit| (commit.table, commit.id)));
        for key in &batch.removed_streams {
            self.commits.remove(&TableId::Stream(key.clone()));
        }
        Ok(())
    }
}

fn is_encrypted(table: &TableId) -> bool {
    match table {
        TableId::Stream(key) => key.group.is_empty() && key.resource == "secrets",
        TableId::Cache | TableId::Queue => true,
    }
}

/// A mirror's paths in the file system, and the secret that its key file holds.
pub(crate) struct MirrorFiles {
    pub(crate) directory: PathBuf,
    pub(crate) key_file: PathBuf,
    pub(crate) secret: Vec<u8>,
}

impl fmt::Debug for MirrorFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.directory.fmt(f)
    }
}

/// The sole writer of a mirror's directory.
#[derive(Debug)]
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    cipher: NamedKey,
    env: Env,
    /// `None` until there is a log.
    layout: Option<LogLayout>,
    /// `Some` while the log is known to be durable and to end at `LogLayout::end`.
    file: Option<Box<dyn DiskFile>>,
    /// `None` on a simulated disk.
    pub(crate) files: Option<MirrorFiles>,
}

impl Writer {
    pub(crate) fn new(disk: Arc<dyn Disk>, cipher: NamedKey, env: Env, layout: Option<LogLayout>) -> Self {
        Self {
            disk,
            cipher,
            env,
            layout,
            file: None,
            files: None,
        }
    }

    /// Recreates the key file if it was deleted, and schedules a rewrite of the log if the log was deleted. The
    /// deletion must be checked for, because appending to an unlinked file would silently succeed.
    pub(crate) fn restore_files(&mut self) -> io::Result<()> {
        let Some(files) = &self.files else { return Ok(()) };
        if fs::read(&files.key_file).ok().as_ref() != Some(&files.secret) {
            tracing::warn!(path = ?files.key_file, "the mirror's key was removed or replaced, and is being recreated");
            key_file::write(&files.key_file, &files.secret)?;
        }
        if !files.directory.join(LOG_FILE).try_exists()? {
            if self.layout.take().is_some() {
                tracing::warn!(path = ?files.directory, "the mirror's log was removed, and is being recreated");
            }
            self.file = None;
            // Reopen the directory in case it was deleted too. If it is still the same directory, opening fails
            // because this process holds its lock, and the existing handle stays in use.
            if let Ok(disk) = SystemDisk::open(&files.directory) {
                self.disk = Arc::new(disk);
            }
        }
        Ok(())
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.layout.as_ref().map_or(0, |layout| layout.end)
    }

    pub(crate) fn needs_rewrite(&self) -> bool {
        self.layout
            .as_ref()
            .is_none_or(|layout| layout.end > layout.compact_at)
    }

    /// Makes `changes` durable. If `full_batch` is given, the log is rewritten from it. If it is not given, or the
    /// rewrite fails (as on a full disk), `changes` are appended to the existing log.
    pub(crate) fn write(&mut self, changes: &Batch, full_batch: Option<Batch>) -> io::Result<()> {
        if let Some(full_batch) = full_batch {
            match (self.rewrite(&full_batch), &mut self.layout) {
                (Ok(()), _) => return self.append(&Batch::default()),
                (Err(error), None) => return Err(error),
                (Err(error), Some(layout)) => {
                    tracing::warn!(%error, "cannot compact the mirror's log");
                    layout.compact_at = layout.end + layout.end / 8 + COMPACTION_SLACK_BYTES;
                }
            }
        }
        self.append(changes)
    }

    fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let layout = self
            .layout
            .as_mut()
            .expect("a rewrite creates the log before the first append");
        let mut file = match self.file.take() {
            Some(file) => file,
            None => reopen(&*self.disk, layout)?,
        };
        if (!batch.updates.is_empty() || !batch.removed_streams.is_empty())
            && let Err(error) = layout.append(&mut *file, batch, &self.cipher)
        {
            // Free the space immediately. If this fails too, the next call tries again.
            self.file = reopen(&*self.disk, layout).ok();
            return Err(error);
        }
        self.file = Some(file);
        Ok(())
    }

    /// Writes a new log and renames it over the old one. The rename becomes durable only with the next append, which
    /// syncs the directory.
    fn rewrite(&mut self, full_batch: &Batch) -> io::Result<()> {
        let salt = self.env.random_u64() as u32;
        let written = self.disk.create(NEW_LOG_FILE).and_then(|mut file| {
            let mut out = Appender::new(&mut *file, 0, 0);
            for _copy in 0..2 {
                out.frame(|payload| format::put_header(payload, salt))?;
            }
            out.write()?;
            let mut layout = LogLayout::new(salt, out.end());
            layout.append(&mut *file, full_batch, &self.cipher)?;
            layout.plan_compaction(layout.end);
            self.disk.rename(NEW_LOG_FILE, LOG_FILE)?;
            Ok(layout)
        });
        if written.is_err() {
            // The first error is the one to report, and `reopen` removes the file too.
            drop(self.disk.remove(NEW_LOG_FILE));
        }
        self.layout = Some(written?);
        self.file = None;
        Ok(())
    }
}

/// Opens the log for appending, and syncs it. First removes what a crash or a failed write may have left behind: the
/// temporary file, and any bytes after the valid end of the log.
fn reopen(disk: &dyn Disk, layout: &mut LogLayout) -> io::Result<Box<dyn DiskFile>> {
    if disk.list()?.iter().any(|name| name == NEW_LOG_FILE) {
        disk.remove(NEW_LOG_FILE)?;
    }
    let mut file = disk.open(LOG_FILE)?;
    file.truncate(layout.end)?;
    file.write_at(
        layout.end - layout.last_commits.len() as u64,
        &layout.last_commits,
    )?;
    file.sync()?;
    layout.last_commits = Vec::new();
    disk.sync_directory()?;
    Ok(file)
}

/// Buffers frames for the end of a file.
struct Appender<'a> {
    file: &'a mut dyn DiskFile,
    salt: u32,
    /// The file offset at which `buffer` will be written.
    offset: u64,
    buffer: Vec<u8>,
}

impl<'a> Appender<'a> {
    fn new(file: &'a mut dyn DiskFile, salt: u32, offset: u64) -> Self {
        Self {
            file,
            salt,
            offset,
            buffer: Vec::new(),
        }
    }

    fn end(&self) -> u64 {
        self.offset + self.buffer.len() as u64
    }

    fn frame(&mut self, put_payload: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let start = self.buffer.len();
        self.buffer.resize(start + frame::PREFIX_BYTES, 0);
        put_payload(&mut self.buffer);
        frame::write_prefix(&mut self.buffer[start..], self.salt);
        if self.buffer.len() >= CHUNK_BYTES {
            self.write()
        } else {
            Ok(())
        }
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset = self.end();
        self.buffer.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        self.file.sync()
    }
}
