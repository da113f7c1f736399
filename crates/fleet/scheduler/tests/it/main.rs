//! The integration tests of `scheduler`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod divided;
mod dynamic;
mod scheduling;
