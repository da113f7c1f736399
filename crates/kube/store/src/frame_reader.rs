//! Reads a file frame by frame, so that opening a store takes little memory besides its objects.

use std::io::{BufReader, Read};

use clock::disk::Disk;

use crate::error::OpenError;
use crate::frame::{self, HEADER_BYTES, PREFIX_BYTES};
use crate::recover::disk_error;

const BLOCK_BYTES: usize = 64 << 10;

pub(crate) struct FrameReader<'a> {
    name: String,
    source: BufReader<Box<dyn Read + 'a>>,
    /// The last valid frame; initially the header, which may be truncated.
    pub(crate) last_frame: Vec<u8>,
    /// The offset at which `last_frame` ends.
    pub(crate) end_offset: usize,
    /// The bytes read after `last_frame`.
    pending: Vec<u8>,
}

impl<'a> FrameReader<'a> {
    /// Opens a file and reads its header.
    pub(crate) fn open(disk: &dyn Disk, name: &str) -> Result<Self, OpenError> {
        Self::new(name, disk.reader(name).map_err(disk_error("read", name))?)
    }

    pub(crate) fn new(name: &str, source: Box<dyn Read + 'a>) -> Result<Self, OpenError> {
        let mut reader = Self {
            name: name.to_owned(),
            source: BufReader::with_capacity(BLOCK_BYTES, source),
            last_frame: Vec::new(),
            end_offset: 0,
            pending: Vec::new(),
        };
        reader.read_into_pending(HEADER_BYTES as u64)?;
        reader.advance();
        Ok(reader)
    }

    /// Returns the next frame's payload, or `None` if there is no valid one. After that only
    /// [`FrameReader::read_trailing_bytes`] may be called.
    pub(crate) fn next_frame(&mut self, salt: u32) -> Result<Option<&[u8]>, OpenError> {
        self.read_into_pending(PREFIX_BYTES as u64)?;
        self.read_into_pending(frame::payload_length(&self.pending).unwrap_or(0).into())?;
        if frame::read(&self.pending, 0, salt).is_none() {
            return Ok(None);
        }
        self.advance();
        Ok(Some(&self.last_frame[PREFIX_BYTES..]))
    }

    /// Reads everything after the last valid frame, and returns `(zeros, rest)`. `zeros` is the number of leading zero
    /// bytes that were skipped, and `rest` is the data after them. `rest` is empty if only preallocated space follows.
    pub(crate) fn read_trailing_bytes(&mut self) -> Result<(usize, &[u8]), OpenError> {
        let (mut zeros, zero_block) = (0, vec![0; BLOCK_BYTES]);
        while zero_block.starts_with(&self.pending) {
            zeros += self.pending.len();
            self.pending.clear();
            self.read_into_pending(BLOCK_BYTES as u64)?;
            if self.pending.is_empty() {
                break;
            }
        }
        self.read_into_pending(u64::MAX)?;
        Ok((zeros, &self.pending))
    }

    /// Reads up to `count` bytes. A corrupt length allocates no more than the file's size.
    fn read_into_pending(&mut self, count: u64) -> Result<(), OpenError> {
        let read = self.source.by_ref().take(count).read_to_end(&mut self.pending);
        read.map(drop).map_err(disk_error("read", &self.name))
    }

    fn advance(&mut self) {
        std::mem::swap(&mut self.last_frame, &mut self.pending);
        self.pending.clear();
        self.end_offset += self.last_frame.len();
    }
}
