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
use crate::frame::{self, BadHeader, Header, Kind};
use crate::frame_reader::FrameReader;
use crate::resident::ResidentObject;
use crate::state::{Dropped, Limits, State};
use crate::{segment, snapshot};

/// The first byte of a segment's frames.
pub(crate) const BATCH: u8 = 1;

/// The revision of a new store. Not 0, because that means "any" to Kubernetes clients.
const FIRST_REVISION: Revision = Revision(1);

#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) state: State,
    /// `None` for a new store.
    pub(crate) incarnation: Option<u128>,
    /// The segment to append to.
    pub(crate) tail: Option<Tail>,
    pub(crate) next_segment: u64,
    /// Earlier segments whose preallocated space a crash left in place, with the offset at which their frames end.
    pub(crate) untrimmed: Vec<(u64, u64)>,
    /// The size of the log after the snapshot.
    pub(crate) log_bytes: u64,
    /// The snapshot that recovery started from.
    pub(crate) base: Option<Header>,
    pub(crate) snapshot_size: u64,
}

/// The end of the log.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) number: u64,
    pub(crate) salt: u32,
    pub(crate) end: u64,
    /// The offset and bytes of the last frame, or of the header.
    pub(crate) last: (u64, Vec<u8>),
}

/// The store's files by kind, each sorted by number.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) segments: Vec<u64>,
    pub(crate) snapshots: Vec<u64>,
}

