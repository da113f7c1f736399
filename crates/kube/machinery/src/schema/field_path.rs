//! A field path as a chain of borrowed steps, which costs nothing until it is printed.

use std::fmt;

/// A field path, which displays as `spec.rows[0].map[key]`.
#[derive(Clone, Copy)]
pub(super) enum FieldPath<'a> {
    /// The object itself.
    Root,
    /// A named field of the parent path.
    Field(&'a FieldPath<'a>, &'a str),
    /// An item of a list.
    Index(&'a FieldPath<'a>, usize),
    /// A map key, displayed in brackets.
    Key(&'a FieldPath<'a>, &'a str),
}

impl FieldPath<'_> {
    /// Returns whether this is the root path and `value` is a complete resource. Errors at this level are never
    /// ratcheted, because no schema describes the resource's metadata.
    pub(super) fn is_resource(&self, value: &serde_json::Value) -> bool {
        matches!(self, Self::Root) && value.get("metadata").is_some()
    }

    /// Returns whether the path is the root's `apiVersion` or `kind`.
    pub(super) fn is_type_meta(&self) -> bool {
        matches!(self, Self::Field(FieldPath::Root, "apiVersion" | "kind"))
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Field(Self::Root, key) => f.write_str(truncate(key)),
            Self::Field(parent, key) => write!(f, "{parent}.{}", truncate(key)),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
            Self::Key(parent, key) => write!(f, "{parent}[{}]", truncate(key)),
        }
    }
}

/// Truncates a key for display, because it is repeated in every descendant's path.
pub(super) fn truncate(key: &str) -> &str {
    const MAX_KEY_LENGTH: usize = 512;
    &key[..key.floor_char_boundary(MAX_KEY_LENGTH)]
}
