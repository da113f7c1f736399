//! [`Field`]: a position in an object that is being validated.
//!
//! ```text
//! spec.at("replicas").not_negative();
//! spec.at("strategy.type").one_of(&["Recreate", "RollingUpdate"]);
//! spec.at("ports").unique_by("name").each(|port| {
//!     port.at("name").required().is(dns_label);
//! });
//! spec.at("selector").immutable();
//! ```
//!
//! A field knows its parent, so its path is built only for errors. Checks skip absent values; [`Field::or_empty`] and
//! [`Field::or_zero`] substitute Go's zero value.

mod checks;
pub mod formats;
mod meta;

use std::cell::RefCell;
use std::fmt::{self, Display};

use machinery::quantity::Quantity;
use serde_json::Value;

use crate::problems::Problems;

static NULL: Value = Value::Null;

/// Validates a field or a whole object.
pub type Rule = fn(Field<'_>);

/// A value with its field path and the collector for its errors. It displays as its path.
#[derive(Debug, Clone, Copy)]
pub struct Field<'a> {
    /// The field's value, or null if it is absent.
    pub value: &'a Value,
    parent: Option<&'a Field<'a>>,
    segment: PathSegment<'a>,
    context: &'a Context<'a>,
}

#[derive(Debug, Clone, Copy)]
enum PathSegment<'a> {
    /// Names of fields, joined by dots.
    Fields(&'a str),
    Index(usize),
    Key(&'a str),
}

#[derive(Debug)]
struct Context<'a> {
    object: &'a Value,
    old: Option<&'a Value>,
    problems: RefCell<Problems>,
}

impl Problems {
    /// Runs `rule` on an object and collects its errors. `old` is the stored object on update.
    pub fn check(&mut self, object: &Value, old: Option<&Value>, rule: impl FnOnce(Field<'_>)) {
        let problems = RefCell::new(std::mem::take(self));
        let context = Context {
            object,
            old,
            problems,
        };
        rule(Field {
            value: object,
            parent: None,
            segment: PathSegment::Fields(""),
            context: &context,
        });
        *self = context.problems.into_inner();
    }
}

/// Returns the value at a dotted path, or null if it is absent.
pub fn lookup<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split_terminator('.').fold(value, |value, name| &value[name])
}

/// Navigation.
impl<'a> Field<'a> {
    /// The field at a dotted path below this one.
    pub fn at<'b>(&'b self, path: &'b str) -> Field<'b> {
        self.child(PathSegment::Fields(path), lookup(self.value, path))
    }

    /// Like [`Self::at`], but returns `None` if the field is absent.
    pub fn get<'b>(&'b self, path: &'b str) -> Option<Field<'b>> {
        Some(self.at(path)).filter(Field::is_set)
    }

    /// An entry of a map: `path[key]`.
    pub fn key<'b>(&'b self, key: &'b str) -> Field<'b> {
        self.child(PathSegment::Key(key), &self.value[key])
    }

    /// An item of a list: `path[index]`.
    pub fn item(&self, index: usize) -> Field<'_> {
        self.child(PathSegment::Index(index), &self.value[index])
    }

    /// Iterates over a list's items, stopping once the error limit is reached.
    pub fn items(&self) -> impl Iterator<Item = Field<'_>> + Clone {
        (0..self.list().len())
            .take_while(move |_| !self.context.problems.borrow().has_reached_limit())
            .map(move |index| self.item(index))
    }

    pub fn entries(&self) -> impl Iterator<Item = (&str, Field<'_>)> {
        let entries = self.value.as_object().into_iter().flatten();
        entries.map(move |(key, value)| (key.as_str(), self.child(PathSegment::Key(key), value)))
    }

    /// Applies a rule to every item of a list.
    pub fn each(self, mut rule: impl FnMut(Field<'_>)) -> Self {
        for item in self.items() {
            rule(item);
        }
        self
    }

    /// Applies a rule if the field is set.
    pub fn then(self, rule: impl FnOnce(Field<'_>)) -> Self {
        if self.is_set() {
            rule(self);
        }
        self
    }

    /// Returns a field with this path but another value. Use it when Kubernetes reports an error about one value at
    /// the path of another field.
    pub fn with_value(self, value: &'a Value) -> Self {
        Self { value, ..self }
    }

    /// Returns a field with this value but with `name` as the end of its path. Use it when Kubernetes reports the
    /// error under a different field name.
    pub fn reported_as(self, name: &'a str) -> Self {
        Self {
            segment: PathSegment::Fields(name),
            ..self
        }
    }

    pub fn root(self) -> Self {
        Self {
            value: self.context.object,
            parent: None,
            segment: PathSegment::Fields(""),
            ..self
        }
    }

    fn child<'b>(&'b self, segment: PathSegment<'b>, value: &'b Value) -> Field<'b> {
        Field {
            value,
            parent: Some(self),
            segment,
            context: self.context,
        }
    }
}

