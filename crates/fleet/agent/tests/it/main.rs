//! Tests an agent between two in-process API servers, on paused time. The tests play the hub's controllers.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod charts;
mod cloning;
mod deploying;
mod edits;
mod exporting;
mod fields;
mod fuzz_replay;
mod harness;
mod jobs;
mod leaving;
mod member;
mod metered;
mod orphans;
mod ownership;
mod pre_pull;
mod problems;
mod registering;
mod releases;
mod retention;
mod roots;
mod steps;
mod teams;
mod upgrading;
