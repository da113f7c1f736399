//! Replays the committed fuzz corpora, both unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn descriptions() {
    replay(corpus!("description"), ROUNDS, deployer::fuzz::fuzz_description);
}
