//! Structural schemas: an object's fields, defaults and constraints. They come from a CRD's `openAPIV3Schema`
//! ([`Schema::from_openapi`]) or from the table of built-in types.
//!
//! A schema is a tree whose child nodes are [`Subschema`]s. A subschema either holds its node (`Subschema::inline`) or
//! refers by index to a lazily built library (`Subschema::named`), so that 1,500 shared and partly recursive types
//! cost nothing until they are used:
//! ```
//! use std::sync::OnceLock;
//! use machinery::schema::{Kind, Subschema, Schema};
//!
//! static CELLS: [OnceLock<Schema>; 1] = [const { OnceLock::new() }; 1];
//!
//! /// One function per library; it must always return the same schema for an index.
//! fn resolve(index: u32) -> &'static Schema {
//!     CELLS[index as usize].get_or_init(|| match index {
//!         // a recursive type: JSONSchemaProps
//!         _ => {
//!             let mut node = Schema::new(Kind::Object);
//!             node.name = "io.example.JSONSchemaProps".into();
//!             node.properties.insert("type".into(), Subschema::inline(Schema::new(Kind::String)));
//!             node.properties.insert("not".into(), Subschema::named(resolve, 0));
//!             node
//!         }
//!     })
//! }
//! assert_eq!(resolve(0).property("not").unwrap().property("not").unwrap().kind, Kind::Object);
//! ```
//! Building a node must not resolve a subschema that may lead back to it. If a field of a named type has its own
//! extensions (`x-kubernetes-patch-strategy: retainKeys` on `spec.strategy`), clone the non-recursive node, modify the
//! clone and wrap it with [`Subschema::inline`]. Clones are shallow and keep `name`, for `$ref`s.

mod check;
mod compile;
mod correlate;
mod default;
mod extensions;
mod field_path;
pub(crate) mod formats;
mod keywords;
mod parse;
mod pattern;
mod prune;
mod rules;
mod structural;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use smol_str::SmolStr;

pub use formats::is_known_format;
pub(crate) use formats::{is_uri, is_valid as has_format};
pub use parse::{MAX_DEPTH, MAX_NODES, SchemaError};
pub use pattern::Pattern;
pub use prune::object_meta;
pub use rules::Rule;
pub use structural::structural_problems;

/// Validation of an object or schema stops after this many errors.
const MAX_CAUSES: usize = 1_000;

/// The JSON type that a node allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// Anything: no type is given.
    #[default]
    Any,
    /// An object with declared or additional properties.
    Object,
    Array,
    String,
    /// A number without a fraction.
    Integer,
    Number,
    Boolean,
    /// An integer or a string (`x-kubernetes-int-or-string`).
    IntOrString,
}

impl Kind {
    /// Returns the type name, which is empty if several types are allowed.
    fn name(self) -> &'static str {
        match self {
            Self::Any | Self::IntOrString => "",
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

/// The value of `additionalProperties`.
#[derive(Debug, Clone, Default)]
pub enum Additional {
    /// Not set: unknown fields are pruned.
    #[default]
    Unset,
    /// `additionalProperties: true`: any key with any value.
    Any,
    /// `additionalProperties: false`.
    Forbidden,
    /// Any key, with values of this schema.
    Values(Subschema),
}

/// `x-kubernetes-list-type`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListType {
    /// Replaced as a whole. This is the default.
    #[default]
    Atomic,
    /// Scalars, each at most once.
    Set,
    /// Objects with key fields ([`Schema::list_map_keys`]).
    Map,
}

/// `x-kubernetes-patch-strategy`: what a strategic merge patch does to a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PatchStrategy {
    /// Maps are merged, lists are replaced.
    #[default]
    Unset,
    /// Lists are merged, by the merge key if there is one.
    Merge,
    /// Maps keep only the keys that the patch lists under `$retainKeys`.
    RetainKeys,
    /// Both strategies: the list is merged, and `$retainKeys` applies to its items.
    MergeRetainKeys,
    /// The field is replaced.
    Replace,
}

