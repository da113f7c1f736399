//! Replays the committed fuzz corpora, both unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn plans() {
    replay(corpus!("plans"), ROUNDS, controllers::fuzz::fuzz_plans);
}
