//! Store configuration.

use clock::Env;

use crate::encryption::Encryption;

#[derive(Debug, Clone)]
pub struct Options {
    /// The source of time and randomness for the ID and first revision of a new or restored store.
    pub env: Env,
    /// The maximum JSON size of an object. Default 3 MiB.
    pub max_object_bytes: usize,
    /// The maximum number of events kept for watches and pagination. Default 100,000, at least 1.
    pub history_events: usize,
    /// The maximum total size of those events, the watch history. Default 64 MiB.
    pub history_bytes: usize,
    /// The resources whose objects are compressed in memory once they have left the watch history. Default none.
    pub compressed: &'static [&'static str],
    /// Objects with the same value of this label are nearly equal, and are compressed against each other. Default none.
    pub similarity_label: &'static str,
    /// Nothing is compressed while all objects together are smaller than this. Default 32 MiB.
    pub compression_threshold_bytes: u64,
    /// A log segment is closed once it has this many bytes. Default 64 MiB.
    pub segment_bytes: u64,
    /// The log size that triggers a snapshot. A snapshot is taken when the log written since the last snapshot is
    /// larger than both this value and the total size of the objects. Opening the store also takes a snapshot if the
    /// log is at least 4 MiB and four times the size of the objects. Default 64 MiB.
    pub snapshot_bytes: u64,
    /// Disk space that is reserved so that deletes still succeed when other writes fail with
    /// [`storage_api::Error::Full`]. Updates of up to 16 KiB may use half of it. The store also reserves room for a
    /// snapshot, up to 32 times this value, so that compaction can free space. Default 512 KiB.
    pub reserve_bytes: u64,
    /// The capacity of the write queue. Default 4,096, at least 1.
    pub write_queue_capacity: usize,
    /// Starts a new incarnation, as needed after a restore: the store gets a new ID, the revision jumps by at least
    /// 2^32 and at least to the Unix time in microseconds, and all earlier revisions expire. Requires a store or a
    /// complete backup. Default false.
    pub new_incarnation: bool,
    /// Applies to the log, snapshots and backups. Default none.
    pub encryption: Encryption,
}

impl Options {
    pub fn new(env: Env) -> Self {
        Self {
            env,
            max_object_bytes: 3 << 20,
            history_events: 100_000,
            history_bytes: 64 << 20,
            compressed: &[],
            similarity_label: "",
            compression_threshold_bytes: 32 << 20,
            segment_bytes: 64 << 20,
            snapshot_bytes: 64 << 20,
            reserve_bytes: 512 << 10,
            write_queue_capacity: 4_096,
            new_incarnation: false,
            encryption: Encryption::default(),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new(Env::system())
    }
}

/// Where writes are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// On a dedicated thread; queued writes share a sync.
    Thread,
    /// On the calling task, for deterministic simulation.
    Inline,
}
