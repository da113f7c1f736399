//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn watch_streams() {
    replay(corpus!("watch"), ROUNDS, kubeio::fuzz::fuzz_watch);
}

#[test]
fn discovery() {
    replay(corpus!("discovery"), ROUNDS, kubeio::fuzz::fuzz_discovery);
}

#[test]
fn failures() {
    replay(corpus!("failure"), ROUNDS, kubeio::fuzz::fuzz_failure);
}

#[test]
fn kubeconfigs() {
    replay(corpus!("kubeconfig"), 500, kubeio::fuzz::fuzz_kubeconfig);
}
