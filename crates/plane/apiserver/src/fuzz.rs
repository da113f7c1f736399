//! Fuzz targets. Each takes any bytes and must not panic.

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use kube_http::options::{
    DeleteOptions, ListOptions, LogOptions, PortForwardOptions, WriteOptions, WriteVerb,
};
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;

use crate::handlers::is_valid_continue_token;
use crate::impersonate;
use crate::registry::Registry;
use crate::selection::Selection;

pub use crate::handlers::fuzz::fuzz_object;

/// Fuzzes a request's method and address (`METHOD PATH?QUERY`), its options and its page token.
pub fn fuzz_request(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (method, uri) = text.split_once(' ').unwrap_or(("GET", &text));
    let method = Method::from_bytes(method.as_bytes()).unwrap_or(Method::GET);
    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    let query = Query::parse(query);
    let info = RequestInfo::parse(&method, path, &query);
    let snapshot = Registry::new().snapshot();
    let served = snapshot
        .find(&info.group, &info.version, &info.resource)
        .or_else(|| snapshot.find("", "v1", "pods"));
    for watch in [false, true] {
        if let (Some(served), Ok(options)) = (served, ListOptions::from_query(watch, &query)) {
            drop(Selection::new(served, &options));
        }
    }
    for verb in [WriteVerb::Create, WriteVerb::Apply] {
        drop(WriteOptions::from_query(verb, &query));
    }
    drop(DeleteOptions::from_query(&query));
    drop(LogOptions::from_query("", &query));
    drop(PortForwardOptions::from_query(&query));
    is_valid_continue_token(query.get("continue").unwrap_or_default());
}

/// Fuzzes request headers, one per line. Checks that the impersonated user has a name, that no value breaks a header
/// line, and that the impersonation headers are stripped.
pub fn fuzz_impersonation(bytes: &[u8]) {
    let mut headers = HeaderMap::new();
    for line in bytes.split(|byte| *byte == b'\n').take(1_000) {
        let colon = line.iter().position(|byte| *byte == b':').unwrap_or(line.len());
        let (name, value) = line.split_at(colon);
        let value = value.get(1..).unwrap_or_default().trim_ascii();
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name), HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    }
    let Ok(requested) = impersonate::take_headers(&mut headers) else {
        return;
    };
    assert!(
        headers
            .keys()
            .all(|name| !name.as_str().starts_with("impersonate-"))
    );
    let Some(impersonate::Impersonation {
        name,
        uid,
        groups,
        extra,
    }) = requested
    else {
        return;
    };
    assert!(!name.is_empty());
    let texts = groups.iter().chain(extra.keys()).chain(extra.values().flatten());
    for text in [&name, &uid].into_iter().chain(texts) {
        assert!(!text.contains(['\r', '\n', '\0']), "{text:?}");
    }
}
