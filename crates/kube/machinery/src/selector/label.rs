//! Label selectors, as text (`a=b,c in (d),!e`) and as `metav1.LabelSelector`.

use std::fmt;

use serde_json::Value;

use super::{SelectorError, label_parse};
use crate::names;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LabelOp {
    /// `key=value`
    Equals,
    /// `key==value`, equivalent to `key=value`.
    DoubleEquals,
    /// `key!=value`: also true where the key is absent.
    NotEquals,
    /// `key in (a,b)`
    In,
    /// `key notin (a,b)`: also true where the key is absent.
    NotIn,
    /// `key`
    Exists,
    /// `!key`
    DoesNotExist,
    /// `key>1`: both are integers.
    GreaterThan,
    /// `key<1`: both are integers.
    LessThan,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LabelRequirement {
    key: String,
    op: LabelOp,
    /// The values, sorted, with duplicates kept.
    values: Vec<String>,
}

impl LabelRequirement {
    /// Creates a validated requirement.
    ///
    /// # Errors
    /// [`SelectorError::Requirement`] for a bad key, a bad value or a number of values that the operator does not
    /// take; every problem is listed.
    pub fn new(
        key: &str,
        op: LabelOp,
        values: impl IntoIterator<Item = String>,
    ) -> Result<Self, SelectorError> {
        let mut values: Vec<String> = values.into_iter().collect();
        let mut problems = Vec::new();
        if let Err(problem) = names::validate_label_key(key) {
            problems.push(format!("key: Invalid value: {key:?}: {problem}"));
        }
        let values_json = || serde_json::to_string(&values).unwrap_or_default();
        let wrong_count = match op {
            LabelOp::In | LabelOp::NotIn => values
                .is_empty()
                .then_some("for 'in', 'notin' operators, values set can't be empty"),
            LabelOp::Equals | LabelOp::DoubleEquals | LabelOp::NotEquals => {
                (values.len() != 1).then_some("exact-match compatibility requires one single value")
            }
            LabelOp::Exists | LabelOp::DoesNotExist => {
                (!values.is_empty()).then_some("values set must be empty for exists and does not exist")
            }
            LabelOp::GreaterThan | LabelOp::LessThan => {
                (values.len() != 1).then_some("for 'Gt', 'Lt' operators, exactly one value is required")
            }
        };
        if let Some(problem) = wrong_count {
            problems.push(format!("values: Invalid value: {}: {problem}", values_json()));
        }
        for (index, value) in values.iter().enumerate() {
            if matches!(op, LabelOp::GreaterThan | LabelOp::LessThan) && value.parse::<i64>().is_err() {
                problems.push(format!(
                    "values[{index}]: Invalid value: {value:?}: for 'Gt', 'Lt' operators, the value must be an integer"
                ));
            }
            if let Err(problem) = names::validate_label_value(value) {
                problems.push(format!(
                    "values[{index}][{key}]: Invalid value: {value:?}: {problem}"
                ));
            }
        }
        values.sort();
        match problems.as_slice() {
            [] => Ok(Self {
                key: key.to_owned(),
                op,
                values,
            }),
            [one] => Err(SelectorError::Requirement(one.clone())),
            many => Err(SelectorError::Requirement(format!("[{}]", many.join(", ")))),
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn op(&self) -> LabelOp {
        self.op
    }

    fn contains_value(&self, value: &str) -> bool {
        self.values.binary_search_by_key(&value, String::as_str).is_ok()
    }

    /// The values, in order.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.values.iter().map(String::as_str)
    }

    /// Whether a label's value (`None`: no such label) meets the requirement.
    pub fn matches(&self, value: Option<&str>) -> bool {
        match self.op {
            LabelOp::Equals | LabelOp::DoubleEquals | LabelOp::In => {
                value.is_some_and(|value| self.contains_value(value))
            }
            LabelOp::NotEquals | LabelOp::NotIn => value.is_none_or(|value| !self.contains_value(value)),
            LabelOp::Exists => value.is_some(),
            LabelOp::DoesNotExist => value.is_none(),
            LabelOp::GreaterThan => self.compare(value, |actual, threshold| actual > threshold),
            LabelOp::LessThan => self.compare(value, |actual, threshold| actual < threshold),
        }
    }

    fn compare(&self, value: Option<&str>, predicate: fn(i64, i64) -> bool) -> bool {
        let actual = value.and_then(|value| value.parse().ok());
        let threshold = self.values.first().and_then(|value| value.parse().ok());
        match (actual, threshold) {
            (Some(actual), Some(threshold)) => predicate(actual, threshold),
            (None, _) | (_, None) => false,
        }
    }
}

impl fmt::Display for LabelRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first_value = || self.values.first().map_or("", String::as_str);
        let joined_values = || {
            let list: Vec<&str> = self.values().collect();
            list.join(",")
        };
        match self.op {
            LabelOp::Equals => write!(f, "{}={}", self.key, first_value()),
            LabelOp::DoubleEquals => write!(f, "{}=={}", self.key, first_value()),
            LabelOp::NotEquals => write!(f, "{}!={}", self.key, first_value()),
            LabelOp::In => write!(f, "{} in ({})", self.key, joined_values()),
            LabelOp::NotIn => write!(f, "{} notin ({})", self.key, joined_values()),
            LabelOp::Exists => f.write_str(&self.key),
            LabelOp::DoesNotExist => write!(f, "!{}", self.key),
            LabelOp::GreaterThan => write!(f, "{}>{}", self.key, first_value()),
            LabelOp::LessThan => write!(f, "{}<{}", self.key, first_value()),
        }
    }
}

