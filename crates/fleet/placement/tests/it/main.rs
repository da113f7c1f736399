//! The integration tests of `placement`.

mod fuzz_replay;
