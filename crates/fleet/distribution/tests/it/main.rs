//! The integration tests of `distribution`.

mod fuzz_replay;
