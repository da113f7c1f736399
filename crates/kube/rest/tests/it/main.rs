//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 1_000;

#[test]
fn bodies() {
    replay(corpus!("body"), ROUNDS, rest::fuzz::fuzz_body);
}

#[test]
fn accept_headers() {
    replay(corpus!("accept"), ROUNDS, rest::fuzz::fuzz_accept);
}

#[test]
fn options() {
    replay(corpus!("options"), ROUNDS, rest::fuzz::fuzz_options);
}
