//! Replays the committed fuzz corpora, unchanged and mutated.

use std::path::Path;

use machinery::fuzz::FUZZ_TARGETS;

#[test]
fn fuzz_targets_survive_the_corpus_and_its_mutations() {
    for (name, target) in FUZZ_TARGETS {
        testkit::replay(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("fuzz/corpus")
                .join(name),
            3_000,
            target,
        );
    }
}
