//! Reads a file frame by frame, so that opening a store takes little memory besides its objects.

use std::io::{BufReader, Read};

use clock::disk::Disk;

use crate::error::OpenError;
use crate::frame::{self, FRAME, HEADER};
use crate::recover::disk_error;

const BLOCK: usize = 64 << 10;

pub(crate) struct FrameReader<'a> {
    name: String,
    source: BufReader<Box<dyn Read + 'a>>,
    /// The last valid frame; initially the header, which may be truncated.
    pub(crate) last: Vec<u8>,
    /// The offset at which `last` ends.
    pub(crate) end: usize,
    /// The bytes read after `last`.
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
            source: BufReader::with_capacity(BLOCK, source),
            last: Vec::new(),
            end: 0,
            pending: Vec::new(),
        };
        reader.read(HEADER as u64)?;
        reader.advance();
        Ok(reader)
    }

    /// Returns the next frame's payload, or `None` if there is no valid one. After that only [`FrameReader::rest`] may
    /// be called.
    pub(crate) fn frame(&mut self, salt: u32) -> Result<Option<&[u8]>, OpenError> {
        self.read(FRAME as u64)?;
        self.read(frame::length(&self.pending).unwrap_or(0).into())?;
        if frame::read(&self.pending, 0, salt).is_none() {
            return Ok(None);
        }
        self.advance();
        Ok(Some(&self.last[FRAME..]))
    }

    /// Returns the data after the last frame as a count of skipped zeros and the remaining bytes. No bytes remain if
    /// only preallocated space follows.
    pub(crate) fn rest(&mut self) -> Result<(usize, &[u8]), OpenError> {
        let (mut zeros, blank) = (0, vec![0; BLOCK]);
        while blank.starts_with(&self.pending) {
            zeros += self.pending.len();
            self.pending.clear();
            self.read(BLOCK as u64)?;
            if self.pending.is_empty() {
                break;
            }
        }
        self.read(u64::MAX)?;
        Ok((zeros, &self.pending))
    }

    /// Reads up to `count` bytes. A corrupt length allocates no more than the file's size.
    fn read(&mut self, count: u64) -> Result<(), OpenError> {
        let read = self.source.by_ref().take(count).read_to_end(&mut self.pending);
        read.map(drop).map_err(disk_error("read", &self.name))
    }

    fn advance(&mut self) {
        std::mem::swap(&mut self.last, &mut self.pending);
        self.pending.clear();
        self.end += self.last.len();
    }
}
