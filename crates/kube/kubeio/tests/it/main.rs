//! The integration tests of `kubeio`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod connections;
mod credentials;
mod fuzz_replay;
mod proxies;
mod retries;
mod server;
mod slow_links;
mod tls;
