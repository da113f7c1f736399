//! Fuzz target bodies. Each accepts any bytes and must not panic.

use serde_json::Value;

use crate::{protobuf, yaml};

/// Parses YAML, and checks that the result round-trips.
pub fn fuzz_yaml(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    // Only check that lenient parsing terminates.
    drop(yaml::parse_with(
        text,
        yaml::Duplicates::LastWins,
        &crate::MemoryBudget::default(),
    ));
    let Ok(documents) = yaml::parse(text) else { return };
    for document in documents {
        let written = yaml::to_string(&document);
        match yaml::parse_one(&written) {
            Ok(reparsed) => assert!(
                equal(&reparsed, &document),
                "{document} was written as {written:?}"
            ),
            // Reparsing may fail only for a long document, because YAML limits simple keys to 1,024 characters.
            Err(error) => assert!(written.len() > 1_000, "{error} in {written:?}"),
        }
    }
}

/// Returns whether two values are equal. `1.0` equals `1` here, because Go serializes both in the same way.
fn equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a == b || a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equal(a, b)),
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| equal(a, b)))
        }
        (a, b) => a == b,
    }
}

/// Decodes a protobuf body and checks that it round-trips. Also splits it as a watch stream.
pub fn fuzz_protobuf(bytes: &[u8]) {
    // Only check that the call returns.
    drop(protobuf::next_watch_frame(bytes));
    let Ok(object) = protobuf::decode(bytes) else {
        return;
    };
    match protobuf::encode(&object) {
        Ok(encoded) => assert!(protobuf::decode(&encoded).is_ok(), "{object}"),
        // An envelope with JSON content may hold any value.
        Err(error) => assert!(
            !matches!(error, protobuf::Error::NoMagic | protobuf::Error::Malformed),
            "{object}"
        ),
    }
}
