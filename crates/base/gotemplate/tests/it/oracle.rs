//! Compares rendering with output recorded from Go. `tests/recorder/main.go` says how to record it again.

use std::io::{BufRead as _, BufReader};

use crate::render;

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "reading at run time avoids a rebuild after recording"
)]
fn output_and_failures_match_go() {
    let data = serde_json::from_str(include_str!("../data/input.json")).unwrap();
    let recording = std::fs::read(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/answers.jsonl.gz"
    ))
    .unwrap();
    let recording = flate2::read::GzDecoder::new(&recording[..]);
    let (mut successes, mut differences) = (0, Vec::new());
    for line in BufReader::new(recording).lines() {
        let (source, expected): (String, Option<String>) = serde_json::from_str(&line.unwrap()).unwrap();
        successes += usize::from(expected.is_some());
        let actual = render(&source, &data);
        if actual.as_ref().ok() != expected.as_ref() {
            differences.push(format!("{source}\n    Go: {expected:?}\n  Rust: {actual:?}"));
        }
    }
    differences.sort_by_key(String::len);
    let shortest = differences[..differences.len().min(60)].join("\n");
    assert!(
        differences.is_empty(),
        "{} differences:\n{shortest}",
        differences.len()
    );
    assert!(successes > 10_000, "only {successes} templates succeed in Go");
}
