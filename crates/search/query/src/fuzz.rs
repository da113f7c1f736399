//! Fuzz targets for URL queries and command lines, with their invariants.

use serde_json::json;

use crate::{Context, FieldPath, Gvr, Query, ResourceFilter, any_collection, find_query};

/// Parses lines of `name=value` with every feature gate enabled. Any error must be a client error.
pub fn parse_lines(bytes: &[u8]) -> Option<Query> {
    let text = String::from_utf8_lossy(bytes);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let parameters: Vec<_> = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let context = Context {
        now: jiff::Timestamp::UNIX_EPOCH,
        cluster: None,
        namespace: None,
        raw_sql: true,
        parameterized_sql: true,
        remaining_count_by_default: false,
        resolve_kind: &|word| vec![ResourceFilter::from_parts("", "", word)],
        cluster_labels: &[("a".into(), json!({"env": "prod"}))],
    };
    let check = |error: &machinery::ApiError| assert!(matches!(error.code, 400 | 422), "{error:?}");
    any_collection(&parameters).err().iter().for_each(check);
    Query::parse(&parameters, &context).inspect_err(check).ok()
}

/// Checks that parsing never panics, and that a query only matches objects of the clusters and resources that it
/// includes.
pub fn fuzz_query(bytes: &[u8]) {
    let gvr = Gvr {
        group: String::new(),
        version: "v1".into(),
        resource: "pods".into(),
    };
    let pod = json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {"containers": [{"image": "nginx"}]}});
    let Some(query) = parse_lines(bytes) else { return };
    if query.matches("a", &gvr, &pod) {
        assert!(query.includes_cluster("a") && query.includes_resource(&gvr));
    }
    for suspect in query.suspect_terms(&[machinery::builtin::schema(&machinery::Gvk::new("v1", "Pod"))]) {
        assert_eq!(suspect.to_error(&[], std::slice::from_ref(&pod)).code, 400);
    }
}

/// A field path prints as a text that parses to the same path; joining words never panics.
pub fn fuzz_words(bytes: &[u8]) {
    let words: Vec<String> = String::from_utf8_lossy(bytes)
        .lines()
        .map(str::to_owned)
        .collect();
    for path in words.iter().filter_map(|word| FieldPath::parse(word).ok()) {
        assert_eq!(FieldPath::parse(&path.to_string()), Ok(path));
    }
    fuzz_query(format!("q={}", find_query(&words)).as_bytes());
}
