//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 3_000;

#[test]
fn watch_streams() {
    replay(corpus!("watch"), ROUNDS, k8s_client::fuzz::fuzz_watch);
}

#[test]
fn discovery() {
    replay(corpus!("discovery"), ROUNDS, k8s_client::fuzz::fuzz_discovery);
}

#[test]
fn failures() {
    replay(corpus!("failure"), ROUNDS, k8s_client::fuzz::fuzz_failure);
}

#[test]
fn kubeconfigs() {
    replay(corpus!("kubeconfig"), 500, k8s_client::fuzz::fuzz_kubeconfig);
}
