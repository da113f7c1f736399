//! The integration tests of `hub`.

mod fuzz_replay;
mod proxy;
mod serving;
mod shadow;
mod support;
