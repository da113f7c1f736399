//! Fuzz target bodies. Each accepts any bytes and must neither panic nor allocate without bound.

use crate::archive;
use crate::codec::Decoder;
use crate::frame::{FileHeader, FileKind};
use crate::frame_reader::FrameReader;
use crate::recover::{self, Replay};
use crate::state::MemoryLimits;

const MEMORY_LIMITS: MemoryLimits = MemoryLimits::new(1_000, 1 << 20);

fn frame_reader_for(bytes: &[u8]) -> FrameReader<'_> {
    FrameReader::new("fuzz", Box::new(bytes)).expect("reading from memory cannot fail")
}

/// Replays the bytes as a segment, at the log position that their header declares.
pub fn fuzz_segment(bytes: &[u8]) {
    let Ok((header, _)) = FileHeader::decode(FileKind::Segment, bytes) else {
        return;
    };
    for is_last in [true, false] {
        Replay::starting_at(&header, MEMORY_LIMITS)
            .replay_segment(
                header.segment,
                frame_reader_for(bytes),
                is_last,
                &mut Decoder::default(),
            )
            .ok();
    }
}

/// Loads the bytes as a snapshot of the revision that they declare.
pub fn fuzz_snapshot(bytes: &[u8]) {
    let mut revision = [0; 8];
    if let Some(part) = bytes.get(36..44) {
        revision.copy_from_slice(part);
    }
    recover::load_snapshot(
        "fuzz",
        u64::from_le_bytes(revision),
        &mut frame_reader_for(bytes),
        MEMORY_LIMITS,
        &mut Decoder::default(),
    )
    .ok();
}

/// Reads the bytes as an archive and discards its contents.
pub fn fuzz_archive(bytes: &[u8]) {
    archive::unpack(&mut &*bytes, &mut |_| Ok(None)).ok();
}
