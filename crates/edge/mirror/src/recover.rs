//! Rebuilds the state from a log that may be truncated or corrupt. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use store::encryption::NamedKey;
use store::frame;

use crate::format::{self, BlobLocation, Commit, Frame, HEADER_BYTES};
use crate::object::Key;
use crate::state::{State, Table, TableId, TableMetadata, queue_sequence};
use crate::writer::LogLayout;
use crate::{Integrity, Object, OpenError};

/// The state recovered from a log.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) state: State,
    /// `None` if the log is unusable and must be replaced.
    pub(crate) layout: Option<LogLayout>,
    /// How many objects and commits were lost.
    pub(crate) losses: usize,
}

/// A table as its commits describe it.
#[derive(Default)]
struct TableIndex {
    last_commit: u64,
    metadata: TableMetadata,
    /// Whether a commit was lost since the table was last written in full.
    has_missing_commit: bool,
    blob_offsets: BTreeMap<Key, BlobOffsets>,
}

/// The log offsets of the versions of one object.
#[derive(Clone, Copy, Default)]
struct BlobOffsets {
    latest: u64,
    /// The newest blob with a valid checksum, or 0.
    intact: u64,
}

/// The valid frames of a log.
#[derive(Default)]
struct Scan<'a> {
    blobs: HashMap<u64, &'a [u8]>,
    indexes: BTreeMap<TableId, TableIndex>,
    /// Where the commits of the last batch begin.
    last_commits_start: usize,
    /// The end of the last valid frame.
    end: usize,
}

impl<'a> Scan<'a> {
    fn of(file: &'a [u8], salt: u32) -> Self {
        let mut scan = Self {
            last_commits_start: 2 * HEADER_BYTES,
            end: 2 * HEADER_BYTES,
            ..Self::default()
        };
        let mut offset = scan.end;
        loop {
            let Some(payload) = frame::read(file, offset, salt) else {
                match frame::find(file, offset + 1, salt) {
                    Some(next) => offset = next,
                    None => return scan,
                }
                continue;
            };
            match format::decode_frame(payload) {
                Some(Frame::Blob) => {
                    scan.blobs.insert(offset as u64, payload);
                    scan.last_commits_start = offset + frame::PREFIX_BYTES + payload.len();
                }
                Some(Frame::Commit(commit)) => {
                    scan.last_commits_start = scan.last_commits_start.max(offset.min(commit.id as usize));
                    scan.apply(commit);
                }
                Some(Frame::Removal(key)) => drop(scan.indexes.remove(&TableId::Stream(key))),
                None => {}
            }
            offset += frame::PREFIX_BYTES + payload.len();
            scan.end = offset;
        }
    }

    fn apply(&mut self, commit: Commit) {
        let index = self.indexes.entry(commit.table).or_default();
        if commit.id == index.last_commit {
            // Skip the commit's duplicate copy.
            return;
        }
        if commit.previous_id == 0 {
            *index = TableIndex::default();
        }
        index.has_missing_commit |= commit.previous_id != index.last_commit;
        index.last_commit = commit.id;
        index.metadata = commit.metadata;
        for (key, blob) in commit.entries {
            if blob == 0 {
                index.blob_offsets.remove(&key);
                continue;
            }
            let offsets = index.blob_offsets.entry(key).or_default();
            offsets.latest = blob;
            if self.blobs.contains_key(&blob) {
                offsets.intact = blob;
            }
        }
    }
}

pub(crate) fn recover(file: &[u8], cipher: &NamedKey) -> Result<Recovered, OpenError> {
    let salt = match format::read_header(file) {
        Some((format::VERSION, salt)) => salt,
        Some((version, _)) => return Err(OpenError::NewerFormat(version)),
        None => {
            return Ok(Recovered {
                losses: 1,
                ..Recovered::default()
            });
        }
    };
    let Scan {
        blobs,
        indexes,
        last_commits_start,
        end,
    } = Scan::of(file, salt);
    let mut state = State::default();
    let mut layout = LogLayout::new(salt, end as u64);
    layout.last_commits = file.get(last_commits_start..end).unwrap_or_default().to_vec();
    let mut loaded = HashMap::<u64, Arc<Object>>::new();
    let (mut losses, mut live_bytes) = (0, 0);
    for (
        id,
        TableIndex {
            last_commit,
            mut metadata,
            has_missing_commit,
            mut blob_offsets,
        },
    ) in indexes
    {
        let is_stream = matches!(id, TableId::Stream(_));
        if has_missing_commit && id == TableId::Cache {
            // Drop the whole cache, because the missing commit may have revoked an authorization decision.
            blob_offsets.clear();
        }
        let (mut stale_count, mut missing_count) = (0, usize::from(has_missing_commit));
        let mut objects = Vec::with_capacity(blob_offsets.len());
        for (key, offsets) in blob_offsets {
            // If the latest version is damaged, a stream's object falls back to an earlier version. Cache entries and
            // queued writes do not, because a stale authorization decision or write is unsafe.
            let offset = if is_stream { offsets.intact } else { offsets.latest };
            let object = loaded.get(&offset).cloned().or_else(|| {
                let payload = blobs.get(&offset)?;
                let object = format::read_blob(payload, &key, BlobLocation { salt, offset }, cipher)?;
                let object = if is_stream {
                    state.interner.intern(object)
                } else {
                    state.interner.assign_serial(object)
                };
                layout.blobs.insert(object.serial, offset);
                loaded.insert(offset, object.clone());
                live_bytes += frame::PREFIX_BYTES + payload.len();
                Some(object)
            });
            let Some(object) = object else {
                missing_count += 1;
                continue;
            };
            stale_count += usize::from(offset != offsets.latest);
            live_bytes += 2 * (key.0.len() + key.1.len() + 6);
            objects.push((key, object));
        }
        if missing_count > 0 {
            metadata.integrity = Integrity::Incomplete;
        } else if stale_count > 0 && metadata.integrity == Integrity::Synced {
            metadata.integrity = Integrity::Stale;
        }
        let mut table = Table::new(metadata, objects.into_iter().collect());
        if stale_count + missing_count > 0 {
            losses += stale_count + missing_count;
            table.mark_all_dirty();
        }
        layout.commits.insert(id.clone(), last_commit);
        match id {
            TableId::Stream(key) => drop(state.streams.insert(key, table)),
            TableId::Cache => state.cache = table,
            TableId::Queue => state.queue = table,
        }
    }
    let sequences = state.queue.objects().values().map(|write| queue_sequence(write));
    state.last_sequence = sequences.max().unwrap_or(0);
    layout.plan_compaction(live_bytes as u64);
    Ok(Recovered {
        state,
        layout: Some(layout),
        losses,
    })
}
