//! A directory of files behind a trait, so that a simulated disk can lose unsynced data.
//!
//! The trait makes only the weakest file system guarantees: data is durable after [`DiskFile::sync`], and directory
//! entries after [`Disk::sync_directory`]. Calls block; callers run them off their async workers.

mod sim;
mod system;

use std::fmt;
use std::io;

pub use sim::SimDisk;
pub use system::{SystemDisk, create_private, create_private_dir};

/// One flat directory.
pub trait Disk: Send + Sync + fmt::Debug {
    /// The names in the directory, sorted.
    fn list(&self) -> io::Result<Vec<String>>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Opens a file for streaming reads.
    fn reader(&self, name: &str) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(io::Cursor::new(self.read(name)?)))
    }
    /// Creates or truncates a file, and opens it for writing.
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for writing.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    /// Renames a file, replacing any file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable. It opens nothing, so it cannot run out of file descriptors.
    fn sync_directory(&self) -> io::Result<()>;
}

/// A file opened for writing.
pub trait DiskFile: Send + fmt::Debug {
    /// Writes all bytes at an offset, growing the file if needed.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes sure that the first `size` bytes can be written without running out of space; the file's length
    /// becomes at least `size`, new bytes read as zero.
    fn reserve(&mut self, size: u64) -> io::Result<()>;
    /// Truncates the file to `size` bytes.
    fn truncate(&mut self, size: u64) -> io::Result<()>;
    /// Makes all bytes written so far durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// Returns whether an operation failed because the disk is full or the quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Whether an open failed because the machine or the process has too many open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    // These errors have no `ErrorKind`, and the same numbers on Linux, macOS and the BSDs.
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}
