//! The integration tests of `codec`.

mod fuzz_replay;
