//! The integration tests of `members`.

mod fuzz_replay;
mod workloads;
