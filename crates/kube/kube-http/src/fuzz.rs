//! Fuzz target bodies. Each accepts any bytes and must not panic.

use serde_json::{Value, json};

use crate::decode::{BodyFormat, decode};
use crate::negotiate::{Offer, accepts_gzip, negotiate};
use crate::options::{
    DeleteOptions, ListOptions, LogOptions, Match, PortForwardOptions, WriteOptions, WriteVerb,
    min_resource_version,
};
use crate::query::Query;
use crate::table::IncludeObject;

/// Applies one edit per line: a JSON pointer, a space, and JSON or plain text. Missing parents are created. Unlike
/// JSON, this format still yields an object after the fuzzer has mutated it.
pub fn apply_edits(value: &mut Value, text: &str) {
    for line in text.lines() {
        let (pointer, new) = line.split_once(' ').unwrap_or((line, "null"));
        let new = serde_json::from_str(new).unwrap_or_else(|_| Value::from(new));
        *entry_at(value, pointer) = new;
    }
}

fn entry_at<'a>(mut value: &'a mut Value, pointer: &str) -> &'a mut Value {
    for token in pointer.split('/').skip(1) {
        let index = token.parse().ok().filter(|index: &usize| *index < 8);
        value = match index.filter(|_| value.is_array() || value.is_null()) {
            Some(index) => {
                if value.is_null() {
                    *value = json!([]);
                }
                let list = value.as_array_mut().expect("the value is an array at this point");
                list.resize(list.len().max(index + 1), Value::Null);
                &mut list[index]
            }
            None => {
                if !value.is_object() {
                    *value = json!({});
                }
                &mut value[token.replace("~1", "/")]
            }
        };
    }
    value
}

/// Decodes a body, also as `DeleteOptions`. The first byte selects the format.
pub fn fuzz_body(bytes: &[u8]) {
    let Some((first, body)) = bytes.split_first() else {
        return;
    };
    let format = match first % 3 {
        0 => BodyFormat::Json,
        1 => BodyFormat::Yaml,
        _ => BodyFormat::Protobuf,
    };
    if let Ok((value, _)) = decode(format, body) {
        drop(DeleteOptions::from_body(&value));
    }
}

/// Parses `Accept` and `Accept-Encoding`.
pub fn fuzz_accept(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for protobuf in [true, false] {
        let offer = Offer {
            protobuf,
            tables_and_metadata: true,
        };
        drop(negotiate(&text, offer));
    }
    accepts_gzip(&text);
}

/// Parses a query (first line) and a JSON delete body (the rest). Accepted options must satisfy their invariants, and
/// `DeleteOptions` must round-trip.
pub fn fuzz_options(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (query, body) = text.split_once('\n').unwrap_or((&text, ""));
    let query = Query::parse(query);
    for watch in [false, true] {
        if let Ok(options) = ListOptions::from_query(watch, &query) {
            let exact = options.version_match == Some(Match::Exact);
            assert!(!exact || !watch && !matches!(options.revision.as_str(), "" | "0"));
            assert!(watch || options.initial_events.is_none());
            assert!(options.initial_events.is_none() || options.version_match == Some(Match::NotOlderThan));
        }
    }
    for operation in [
        WriteVerb::Create,
        WriteVerb::Update,
        WriteVerb::Patch,
        WriteVerb::Apply,
    ] {
        if let Ok(options) = WriteOptions::from_query(operation, &query) {
            assert!(options.manager.len() <= 128 && !options.manager.contains(char::is_control));
            assert!(operation != WriteVerb::Apply || !options.manager.is_empty());
            assert!(operation != WriteVerb::Patch || !options.force);
        }
    }
    if let Ok(options) = LogOptions::from_query("p", &query) {
        let at_least = |number: Option<i64>, least| number.is_none_or(|number| number >= least);
        assert!(at_least(options.tail_lines, 0) && at_least(options.limit_bytes, 1));
        assert!(at_least(options.since_seconds, 1));
    }
    if let Ok(options) = PortForwardOptions::from_query(&query) {
        let requested = query.all("ports").flat_map(|list| list.split(','));
        assert_eq!(options.ports.len(), requested.count());
    }
    drop(min_resource_version(&query));
    drop(IncludeObject::from_query(&query));
    let from_body = serde_json::from_str(body)
        .ok()
        .map(|body| DeleteOptions::from_body(&body));
    for options in from_body
        .into_iter()
        .chain([DeleteOptions::from_query(&query)])
        .flatten()
    {
        assert_eq!(DeleteOptions::from_body(&options.to_value()), Ok(options));
    }
}
