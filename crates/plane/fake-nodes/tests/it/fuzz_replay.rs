//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 5_000;

#[test]
fn spdy() {
    replay(corpus!("spdy"), ROUNDS, fake_nodes::fuzz::fuzz_spdy);
}

#[test]
fn channels() {
    replay(corpus!("channels"), 1_000, fake_nodes::fuzz::fuzz_channels);
}

#[test]
fn behaviours() {
    replay(corpus!("behaviour"), 1_000, fake_nodes::fuzz::fuzz_behaviour);
}
