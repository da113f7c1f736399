//! The conditions on one object that every query syntax is reduced to, and what they mean.

use std::borrow::Cow;

use serde_json::Value;

use crate::path::{FieldPath, Step, elements, select};
use crate::{Gvr, ResourceFilter, timestamp_micros};

/// A glob: literal parts with any text between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(pub(crate) Vec<String>);

impl Pattern {
    /// Matches this text only.
    pub fn exact(text: &str) -> Self {
        Self(vec![text.to_owned()])
    }

    /// The same with any text before and after it.
    pub(crate) fn anywhere(&self) -> Self {
        Self([&[String::new()], self.parts(), &[String::new()]].concat())
    }

    /// The literal parts; there is at least one.
    pub fn parts(&self) -> &[String] {
        &self.0
    }

    /// The text, if there is no wildcard.
    pub fn as_exact(&self) -> Option<&str> {
        let [text] = self.parts() else { return None };
        Some(text)
    }

    /// The texts, if none of the patterns has a wildcard.
    pub fn all_exact(patterns: &[Self]) -> Option<Vec<&str>> {
        patterns.iter().map(Self::as_exact).collect()
    }

    /// Whether one of the patterns matches the whole text.
    pub fn any(patterns: &[Self], text: &str) -> bool {
        patterns.iter().any(|pattern| pattern.matches(text))
    }

    fn matches(&self, text: &str) -> bool {
        let [first, middle @ .., last] = self.parts() else {
            return self.as_exact() == Some(text);
        };
        let inner = text
            .strip_prefix(first.as_str())
            .and_then(|rest| rest.strip_suffix(last.as_str()));
        let found = inner.and_then(|inner| {
            middle
                .iter()
                .try_fold(inner, |rest, part| Some(rest.split_once(part.as_str())?.1))
        });
        found.is_some()
    }
}

/// What a field must be.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// Present and not null.
    Exists,
    /// A scalar, or a list with a scalar, whose [`text_of`] matches a pattern.
    OneOf(Vec<Pattern>),
    /// Likewise, whose text is a greater [`number`].
    Greater(f64),
    /// Likewise, whose text is a smaller [`number`].
    Less(f64),
}

impl Condition {
    /// Whether it holds for one of the values that the steps lead to.
    pub fn holds(&self, steps: &[Step], root: &Value) -> bool {
        let values = select(steps, root);
        let mut texts = values
            .iter()
            .flat_map(|value| elements(value))
            .filter_map(text_of);
        match self {
            Self::Exists => values.iter().any(|value| !value.is_null()),
            Self::OneOf(patterns) => texts.any(|text| Pattern::any(patterns, &text)),
            Self::Greater(bound) => texts.any(|text| number(&text).is_some_and(|number| number > *bound)),
            Self::Less(bound) => texts.any(|text| number(&text).is_some_and(|number| number < *bound)),
        }
    }
}

/// A property of an object. Lists hold alternatives.
#[derive(Debug, Clone, PartialEq)]
pub enum Test {
    /// Its cluster.
    Cluster(Vec<Pattern>),
    /// Its resource.
    Resource(Vec<ResourceFilter>),
    /// Its namespace, which is empty for a cluster-scoped object.
    Namespace(Vec<Pattern>),
    /// Its name.
    Name(Vec<Pattern>),
    /// Created at or after this many microseconds since the epoch.
    Since(i64),
    /// Created before this many microseconds since the epoch.
    Before(i64),
    /// The label of this key has one of these values. Other tests of labels are tests of fields.
    Label(String, Vec<String>),
    /// One of its [`images`].
    Image(Vec<Pattern>),
    /// Any field.
    Field(FieldPath, Condition),
}

impl Test {
    /// A test of a label, in the form that an index can answer where there is one.
    pub(crate) fn label(key: &str, condition: Condition) -> Self {
        if let Condition::OneOf(patterns) = &condition
            && let Some(values) = Pattern::all_exact(patterns)
        {
            return Self::Label(key.to_owned(), values.into_iter().map(str::to_owned).collect());
        }
        Self::Field(FieldPath::label(key), condition)
    }

    /// A test of a field, in the form that an index can answer where there is one.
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

/// A test or its opposite.
#[derive(Debug, Clone, PartialEq)]
pub struct Filter {
    /// The test must fail, as it does where its field is absent.
    pub negated: bool,
    /// The test.
    pub test: Test,
}

impl From<Test> for Filter {
    fn from(test: Test) -> Self {
        Self { negated: false, test }
    }
}

impl Filter {
    pub(crate) fn matches(&self, cluster: &str, gvr: &Gvr, object: &Value) -> bool {
        let metadata = &object["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default();
        let created = || timestamp_micros(&metadata["creationTimestamp"]);
        let holds = match &self.test {
            Test::Cluster(patterns) => Pattern::any(patterns, cluster),
            Test::Resource(resources) => ResourceFilter::any(resources, gvr),
            Test::Namespace(patterns) => Pattern::any(patterns, text("namespace")),
            Test::Name(patterns) => Pattern::any(patterns, text("name")),
            Test::Since(bound) => created().is_some_and(|created| created >= *bound),
            Test::Before(bound) => created().is_some_and(|created| created < *bound),
            Test::Label(key, values) => metadata["labels"][key]
                .as_str()
                .is_some_and(|value| values.iter().any(|one| one == value)),
            Test::Image(patterns) => images(object).iter().any(|image| Pattern::any(patterns, image)),
            Test::Field(path, condition) => condition.holds(path.steps(), object),
        };
        holds != self.negated
    }
}

/// The text with U+FFFD for each NUL, which PostgreSQL cannot hold. Searches see strings this way.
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
pub fn number(text: &str) -> Option<f64> {
    let digits =
        |part: &str| (1..=30).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    (digits(whole) && digits(fraction)).then(|| text.parse().ok())?
}

/// The container images of a pod, a pod template or a CronJob: sorted, distinct, not empty, without control characters.
pub fn images(object: &Value) -> Vec<&str> {
    let spec = &object["spec"];
    let pods = [
        spec,
        &object["template"]["spec"],
        &spec["template"]["spec"],
        &spec["jobTemplate"]["spec"]["template"]["spec"],
    ];
    let lists = pods
        .into_iter()
        .flat_map(|pod| ["containers", "initContainers", "ephemeralContainers"].map(|list| &pod[list]));
    let mut images: Vec<&str> = lists
        .flat_map(elements)
        .filter_map(|container| container["image"].as_str())
        .filter(|image| !image.is_empty() && !image.contains(char::is_control))
        .collect();
    images.sort_unstable();
    images.dedup();
    images
}
