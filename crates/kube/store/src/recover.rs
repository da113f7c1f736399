//! Recovers the state from the newest valid snapshot and the log after it.
//!
//! Crash leftovers are repaired: a torn last frame, or an unfinished segment or snapshot. Anything else means that
//! durable bytes changed, and opening fails.

use std::io;
use std::sync::Arc;

use clock::disk::Disk;
use storage_api::packed::Reader;
use storage_api::{EncodingCache, Event, EventKind, Key, Object, Revision};

use crate::codec::{DecodeError, Decoder, Record};
use crate::error::OpenError;
use crate::frame::{self, FileHeader, FileKind, HeaderError};
use crate::frame_reader::FrameReader;
use crate::resident::InMemoryObject;
use crate::state::{EvictedData, MemoryLimits, State};
use crate::{segment, snapshot};

/// The first byte of a segment's frames.
pub(crate) const BATCH_TAG: u8 = 1;

/// The revision of a new store. Not 0, because that means "any" to Kubernetes clients.
const FIRST_REVISION: Revision = Revision(1);

#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) state: State,
    /// The store's random ID, which changes on restore. `None` for a new store.
    pub(crate) incarnation: Option<u128>,
    /// The segment to append to.
    pub(crate) last_segment: Option<LastSegment>,
    pub(crate) next_segment: u64,
    /// Earlier segments whose preallocated space a crash left in place, with the offset at which their frames end.
    pub(crate) segments_to_truncate: Vec<(u64, u64)>,
    /// The size of the log after the snapshot.
    pub(crate) log_bytes: u64,
    /// The snapshot that recovery started from.
    pub(crate) base_snapshot: Option<FileHeader>,
    pub(crate) last_snapshot_bytes: u64,
}

/// The end of the log.
#[derive(Debug)]
pub(crate) struct LastSegment {
    pub(crate) number: u64,
    pub(crate) salt: u32,
    pub(crate) end: u64,
    /// The offset and bytes of the last frame, or of the header.
    pub(crate) last_frame: (u64, Vec<u8>),
}

/// The store's files by kind, each sorted by number.
#[derive(Debug, Default)]
pub(crate) struct StoreFiles {
    pub(crate) segments: Vec<u64>,
    pub(crate) snapshots: Vec<u64>,
}

/// Lists the store's files and ignores others.
pub(crate) fn list_files(disk: &dyn Disk) -> io::Result<StoreFiles> {
    let mut files = StoreFiles::default();
    for name in disk.list()? {
        let Some((stem, kind)) = name.split_once('.') else {
            continue;
        };
        let Some(number) = parse_file_number(stem) else {
            continue;
        };
        match kind {
            "log" => files.segments.push(number),
            "snapshot" => files.snapshots.push(number),
            _ => {}
        }
    }
    Ok(files)
}

fn parse_file_number(stem: &str) -> Option<u64> {
    let canonical = stem.len() == 16 && stem.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    canonical.then(|| u64::from_str_radix(stem, 16).ok()).flatten()
}

pub(crate) fn disk_error(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Disk {
        action,
        file: file.to_owned(),
        source,
    }
}

pub(crate) fn corruption_error(file: &str, offset: usize, reason: String) -> OpenError {
    OpenError::Corrupt {
        file: file.to_owned(),
        offset: offset as u64,
        reason,
    }
}

fn header_error(file: &str, error: HeaderError) -> OpenError {
    match error {
        HeaderError::Corrupt => corruption_error(file, 0, "the header is invalid".to_owned()),
        HeaderError::Version(found) => OpenError::Format {
            file: file.to_owned(),
            found,
            supported: frame::VERSION,
        },
    }
}

/// Reads the state without modifying any file.
pub(crate) fn recover(
    disk: &dyn Disk,
    limits: MemoryLimits,
    decoder: &mut Decoder,
) -> Result<Recovered, OpenError> {
    disk.sync_directory().map_err(disk_error("sync", ""))?;
    let files = list_files(disk).map_err(disk_error("list", ""))?;
    let base_snapshot = newest_snapshot(disk, &files, limits, decoder)?;
    let last_snapshot_bytes = base_snapshot.bytes;
    let mut replay = Replay::new(base_snapshot, limits);
    let mut segments: Vec<u64> = files
        .segments
        .into_iter()
        .filter(|number| *number >= replay.expected_segment)
        .collect();
    if let Some(last) = segments.last()
        && is_unfinished_segment(FrameReader::open(disk, &segment::file_name(*last))?)?
    {
        segments.pop();
    }
    let count = segments.len();
    for (index, number) in segments.into_iter().enumerate() {
        let file = FrameReader::open(disk, &segment::file_name(number))?;
        replay.replay_segment(number, file, index + 1 == count, decoder)?;
    }
    let Replay {
        state,
        incarnation,
        expected_segment,
        last_segment,
        mut segments_to_truncate,
        log_bytes,
        base_snapshot,
        corruption,
        last_segment_end: _,
    } = replay;
    if let Some((revision, corruption)) = corruption {
        if last_segment.is_none() || state.revision().0 < revision {
            return Err(corruption);
        }
        tracing::warn!(
            error = %corruption,
            "a snapshot of the object store is corrupt; recovered everything from an older snapshot and the log"
        );
    }
    segments_to_truncate.retain(|(number, _)| {
        last_segment
            .as_ref()
            .is_some_and(|last_segment| last_segment.number != *number)
    });
    Ok(Recovered {
        base_snapshot,
        segments_to_truncate,
        state,
        incarnation,
        last_segment,
        next_segment: expected_segment,
        log_bytes,
        last_snapshot_bytes,
    })
}

