//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 5_000;

#[test]
fn targets() {
    replay(corpus!("target"), ROUNDS, hub::fuzz::fuzz_target);
}

#[test]
fn extras() {
    replay(corpus!("extra"), ROUNDS, hub::fuzz::fuzz_extra);
}

#[test]
fn peers() {
    replay(corpus!("peer"), ROUNDS, hub::fuzz::fuzz_peer);
}

#[test]
fn templates() {
    replay(corpus!("template"), ROUNDS, hub::fuzz::fuzz_template);
}
