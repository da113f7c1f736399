//! The values of a running template, each with the Go type that it would have: type errors and `%T` depend on it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::functions::{Time, Version};
use crate::text::Buffer;

/// A Go string.
pub(crate) type Str = Rc<[u8]>;

#[derive(Clone)]
pub(crate) enum Value {
    /// No value at all: an absent key, or a null that has passed through a pipeline. Its fields are missing too.
    Missing,
    /// A null in a list or a dict. It has no fields. A `Missing` value is also passed to functions as `Nil`.
    Nil,
    Bool(bool),
    Int(i64),
    Int64(i64),
    /// One byte of a string.
    Uint8(u8),
    /// The major, minor or patch number of a semantic version.
    Uint64(u64),
    Float(f64),
    String(Str),
    List(Rc<List>),
    Dict(Rc<Dict>),
    Time(Rc<Time>),
    Version(Rc<Version>),
}

/// The element type of a list or a dict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ElementType {
    Any,
    String,
    Int,
    List,
}

/// A Go slice. Only the [`Runtime`](crate::runtime::Runtime) makes one.
pub(crate) struct List {
    pub(crate) element_type: ElementType,
    /// A nil slice is empty, and `null` in JSON.
    pub(crate) is_nil: bool,
    pub(crate) items: Vec<Value>,
}

/// A Go map with string keys. Only the [`Runtime`](crate::runtime::Runtime) makes or extends one.
pub(crate) struct Dict {
    pub(crate) element_type: ElementType,
    /// A nil map is empty, cannot be written to, and is `null` in JSON.
    pub(crate) is_nil: bool,
    pub(crate) entries: RefCell<BTreeMap<Str, Value>>,
}

impl Dict {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Value> {
        self.entries.borrow().get(key).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }
}

impl Value {
    pub(crate) fn string(bytes: impl AsRef<[u8]>) -> Self {
        Self::String(bytes.as_ref().into())
    }

    /// The Go type, as `%T` prints it.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Missing | Self::Nil => "<nil>",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Int64(_) => "int64",
            Self::Uint8(_) => "uint8",
            Self::Uint64(_) => "uint64",
            Self::Float(_) => "float64",
            Self::String(_) => "string",
            Self::List(list) => match list.element_type {
                ElementType::Any => "[]interface {}",
                ElementType::String => "[]string",
                ElementType::Int => "[]int",
                ElementType::List => "[][]interface {}",
            },
            Self::Dict(dict) if dict.element_type == ElementType::String => "map[string]string",
            Self::Dict(_) => "map[string]interface {}",
            Self::Time(_) => "time.Time",
            Self::Version(_) => "*semver.Version",
        }
    }

    /// The type, for error messages.
    pub(crate) fn describe_type(&self) -> &'static str {
        if self.is_nil() {
            "a missing value or null"
        } else {
            self.type_name()
        }
    }

    pub(crate) fn is_nil(&self) -> bool {
        matches!(self, Self::Missing | Self::Nil)
    }

    /// Returns the length in bytes of the value's own text. The elements of a list or a dict are not counted.
    pub(crate) fn text_length(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Version(version) => version.original.len(),
            _ => 0,
        }
    }

    /// The value of an integer of any type.
    pub(crate) fn as_integer(&self) -> Option<i128> {
        match *self {
            Self::Int(value) | Self::Int64(value) => Some(value.into()),
            Self::Uint8(value) => Some(value.into()),
            Self::Uint64(value) => Some(value.into()),
            _ => None,
        }
    }

    /// Whether `if` takes the value as true; the opposite of sprig's `empty`.
    pub(crate) fn is_truthy(&self) -> bool {
        match self {
            Self::Missing | Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(_) | Self::Int64(_) | Self::Uint8(_) | Self::Uint64(_) => self.as_integer() != Some(0),
            Self::Float(value) => *value != 0.0,
            Self::String(value) => !value.is_empty(),
            Self::List(list) => !list.items.is_empty(),
            Self::Dict(dict) => dict.len() > 0,
            Self::Time(_) | Self::Version(_) => true,
        }
    }
}

impl From<Buffer> for Value {
    fn from(buffer: Buffer) -> Self {
        Self::string(buffer.bytes())
    }
}