impl PatchStrategy {
    /// Whether a list of this strategy is merged.
    pub fn merges(self) -> bool {
        match self {
            Self::Merge | Self::MergeRetainKeys => true,
            Self::Unset | Self::RetainKeys | Self::Replace => false,
        }
    }

    /// Whether maps (the field itself, or a list's items) retain keys.
    pub fn retains_keys(self) -> bool {
        match self {
            Self::RetainKeys | Self::MergeRetainKeys => true,
            Self::Unset | Self::Merge | Self::Replace => false,
        }
    }

    /// Parses the extension's value.
    pub fn parse(text: &str) -> Self {
        let has = |word: &str| text.split(',').any(|part| part.trim() == word);
        match (has("merge"), has("retainKeys"), has("replace")) {
            (true, true, _) => Self::MergeRetainKeys,
            (true, false, _) => Self::Merge,
            (false, true, _) => Self::RetainKeys,
            (false, false, true) => Self::Replace,
            (false, false, false) => Self::Unset,
        }
    }
}

/// A schema node.
#[derive(Debug, Clone, Default)]
pub struct Schema {
    pub kind: Kind,
    /// The type's name in OpenAPI (`io.k8s.api.core.v1.Pod`), empty for an inline type.
    pub name: SmolStr,
    pub description: SmolStr,
    pub nullable: bool,
    /// The known fields of an object.
    pub properties: BTreeMap<SmolStr, Subschema>,
    /// `additionalProperties`.
    pub additional: Additional,
    /// The schema of a list's items.
    pub items: Option<Subschema>,
    /// The default for a missing value.
    pub default: Option<Arc<Value>>,
    /// Whether unknown fields are kept instead of pruned (`x-kubernetes-preserve-unknown-fields`).
    pub preserve_unknown: bool,
    /// Whether the value is an embedded resource, with its own `apiVersion`, `kind` and `metadata`.
    pub embedded_resource: bool,
    /// How a list merges in server-side apply; `None` if unspecified.
    pub list_type: Option<ListType>,
    /// The key fields of a [`ListType::Map`].
    pub list_map_keys: Vec<SmolStr>,
    /// Whether the map is replaced as a whole and has one field manager (`x-kubernetes-map-type: atomic`).
    pub atomic_map: bool,
    /// The field's strategy in a strategic merge patch.
    pub patch_strategy: PatchStrategy,
    /// The key by which a strategic merge patch finds a list's items.
    pub patch_merge_key: Option<SmolStr>,
    /// Value constraints, absent for most nodes.
    pub constraints: Option<Box<Constraints>>,
    /// Lazily computed properties of this subtree.
    pub(crate) derived: DerivedCache,
}

/// The features that a schema subtree uses, so that validation can skip the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Features {
    /// Embedded resources.
    embedded: bool,
    /// Lists that are sets or maps.
    list_types: bool,
    /// CEL rules.
    rules: bool,
}

/// Caches derived properties such as [`Features`]. A clone starts empty, because its node may be modified.
#[derive(Debug, Default)]
pub(crate) struct DerivedCache {
    features: OnceLock<Features>,
    /// A value's minimum JSON size, for cost estimation.
    pub(crate) min_bytes: OnceLock<u64>,
}

impl Clone for DerivedCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// A node's value constraints.
#[derive(Debug, Clone, Default)]
pub struct Constraints {
    pub format: SmolStr,
    /// The required fields.
    pub required: Vec<SmolStr>,
    /// The allowed values, if restricted.
    pub allowed: Option<Vec<Value>>,
    /// The pattern that a string must match.
    pub pattern: Option<Pattern>,
    pub minimum: Option<f64>,
    /// Whether [`Constraints::minimum`] itself is forbidden.
    pub exclusive_minimum: bool,
    pub maximum: Option<f64>,
    /// Whether [`Constraints::maximum`] itself is forbidden.
    pub exclusive_maximum: bool,
    /// A number must be a multiple of this.
    pub multiple_of: Option<f64>,
    pub min_length: Option<u64>,
    pub max_length: Option<u64>,
    pub min_items: Option<u64>,
    pub max_items: Option<u64>,
    pub min_properties: Option<u64>,
    pub max_properties: Option<u64>,
    /// Whether list items must be unique.
    pub unique_items: bool,
    /// Subschemas that must all match.
    pub all_of: Vec<Subschema>,
    /// Subschemas of which at least one must match.
    pub any_of: Vec<Subschema>,
    /// Subschemas of which exactly one must match.
    pub one_of: Vec<Subschema>,
    /// A subschema that must not match.
    pub not: Option<Subschema>,
    pub validations: Vec<Rule>,
}

