//! The merge semantics of schema nodes: scalars; atomic, set or map lists; atomic or granular maps. Without a schema,
//! maps are granular and lists are atomic.

use serde_json::{Map, Value};
use smol_str::SmolStr;

use super::path::{KeyValue, PathElement};
use crate::schema::{self, Additional, Kind, ListType, Schema, Subschema};

/// The merge type of a value.
#[derive(Debug, Clone, Copy)]
pub(super) enum MergeType<'a> {
    /// The type is declared by a schema. `preserves_unknown` is set if an ancestor preserves unknown fields, and
    /// `is_resource` is set if the value is a complete resource.
    Declared {
        node: &'a Schema,
        preserves_unknown: bool,
        is_resource: bool,
    },
    /// Deduced from the value.
    Deduced,
    /// Replaced as a whole, whatever its content.
    Atomic,
}

/// The forms that a type allows: scalar, list or map.
#[derive(Debug, Clone, Copy)]
pub(super) struct AllowedForms<'a> {
    pub(super) map: Option<MapShape<'a>>,
    pub(super) scalar: Option<Kind>,
    pub(super) list: Option<ListShape<'a>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MapShape<'a> {
    pub(super) atomic: bool,
    ty: MergeType<'a>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ListShape<'a> {
    pub(super) item_relationship: ItemRelationship<'a>,
    pub(super) item: MergeType<'a>,
}

/// The list type, which determines how items are merged.
#[derive(Debug, Clone, Copy)]
pub(super) enum ItemRelationship<'a> {
    /// The list is replaced as a whole.
    Atomic,
    /// Scalars, each at most once.
    Set,
    /// Maps, keyed by these fields.
    Keys(Keys<'a>),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Keys<'a> {
    List(&'a [smol_str::SmolStr]),
    One(&'a str),
}

impl<'a> Keys<'a> {
    fn names(self) -> Vec<&'a str> {
        match self {
            Self::List(names) => names.iter().map(smol_str::SmolStr::as_str).collect(),
            Self::One(name) => vec![name],
        }
    }
}

impl<'a> AllowedForms<'a> {
    /// Narrows the allowed forms to that of `value`, if given.
    pub(super) fn for_value(self, value: Option<&Value>) -> Self {
        let none = AllowedForms {
            map: None,
            scalar: None,
            list: None,
        };
        match value {
            Some(Value::Object(_)) if self.map.is_some() => AllowedForms {
                map: self.map,
                ..none
            },
            Some(Value::Array(_)) if self.list.is_some() => AllowedForms {
                list: self.list,
                ..none
            },
            Some(Value::Bool(_) | Value::Number(_) | Value::String(_)) if self.scalar.is_some() => {
                AllowedForms {
                    scalar: self.scalar,
                    ..none
                }
            }
            Some(_) | None => self,
        }
    }

    /// Returns whether `self` and `other` allow the same forms. Both must come from the same type, narrowed by
    /// `for_value`.
    pub(super) fn has_same_form(&self, other: &Self) -> bool {
        (self.map.is_some(), self.scalar.is_some(), self.list.is_some())
            == (other.map.is_some(), other.scalar.is_some(), other.list.is_some())
    }
}

impl<'a> MergeType<'a> {
    /// Returns a resource's root type, which is deduced if there is no schema.
    pub(super) fn root(schema: Option<&'a Schema>) -> Self {
        match schema {
            Some(node) => Self::Declared {
                node,
                preserves_unknown: node.preserve_unknown,
                is_resource: true,
            },
            None => Self::Deduced,
        }
    }

    fn subschema(subschema: &'a Subschema, preserves_unknown: bool) -> Self {
        let node: &Schema = subschema;
        let preserves_unknown = match subschema {
            Subschema::Inline(_) => preserves_unknown,
            Subschema::Named(_, _) => false,
        };
        if node.name.ends_with("runtime.RawExtension") {
            return Self::Atomic;
        }
        Self::Declared {
            node,
            preserves_unknown: preserves_unknown || node.preserve_unknown,
            is_resource: node.embedded_resource,
        }
    }

    pub(super) fn allowed_forms(self) -> AllowedForms<'a> {
        let map = MapShape {
            atomic: matches!(self, Self::Atomic),
            ty: self,
        };
        let Self::Declared {
            node,
            preserves_unknown,
            ..
        } = self
        else {
            return AllowedForms {
                map: Some(map),
                scalar: Some(Kind::Any),
                list: Some(ListShape {
                    item_relationship: ItemRelationship::Atomic,
                    item: Self::Atomic,
                }),
            };
        };
        let map = MapShape {
            atomic: node.atomic_map,
            ..map
        };
        let list = ListShape {
            item_relationship: item_relationship(node),
            item: match &node.items {
                Some(subschema) => Self::subschema(subschema, preserves_unknown),
                None => Self::Atomic,
            },
        };
        let none = AllowedForms {
            map: None,
            scalar: None,
            list: None,
        };
        match node.kind {
            Kind::Any => AllowedForms {
                map: Some(map),
                scalar: Some(Kind::Any),
                list: Some(list),
            },
            Kind::Object => AllowedForms {
                map: Some(map),
                ..none
            },
            Kind::Array => AllowedForms {
                list: Some(list),
                ..none
            },
            Kind::IntOrString => AllowedForms {
                scalar: Some(Kind::Any),
                ..none
            },
            Kind::String
                if node
                    .constraints
                    .as_ref()
                    .is_some_and(|constraints| !constraints.format.is_empty()) =>
            {
                AllowedForms {
                    scalar: Some(Kind::Any),
                    ..none
                }
            }
            Kind::String if node.name.ends_with("resource.Quantity") => AllowedForms {
                scalar: Some(Kind::Any),
                ..none
            },
            kind @ (Kind::String | Kind::Integer | Kind::Number | Kind::Boolean) => AllowedForms {
                scalar: Some(kind),
                ..none
            },
        }
    }
}

fn item_relationship(node: &Schema) -> ItemRelationship<'_> {
    match node.list_type {
        Some(ListType::Atomic) => ItemRelationship::Atomic,
        Some(ListType::Set) => ItemRelationship::Set,
        Some(ListType::Map) if node.list_map_keys.is_empty() => ItemRelationship::Atomic,
        Some(ListType::Map) => ItemRelationship::Keys(Keys::List(&node.list_map_keys)),
        None if node.patch_strategy.merges() => match &node.patch_merge_key {
            Some(key) => ItemRelationship::Keys(Keys::One(key)),
            None => ItemRelationship::Set,
        },
        None => ItemRelationship::Atomic,
    }
}

impl<'a> MapShape<'a> {
    /// Returns whether the schema declares `key` as a property.
    pub(super) fn declares(&self, key: &str) -> bool {
        match self.ty {
            MergeType::Declared {
                node, is_resource, ..
            } => {
                node.properties.contains_key(key)
                    || (is_resource && matches!(key, "apiVersion" | "kind" | "metadata"))
            }
            MergeType::Deduced | MergeType::Atomic => false,
        }
    }

    /// The type of a field; `None` if the schema has no such field.
    pub(super) fn field(&self, key: &str) -> Option<MergeType<'a>> {
        let MergeType::Declared {
            node,
            preserves_unknown,
            is_resource,
        } = self.ty
        else {
            return Some(self.ty);
        };
        let declared = node.properties.get(key);
        if is_resource
            && key == "metadata"
            && declared.is_none_or(|subschema| node.name.is_empty() || subschema.properties.is_empty())
        {
            return Some(MergeType::Declared {
                node: schema::object_meta(),
                preserves_unknown: false,
                is_resource: false,
            });
        }
        match (declared, &node.additional) {
            (Some(subschema), _) | (None, Additional::Values(subschema)) => {
                Some(MergeType::subschema(subschema, preserves_unknown))
            }
            (None, Additional::Any) => Some(MergeType::Deduced),
            (None, Additional::Forbidden) => None,
            (None, Additional::Unset) if preserves_unknown || node.properties.is_empty() => {
                Some(MergeType::Deduced)
            }
            (None, Additional::Unset) if is_resource && matches!(key, "apiVersion" | "kind") => {
                Some(MergeType::Deduced)
            }
            (None, Additional::Unset) => None,
        }
    }
}