/// Lists the store's files and ignores others.
pub(crate) fn list_files(disk: &dyn Disk) -> io::Result<Files> {
    let mut files = Files::default();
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

fn bad_header(file: &str, error: BadHeader) -> OpenError {
    match error {
        BadHeader::Corrupt => corruption_error(file, 0, "the header is invalid".to_owned()),
        BadHeader::Version(found) => OpenError::Format {
            file: file.to_owned(),
            found,
            known: frame::VERSION,
        },
    }
}

/// Reads the state without modifying any file.
pub(crate) fn recover(
    disk: &dyn Disk,
    limits: Limits,
    decoder: &mut Decoder,
) -> Result<Recovered, OpenError> {
    disk.sync_directory().map_err(disk_error("sync", ""))?;
    let files = list_files(disk).map_err(disk_error("list", ""))?;
    let base = newest_snapshot(disk, &files, limits, decoder)?;
    let snapshot_size = base.bytes;
    let mut replay = Replay::new(base, limits);
    let mut segments: Vec<u64> = files
        .segments
        .into_iter()
        .filter(|number| *number >= replay.next)
        .collect();
    if let Some(last) = segments.last()
        && is_unfinished(FrameReader::open(disk, &segment::file_name(*last))?)?
    {
        segments.pop();
    }
    let count = segments.len();
    for (index, number) in segments.into_iter().enumerate() {
        let file = FrameReader::open(disk, &segment::file_name(number))?;
        replay.replay(number, file, index + 1 == count, decoder)?;
    }
    let Replay {
        state,
        incarnation,
        next,
        tail,
        mut untrimmed,
        log_bytes,
        base,
        corruption,
        last_end: _,
    } = replay;
    if let Some((revision, corruption)) = corruption {
        if tail.is_none() || state.revision().0 < revision {
            return Err(corruption);
        }
        tracing::warn!(
            error = %corruption,
            "a snapshot of the object store is corrupt; recovered everything from an older snapshot and the log"
        );
    }
    untrimmed.retain(|(number, _)| tail.as_ref().is_some_and(|tail| tail.number != *number));
    Ok(Recovered {
        base,
        untrimmed,
        state,
        incarnation,
        tail,
        next_segment: next,
        log_bytes,
        snapshot_size,
    })
}

/// Returns whether a crash interrupted a segment's creation, leaving no valid header and no frames.
fn is_unfinished(mut file: FrameReader<'_>) -> Result<bool, OpenError> {
    Ok(Header::decode(Kind::Segment, &file.last) == Err(BadHeader::Corrupt) && file.rest()?.1.is_empty())
}

/// The newest valid snapshot, and the error of the newest one if that is corrupt.
struct BaseSnapshot {
    loaded: Option<(Header, State)>,
    bytes: u64,
    corruption: Option<(u64, OpenError)>,
}

fn newest_snapshot(
    disk: &dyn Disk,
    files: &Files,
    limits: Limits,
    decoder: &mut Decoder,
) -> Result<BaseSnapshot, OpenError> {
    let mut base = BaseSnapshot {
        loaded: None,
        bytes: 0,
        corruption: None,
    };
    for revision in files.snapshots.iter().rev() {
        let name = snapshot::file_name(Revision(*revision));
        let mut file = FrameReader::open(disk, &name)?;
        match load_snapshot(&name, *revision, &mut file, limits, decoder) {
            Ok(loaded) => {
                base.loaded = Some(loaded);
                base.bytes = file.end as u64;
                break;
            }
            Err(error @ (OpenError::Format { .. } | OpenError::Key(_) | OpenError::Disk { .. })) => {
                return Err(error);
            }
            Err(error @ (OpenError::Corrupt { .. } | OpenError::Missing)) => {
                base.corruption.get_or_insert((*revision, error));
            }
        }
    }
    Ok(base)
}

pub(crate) fn load_snapshot(
    name: &str,
    revision: u64,
    file: &mut FrameReader<'_>,
    limits: Limits,
    decoder: &mut Decoder,
) -> Result<(Header, State), OpenError> {
    let (header, salt) =
        Header::decode(Kind::Snapshot, &file.last).map_err(|error| bad_header(name, error))?;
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
            state.load(Arc::new(object));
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

pub(crate) struct Replay {
    state: State,
    incarnation: Option<u128>,
    next: u64,
    tail: Option<Tail>,
    untrimmed: Vec<(u64, u64)>,
    log_bytes: u64,
    base: Option<Header>,
    /// The revision and error of a corrupt newest snapshot. Reported instead of the errors that it causes.
    corruption: Option<(u64, OpenError)>,
    /// The last segment's name and the offset at which its frames end.
    last_end: Option<(String, usize)>,
}

impl Replay {
    fn new(base: BaseSnapshot, limits: Limits) -> Self {
        let BaseSnapshot {
            loaded,
            bytes: _,
            corruption,
        } = base;
        let (base, state) = match loaded {
            Some((header, state)) => (Some(header), state),
            None => (None, State::new(FIRST_REVISION, limits)),
        };
        Self {
            state,
            incarnation: base.map(|header| header.incarnation),
            next: base.map_or(1, |header| header.segment),
            base,
            tail: None,
            untrimmed: Vec::new(),
            log_bytes: 0,
            corruption,
            last_end: None,
        }
    }

    /// Starts a replay without objects at a segment.
    pub(crate) fn starting_at(header: &Header, limits: Limits) -> Self {
        let state = State::new(Revision(header.revision), limits);
        let base = BaseSnapshot {
            loaded: Some((*header, state)),
            bytes: 0,
            corruption: None,
        };
        Self::new(base, limits)
    }

    pub(crate) fn replay(
        &mut self,
        number: u64,
        mut file: FrameReader<'_>,
        is_last: bool,
        decoder: &mut Decoder,
    ) -> Result<(), OpenError> {
        let name = segment::file_name(number);
        let (header, salt) =
            Header::decode(Kind::Segment, &file.last).map_err(|error| bad_header(&name, error))?;
        self.check_header(&name, number, &header)?;
        let mut offset = file.end;
        while let Some(payload) = file.frame(salt)? {
            self.apply_batch(payload, decoder, |reason| {
                corruption_error(&name, offset, reason.to_owned())
            })?;
            offset = file.end;
        }
        let (zeros, rest) = file.rest()?;
        if is_last && let Some(next_frame) = frame::find(rest, 0, salt) {
            let next_frame = offset + zeros + next_frame;
            let reason = format!("a checksum is wrong, but the log continues at byte {next_frame}");
            return Err(corruption_error(&name, offset, reason));
        }
        if zeros + rest.len() > 0 {
            self.untrimmed.push((number, offset as u64));
        }
        self.log_bytes += offset as u64;
        self.next = number.saturating_add(1);
        self.last_end = Some((name, offset));
        self.tail = Some(Tail {
            number,
            salt,
            end: offset as u64,
            last: ((offset - file.last.len()) as u64, file.last),
        });
        Ok(())
    }

    fn check_header(&mut self, name: &str, number: u64, header: &Header) -> Result<(), OpenError> {
        let expected = *self.incarnation.get_or_insert(header.incarnation);
        let current = self.state.revision().0;
        let (file, offset) = self.last_end.clone().unwrap_or_else(|| (name.to_owned(), 0));
        let reason = if header.segment != number || header.incarnation != expected {
            return Err(corruption_error(
                name,
                0,
                "the segment belongs to another log".to_owned(),
            ));
        } else if number != self.next {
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
        if reader.byte() != Ok(BATCH) {
            return Err(corruption("a batch has an unknown type"));
        }
        let mut dropped = Dropped::default();
        while !reader.is_done() {
            let event = match decoder.record(&mut reader) {
                Ok(Record::Put(object)) => self.put(object),
                Ok(Record::Delete(key, revision)) => self.delete(&key, revision).map_err(&corruption)?,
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
            self.state.apply(Arc::new(event), &mut dropped);
        }
        dropped
            .compress()
            .for_each(|resident| self.state.replace(resident));
        Ok(())
    }

    fn put(&self, object: Object) -> Event {
        let previous = self.state.get(&object.key).map(ResidentObject::load);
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

    fn delete(&self, key: &Key, revision: Revision) -> Result<Event, &'static str> {
        let previous = self
            .state
            .get(key)
            .ok_or("a record deletes an object that does not exist")?
            .load();
        Ok(Event {
            kind: EventKind::Deleted,
            object: Arc::new(previous.at(revision)),
            previous: Some(previous),
            encodings: EncodingCache::default(),
        })
    }
}
