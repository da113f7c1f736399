//! Typed views of JSON: how controllers and commands read a kind that is declared with [`kind!`](crate::kind).
//!
//! `Subscription::view(json).status().binding_clusters()` reads a field through the struct that also generates the
//! CRD, so a wrong name does not compile. Unlike deserializing, a view copies nothing, keeps the fields of other
//! versions, and reads a missing or malformed field as absent while the other fields stay readable.
//!
//! | the field's type | reads as | if absent |
//! |---|---|---|
//! | `String`, `bool`, an integer | `&str`, `bool`, `i64` | `""`, `false`, 0; `None` if it is an `Option` |
//! | an enum | [`Enum`], which compares with the variants | equal to no variant |
//! | a struct | its view | a view whose fields are all absent |
//! | `Vec`, `BTreeMap` | [`List`], [`Map`] | empty |
//! | a type of Kubernetes, bytes, or free-form JSON | `&Value` | `null` |

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::{api::resource, apis::meta::v1 as meta, util::intstr};
use serde_json::Value;

/// A type that a view can read. `#[derive(crd_derive::View)]` implements it.
pub trait Field {
    /// The type that a view returns for a field of this type.
    type View<'a>;
    /// The type that a view returns for a field of type `Option<Self>`.
    type Optional<'a>;

    fn read(json: &Value) -> Self::View<'_>;
    fn read_optional(json: &Value) -> Self::Optional<'_>;
}

/// Returns a member of a JSON object, or `null`.
pub fn member<'a>(json: &'a Value, key: &str) -> &'a Value {
    &json[key]
}

/// Implements [`Field`] for types that have an empty value.
macro_rules! scalars {
    ($($type:ty => $view:ty, $read:ident;)*) => {$(
        impl Field for $type {
            type View<'a> = $view;
            type Optional<'a> = Option<$view>;

            fn read(json: &Value) -> Self::View<'_> {
                json.$read().unwrap_or_default()
            }

            fn read_optional(json: &Value) -> Self::Optional<'_> {
                json.$read()
            }
        }
    )*};
}

scalars! {
    String => &'a str, as_str;
    meta::Time => &'a str, as_str;
    bool => bool, as_bool;
    i32 => i64, as_i64;
    i64 => i64, as_i64;
    u64 => u64, as_u64;
    f64 => f64, as_f64;
}

/// Implements [`Field`] for types that stay JSON, because `machinery` reads them in that form.
macro_rules! untyped {
    ($($type:ty),*) => {$(
        impl Field for $type {
            type View<'a> = &'a Value;
            type Optional<'a> = &'a Value;

            fn read(json: &Value) -> &Value {
                json
            }

            fn read_optional(json: &Value) -> &Value {
                json
            }
        }
    )*};
}

untyped! {
    Value, crate::Condition, k8s_openapi::ByteString, intstr::IntOrString, resource::Quantity,
    meta::LabelSelector, meta::ObjectMeta,
    core::Affinity, core::NodeSelectorTerm, core::PreferredSchedulingTerm, core::ResourceRequirements,
    core::SessionAffinityConfig, core::Taint, core::Toleration, core::TopologySpreadConstraint
}

impl<T: Field> Field for Option<T> {
    type View<'a> = T::Optional<'a>;
    type Optional<'a> = T::Optional<'a>;

    fn read(json: &Value) -> Self::View<'_> {
        T::read_optional(json)
    }

    fn read_optional(json: &Value) -> Self::Optional<'_> {
        T::read_optional(json)
    }
}

/// The view of an enum. A newer version or another implementation may have written a value that `T` lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Enum<'a, T> {
    text: &'a str,
    known: Option<T>,
}

impl<'a, T> Enum<'a, T> {
    pub fn new(json: &'a Value, parse: fn(&str) -> Option<T>) -> Self {
        let text = json.as_str().unwrap_or_default();
        let known = parse(text);
        Self { text, known }
    }

    /// Returns the variant, or `None` if the value is absent or unknown.
    pub fn known(self) -> Option<T> {
        self.known
    }

