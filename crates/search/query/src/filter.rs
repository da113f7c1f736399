//! The filter tree that every query syntax is parsed into, and its evaluation against one object.

use std::borrow::Cow;

use machinery::meta;
use serde_json::Value;

use crate::path::{FieldPath, Step, elements, select};
use crate::status::status_words;
use crate::{
    Comparison, DeliveryTest, Gvr, ImageFilter, ResourceFilter, images, is_unhealthy, status,
    timestamp_micros,
};

/// A glob, stored as the literal parts between its wildcards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    pub(crate) parts: Vec<String>,
}

impl Pattern {
    pub(crate) fn from_parts(parts: Vec<String>) -> Self {
        Self { parts }
    }

    /// Creates a pattern that matches exactly this text.
    pub fn exact(text: &str) -> Self {
        Self::from_parts(vec![text.to_owned()])
    }

    /// Parses a glob, in which `*` matches any text.
    pub fn glob(text: &str) -> Self {
        Self::from_parts(text.split('*').map(str::to_owned).collect())
    }

    /// Returns the pattern with a wildcard at both ends.
    pub(crate) fn as_substring(&self) -> Self {
        Self::from_parts([&[String::new()], self.parts(), &[String::new()]].concat())
    }

    /// Returns the pattern followed by `text` and a wildcard.
    pub(crate) fn followed_by(&self, text: &str) -> Self {
        let mut parts = self.parts.clone();
        parts.last_mut().into_iter().for_each(|last| last.push_str(text));
        parts.push(String::new());
        Self::from_parts(parts)
    }

    /// The literal parts; there is at least one.
    pub fn parts(&self) -> &[String] {
        &self.parts
    }

    /// The text, if there is no wildcard.
    pub fn as_exact(&self) -> Option<&str> {
        let [text] = self.parts() else { return None };
        Some(text)
    }

    /// The texts, if none of the patterns has a wildcard.
    pub fn exact_texts(patterns: &[Self]) -> Option<Vec<&str>> {
        patterns.iter().map(Self::as_exact).collect()
    }

    /// Whether one of the patterns matches the whole text.
    pub fn any_matches(patterns: &[Self], text: &str) -> bool {
        patterns.iter().any(|pattern| pattern.matches(text))
    }

    /// Whether the patterns overlap: at least one string matches both.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self.parts(), other.parts()) {
            ([a, .., y], [b, .., z]) => {
                (a.starts_with(b) || b.starts_with(a)) && (y.ends_with(z) || z.ends_with(y))
            }
            ([text], _) => other.matches(text),
            _ => other.as_exact().is_some_and(|text| self.matches(text)),
        }
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        let [first, middle @ .., last] = self.parts() else {
            return self.as_exact() == Some(text);
        };
        let inner = text
            .strip_prefix(first.as_str())
            .and_then(|rest| rest.strip_suffix(last.as_str()));
        let remainder = inner.and_then(|inner| {
            middle
                .iter()
                .try_fold(inner, |rest, part| Some(rest.split_once(part.as_str())?.1))
        });
        remainder.is_some()
    }
}

/// A condition on a field's value.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// Present and not null.
    Exists,
    /// A scalar, or any element of a list, matches one of the patterns. Values are compared as their [`text_of`].
    OneOf(Vec<Pattern>),
    /// A scalar, or any element of a list, is greater than this bound when read with [`parse_number`].
    Greater(f64),
    /// A scalar, or any element of a list, is less than this bound when read with [`parse_number`].
    Less(f64),
    /// A scalar or list element whose text matches none of the patterns.
    NoneOf(Vec<Pattern>),
    /// A scalar or list element whose text passes one of the comparisons.
    Compare(Vec<Comparison>),
    /// All of these clauses hold for the value or, if it is a list, for one and the same element.
    Element(Vec<Clause>),
}

/// A condition on a field of a list element, or its negation.
#[derive(Debug, Clone, PartialEq)]
pub struct Clause {
    /// The condition must fail.
    pub negated: bool,
    /// The path relative to the element; may be empty.
    pub path: FieldPath,
    pub condition: Condition,
}

impl Clause {
    pub(crate) fn new(path: FieldPath, condition: Condition) -> Self {
        Self {
            negated: false,
            path,
            condition,
        }
    }

    /// Prefixes the clause's path with `steps`.
    pub(crate) fn prefixed_with(self, steps: &[Step]) -> Self {
        Self {
            path: self.path.prefixed_with(steps),
            ..self
        }
    }
}

