//! Versioned objects in memory with a write-ahead log: the `ObjectSource` of the embedded control plane.
//!
//! A single writer commits queued writes as one checksummed frame with one sync, then publishes them. Readers take a
//! short lock and never wait for the disk. The store knows nothing of schemas, users or HTTP. The entry type is
//! [`Store`].

pub mod archive;
mod codec;
mod decide;
mod deflate;
mod disk_full;
pub mod encryption;
mod error;
pub mod frame;
mod frame_reader;
pub mod fuzz;
mod history;
mod options;
mod recover;
mod reserve;
mod resident;
mod segment;
mod snapshot;
mod state;
mod stats;
mod store;
mod watch;
mod writer;

pub use error::{KeyError, OpenError};
pub use options::{Mode, Options};
pub use stats::Stats;
pub use store::{BackupInfo, Store};
