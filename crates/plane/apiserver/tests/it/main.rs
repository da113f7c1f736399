//! The integration tests of `apiserver`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod auth;
mod fuzz_replay;
mod isolation;
mod protocol;
