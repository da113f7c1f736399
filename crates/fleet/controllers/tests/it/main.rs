//! The integration tests of `controllers`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod discovery;
mod fleet;
mod fuzz_replay;
mod pushing;
