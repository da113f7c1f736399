//! Runs the fuzz targets on their committed corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn place() {
    replay(corpus!("place"), ROUNDS, placement::fuzz::fuzz_place);
}

#[test]
fn predict() {
    replay(corpus!("predict"), ROUNDS, placement::fuzz::fuzz_predict);
}