    /// Returns the value if it is set and matches no variant.
    pub fn unknown(self) -> Option<&'a str> {
        (self.known.is_none() && !self.text.is_empty()).then_some(self.text)
    }

    /// Returns the value as it is written, which is empty if it is absent.
    pub fn as_str(self) -> &'a str {
        self.text
    }
}

impl<T: PartialEq> PartialEq<T> for Enum<'_, T> {
    fn eq(&self, variant: &T) -> bool {
        self.known.as_ref() == Some(variant)
    }
}

/// Converts an integer field to an unsigned type. A value outside that type's range reads as absent.
pub fn unsigned<T: TryFrom<i64>>(number: impl Into<Option<i64>>) -> Option<T> {
    T::try_from(number.into()?).ok()
}

/// Declares the view of a collection of `T`.
macro_rules! collection {
    ($(#[$doc:meta])* $name:ident for $type:ty) => {
        $(#[$doc])*
        pub struct $name<'a, T>(&'a Value, PhantomData<fn() -> T>);

        impl<'a, T> $name<'a, T> {
            /// Returns the JSON, which is `null` if the field is absent.
            pub fn json(self) -> &'a Value {
                self.0
            }

            pub fn is_empty(self) -> bool {
                self.len() == 0
            }
        }

        impl<T: Field> Field for $type {
            type View<'a> = $name<'a, T>;
            type Optional<'a> = $name<'a, T>;

            fn read(json: &Value) -> $name<'_, T> {
                $name(json, PhantomData)
            }

            fn read_optional(json: &Value) -> $name<'_, T> {
                $name(json, PhantomData)
            }
        }

        impl<T> Copy for $name<'_, T> {}

        impl<T> Clone for $name<'_, T> {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<T> PartialEq for $name<'_, T> {
            fn eq(&self, other: &Self) -> bool {
                self.0 == other.0
            }
        }

        impl<T> fmt::Debug for $name<'_, T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

collection! {
    /// The view of a list. A malformed item reads as absent and keeps its position.
    List for Vec<T>
}

collection! {
    /// The view of a map with string keys.
    Map for BTreeMap<String, T>
}

/// The iterator of a [`List`].
pub type Iter<'a, T> = std::iter::Map<std::slice::Iter<'a, Value>, fn(&'a Value) -> <T as Field>::View<'a>>;

impl<'a, T> List<'a, T> {
    /// Returns the items as JSON.
    pub fn as_slice(self) -> &'a [Value] {
        self.0.as_array().map_or(&[], Vec::as_slice)
    }

    pub fn len(self) -> usize {
        self.as_slice().len()
    }

    /// Returns whether the JSON has a list at this path, even an empty one.
    pub fn is_present(self) -> bool {
        self.0.is_array()
    }
}

impl<'a, T: Field> List<'a, T> {
    pub fn iter(self) -> Iter<'a, T> {
        self.as_slice().iter().map(T::read)
    }

    /// Returns an item, which is absent if the list is shorter.
    pub fn at(self, index: usize) -> T::Optional<'a> {
        T::read_optional(&self.0[index])
    }
}

impl List<'_, String> {
    pub fn contains(self, text: &str) -> bool {
        self.as_slice().iter().any(|item| item == text)
    }
}

impl<'a, T: Field> IntoIterator for List<'a, T> {
    type Item = T::View<'a>;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T> Map<'_, T> {
    pub fn len(self) -> usize {
        self.0.as_object().map_or(0, serde_json::Map::len)
    }

    /// Returns whether the JSON has a map at this path, even an empty one.
    pub fn is_present(self) -> bool {
        self.0.is_object()
    }
}

impl<'a, T: Field> Map<'a, T> {
    /// Returns the entries, sorted by key.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T::View<'a>)> + Clone {
        let entries = self.0.as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), T::read(value)))
    }

    /// Returns the value of a key, which is absent if the map lacks it.
    pub fn at(self, key: &str) -> T::Optional<'a> {
        T::read_optional(&self.0[key])
    }
}
