//! What a cache selects, and what it keeps of each object.

use serde_json::Value;

/// What a cache holds.
#[derive(Debug, Clone)]
pub struct CacheOptions {
    /// Only this namespace.
    pub namespace: Option<String>,
    /// Only what matches this label selector; empty for everything.
    pub label_selector: String,
    /// Only what matches this field selector; empty for everything.
    pub field_selector: String,
    /// Cuts an object down to what the readers need.
    pub project: fn(Value) -> Value,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            namespace: None,
            label_selector: String::new(),
            field_selector: String::new(),
            project: unchanged,
        }
    }
}

/// One function with one address, by which informers that keep whole objects are recognized as equal.
#[inline(never)]
fn unchanged(object: Value) -> Value {
    object
}

impl CacheOptions {
    /// Whether two caches with these options hold the same.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let Self {
            namespace,
            label_selector,
            field_selector,
            project,
        } = self;
        *namespace == other.namespace
            && *label_selector == other.label_selector
            && *field_selector == other.field_selector
            && std::ptr::fn_addr_eq(*project, other.project)
    }

    /// One namespace.
    pub fn namespace(namespace: impl Into<String>) -> Self {
        Self {
            namespace: Some(namespace.into()),
            ..Self::default()
        }
    }

    /// What matches a label selector.
    pub fn labels(selector: impl Into<String>) -> Self {
        Self {
            label_selector: selector.into(),
            ..Self::default()
        }
    }
}
