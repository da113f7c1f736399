//! Runs the fuzz targets on their committed corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn plans() {
    replay(corpus!("plans"), ROUNDS, distribution::fuzz::fuzz_plans);
}

#[test]
fn services() {
    replay(corpus!("services"), ROUNDS, distribution::fuzz::fuzz_services);
}
