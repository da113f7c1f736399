//! The dock between an API server in this process and an EdgeX: the simulator, or for `flows` a real one.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod bodies;
mod bus;
mod faults;
mod flows;
mod properties;
mod recovery;
mod traffic;
mod world;
