//! The integration tests of `crd`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod node_pool;
mod versions;
mod view;
