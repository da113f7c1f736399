//! The integration tests of `store`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod archive;
mod backup;
mod batches;
mod common;
mod compression;
mod conformance;
mod corruption;
mod crash;
mod descriptors;
mod encryption;
mod format;
mod full;
mod kill;
mod model;
mod threads;
