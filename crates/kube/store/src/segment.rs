//! The log's current segment: preallocates space, appends frames and syncs each one.
//!
//! Some space after the last frame is always reserved for deletes, small updates and snapshots; see the `reserve`
//! module.

use std::io;

use clock::disk::{Disk, DiskFile, is_full, is_out_of_descriptors};

use crate::frame::{FileHeader, HEADER_BYTES};

/// Preallocation starts at this many bytes.
const MIN_PREALLOCATION: u64 = 256 << 10;
/// Preallocation doubles up to this many bytes.
const MAX_PREALLOCATION: u64 = 8 << 20;

/// The reason why a disk write failed.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// The disk is full; nothing changed.
    DiskFull,
    /// Too many files are open; nothing changed.
    TooManyOpenFiles,
    /// The disk's contents are uncertain, so no further write is allowed.
    Fatal(String),
}

/// Classifies an I/O error as transient or fatal.
pub(crate) fn classify_failure(action: &str, file: &str, error: &io::Error) -> WriteFailure {
    if is_full(error) {
        WriteFailure::DiskFull
    } else if is_out_of_descriptors(error) {
        WriteFailure::TooManyOpenFiles
    } else {
        fatal_failure(action, file, error)
    }
}

pub(crate) fn fatal_failure(action: &str, file: &str, error: &io::Error) -> WriteFailure {
    WriteFailure::Fatal(format!("cannot {action} \"{file}\": {error}"))
}

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:016x}.log")
}

#[derive(Debug)]
pub(crate) struct Segment {
    file: Box<dyn DiskFile>,
    name: String,
    number: u64,
    offset: u64,
    allocated_bytes: u64,
    /// Part of each frame's checksum.
    salt: u32,
    /// The target maximum size.
    max_bytes: u64,
    /// The maximum preallocation; lowered after one failed.
    preallocation: u64,
}

impl Segment {
    /// Durably creates an empty segment with `reserve` bytes after its header. On a full disk no file remains.
    pub(crate) fn create(
        disk: &dyn Disk,
        header: &FileHeader,
        max_bytes: u64,
        reserve: u64,
    ) -> Result<Self, WriteFailure> {
        let name = file_name(header.segment);
        let (bytes, salt) = header.encode();
        let allocated_bytes = HEADER_BYTES as u64 + reserve;
        let created = disk.create(&name).and_then(|mut file| {
            file.reserve(allocated_bytes)?;
            file.write_at(0, &bytes)?;
            Ok(file)
        });
        let mut file = match created {
            Ok(file) => file,
            Err(error) if is_full(&error) || is_out_of_descriptors(&error) => {
                // Remove the partial segment durably. Writes continue in the previous segment, so this file must not
                // reappear after a crash.
                match disk.remove(&name) {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(fatal_failure("remove", &name, &error)),
                }
                disk.sync_directory()
                    .map_err(|error| fatal_failure("sync the directory of", &name, &error))?;
                return Err(classify_failure("create", &name, &error));
            }
            Err(error) => return Err(fatal_failure("create", &name, &error)),
        };
        file.sync()
            .map_err(|error| fatal_failure("sync", &name, &error))?;
        disk.sync_directory()
            .map_err(|error| fatal_failure("sync the directory of", &name, &error))?;
        Ok(Self {
            file,
            name,
            number: header.segment,
            offset: HEADER_BYTES as u64,
            allocated_bytes,
            salt,
            max_bytes,
            preallocation: MAX_PREALLOCATION,
        })
    }

