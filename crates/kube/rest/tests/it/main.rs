//! Replays the committed fuzz corpora, unchanged and mutated.

use testkit::replay;

const ROUNDS: usize = 1_000;

#[test]
fn bodies() {
    replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/body"),
        ROUNDS,
        rest::fuzz::fuzz_body,
    );
}

#[test]
fn accept_headers() {
    replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/accept"),
        ROUNDS,
        rest::fuzz::fuzz_accept,
    );
}

#[test]
fn options() {
    replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/options"),
        ROUNDS,
        rest::fuzz::fuzz_options,
    );
}
