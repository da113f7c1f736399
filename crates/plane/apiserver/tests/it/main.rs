//! The integration tests of `apiserver`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod edge;
mod fuzz_replay;
mod isolation;
mod protocol;