    /// Reopens a segment whose valid part ends at `end`, and rewrites and syncs its last frame. After a failed sync,
    /// that frame may exist only in the page cache, so recovery may have read data that is not on disk.
    pub(crate) fn resume(
        disk: &dyn Disk,
        number: u64,
        salt: u32,
        end: u64,
        (frame_offset, last_frame): (u64, &[u8]),
        max_bytes: u64,
    ) -> io::Result<Self> {
        let name = file_name(number);
        let mut file = disk.open(&name)?;
        file.truncate(end)?;
        file.write_at(frame_offset, last_frame)?;
        file.sync()?;
        Ok(Self {
            file,
            name,
            number,
            offset: end,
            allocated_bytes: end,
            salt,
            max_bytes,
            preallocation: MAX_PREALLOCATION,
        })
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn salt(&self) -> u32 {
        self.salt
    }

    /// Returns whether a frame of this length would exceed the size limit.
    pub(crate) fn is_full_for(&self, length: u64) -> bool {
        self.offset > HEADER_BYTES as u64 && self.offset + length > self.max_bytes
    }

    /// Allows the segment to grow by `bytes` more.
    pub(crate) fn raise_limit(&mut self, bytes: u64) {
        self.max_bytes = self.offset + bytes;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offset == HEADER_BYTES as u64
    }

    pub(crate) fn has_reserve(&self) -> bool {
        self.allocated_bytes > self.offset
    }

    /// Writes and syncs a frame. It tries to keep `preferred_reserve` bytes reserved after the frame, and settles for
    /// `minimum_reserve` if space is short. On [`WriteFailure::DiskFull`], no part of the frame remains in the file.
    pub(crate) fn append(
        &mut self,
        frame: &[u8],
        preferred_reserve: u64,
        minimum_reserve: u64,
    ) -> Result<(), WriteFailure> {
        let end = self.offset + frame.len() as u64;
        self.ensure_space(end, preferred_reserve, minimum_reserve)?;
        if let Err(error) = self.file.write_at(self.offset, frame) {
            if !is_full(&error) {
                return Err(fatal_failure("write to", &self.name, &error));
            }
            // A write can fail even in reserved space, because some file systems need free space to overwrite.
            // Truncate whatever was written, so that the rejected frame cannot reappear after a restart.
            self.file
                .truncate(self.offset)
                .and_then(|()| self.file.sync())
                .map_err(|error| fatal_failure("truncate", &self.name, &error))?;
            self.allocated_bytes = self.offset;
            return Err(WriteFailure::DiskFull);
        }
        self.file
            .sync()
            .map_err(|error| fatal_failure("sync", &self.name, &error))?;
        self.offset = end;
        Ok(())
    }

    fn ensure_space(
        &mut self,
        end: u64,
        preferred_reserve: u64,
        minimum_reserve: u64,
    ) -> Result<(), WriteFailure> {
        let has_space = end + preferred_reserve <= self.allocated_bytes
            || self.preallocate(end, preferred_reserve)?
            || end + minimum_reserve <= self.allocated_bytes
            || (minimum_reserve < preferred_reserve && self.allocate_to(end + minimum_reserve)?);
        if has_space {
            Ok(())
        } else {
            Err(WriteFailure::DiskFull)
        }
    }

    /// Reserves up to `end + preferred_reserve`, and further ahead if possible. Returns `false` if the disk is full.
    fn preallocate(&mut self, end: u64, preferred_reserve: u64) -> Result<bool, WriteFailure> {
        let min = end + preferred_reserve;
        let max = self.max_bytes.saturating_add(preferred_reserve).max(min);
        let mut preallocation = self
            .offset
            .clamp(MIN_PREALLOCATION, MAX_PREALLOCATION)
            .min(self.preallocation);
        loop {
            let size = (min + preallocation).min(max);
            if self.allocate_to(size)? {
                self.preallocation = (self.preallocation * 2).min(MAX_PREALLOCATION);
                return Ok(true);
            }
            self.preallocation = MIN_PREALLOCATION;
            if size == min {
                return Ok(false);
            }
            preallocation = if preallocation > MIN_PREALLOCATION {
                preallocation / 4
            } else {
                0
            };
        }
    }

    /// Reserves up to `size`. Returns `false` if the disk is full.
    fn allocate_to(&mut self, size: u64) -> Result<bool, WriteFailure> {
        if size <= self.allocated_bytes {
            return Ok(true);
        }
        match self.file.reserve(size) {
            Ok(()) => {
                self.allocated_bytes = size;
                Ok(true)
            }
            Err(error) if is_full(&error) => Ok(false),
            Err(error) => Err(fatal_failure("allocate space in", &self.name, &error)),
        }
    }

    /// Reserves `bytes` after the last frame. Returns `false` if the disk is full.
    pub(crate) fn try_reserve(&mut self, bytes: u64) -> Result<bool, WriteFailure> {
        self.allocate_to(self.offset + bytes)
    }

    /// Reserves `bytes` after the last frame, or a part if space is short. Returns whether it got all.
    pub(crate) fn reserve_up_to(&mut self, bytes: u64) -> Result<bool, WriteFailure> {
        let mut part = bytes;
        while !self.allocate_to(self.offset + part)? {
            part /= 2;
        }
        Ok(part == bytes)
    }

    /// Releases the space reserved after the last frame.
    pub(crate) fn release_reserve(&mut self) -> Result<(), WriteFailure> {
        self.file
            .truncate(self.offset)
            .map_err(|error| fatal_failure("truncate", &self.name, &error))?;
        self.allocated_bytes = self.offset;
        Ok(())
    }
}
