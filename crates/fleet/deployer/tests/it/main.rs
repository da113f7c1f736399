//! The integration tests of `deployer`.

mod fuzz_replay;
