//! Replays the committed fuzz corpora, both unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn answers() {
    replay(corpus!("answer"), ROUNDS, agent::fuzz::fuzz_answer);
}

#[test]
fn arguments() {
    replay(corpus!("arguments"), ROUNDS, agent::fuzz::fuzz_arguments);
}
