//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::replay;

const ROUNDS: usize = 1_000;

#[test]
fn trust() {
    replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/trust"),
        ROUNDS,
        extension::fuzz::fuzz_trust,
    );
}
