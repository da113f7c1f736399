//! The integration tests of `edge`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod proxy;
