//! The integration tests of `search`: members over HTTPS, a catalog in each database, and the API as clients see it.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod access;
mod api;
mod clients;
mod coverage;
mod fleet;
mod forward;
mod history;
mod metrics;
mod queries;
mod sync;
mod teams;
mod tunnel;

#[path = "../../../catalog/tests/it/testdb.rs"]
mod testdb;
mod watch;
