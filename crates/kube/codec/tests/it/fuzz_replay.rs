//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 5_000;

#[test]
fn yaml() {
    replay(corpus!("yaml"), ROUNDS, codec::fuzz::fuzz_yaml);
}

#[test]
fn protobuf() {
    replay(corpus!("protobuf"), ROUNDS, codec::fuzz::fuzz_protobuf);
}
