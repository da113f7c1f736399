//! An agent between two API servers in this process, on paused time; the parent's side is played by hand.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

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
mod orphans;
mod ownership;
mod registering;