impl Condition {
    /// Whether the condition holds for any value at the path `steps`.
    pub fn holds(&self, steps: &[Step], root: &Value) -> bool {
        let values = select(steps, root);
        let mut texts = values
            .iter()
            .flat_map(|value| elements(value))
            .filter_map(text_of);
        match self {
            Self::Exists => values.iter().any(|value| !value.is_null()),
            Self::OneOf(patterns) => texts.any(|text| Pattern::any_matches(patterns, &text)),
            Self::Greater(bound) => {
                texts.any(|text| parse_number(&text).is_some_and(|number| number > *bound))
            }
            Self::Less(bound) => texts.any(|text| parse_number(&text).is_some_and(|number| number < *bound)),
            Self::NoneOf(patterns) => texts.any(|text| !Pattern::any_matches(patterns, &text)),
            Self::Compare(comparisons) => {
                texts.any(|text| comparisons.iter().any(|comparison| comparison.holds(&text)))
            }
            Self::Element(clauses) => values.iter().flat_map(|value| elements(value)).any(|element| {
                clauses
                    .iter()
                    .all(|it| it.condition.holds(it.path.steps(), element) != it.negated)
            }),
        }
    }

    /// Returns the number of nested conditions and of values.
    pub(crate) fn size(&self) -> (usize, usize) {
        match self {
            Self::Exists | Self::Greater(_) | Self::Less(_) => (1, 0),
            Self::OneOf(patterns) | Self::NoneOf(patterns) => (1, patterns.len()),
            Self::Compare(comparisons) => (comparisons.len(), 0),
            Self::Element(clauses) => clauses
                .iter()
                .map(|it| it.condition.size())
                .fold((0, 0), add_sizes),
        }
    }
}

/// Adds two results of [`Condition::size`].
pub(crate) fn add_sizes(
    (conditions, values): (usize, usize),
    (more_conditions, more_values): (usize, usize),
) -> (usize, usize) {
    (conditions + more_conditions, values + more_values)
}

/// A predicate on an object. A list matches if any of its entries does.
#[derive(Debug, Clone, PartialEq)]
pub enum Test {
    Cluster(Vec<Pattern>),
    Resource(Vec<ResourceFilter>),
    /// The object's namespace, which is empty for a cluster-scoped object.
    Namespace(Vec<Pattern>),
    Name(Vec<Pattern>),
    /// Created at or after this many microseconds since the epoch.
    Since(i64),
    /// Created before this many microseconds since the epoch.
    Before(i64),
    /// The label with this key has one of these values. Any other condition on a label is expressed as a `Field` test.
    Label(String, Vec<String>),
    /// One of the object's [`images`].
    Image(ImageFilter),
    /// Any field.
    Field(FieldPath, Condition),
    /// The object's [`status()`], or one of its comma-separated parts.
    Status(Vec<Pattern>),
    /// The object [`is_unhealthy`].
    Unhealthy,
    /// The object's controller has one of these UIDs.
    Controller(Vec<String>),
    Delivery(DeliveryTest),
    /// A disjunction of filters.
    Any(Vec<Filter>),
    /// A conjunction of filters.
    All(Vec<Filter>),
}

impl Test {
    /// Whether an object matches. Without `gvr`, resource tests fail.
    pub fn holds(&self, cluster: &str, gvr: Option<&Gvr>, object: &Value) -> bool {
        self.holds_at(cluster, gvr, object, None)
    }

