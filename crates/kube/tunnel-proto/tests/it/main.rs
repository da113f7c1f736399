//! The integration tests of `tunnel-proto`.

mod fuzz_replay;
mod simulated_link;
