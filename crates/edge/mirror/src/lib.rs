//! The edge proxy's durable copy of the objects that it read from the cloud.
//!
//! A [`Mirror`] holds three things: *streams* (the objects of one list-and-watch, with the resourceVersion to resume
//! from), a key-value *cache* (small values such as discovery documents and access decisions) and the *queue* of writes
//! made offline. Objects are stored as the bytes that the cloud sent. The crate knows nothing of HTTP, clients or
//! watchers.
//!
//! Everything is served from memory. A writer appends the changes to a log, so a slow, full or broken disk delays
//! no caller; [`Mirror::sync`] waits for it where durability matters.
//!
//! # On disk (format 1)
//!
//! One file, `mirror.log`, of checksummed frames. The header frame holds the format version and a random salt for the
//! checksums of the others, which are of two kinds:
//!
//! - A *blob* is one version of an object: UID, resourceVersion and bytes. Its offset in the file is its ID, and any
//!   number of streams may refer to it. Secrets, cache entries and queued writes are encrypted with AES-256-GCM-SIV.
//! - A *commit* changes one table (a stream, the cache or the queue) atomically. It holds the resourceVersion, the
//!   names that now refer to another blob or to none, and the ID of the table's previous commit.
//!
//! Blobs are synced before the commits that refer to them, so a crash leaves each table as it was at some commit.
//! Headers and commits are written twice, so one damaged byte costs at most one version of one object, and the
//! stream's [`Integrity`] reports it. When the log has doubled, it is rewritten to `mirror.new` and renamed.

mod error;
mod format;
mod key_file;
mod mirror;
mod object;
mod recover;
mod state;
mod stream;
mod writer;
mod yurthub;

pub use error::{ImportError, OpenError, QueueFull, WriteError};
pub use mirror::{Mirror, QueuedWrite, Stats};
pub use object::{Change, Event, Object};
pub use stream::{Integrity, NODE_PRINCIPAL, Snapshot, StreamInfo, StreamKey};
pub use yurthub::ImportCounts;