/// Returns whether a crash interrupted a segment's creation, leaving no valid header and no frames.
fn is_unfinished_segment(mut file: FrameReader<'_>) -> Result<bool, OpenError> {
    Ok(
        FileHeader::decode(FileKind::Segment, &file.last_frame) == Err(HeaderError::Corrupt)
            && file.read_trailing_bytes()?.1.is_empty(),
    )
}

/// The snapshot that recovery starts from, which is the newest valid one. If a newer snapshot was skipped because it
/// is corrupt, `corruption` holds that snapshot's revision and error.
struct BaseSnapshot {
    loaded: Option<(FileHeader, State)>,
    bytes: u64,
    corruption: Option<(u64, OpenError)>,
}

fn newest_snapshot(
    disk: &dyn Disk,
    files: &StoreFiles,
    limits: MemoryLimits,
    decoder: &mut Decoder,
) -> Result<BaseSnapshot, OpenError> {
    let mut base_snapshot = BaseSnapshot {
        loaded: None,
        bytes: 0,
        corruption: None,
    };
    for revision in files.snapshots.iter().rev() {
        let name = snapshot::file_name(Revision(*revision));
        let mut file = FrameReader::open(disk, &name)?;
        match load_snapshot(&name, *revision, &mut file, limits, decoder) {
            Ok(loaded) => {
                base_snapshot.loaded = Some(loaded);
                base_snapshot.bytes = file.end_offset as u64;
                break;
            }
            Err(error @ (OpenError::Format { .. } | OpenError::Key(_) | OpenError::Disk { .. })) => {
                return Err(error);
            }
            Err(error @ (OpenError::Corrupt { .. } | OpenError::Missing)) => {
                base_snapshot.corruption.get_or_insert((*revision, error));
            }
        }
    }
    Ok(base_snapshot)
}

pub(crate) fn load_snapshot(
    name: &str,
    revision: u64,
    file: &mut FrameReader<'_>,
    limits: MemoryLimits,
    decoder: &mut Decoder,
) -> Result<(FileHeader, State), OpenError> {
    let (header, salt) = FileHeader::decode(FileKind::Snapshot, &file.last_frame)
        .map_err(|error| header_error(name, error))?;
    if header.revision != revision {
        let reason = format!(
            "the header has revision {}, which does not match the file name",
            header.revision
        );
        return Err(corruption_error(name, 0, reason));
    }
    let mut state = State::new(Revision(revision), limits);
    let mut invalid_key = None;
    snapshot::read(file, &header, salt, decoder, |object| {
        if object.revision.0 > revision || state.get(&object.key).is_some() {
            invalid_key.get_or_insert_with(|| object.key.to_string());
        } else {
            state.insert_from_snapshot(Arc::new(object));
        }
    })?;
    match invalid_key {
        Some(key) => Err(corruption_error(
            name,
            0,
            format!("{key} is a duplicate or is newer than the snapshot"),
        )),
        None => Ok((header, state)),
    }
}

/// The progress of replaying the log on top of a snapshot.
pub(crate) struct Replay {
    state: State,
    incarnation: Option<u128>,
    expected_segment: u64,
    last_segment: Option<LastSegment>,
    segments_to_truncate: Vec<(u64, u64)>,
    log_bytes: u64,
    base_snapshot: Option<FileHeader>,
    /// The revision and error of the newest snapshot, if it is corrupt. If replay then finds a gap in the log, this
    /// error is reported instead, because it is the root cause.
    corruption: Option<(u64, OpenError)>,
    /// The last segment's name and the offset at which its frames end.
    last_segment_end: Option<(String, usize)>,
}

impl Replay {
    fn new(base_snapshot: BaseSnapshot, limits: MemoryLimits) -> Self {
        let BaseSnapshot {
            loaded,
            bytes: _,
            corruption,
        } = base_snapshot;
        let (base_snapshot, state) = match loaded {
            Some((header, state)) => (Some(header), state),
            None => (None, State::new(FIRST_REVISION, limits)),
        };
        Self {
            state,
            incarnation: base_snapshot.map(|header| header.incarnation),
            expected_segment: base_snapshot.map_or(1, |header| header.segment),
            base_snapshot,
            last_segment: None,
            segments_to_truncate: Vec::new(),
            log_bytes: 0,
            corruption,
            last_segment_end: None,
        }
    }