impl Schema {
    /// Creates a node of a type, without properties or constraints.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    /// Returns a property's schema, falling back to `additionalProperties`.
    pub fn property(&self, key: &str) -> Option<&Schema> {
        match (self.properties.get(key), &self.additional) {
            (Some(subschema), _) => Some(subschema),
            (None, Additional::Values(subschema)) => Some(subschema),
            (None, Additional::Unset | Additional::Any | Additional::Forbidden) => None,
        }
    }

    pub fn item(&self) -> Option<&Schema> {
        self.items.as_deref()
    }

    /// Returns the mutable constraints, creating them if needed.
    pub fn constraints_mut(&mut self) -> &mut Constraints {
        self.constraints.get_or_insert_default()
    }

    /// The node at the end of a path of fields (not through lists).
    pub fn at<'a>(&'a self, path: impl IntoIterator<Item = &'a str>) -> Option<&'a Schema> {
        path.into_iter().try_fold(self, |node, key| node.property(key))
    }

    /// Returns the features of this subtree. They are cached, so the node must not be modified afterwards.
    fn features(&self) -> Features {
        *self.derived.features.get_or_init(|| {
            let mut features = Features::default();
            self.collect_features(&mut features, &mut BTreeSet::new());
            features
        })
    }

    /// Collects the features of this subtree, visiting each named node once.
    fn collect_features(&self, features: &mut Features, seen: &mut BTreeSet<(usize, u32)>) {
        features.embedded |= self.embedded_resource;
        features.list_types |= matches!(self.list_type, Some(ListType::Set | ListType::Map));
        features.rules |= self
            .constraints
            .as_ref()
            .is_some_and(|constraints| !constraints.validations.is_empty());
        let additional_schema = match &self.additional {
            Additional::Values(subschema) => Some(subschema),
            Additional::Unset | Additional::Any | Additional::Forbidden => None,
        };
        for subschema in self
            .properties
            .values()
            .chain(additional_schema)
            .chain(&self.items)
        {
            match subschema {
                Subschema::Inline(node) => node.collect_features(features, seen),
                Subschema::Named(resolve, index) => {
                    if seen.insert((*resolve as usize, *index)) {
                        subschema.collect_features(features, seen);
                    }
                }
            }
        }
    }

    /// Returns whether the node describes an object or map.
    pub fn is_object(&self) -> bool {
        self.kind == Kind::Object
            || !self.properties.is_empty()
            || matches!(self.additional, Additional::Values(_))
    }
}

/// Resolves a library index, always to the same node.
pub type Resolve = fn(u32) -> &'static Schema;

/// A child of a schema node. It dereferences to its [`Schema`].
#[derive(Clone)]
pub enum Subschema {
    /// The node itself.
    Inline(Arc<Schema>),
    /// A node in a library, built on first use.
    Named(Resolve, u32),
}

impl Subschema {
    /// A subschema that holds this node.
    pub fn inline(node: Schema) -> Self {
        Self::Inline(Arc::new(node))
    }

    /// A subschema that refers to a library's node.
    pub fn named(resolve: Resolve, index: u32) -> Self {
        Self::Named(resolve, index)
    }
}

impl Deref for Subschema {
    type Target = Schema;

    fn deref(&self) -> &Schema {
        match self {
            Self::Inline(node) => node,
            Self::Named(resolve, index) => resolve(*index),
        }
    }
}

impl From<Schema> for Subschema {
    fn from(node: Schema) -> Self {
        Self::inline(node)
    }
}

impl fmt::Debug for Subschema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inline(node) => node.fmt(f),
            // A named type may be recursive.
            Self::Named(_, index) => write!(f, "Named({index})"),
        }
    }
}
