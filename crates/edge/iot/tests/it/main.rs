//! Tests the dock against an in-process API server and the EdgeX simulator. `flows` can also use a real EdgeX.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod bodies;
mod bus;
mod faults;
mod fixture;
mod flows;
mod properties;
mod recovery;
mod traffic;
