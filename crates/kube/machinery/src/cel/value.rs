//! CEL values: borrowed from the input, or created by functions.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Number, Value};

use super::ast::Literal;
use super::costs::Operand;
use super::text::{Semver, Url, double_text, duration_text};
use crate::quantity::Quantity;
use crate::schema::{Kind, ListType, Schema, formats};

/// The type names, which are also identifiers in expressions.
const TYPE_NAMES: [&str; 19] = [
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "kubernetes.NamedFormat",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.URL",
    "net.CIDR",
    "net.IP",
    "optional_type",
];

pub(super) fn find_type_name(name: &str) -> Option<&'static str> {
    TYPE_NAMES.into_iter().find(|known| *known == name)
}

/// A string, borrowed from the input or computed. Clones share it.
#[derive(Debug, Clone)]
pub(super) enum Text<'a> {
    Borrowed(&'a str),
    Owned(Rc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Owned(text) => text,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum Val<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    Text(Text<'a>),
    Bytes(Rc<[u8]>),
    /// A list or map from the input, with its schema.
    Json(&'a Value, Option<&'a Schema>),
    /// A computed list, with the schema of the set or map list that it derives from.
    List(Rc<Vec<Val<'a>>>, Option<&'a Schema>),
    Map(Rc<Vec<(Val<'a>, Val<'a>)>>),
    Duration(SignedDuration),
    Timestamp(Timestamp),
    Quantity(Quantity),
    Url(Rc<Url>),
    Ip(IpAddr),
    /// An address with the length of its prefix.
    Cidr(IpAddr, u8),
    Semver(Rc<Semver>),
    /// A value that may be missing.
    Optional(Option<Rc<Val<'a>>>),
    /// A named string format.
    Format(&'static str),
    Type(&'static str),
}

impl<'a> Val<'a> {
    /// Wraps an input value. Strings with formats such as `date-time` become typed values.
    pub(super) fn from_json(value: &'a Value, schema: Option<&'a Schema>) -> Self {
        let kind = schema.map(|schema| schema.kind);
        match value {
            Value::Null => Self::Null,
            Value::Bool(boolean) => Self::Bool(*boolean),
            Value::Number(number) => Self::number(number, kind),
            Value::String(text) => schema
                .filter(|schema| schema.kind == Kind::String)
                .and_then(|schema| parse_formatted(text, schema.constraints.as_ref()?.format.as_str()))
                .unwrap_or(Self::Text(Text::Borrowed(text))),
            Value::Array(_) | Value::Object(_) => Self::Json(value, schema),
        }
    }

    fn number(number: &Number, kind: Option<Kind>) -> Self {
        let float = number.as_f64().unwrap_or_default();
        match (number.as_i64(), number.as_u64()) {
            (Some(_), _) | (_, Some(_)) if kind == Some(Kind::Number) => Self::Double(float),
            (Some(integer), _) => Self::Int(integer),
            (None, Some(integer)) => Self::Uint(integer),
            (None, None) if kind == Some(Kind::Integer) && float.fract() == 0.0 && float.abs() < 9e15 => {
                Self::Int(float as i64)
            }
            (None, None) => Self::Double(float),
        }
    }

    pub(super) fn text(text: impl Into<Rc<str>>) -> Self {
        Self::Text(Text::Owned(text.into()))
    }

    pub(super) fn from_usize(size: usize) -> Self {
        Self::Int(i64::try_from(size).unwrap_or(i64::MAX))
    }

    pub(super) fn list(items: Vec<Self>) -> Self {
        Self::List(Rc::new(items), None)
    }

    pub(super) fn optional_of(value: Self) -> Self {
        Self::Optional(Some(Rc::new(value)))
    }

    pub(super) fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Rc::new))
    }

    pub(super) fn literal(literal: &'a Literal) -> Self {
        match literal {
            Literal::Null => Self::Null,
            Literal::Bool(boolean) => Self::Bool(*boolean),
            Literal::Int(integer) => Self::Int(*integer),
            Literal::Uint(integer) => Self::Uint(*integer),
            Literal::Double(float) => Self::Double(*float),
            Literal::Text(text) => Self::Text(Text::Borrowed(text)),
            Literal::Bytes(bytes) => Self::Bytes(bytes.as_slice().into()),
        }
    }

    /// Returns the properties that determine the value's cost as an operand.
    pub(super) fn operand(&self) -> Operand {
        let size = self.as_bytes().map(<[u8]>::len).or(self.len()).unwrap_or(1);
        Operand {
            type_name: self.type_name(),
            size: size as u64,
            item_size: 0,
        }
    }

    /// Returns the schema if this is an unordered list: a set or map list.
    pub(super) fn unordered_list_schema(&self) -> Option<&'a Schema> {
        let (Self::List(_, schema) | Self::Json(Value::Array(_), schema)) = self else {
            return None;
        };
        schema.filter(|schema| matches!(schema.list_type, Some(ListType::Set | ListType::Map)))
    }

    /// An `int` or a `uint`.
    pub(super) fn as_i128(&self) -> Option<i128> {
        if let Self::Uint(integer) = self {
            return Some((*integer).into());
        }
        let Self::Int(integer) = self else { return None };
        Some((*integer).into())
    }

    /// Returns the content of a bytes or string value.
    pub(super) fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(bytes) = self {
            Some(bytes)
        } else {
            self.as_text().map(str::as_bytes)
        }
    }

    pub(super) fn as_text(&self) -> Option<&str> {
        if let Self::Text(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// How many items or entries a list or map has.
    pub(super) fn len(&self) -> Option<usize> {
        if let Self::List(items, _) = self {
            return Some(items.len());
        }
        if let Self::Map(entries) = self {
            return Some(entries.len());
        }
        if let Self::Json(Value::Array(items), _) = self {
            return Some(items.len());
        }
        let Self::Json(Value::Object(map), _) = self else {
            return None;
        };
        Some(map.len())
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self, Self::List(..) | Self::Json(Value::Array(_), _))
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self, Self::Map(_) | Self::Json(Value::Object(_), _))
    }

    /// Iterates over a list's indexes and items, or a map's keys and values.
    pub(super) fn entries(&self) -> Option<Box<dyn Iterator<Item = (Self, Self)> + '_>> {
        if let Self::List(items, _) = self {
            let numbered = items.iter().enumerate();
            return Some(Box::new(
                numbered.map(|(at, item)| (Self::from_usize(at), item.clone())),
            ));
        }
        if let Self::Map(entries) = self {
            return Some(Box::new(entries.iter().cloned()));
        }
        let Self::Json(data, schema) = self else {
            return None;
        };
        let (data, schema): (&'a Value, Option<&'a Schema>) = (data, *schema);
        if let Value::Array(items) = data {
            let schema = schema.and_then(Schema::item);
            let numbered = items.iter().enumerate();
            return Some(Box::new(numbered.map(move |(at, item)| {
                (Self::from_usize(at), Self::from_json(item, schema))
            })));
        }
        let Value::Object(map) = data else { return None };
        Some(Box::new(map.iter().map(move |(key, value)| {
            let schema = schema.and_then(|schema| schema.property(key));
            (Self::Text(Text::Borrowed(key)), Self::from_json(value, schema))
        })))
    }

    pub(super) fn items(&self) -> Option<Vec<Self>> {
        let entries = self.entries().filter(|_| self.is_list())?;
        Some(entries.map(|(_, item)| item).collect())
    }

    /// A field or an entry of a map.
    pub(super) fn field(&self, name: &str) -> Option<Self> {
        if let Self::Json(Value::Object(map), schema) = self {
            // A null object field counts as unset, but a null map entry does not.
            let is_field = || schema.is_some_and(|schema| schema.properties.contains_key(name));
            let value = map.get(name).filter(|value| !(value.is_null() && is_field()))?;
            return Some(Self::from_json(
                value,
                schema.and_then(|schema| schema.property(name)),
            ));
        }
        let Self::Map(entries) = self else { return None };
        entries
            .iter()
            .find(|(key, _)| key.as_text() == Some(name))
            .map(|(_, value)| value.clone())
    }

    /// Returns the element at an index or key.
    pub(super) fn element_at(&self, index: &Self) -> Option<Self> {
        if let Self::Map(entries) = self {
            let entry = entries.iter().find(|(key, _)| values_equal(key, index));
            return entry.map(|(_, value)| value.clone());
        }
        if let Some(name) = index.as_text() {
            return self.field(name);
        }
        let index = usize::try_from(index.as_i64()?).ok()?;
        if let Self::List(items, _) = self {
            return items.get(index).cloned();
        }
        let Self::Json(Value::Array(items), schema) = self else {
            return None;
        };
        items
            .get(index)
            .map(|item| Self::from_json(item, schema.and_then(Schema::item)))
    }

    /// Converts a whole number of any numeric type.
    pub(super) fn as_i64(&self) -> Option<i64> {
        if let Self::Int(integer) = self {
            return Some(*integer);
        }
        if let Self::Uint(integer) = self {
            return i64::try_from(*integer).ok();
        }
        let Self::Double(float) = self else { return None };
        (float.fract() == 0.0 && float.abs() < 9e15).then_some(*float as i64)
    }

    pub(super) fn as_f64(&self) -> Option<f64> {
        if let Self::Int(integer) = self {
            return Some(*integer as f64);
        }
        if let Self::Uint(integer) = self {
            return Some(*integer as f64);
        }
        if let Self::Double(float) = self {
            Some(*float)
        } else {
            None
        }
    }

    /// Counts this value and its descendants. A long string counts as several values. Counting stops soon after
    /// `limit`, because a value that is shared many times can make the total exponential.
    pub(super) fn traversal_size(&self, limit: usize) -> usize {
        let mut total = 0;
        self.add_traversal_size(&mut total, limit);
        total
    }

    fn add_traversal_size(&self, total: &mut usize, limit: usize) {
        if *total > limit {
            return;
        }
        *total += 1 + self.as_bytes().map_or(0, |text| text.len() / 64);
        match self {
            Self::Json(value, _) => add_json_traversal_size(value, total, limit),
            Self::List(items, _) => items
                .iter()
                .for_each(|item| item.add_traversal_size(total, limit)),
            Self::Map(entries) => {
                *total += self.lookup_cost() * entries.len();
                for (key, value) in entries.iter() {
                    key.add_traversal_size(total, limit);
                    value.add_traversal_size(total, limit);
                }
            }
            Self::Optional(Some(value)) => value.add_traversal_size(total, limit),
            Self::Url(url) => *total += url.text.len() / 64,
            Self::Semver(version) => *total += version.text.len() / 8,
            Self::Null
            | Self::Bool(_)
            | Self::Int(_)
            | Self::Uint(_)
            | Self::Double(_)
            | Self::Text(_)
            | Self::Bytes(_)
            | Self::Duration(_)
            | Self::Timestamp(_)
            | Self::Quantity(_)
            | Self::Ip(_)
            | Self::Cidr(_, _)
            | Self::Optional(None)
            | Self::Format(_)
            | Self::Type(_) => {}
        }
    }

    /// Returns whether computed values nest more than `levels` deep.
    pub(super) fn is_deeper_than(&self, levels: usize) -> bool {
        let exceeds = |inner: &Self| levels == 0 || inner.is_deeper_than(levels - 1);
        if let Self::List(items, _) = self {
            return items.iter().any(exceeds);
        }
        if let Self::Map(entries) = self {
            return entries.iter().any(|(key, value)| exceeds(key) || exceeds(value));
        }
        matches!(self, Self::Optional(Some(value)) if exceeds(value.as_ref()))
    }

    /// Returns the cost of a lookup. Computed maps are searched linearly.
    pub(super) fn lookup_cost(&self) -> usize {
        if let Self::Map(entries) = self {
            entries.len() / 16
        } else {
            0
        }
    }

    /// Estimates the maximum output size of [`Val::to_display_string`].
    pub(super) fn max_display_bytes(&self) -> usize {
        /// The size of a 64-byte node with every character escaped.
        const MAX_NODE_BYTES: usize = 400;
        /// More nodes than this exceed the string length limit anyway.
        const MAX_NODES: usize = 20_000;
        if let Some(text) = self.as_bytes() {
            return text.len();
        }
        if let Self::Url(url) = self {
            return url.text.len();
        }
        if let Self::Semver(version) = self {
            return version.text.len();
        }
        if let Self::Optional(Some(value)) = self {
            return value.max_display_bytes();
        }
        match self.len() {
            Some(_) => self.traversal_size(MAX_NODES) * MAX_NODE_BYTES,
            None => 32,
        }
    }

    /// Summarizes the value for error messages: truncates strings, and omits the content of lists and maps.
    pub(super) fn summarize(&self) -> String {
        match (self.as_text(), self.max_display_bytes()) {
            (Some(text), _) => text.chars().take(256).collect(),
            (None, 0..=256) => self.to_display_string(),
            (None, _) => self.type_name().to_owned(),
        }
    }

    /// The name of its type.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::Text(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Json(Value::Array(_), _) | Self::List(..) => "list",
            Self::Json(_, _) | Self::Map(_) => "map",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_, _) => "net.CIDR",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Optional(_) => "optional_type",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Type(_) => "type",
        }
    }

    /// Formats the value for `string()` and messages.
    pub(super) fn to_display_string(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Bool(boolean) => boolean.to_string(),
            Self::Int(integer) => integer.to_string(),
            Self::Uint(integer) => integer.to_string(),
            Self::Double(float) => double_text(*float),
            Self::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Text(text) => text.to_string(),
            Self::Duration(duration) => duration_text(*duration),
            Self::Timestamp(time) => time.to_string(),
            Self::Quantity(quantity) => quantity.to_string(),
            Self::Url(url) => url.text.clone(),
            Self::Ip(address) => address.to_string(),
            Self::Cidr(address, bits) => format!("{address}/{bits}"),
            Self::Semver(version) => version.text.clone(),
            Self::Format(name) | Self::Type(name) => (*name).to_owned(),
            Self::Optional(None) => "optional.none()".to_owned(),
            Self::Optional(Some(value)) => value.to_display_string(),
            Self::Json(_, _) | Self::List(..) | Self::Map(_) => self.clone().into_json().to_string(),
        }
    }

    /// Converts to JSON. Types that JSON lacks become strings.
    pub(super) fn into_json(self) -> Value {
        match self {
            Self::Null | Self::Optional(None) => Value::Null,
            Self::Bool(boolean) => Value::Bool(boolean),
            Self::Int(integer) => Value::from(integer),
            Self::Uint(integer) => Value::from(integer),
            Self::Double(float) => Value::from(float),
            Self::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
            Self::Json(value, _) => value.clone(),
            Self::List(items, _) => items.iter().cloned().map(Self::into_json).collect(),
            Self::Map(entries) => Value::Object(
                entries
                    .iter()
                    .map(|(key, value)| (key.to_display_string(), value.clone().into_json()))
                    .collect::<Map<_, _>>(),
            ),
            Self::Optional(Some(value)) => (*value).clone().into_json(),
            Self::Text(_)
            | Self::Duration(_)
            | Self::Timestamp(_)
            | Self::Quantity(_)
            | Self::Url(_)
            | Self::Ip(_)
            | Self::Cidr(_, _)
            | Self::Semver(_)
            | Self::Format(_)
            | Self::Type(_) => Value::String(self.to_display_string()),
        }
    }
}