/// A label selector, whose requirements must all match. An empty one matches everything, and [`Self::nothing`] matches
/// no object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LabelSelector {
    matches_nothing: bool,
    requirements: Vec<LabelRequirement>,
}

impl LabelSelector {
    pub fn everything() -> Self {
        Self::default()
    }

    pub fn nothing() -> Self {
        Self {
            matches_nothing: true,
            requirements: Vec::new(),
        }
    }

    /// Creates a selector, sorting the requirements by key.
    pub fn new(requirements: impl IntoIterator<Item = LabelRequirement>) -> Self {
        let mut requirements: Vec<_> = requirements.into_iter().collect();
        requirements.sort_by(|left, right| left.key.cmp(&right.key));
        Self {
            matches_nothing: false,
            requirements,
        }
    }

    /// Reads the text form, as in `?labelSelector=` and `kubectl -l`.
    ///
    /// # Errors
    /// [`SelectorError`] with Kubernetes' message.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        label_parse::parse(text).map(Self::new)
    }

    /// Reads a `metav1.LabelSelector`. `null` selects nothing, `{}` everything.
    ///
    /// # Errors
    /// [`SelectorError::Requirement`] for an unknown operator or a bad key or value.
    pub fn from_value(value: &Value) -> Result<Self, SelectorError> {
        if value.is_null() {
            return Ok(Self::nothing());
        }
        let mut requirements = Vec::new();
        if let Some(labels) = value["matchLabels"].as_object() {
            for (key, value) in labels {
                let value = value.as_str().unwrap_or_default().to_owned();
                requirements.push(LabelRequirement::new(key, LabelOp::Equals, [value])?);
            }
        }
        let expressions = value["matchExpressions"].as_array().map(Vec::as_slice);
        for expression in expressions.unwrap_or_default() {
            requirements.push(from_expression(expression, "label", parse_set_operator)?);
        }
        Ok(Self::new(requirements))
    }

    /// Reads the node-affinity form: `matchExpressions` whose operators also include `Gt` and `Lt`.
    ///
    /// # Errors
    /// [`SelectorError::Requirement`] for an unknown operator or a bad key or value.
    pub fn from_node_selector_term(expressions: &[Value]) -> Result<Self, SelectorError> {
        let operator = |word: &str| match word {
            "Gt" => Some(LabelOp::GreaterThan),
            "Lt" => Some(LabelOp::LessThan),
            other => parse_set_operator(other),
        };
        let requirements = expressions
            .iter()
            .map(|expression| from_expression(expression, "node", operator))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self::new(requirements))
    }

    /// The requirements, sorted by key.
    pub fn requirements(&self) -> &[LabelRequirement] {
        &self.requirements
    }

    /// Returns the selector without its requirements on `key`, and whether it had any.
    #[must_use]
    pub fn without(&self, key: &str) -> (Self, bool) {
        let mut rest = self.clone();
        rest.requirements.retain(|requirement| requirement.key != key);
        let had_key = rest.requirements.len() < self.requirements.len();
        (rest, had_key)
    }

    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        !self.matches_nothing && self.requirements.is_empty()
    }

    /// Returns whether the selector matches. `label` looks up a value by key.
    pub fn matches<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        !self.matches_nothing
            && self
                .requirements
                .iter()
                .all(|requirement| requirement.matches(label(&requirement.key)))
    }

    /// Returns whether the selector matches labels that are sorted by key, in a single pass.
    pub fn matches_sorted<'a>(&self, labels: impl Iterator<Item = (&'a str, &'a str)>) -> bool {
        let mut labels = labels.peekable();
        !self.matches_nothing
            && self.requirements.iter().all(|requirement| {
                while labels.next_if(|(key, _)| *key < requirement.key()).is_some() {}
                let label = labels.peek().filter(|(key, _)| *key == requirement.key());
                requirement.matches(label.map(|(_, value)| *value))
            })
    }

    /// Returns whether the selector matches a JSON map of labels, which may be null.
    pub fn matches_labels(&self, labels: &Value) -> bool {
        self.matches(|key| labels.get(key).and_then(Value::as_str))
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, requirement) in self.requirements.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            write!(f, "{requirement}")?;
        }
        Ok(())
    }
}

/// Parses the operators that label selectors and node selectors share.
fn parse_set_operator(word: &str) -> Option<LabelOp> {
    match word {
        "In" => Some(LabelOp::In),
        "NotIn" => Some(LabelOp::NotIn),
        "Exists" => Some(LabelOp::Exists),
        "DoesNotExist" => Some(LabelOp::DoesNotExist),
        _ => None,
    }
}

/// Reads one entry of `matchExpressions`; `selector_kind` is the selector's name in error messages.
fn from_expression(
    expression: &Value,
    selector_kind: &str,
    operator: impl Fn(&str) -> Option<LabelOp>,
) -> Result<LabelRequirement, SelectorError> {
    let word = expression["operator"].as_str().unwrap_or_default();
    let op = operator(word).ok_or_else(|| {
        SelectorError::Requirement(format!(
            "{word:?} is not a valid {selector_kind} selector operator"
        ))
    })?;
    let values = expression["values"].as_array().map(Vec::as_slice);
    let values = values
        .unwrap_or_default()
        .iter()
        .map(|value| value.as_str().unwrap_or_default().to_owned());
    LabelRequirement::new(expression["key"].as_str().unwrap_or_default(), op, values)
}
