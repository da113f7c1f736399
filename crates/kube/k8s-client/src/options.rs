//! Request options and their URL encoding.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// Label selector, empty for everything.
    pub label_selector: String,
    /// Field selector, empty for everything.
    pub field_selector: String,
    /// Page size, 0 for no pages.
    pub limit: u32,
    pub continue_token: String,
    /// Empty for the most recent.
    pub resource_version: String,
    /// Selects array items to drop from the listed objects. It is a path of field names that may pass through arrays.
    /// For example, `["spec", "items", "hidden"]` drops each item of `spec.items` whose `hidden` is `true`. The client
    /// does not parse the rest of a dropped item.
    pub omit: &'static [&'static str],
}

impl ListOptions {
    pub fn labels(selector: impl Into<String>) -> Self {
        Self {
            label_selector: selector.into(),
            ..Self::default()
        }
    }

    pub(crate) fn query(&self) -> Query {
        let mut query = Query::default();
        query.add("labelSelector", &self.label_selector);
        query.add("fieldSelector", &self.field_selector);
        query.add("continue", &self.continue_token);
        query.add("resourceVersion", &self.resource_version);
        if self.limit > 0 {
            query.add("limit", &self.limit.to_string());
        }
        query
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Label selector, empty for everything.
    pub label_selector: String,
    /// Field selector, empty for everything.
    pub field_selector: String,
    /// Watches changes after this version. Empty starts with the existing objects.
    pub resource_version: String,
    /// The server-side timeout. The client gives up a little later. Zero lets the server choose.
    pub timeout: Duration,
    pub format: ResponseFormat,
}

/// The format in which the server sends objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ResponseFormat {
    #[default]
    Objects,
    /// Rows of a `meta.k8s.io/v1 Table`, with the objects' metadata. Servers without table support send objects.
    Tables,
}

impl ResponseFormat {
    pub(crate) fn accept(self) -> &'static str {
        match self {
            Self::Objects => "application/json",
            Self::Tables => "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
        }
    }
}

impl WatchOptions {
    pub(crate) fn query(&self) -> Query {
        let mut query = Query::default();
        query.add("watch", "true");
        query.add("allowWatchBookmarks", "true");
        query.add("labelSelector", &self.label_selector);
        query.add("fieldSelector", &self.field_selector);
        query.add("resourceVersion", &self.resource_version);
        if !self.timeout.is_zero() {
            query.add("timeoutSeconds", &self.timeout.as_secs().to_string());
        }
        query
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are deleted after their owner.
    Background,
    /// Dependents are deleted before their owner.
    Foreground,
    /// Dependents are kept.
    Orphan,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// `None` uses the resource's default.
    pub propagation: Option<Propagation>,
    /// A precondition on the object's UID.
    pub uid: Option<String>,
    /// A precondition on the object's resource version.
    pub resource_version: Option<String>,
    /// `None` uses the resource's default.
    pub grace_period_seconds: Option<u32>,
    pub dry_run: DryRun,
}

/// Whether a request is a server-side dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DryRun {
    #[default]
    No,
    /// Runs all checks but persists nothing.
    All,
}

impl DeleteOptions {
    pub fn background() -> Self {
        Self {
            propagation: Some(Propagation::Background),
            ..Self::default()
        }
    }

    pub(crate) fn body(&self) -> Value {
        let mut body = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
        if let Some(propagation) = self.propagation {
            body["propagationPolicy"] = json!(match propagation {
                Propagation::Background => "Background",
                Propagation::Foreground => "Foreground",
                Propagation::Orphan => "Orphan",
            });
        }
        if self.dry_run == DryRun::All {
            body["dryRun"] = json!(["All"]);
        }
        if let Some(uid) = &self.uid {
            body["preconditions"]["uid"] = json!(uid);
        }
        if let Some(version) = &self.resource_version {
            body["preconditions"]["resourceVersion"] = json!(version);
        }
        if let Some(seconds) = self.grace_period_seconds {
            body["gracePeriodSeconds"] = json!(seconds);
        }
        body
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Patch {
    /// RFC 6902.
    Json,
    /// RFC 7386.
    Merge,
    /// Kubernetes' strategic merge patch (built-in kinds only).
    Strategic,
    Apply {
        manager: String,
        /// Take fields over from other managers.
        force: bool,
    },
}

impl Patch {
    pub(crate) fn content_type(&self) -> &'static str {
        match self {
            Self::Json => "application/json-patch+json",
            Self::Merge => "application/merge-patch+json",
            Self::Strategic => "application/strategic-merge-patch+json",
            Self::Apply { .. } => "application/apply-patch+yaml",
        }
    }

    pub(crate) fn query(&self) -> Query {
        let mut query = Query::default();
        if let Self::Apply { manager, force } = self {
            query.add("fieldManager", manager);
            query.add("force", if *force { "true" } else { "false" });
        }
        query
    }
}

/// Everything but the unreserved characters of RFC 3986.
const QUERY_VALUE: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Everything but the characters that RFC 3986 allows in a path segment.
#[rustfmt::skip]
const SEGMENT: &AsciiSet = &QUERY_VALUE
    .remove(b':').remove(b'@').remove(b'$').remove(b'&').remove(b'+').remove(b',').remove(b';')
    .remove(b'=').remove(b'!').remove(b'*').remove(b'\'').remove(b'(').remove(b')');

/// A query string under construction.
#[derive(Debug, Default)]
pub(crate) struct Query(String);

impl Query {
    /// Adds a parameter unless it is empty.
    pub(crate) fn add(&mut self, key: &str, value: &str) {
        if value.is_empty() {
            return;
        }
        self.0.push(if self.0.is_empty() { '?' } else { '&' });
        self.0.push_str(key);
        self.0.push('=');
        self.0.extend(utf8_percent_encode(value, QUERY_VALUE));
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns `?key=value&…`, escaping the values and omitting empty ones.
pub fn query_string(parameters: &[(&str, &str)]) -> String {
    let mut query = Query::default();
    for (key, value) in parameters {
        query.add(key, value);
    }
    query.0
}

/// Escapes a name as one path segment. Valid names need no escaping, but hostile ones must not leave their segment.
pub(crate) fn escape_segment(name: &str) -> String {
    let mut text = utf8_percent_encode(name, SEGMENT).to_string();
    // A dot segment would be resolved as a relative path.
    if matches!(text.as_str(), "." | "..") {
        text = text.replace('.', "%2E");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_query_values_and_path_segments() {
        let options = ListOptions {
            label_selector: "a in (b,c),!d".into(),
            limit: 5,
            ..ListOptions::default()
        };
        assert_eq!(
            options.query().as_str(),
            "?labelSelector=a%20in%20%28b%2Cc%29%2C%21d&limit=5"
        );
        for (name, expected) in [
            ("clusternet:system", "clusternet:system"),
            ("a/b?c", "a%2Fb%3Fc"),
            ("..", "%2E%2E"),
            ("ü", "%C3%BC"),
        ] {
            assert_eq!(escape_segment(name), expected);
        }
    }
}
