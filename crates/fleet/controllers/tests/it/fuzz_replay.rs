//! Replays the committed fuzz corpora, both unchanged and mutated.

use testkit::replay;

const ROUNDS: usize = 3_000;

#[test]
fn plans() {
    replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/plans"),
        ROUNDS,
        controllers::fuzz::fuzz_plans,
    );
}