/// Accessors.
impl<'a> Field<'a> {
    /// Returns whether the field is set, even to an empty value.
    pub fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// Returns whether the field at a dotted path is set.
    pub fn has(&self, path: &str) -> bool {
        !lookup(self.value, path).is_null()
    }

    /// Returns whether the field is absent, or an empty string, list or map.
    pub fn is_empty(&self) -> bool {
        !self.value.is_number() && !self.value.is_boolean() && self.len() == 0
    }

    /// Returns the length of a string (in bytes), list or map.
    pub fn len(&self) -> usize {
        match self.value {
            Value::String(text) => text.len(),
            Value::Array(list) => list.len(),
            Value::Object(map) => map.len(),
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
    }

    /// Returns the string, or `""` if it is absent.
    pub fn text(&self) -> &'a str {
        self.value.as_str().unwrap_or_default()
    }

    /// Returns the string at a dotted path, or `""` if it is absent.
    pub fn text_at(&self, path: &str) -> &'a str {
        lookup(self.value, path).as_str().unwrap_or_default()
    }

    /// Returns the integer at a dotted path, or 0 if it is absent.
    pub fn int_at(&self, path: &str) -> i64 {
        lookup(self.value, path).as_i64().unwrap_or(0)
    }

    /// The integer, if there is one.
    pub fn int(&self) -> Option<i64> {
        self.value.as_i64()
    }

    pub fn is_true(&self) -> bool {
        self.value == true
    }

    /// Returns the list, which is empty if it is absent.
    pub fn list(&self) -> &'a [Value] {
        self.value.as_array().map(Vec::as_slice).unwrap_or_default()
    }

    /// The quantity, if there is one.
    pub fn quantity(&self) -> Option<Quantity> {
        self.is_set().then(|| Quantity::from_json(self.value).ok())?
    }

    /// Whether the object replaces a stored one.
    pub fn is_update(&self) -> bool {
        self.context.old.is_some()
    }

    /// Returns the stored object's value at this path. It is null if absent, and on create.
    pub fn old(&self) -> &'a Value {
        let old_parent = self.parent.map_or(self.context.old.unwrap_or(&NULL), Field::old);
        match self.segment {
            PathSegment::Fields(path) => lookup(old_parent, path),
            PathSegment::Index(index) => &old_parent[index],
            PathSegment::Key(key) => &old_parent[key],
        }
    }

    /// Whether the value differs from [`Self::old`].
    pub fn changed(&self) -> bool {
        self.value != self.old()
    }
}

/// Error reporting.
impl Field<'_> {
    /// Reports `Required value`; `why` may be empty.
    pub fn report_required(&self, why: &str) {
        self.report(|problems| problems.required(self.to_string(), why));
    }

    /// Reports `Invalid value`.
    pub fn invalid(&self, why: impl Display) {
        self.report(|problems| problems.invalid(self.to_string(), self.value, why));
    }

    /// Reports `Unsupported value`.
    pub fn unsupported(&self, supported: &[&str]) {
        self.report(|problems| problems.unsupported(self.to_string(), self.value, supported));
    }

    pub fn forbidden(&self, why: impl Display) {
        self.report(|problems| problems.forbidden(self.to_string(), &why.to_string()));
    }

    /// Reports `Duplicate value`.
    pub fn duplicate(&self) {
        self.report(|problems| problems.duplicate(self.to_string(), self.value));
    }

    pub fn not_found(&self) {
        self.report(|problems| problems.not_found(self.to_string(), self.value));
    }

    /// Adds a warning for the client, prefixed with the path unless this is the root.
    pub fn warn(&self, message: impl Display) {
        let separator = if self.parent.is_some() { ": " } else { "" };
        self.report(|problems| problems.warn(format!("{self}{separator}{message}")));
    }

    /// Reports a custom error. `add` is not called once the error limit is reached.
    pub fn report(&self, add: impl FnOnce(&mut Problems)) {
        let mut problems = self.context.problems.borrow_mut();
        if !problems.has_reached_limit() {
            add(&mut problems);
        }
    }

    /// Applies a rule and returns whether it reported no error.
    pub fn passes(self, rule: impl FnOnce(Self)) -> bool {
        let error_count = || self.context.problems.borrow().count();
        let before = error_count();
        rule(self);
        error_count() == before
    }
}

impl Display for Field<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parent = self
            .parent
            .filter(|parent| !matches!(parent.segment, PathSegment::Fields("")));
        if let Some(parent) = parent {
            write!(out, "{parent}")?;
        }
        match self.segment {
            PathSegment::Fields(path) if parent.is_some() => write!(out, ".{path}"),
            PathSegment::Fields(path) => out.write_str(path),
            PathSegment::Index(index) => write!(out, "[{index}]"),
            PathSegment::Key(key) => write!(out, "[{key}]"),
        }
    }
}
