//! File headers and checksummed frames.
//!
//! A file is a header followed by frames. A frame is `magic, length, checksum, payload`. Each frame's checksum is
//! salted with the checksum of the file header. This prevents accepting a frame from another file, or bytes inside an
//! object that look like a frame. The frame functions are public because the edge proxy's mirror uses them for its own
//! log.

/// The format that this program writes, and the newest that it reads.
pub(crate) const VERSION: u32 = 1;

/// Invalid UTF-8, so it never occurs in JSON, and in ciphertext only by chance.
const FRAME_MAGIC: [u8; 4] = [0xf8, b'f', b'r', 0xff];

/// The size of a frame's magic, length and checksum.
pub const PREFIX_BYTES: usize = 12;

pub(crate) const HEADER_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// A log segment: changes in revision order.
    Segment,
    /// All objects at one revision.
    Snapshot,
}

impl FileKind {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Segment => b"tombolo\xf8",
            Self::Snapshot => b"tombolo\xf9",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) kind: FileKind,
    /// The store's random ID, which changes on restore.
    pub(crate) incarnation: u128,
    /// The segment number; for a snapshot, that of the first segment after it.
    pub(crate) segment: u64,
    /// The store's revision when the file was created.
    pub(crate) revision: u64,
    /// The number of objects in a snapshot.
    pub(crate) object_count: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// Corrupt, or of another file kind.
    Corrupt,
    /// An unknown format version.
    Version(u32),
}

impl FileHeader {
    /// Returns the bytes and the salt for the file's frames.
    pub(crate) fn encode(&self) -> ([u8; HEADER_BYTES], u32) {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(self.kind.magic());
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[12..28].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.segment.to_le_bytes());
        bytes[36..44].copy_from_slice(&self.revision.to_le_bytes());
        bytes[44..52].copy_from_slice(&self.object_count.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
        (bytes, checksum)
    }

    /// Returns a file's header and the salt of its frames.
    pub(crate) fn decode(kind: FileKind, file: &[u8]) -> Result<(Self, u32), HeaderError> {
        let bytes = file.get(..HEADER_BYTES).ok_or(HeaderError::Corrupt)?;
        if &bytes[..8] != kind.magic() {
            return Err(HeaderError::Corrupt);
        }
        let checksum = u32_at(bytes, HEADER_BYTES - 4);
        if checksum != crc32fast::hash(&bytes[..HEADER_BYTES - 4]) {
            return Err(HeaderError::Corrupt);
        }
        let version = u32_at(bytes, 8);
        if version != VERSION {
            return Err(HeaderError::Version(version));
        }
        let mut incarnation = [0; 16];
        incarnation.copy_from_slice(&bytes[12..28]);
        let header = Self {
            kind,
            incarnation: u128::from_le_bytes(incarnation),
            segment: u64_at(bytes, 28),
            revision: u64_at(bytes, 36),
            object_count: u64_at(bytes, 44),
        };
        Ok((header, checksum))
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut part = [0; 4];
    part.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(part)
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let mut part = [0; 8];
    part.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(part)
}

fn checksum(salt: u32, length: u32, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&length.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// Clears the buffer and reserves a frame prefix. The payload is appended after it.
pub(crate) fn begin(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(PREFIX_BYTES, 0);
}

/// Fills in the first [`PREFIX_BYTES`] bytes of a frame whose payload is the rest of the buffer.
pub fn write_prefix(buffer: &mut [u8], salt: u32) {
    let (prefix, payload) = buffer.split_at_mut(PREFIX_BYTES);
    let length = u32::try_from(payload.len()).expect("batches and chunks are far below 4 GiB");
    prefix[..4].copy_from_slice(&FRAME_MAGIC);
    prefix[4..8].copy_from_slice(&length.to_le_bytes());
    prefix[8..].copy_from_slice(&checksum(salt, length, payload).to_le_bytes());
}

/// Returns the declared payload length if the bytes start with a frame prefix.
pub(crate) fn payload_length(bytes: &[u8]) -> Option<u32> {
    let prefix = bytes.get(..PREFIX_BYTES)?;
    (prefix[..4] == FRAME_MAGIC).then(|| u32_at(prefix, 4))
}

/// Returns the payload of the frame at `offset`, or `None` if it is incomplete or corrupt.
pub fn read(file: &[u8], offset: usize, salt: u32) -> Option<&[u8]> {
    let bytes = file.get(offset..)?;
    let length = payload_length(bytes)?;
    let payload = bytes[PREFIX_BYTES..].get(..usize::try_from(length).ok()?)?;
    (checksum(salt, length, payload) == u32_at(bytes, 8)).then_some(payload)
}

/// Returns the position of the first valid frame at or after `offset`.
pub fn find(file: &[u8], offset: usize, salt: u32) -> Option<usize> {
    let rest = file.get(offset..)?;
    memchr::memmem::find_iter(rest, &FRAME_MAGIC)
        .map(|at| offset + at)
        .find(|at| read(file, *at, salt).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FileHeader {
        FileHeader {
            kind: FileKind::Segment,
            incarnation: 7,
            segment: 3,
            revision: 99,
            object_count: 0,
        }
    }

    #[test]
    fn headers_round_trip_and_detect_corruption() {
        let (bytes, salt) = header().encode();
        assert_eq!(
            FileHeader::decode(FileKind::Segment, &bytes),
            Ok((header(), salt))
        );
        assert_eq!(
            FileHeader::decode(FileKind::Snapshot, &bytes),
            Err(HeaderError::Corrupt)
        );
        for index in 0..HEADER_BYTES {
            let mut corrupt = bytes;
            corrupt[index] ^= 1;
            assert_eq!(
                FileHeader::decode(FileKind::Segment, &corrupt),
                Err(HeaderError::Corrupt)
            );
        }
    }

    #[test]
    fn reports_a_newer_format() {
        let (mut bytes, _) = header().encode();
        bytes[8] = 2;
        let checksum = crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(
            FileHeader::decode(FileKind::Segment, &bytes),
            Err(HeaderError::Version(2))
        );
    }

    #[test]
    fn frames_round_trip_and_are_found_after_garbage() {
        let mut frame = Vec::new();
        begin(&mut frame);
        frame.extend_from_slice(b"payload");
        write_prefix(&mut frame, 5);
        assert_eq!(read(&frame, 0, 5), Some(&b"payload"[..]));
        assert_eq!(
            read(&frame, 0, 6),
            None,
            "a frame with another file's salt is rejected"
        );
        for truncated_len in 0..frame.len() {
            assert_eq!(read(&frame[..truncated_len], 0, 5), None);
        }
        let mut file = b"garbage \xf8fr\xff more".to_vec();
        let at = file.len();
        file.extend_from_slice(&frame);
        assert_eq!(find(&file, 0, 5), Some(at));
        assert_eq!(find(&file, at + 1, 5), None);
    }
}
