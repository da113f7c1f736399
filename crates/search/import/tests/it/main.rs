//! The integration tests of `import`.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod account;
mod examples;
mod explain;
mod fixture;
mod members;
mod platforms;
mod policies;