impl ListShape<'_> {
    /// Returns the path element for an item of a set or map list.
    pub(super) fn path_element(&self, item: &Value) -> Result<PathElement, String> {
        match self.item_relationship {
            ItemRelationship::Atomic => Err("invalid indexing of non-associative list".to_owned()),
            ItemRelationship::Set => match item {
                Value::Object(_) => {
                    Err("associative list without keys has an element that's a map type".to_owned())
                }
                Value::Array(_) => Err("not supported: associative list with lists as elements".to_owned()),
                Value::Null => {
                    Err("associative list without keys has an element that's an explicit null".to_owned())
                }
                Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                    Ok(PathElement::Value(KeyValue::from(item)))
                }
            },
            ItemRelationship::Keys(keys) => match item {
                Value::Object(map) => self.key_element(map, keys),
                Value::Null => Err("associative list with keys may not have a null element".to_owned()),
                Value::Array(_) | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                    Err("associative list with keys may not have non-map elements".to_owned())
                }
            },
        }
    }

    fn key_element(&self, map: &Map<String, Value>, keys: Keys<'_>) -> Result<PathElement, String> {
        let node = match self.item {
            MergeType::Declared { node, .. } => Some(node),
            MergeType::Deduced | MergeType::Atomic => None,
        };
        let mut fields = Vec::new();
        for name in keys.names() {
            let default = || node?.properties.get(name)?.default.as_deref();
            if let Some(value) = map.get(name).or_else(default) {
                fields.push((SmolStr::new(name), KeyValue::from(value)));
            }
        }
        if fields.is_empty() {
            let names: Vec<String> = keys.names().into_iter().map(crate::field::quote).collect();
            return Err(format!(
                "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
                names.join(" ")
            ));
        }
        fields.sort_by(|left, right| left.0.cmp(&right.0));
        Ok(PathElement::Key(fields))
    }
}
