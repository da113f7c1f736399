//! The selectors and projection of a cache.

use serde_json::Value;

/// The selection and projection of a cache.
#[derive(Debug, Clone)]
pub struct CacheOptions {
    /// `None` means all namespaces.
    pub namespace: Option<String>,
    /// Empty selects everything.
    pub label_selector: String,
    /// Empty selects everything.
    pub field_selector: String,
    /// See [`ListOptions::omit`](crate::ListOptions::omit).
    pub omit: &'static [&'static str],
    /// Reduces an object to the fields that readers need.
    pub project: fn(Value) -> Value,
    /// From this number of objects on, stores their equal parts once, also across the caches of a resource, and decodes them
    /// on read. Meant for kinds with very many objects. Ignored if the cache has a transform.
    pub pack_from: Option<usize>,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            namespace: None,
            label_selector: String::new(),
            field_selector: String::new(),
            omit: &[],
            project: no_projection,
            pack_from: None,
        }
    }
}

/// Never inlined, because [`CacheOptions::is_same`] compares projections by function address.
#[inline(never)]
fn no_projection(object: Value) -> Value {
    object
}

impl CacheOptions {
    /// Returns whether caches with these two options hold the same objects.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let Self {
            namespace,
            label_selector,
            field_selector,
            omit,
            project,
            pack_from: _,
        } = self;
        *namespace == other.namespace
            && *label_selector == other.label_selector
            && *field_selector == other.field_selector
            && *omit == other.omit
            && std::ptr::fn_addr_eq(*project, other.project)
    }

    pub fn namespace(namespace: impl Into<String>) -> Self {
        Self {
            namespace: Some(namespace.into()),
            ..Self::default()
        }
    }

    pub fn labels(selector: impl Into<String>) -> Self {
        Self {
            label_selector: selector.into(),
            ..Self::default()
        }
    }
}