    fn holds_at(&self, cluster: &str, gvr: Option<&Gvr>, object: &Value, at: Option<i64>) -> bool {
        let metadata = &object["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default();
        let created = || timestamp_micros(&metadata["creationTimestamp"]);
        let passes = |filter: &Filter| filter.test.holds_at(cluster, gvr, object, at) != filter.negated;
        match self {
            Self::Cluster(patterns) => Pattern::any_matches(patterns, cluster),
            Self::Resource(resources) => gvr.is_some_and(|gvr| ResourceFilter::any_matches(resources, gvr)),
            Self::Namespace(patterns) => Pattern::any_matches(patterns, text("namespace")),
            Self::Name(patterns) => Pattern::any_matches(patterns, text("name")),
            Self::Since(bound) => created().is_some_and(|created| created >= *bound),
            Self::Before(bound) => created().is_some_and(|created| created < *bound),
            Self::Label(key, values) => metadata["labels"][key]
                .as_str()
                .is_some_and(|value| values.iter().any(|expected| expected == value)),
            Self::Image(filter) => images(object).iter().any(|image| filter.matches(image)),
            Self::Field(path, condition) => condition.holds(path.steps(), object),
            Self::Status(patterns) => status(object).is_some_and(|status| {
                status_words(&without_nul(&status)).any(|word| Pattern::any_matches(patterns, word))
            }),
            Self::Unhealthy => is_unhealthy(object),
            Self::Controller(uids) => meta::controller(object).is_some_and(|it| uids.contains(&it.uid)),
            Self::Delivery(test) => test.holds(cluster, object, at),
            Self::Any(filters) => filters.iter().any(passes),
            Self::All(filters) => filters.iter().all(passes),
        }
    }

    /// Returns the leaf tests of a group, or else the test itself.
    pub fn leaves(&self) -> Vec<&Self> {
        if let Self::Any(filters) | Self::All(filters) = self {
            return filters.iter().flat_map(|filter| filter.test.leaves()).collect();
        }
        vec![self]
    }

    /// A test of a label, in an indexable form if possible.
    pub(crate) fn label(key: &str, condition: Condition) -> Self {
        if let Condition::OneOf(patterns) = &condition
            && let Some(values) = Pattern::exact_texts(patterns)
        {
            return Self::Label(key.to_owned(), values.into_iter().map(str::to_owned).collect());
        }
        Self::Field(FieldPath::label(key), condition)
    }

    /// A test of a field, in an indexable form if possible.
    pub(crate) fn field(path: FieldPath, condition: Condition) -> Self {
        match (path.steps(), condition) {
            ([Step::Key(a), Step::Key(b)], Condition::OneOf(names)) if a == "metadata" && b == "name" => {
                Self::Name(names)
            }
            ([Step::Key(a), Step::Key(b)], Condition::OneOf(names))
                if a == "metadata" && b == "namespace" =>
            {
                Self::Namespace(names)
            }
            ([Step::Key(a), Step::Key(b), Step::Key(key)], condition) if a == "metadata" && b == "labels" => {
                Self::label(key, condition)
            }
            (_, condition) => Self::Field(path, condition),
        }
    }
}

/// A test or its negation.
#[derive(Debug, Clone, PartialEq)]
pub struct Filter {
    /// Inverts the test. A negated test also matches if its field is absent.
    pub negated: bool,
    pub test: Test,
}

impl From<Test> for Filter {
    fn from(test: Test) -> Self {
        Self { negated: false, test }
    }
}

impl std::ops::Not for Filter {
    type Output = Self;

    fn not(self) -> Self {
        Self {
            negated: !self.negated,
            ..self
        }
    }
}

impl Filter {
    pub fn matches(&self, cluster: &str, gvr: &Gvr, object: &Value) -> bool {
        self.test.holds(cluster, Some(gvr), object) != self.negated
    }

    /// Like [`Self::matches`], for a version from the history and the time of its change, in microseconds.
    pub fn matched_at(&self, cluster: &str, gvr: &Gvr, object: &Value, at: i64) -> bool {
        self.test.holds_at(cluster, Some(gvr), object, Some(at)) != self.negated
    }

    pub(crate) fn all(filters: Vec<Self>) -> Self {
        <[Self; 1]>::try_from(filters).map_or_else(|filters| Test::All(filters).into(), |[only]| only)
    }

    /// The test, unless it is negated.
    pub(crate) fn required_test(&self) -> Option<&Test> {
        (!self.negated).then_some(&self.test)
    }

    /// Returns the leaf tests that are not negated. Two nested negations cancel out.
    pub(crate) fn positive_leaves(&self, is_negated: bool) -> Vec<&Test> {
        let is_negated = is_negated != self.negated;
        if let Test::Any(filters) | Test::All(filters) = &self.test {
            return filters
                .iter()
                .flat_map(|it| it.positive_leaves(is_negated))
                .collect();
        }
        Vec::from_iter((!is_negated).then_some(&self.test))
    }

    /// Evaluates the filter when only some test results are known. `known_result` returns `None` for an unknown
    /// result. Returns `None` if the known results are not enough to decide.
    pub(crate) fn evaluate_partially(&self, known_result: &dyn Fn(&Test) -> Option<bool>) -> Option<bool> {
        let holds = if let Test::Any(filters) | Test::All(filters) = &self.test {
            let short_circuit_value = matches!(self.test, Test::Any(_));
            let results: Vec<_> = filters
                .iter()
                .map(|filter| filter.evaluate_partially(known_result))
                .collect();
            let otherwise = (!results.contains(&None)).then_some(!short_circuit_value);
            results
                .contains(&Some(short_circuit_value))
                .then_some(short_circuit_value)
                .or(otherwise)
        } else {
            known_result(&self.test)
        };
        holds.map(|holds| holds != self.negated)
    }
}

/// Replaces each NUL, which PostgreSQL cannot store, with U+FFFD. Searches compare strings in this form.
pub fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

/// The text that a string, number or boolean is compared by. Numbers have no exponent.
pub fn text_of(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(without_nul(text)),
        Value::Bool(flag) => Some(flag.to_string().into()),
        Value::Number(number) => {
            let text = number.to_string();
            Some(
                if text.contains('e') {
                    number.as_f64()?.to_string()
                } else {
                    text
                }
                .into(),
            )
        }
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The value of a decimal number with at most 30 digits on each side of the point.
pub fn parse_number(text: &str) -> Option<f64> {
    let digits =
        |part: &str| (1..=30).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    (digits(whole) && digits(fraction)).then(|| text.parse().ok())?
}
