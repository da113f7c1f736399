//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::{corpus, replay};

const ROUNDS: usize = 1_000;

#[test]
fn bodies() {
    replay(corpus!("body"), ROUNDS, kube_http::fuzz::fuzz_body);
}

#[test]
fn accept_headers() {
    replay(corpus!("accept"), ROUNDS, kube_http::fuzz::fuzz_accept);
}

#[test]
fn options() {
    replay(corpus!("options"), ROUNDS, kube_http::fuzz::fuzz_options);
}
