//! The integration tests of `standalone`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod hubs;
