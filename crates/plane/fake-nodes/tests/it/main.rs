//! The integration tests of `fake-nodes`.

mod fuzz_replay;
mod workloads;
