//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 5_000;

#[test]
fn frames() {
    replay(corpus!("frame"), ROUNDS, tunnel_proto::fuzz::fuzz_frame);
}

#[test]
fn sessions() {
    replay(corpus!("session"), ROUNDS, tunnel_proto::fuzz::fuzz_session);
}
