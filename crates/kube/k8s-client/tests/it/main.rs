//! The integration tests of `k8s-client`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod connections;
mod credentials;
mod fuzz_replay;
mod proxies;
mod retries;
mod server;
mod slow_links;
mod tls;
