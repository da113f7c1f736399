//! The errors of this crate.

use std::io;
use std::path::PathBuf;

/// Why a mirror cannot be opened. Damaged content is not an error: see [`crate::Integrity`].
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory or the key file is inaccessible, or another process holds the directory.
    #[error("cannot open {path:?}")]
    Path {
        /// The directory or the key file.
        path: PathBuf,
        source: io::Error,
    },
    /// The log exists but cannot be read.
    #[error("cannot read the mirror's log")]
    Read(#[source] io::Error),
    /// A later release wrote the log.
    #[error(
        "the mirror has format {0}, which this release cannot read; run a newer release, or delete mirror.log while the node is online"
    )]
    NewerFormat(u32),
}

/// The latest changes are in memory only. The writer keeps retrying.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the mirror's log")]
pub struct WriteError(#[from] pub io::Error);

/// The queue of offline writes is at its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the queue of offline writes is full (limits: {} writes, {} MiB)",
    crate::state::MAX_QUEUED_WRITES,
    crate::state::MAX_QUEUED_BYTES >> 20
)]
pub struct QueueFull;

/// A directory of YurtHub's cache cannot be listed. Nothing was imported.
#[derive(Debug, thiserror::Error)]
#[error("cannot read YurtHub's cache at {path:?}")]
pub struct ImportError {
    pub path: PathBuf,
    pub source: io::Error,
}
