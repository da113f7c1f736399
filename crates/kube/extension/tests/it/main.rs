//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 1_000;

#[test]
fn trust() {
    replay(corpus!("trust"), ROUNDS, extension::fuzz::fuzz_trust);
}
