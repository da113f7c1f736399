//! The integration tests of `fake-nodes`.

mod claims;
mod fuzz_replay;
mod workloads;
