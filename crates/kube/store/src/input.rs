//! A file while it is read: one frame after the other, so that opening a store takes little memory besides its objects.

use std::io::{BufReader, Read};

use clock::disk::Disk;

use crate::error::OpenError;
use crate::frame::{self, FRAME, HEADER};
use crate::recover::disk_error;

/// So much is read at once.
const BLOCK: usize = 64 << 10;

/// See the module.
pub(crate) struct Input<'a> {
    name: String,
    source: BufReader<Box<dyn Read + 'a>>,
    /// The last whole frame; at first the header, or as much as there is of it.
    pub(crate) last: Vec<u8>,
    /// Where that ends.
    pub(crate) end: usize,
    /// What was read behind it.
    behind: Vec<u8>,
}

impl<'a> Input<'a> {
    /// Reads a file's header.
    pub(crate) fn open(disk: &dyn Disk, name: &str) -> Result<Self, OpenError> {
        Self::new(name, disk.reader(name).map_err(disk_error("read", name))?)
    }

    /// The same of any bytes.
    pub(crate) fn new(name: &str, source: Box<dyn Read + 'a>) -> Result<Self, OpenError> {
        let mut input = Self {
            name: name.to_owned(),
            source: BufReader::with_capacity(BLOCK, source),
            last: Vec::new(),
            end: 0,
            behind: Vec::new(),
        };
        input.read(HEADER as u64)?;
        input.advance();
        Ok(input)
    }

    /// The next frame's payload. After `None`, for no whole frame, only [`Input::rest`] is left.
    pub(crate) fn frame(&mut self, salt: u32) -> Result<Option<&[u8]>, OpenError> {
        self.read(FRAME as u64)?;
        self.read(frame::length(&self.behind).unwrap_or(0).into())?;
        if frame::read(&self.behind, 0, salt).is_none() {
            return Ok(None);
        }
        self.advance();
        Ok(Some(&self.last[FRAME..]))
    }

    /// All behind the last frame: so many zeros, then these bytes, of which there are none if all is reserved room.
    pub(crate) fn rest(&mut self) -> Result<(usize, &[u8]), OpenError> {
        let (mut zeros, blank) = (0, vec![0; BLOCK]);
        while blank.starts_with(&self.behind) {
            zeros += self.behind.len();
            self.behind.clear();
            self.read(BLOCK as u64)?;
            if self.behind.is_empty() {
                break;
            }
        }
        self.read(u64::MAX)?;
        Ok((zeros, &self.behind))
    }

    /// At most so many bytes more; a damaged length takes no more memory than the file has bytes.
    fn read(&mut self, count: u64) -> Result<(), OpenError> {
        let read = self.source.by_ref().take(count).read_to_end(&mut self.behind);
        read.map(drop).map_err(disk_error("read", &self.name))
    }

    fn advance(&mut self) {
        std::mem::swap(&mut self.last, &mut self.behind);
        self.behind.clear();
        self.end += self.last.len();
    }
}