fn add_json_traversal_size(value: &Value, total: &mut usize, limit: usize) {
    let mut add_child = |key: &str, value: &Value| {
        if *total <= limit {
            *total += 1 + key.len() / 64;
            add_json_traversal_size(value, total, limit);
        }
    };
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_child("", item)),
        Value::Object(map) => map.iter().for_each(|(key, value)| add_child(key.as_str(), value)),
        Value::String(text) => *total += text.len() / 64,
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Converts a string to the typed value that its schema `format` specifies.
fn parse_formatted<'a>(text: &str, format: &str) -> Option<Val<'a>> {
    /// The maximum length of a string that is parsed as a time. The string is parsed again on each use, and that work
    /// is not charged to the budget.
    const MAX_TIME_LENGTH: usize = 128;
    match format {
        "byte" => BASE64_STANDARD
            .decode(text)
            .ok()
            .map(|bytes| Val::Bytes(bytes.into())),
        _ if text.len() > MAX_TIME_LENGTH => None,
        "date-time" => text.parse().ok().map(Val::Timestamp),
        "date" => format!("{text}T00:00:00Z").parse().ok().map(Val::Timestamp),
        "duration" => formats::parse_duration(text).map(Val::Duration),
        _ => None,
    }
}

/// Returns the key that identifies an item of a set or map list.
pub(super) fn item_key(item: &Val<'_>, list: &Schema) -> Vec<Option<String>> {
    if list.list_map_keys.is_empty() {
        return vec![Some(item.to_display_string())];
    }
    list.list_map_keys
        .iter()
        .map(|key| Some(item.field(key)?.to_display_string()))
        .collect()
}