    /// Starts a replay at the segment with this header, with no objects in the state.
    pub(crate) fn starting_at(header: &FileHeader, limits: MemoryLimits) -> Self {
        let state = State::new(Revision(header.revision), limits);
        let base_snapshot = BaseSnapshot {
            loaded: Some((*header, state)),
            bytes: 0,
            corruption: None,
        };
        Self::new(base_snapshot, limits)
    }

    pub(crate) fn replay_segment(
        &mut self,
        number: u64,
        mut file: FrameReader<'_>,
        is_last: bool,
        decoder: &mut Decoder,
    ) -> Result<(), OpenError> {
        let name = segment::file_name(number);
        let (header, salt) = FileHeader::decode(FileKind::Segment, &file.last_frame)
            .map_err(|error| header_error(&name, error))?;
        self.check_header(&name, number, &header)?;
        let mut offset = file.end_offset;
        while let Some(payload) = file.next_frame(salt)? {
            self.apply_batch(payload, decoder, |reason| {
                corruption_error(&name, offset, reason.to_owned())
            })?;
            offset = file.end_offset;
        }
        let (zeros, rest) = file.read_trailing_bytes()?;
        if is_last && let Some(next_frame) = frame::find(rest, 0, salt) {
            let next_frame = offset + zeros + next_frame;
            let reason = format!("a checksum is wrong, but the log continues at byte {next_frame}");
            return Err(corruption_error(&name, offset, reason));
        }
        if zeros + rest.len() > 0 {
            self.segments_to_truncate.push((number, offset as u64));
        }
        self.log_bytes += offset as u64;
        self.expected_segment = number.saturating_add(1);
        self.last_segment_end = Some((name, offset));
        self.last_segment = Some(LastSegment {
            number,
            salt,
            end: offset as u64,
            last_frame: ((offset - file.last_frame.len()) as u64, file.last_frame),
        });
        Ok(())
    }

    fn check_header(&mut self, name: &str, number: u64, header: &FileHeader) -> Result<(), OpenError> {
        let expected = *self.incarnation.get_or_insert(header.incarnation);
        let current = self.state.revision().0;
        let (file, offset) = self
            .last_segment_end
            .clone()
            .unwrap_or_else(|| (name.to_owned(), 0));
        let reason = if header.segment != number || header.incarnation != expected {
            return Err(corruption_error(
                name,
                0,
                "the segment belongs to another log".to_owned(),
            ));
        } else if number != self.expected_segment {
            format!("the log continues in \"{name}\", but the segments in between are missing")
        } else if header.revision != current {
            format!(
                "the log ends at revision {current}, but continues in \"{name}\" after revision {}",
                header.revision
            )
        } else {
            return Ok(());
        };
        Err(self.corruption.take().map_or_else(
            || corruption_error(&file, offset, reason),
            |(_, corruption)| corruption,
        ))
    }

    fn apply_batch(
        &mut self,
        payload: &[u8],
        decoder: &mut Decoder,
        corruption: impl Fn(&str) -> OpenError,
    ) -> Result<(), OpenError> {
        let mut reader = Reader::new(payload);
        if reader.read_byte() != Ok(BATCH_TAG) {
            return Err(corruption("a batch has an unknown type"));
        }
        let mut evicted_data = EvictedData::default();
        while !reader.is_done() {
            let event = match decoder.decode_record(&mut reader) {
                Ok(Record::Put(object)) => self.put_event(object),
                Ok(Record::Delete(key, revision)) => {
                    self.delete_event(&key, revision).map_err(&corruption)?
                }
                Err(DecodeError::Key(error)) => return Err(error.into()),
                Err(DecodeError::Malformed) => {
                    return Err(corruption(
                        "a batch cannot be decoded although its checksum is correct",
                    ));
                }
            };
            if Some(event.revision().0) != self.state.revision().0.checked_add(1) {
                return Err(corruption("revisions are not consecutive"));
            }
            self.state.apply(Arc::new(event), &mut evicted_data);
        }
        evicted_data
            .compress()
            .for_each(|in_memory| self.state.replace_in_memory_form(in_memory));
        Ok(())
    }

    fn put_event(&self, object: Object) -> Event {
        let previous = self.state.get(&object.key).map(InMemoryObject::to_object);
        Event {
            kind: match previous {
                Some(_) => EventKind::Modified,
                None => EventKind::Added,
            },
            object: Arc::new(object),
            previous,
            encodings: EncodingCache::default(),
        }
    }

    fn delete_event(&self, key: &Key, revision: Revision) -> Result<Event, &'static str> {
        let previous = self
            .state
            .get(key)
            .ok_or("a record deletes an object that does not exist")?
            .to_object();
        Ok(Event {
            kind: EventKind::Deleted,
            object: Arc::new(previous.at(revision)),
            previous: Some(previous),
            encodings: EncodingCache::default(),
        })
    }
}
