//! The integration tests of `assembly`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod hubs;