/// Compares values, treating `1` and `1.0` as equal. The left list's type decides whether order matters.
pub(super) fn values_equal(left: &Val<'_>, right: &Val<'_>) -> bool {
    if let Some(list) = left.unordered_list_schema()
        && let (Some(items), Some(others)) = (left.items(), right.items())
    {
        let by_key: BTreeMap<_, _> = items.iter().map(|item| (item_key(item, list), item)).collect();
        let has_equal_item = |other| {
            by_key
                .get(&item_key(other, list))
                .is_some_and(|item| values_equal(item, other))
        };
        return items.len() == others.len() && others.iter().all(has_equal_item);
    }
    if let (Some(mut entries), Some(others)) = (left.entries(), right.entries())
        && (left.is_list() == right.is_list())
    {
        return left.len() == right.len()
            && if left.is_list() {
                entries
                    .zip(others)
                    .all(|((_, left), (_, right))| values_equal(&left, &right))
            } else if let (Val::Json(Value::Object(_), _), Val::Json(Value::Object(map), schema)) =
                (left, right)
            {
                // For equality, a null field counts as present.
                let other = |key: &str| {
                    Some(Val::from_json(
                        map.get(key)?,
                        schema.and_then(|schema| schema.property(key)),
                    ))
                };
                entries.all(|(key, left)| {
                    key.as_text()
                        .and_then(other)
                        .is_some_and(|right| values_equal(&left, &right))
                })
            } else {
                entries.all(|(key, left)| {
                    right
                        .element_at(&key)
                        .is_some_and(|right| values_equal(&left, &right))
                })
            };
    }
    match (left, right) {
        (Val::Null, Val::Null) => true,
        (Val::Bool(left), Val::Bool(right)) => left == right,
        (Val::Text(left), Val::Text(right)) => **left == **right,
        (Val::Duration(left), Val::Duration(right)) => left == right,
        (Val::Timestamp(left), Val::Timestamp(right)) => left == right,
        (Val::Quantity(left), Val::Quantity(right)) => left == right,
        (Val::Url(left), Val::Url(right)) => left == right,
        (Val::Ip(left), Val::Ip(right)) => left == right,
        (Val::Cidr(left, left_bits), Val::Cidr(right, right_bits)) => {
            left == right && left_bits == right_bits
        }
        (Val::Semver(left), Val::Semver(right)) => left.compare_precedence(right) == Ordering::Equal,
        (Val::Type(left), Val::Type(right)) | (Val::Format(left), Val::Format(right)) => left == right,
        (Val::Optional(left), Val::Optional(right)) => match (left, right) {
            (Some(left), Some(right)) => values_equal(left, right),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        },
        (left, right) => compare_values(left, right) == Some(Ordering::Equal),
    }
}

/// Orders two values. Returns `None` if they are not comparable.
pub(super) fn compare_values(left: &Val<'_>, right: &Val<'_>) -> Option<Ordering> {
    match (left, right) {
        (Val::Int(_) | Val::Uint(_), Val::Int(_) | Val::Uint(_)) => {
            Some(left.as_i128().cmp(&right.as_i128()))
        }
        (Val::Bytes(left), Val::Bytes(right)) => Some(left.cmp(right)),
        (Val::Text(left), Val::Text(right)) => Some((**left).cmp(&**right)),
        (Val::Bool(left), Val::Bool(right)) => Some(left.cmp(right)),
        (Val::Duration(left), Val::Duration(right)) => Some(left.cmp(right)),
        (Val::Timestamp(left), Val::Timestamp(right)) => Some(left.cmp(right)),
        (left, right) => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
