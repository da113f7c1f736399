//! Paths to fields, in Clusterpedia's grammar. They are evaluated as SQL/JSON's lax mode does, so that PostgreSQL gives
//! the same results: a key applies to each element of a list, and a non-list value counts as a list of one.

use std::fmt;

use machinery::ApiError;
use serde_json::Value;

use crate::invalid_parameter;

const MAX_STEPS: usize = 32;

/// One step of a [`FieldPath`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Key(String),
    /// A list index: `[n]`.
    Index(u16),
    /// Every list element: `[]`.
    Each,
}

/// A path such as `spec.containers[].name` or `metadata.annotations['example.com/key']`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath(Vec<Step>);

impl FieldPath {
    /// Parses a path.
    ///
    /// # Errors
    /// 400 that names the path and the syntax error.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        Self::read(text).map_err(|problem| invalid_parameter("field path", text, problem))
    }

    pub(crate) fn read(text: &str) -> Result<Self, String> {
        Self::validate_steps(steps(text)?)
    }

    pub(crate) fn validate_steps(steps: Vec<Step>) -> Result<Self, String> {
        for step in &steps {
            if let Step::Key(key) = step {
                machinery::names::is_qualified_name(key)
                    .map_err(|problem| format!("part {key:?}: {problem}"))?;
            }
        }
        match (steps.first(), steps.last()) {
            (Some(Step::Key(_)), Some(Step::Key(_))) => Self::from_steps(steps),
            _ => Err("a path starts and ends with a field name".into()),
        }
    }

    pub(crate) fn from_steps(steps: Vec<Step>) -> Result<Self, String> {
        if steps.len() > MAX_STEPS {
            return Err(format!(
                "the path has {} parts, the limit is {MAX_STEPS}",
                steps.len()
            ));
        }
        Ok(Self(steps))
    }

    /// The empty path.
    pub(crate) fn root() -> Self {
        Self(Vec::new())
    }

    /// Prefixes the path with `steps`.
    pub(crate) fn prefixed_with(self, steps: &[Step]) -> Self {
        Self([steps, &self.0].concat())
    }

    pub(crate) fn label(key: &str) -> Self {
        Self(
            ["metadata", "labels", key]
                .map(|key| Step::Key(key.to_owned()))
                .into(),
        )
    }

    pub fn steps(&self) -> &[Step] {
        &self.0
    }

    /// Removes every field that matches the path.
    pub fn remove(&self, object: &mut Value) {
        remove(&self.0, object);
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(at, step)| match step {
            Step::Key(key) if key.contains('.') => write!(f, "['{key}']"),
            Step::Key(key) if at == 0 => f.write_str(key),
            Step::Key(key) => write!(f, ".{key}"),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Each => f.write_str("[]"),
        })
    }
}

/// Parses a path into steps, without validating its keys.
pub(crate) fn steps(text: &str) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let dotted = rest.strip_prefix('.');
        if let Some(inner) = dotted.unwrap_or(rest).strip_prefix('[') {
            let (step, after) = parse_bracketed(inner)?;
            rest = after.strip_prefix(']').ok_or("expected ] after the quoted key")?;
            steps.push(step);
            continue;
        }
        let part = dotted
            .or(steps.is_empty().then_some(rest))
            .ok_or_else(|| format!("expected . or [ before {rest:?}"))?;
        let plain = || part.split_at(part.find(['.', '[']).unwrap_or(part.len()));
        let (key, after) = parse_quoted(part)?.unwrap_or_else(plain);
        if key.is_empty() {
            return Err("a part of the path is empty".into());
        }
        steps.push(Step::Key(key.to_owned()));
        rest = after;
    }
    Ok(steps)
}

/// Parses the step inside brackets. Also returns the remaining text, which must start with the closing bracket.
fn parse_bracketed(text: &str) -> Result<(Step, &str), String> {
    if let Some((key, after)) = parse_quoted(text)? {
        return Ok((Step::Key(key.to_owned()), after));
    }
    let (inner, after) = text.split_at(text.find(']').ok_or("a [ is not closed")?);
    match (inner, inner.parse()) {
        ("" | "*", _) => Ok((Step::Each, after)),
        (_, Ok(index)) => Ok((Step::Index(index), after)),
        (_, Err(_)) => Err(format!(
            "[{inner}] is not an index up to 65535; quote a key: ['{inner}']"
        )),
    }
}

fn parse_quoted(text: &str) -> Result<Option<(&str, &str)>, String> {
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '\'' | '"')) else {
        return Ok(None);
    };
    text[1..]
        .split_once(quote)
        .map(Some)
        .ok_or_else(|| format!("a {quote} is not closed"))
}

/// The elements of a list, or the value itself.
pub(crate) fn elements(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The values that the steps lead to, in document order.
pub fn select<'a>(steps: &[Step], root: &'a Value) -> Vec<&'a Value> {
    steps.iter().fold(vec![root], |values, step| {
        let lists = values.into_iter().map(elements);
        match step {
            Step::Key(key) => lists.flatten().filter_map(|value| value.get(key)).collect(),
            Step::Index(index) => lists.filter_map(|list| list.get(usize::from(*index))).collect(),
            Step::Each => lists.flatten().collect(),
        }
    })
}

fn remove(steps: &[Step], value: &mut Value) {
    let Some((step, rest)) = steps.split_first() else {
        return;
    };
    let list = if let Value::Array(list) = value {
        list.as_mut_slice()
    } else {
        std::slice::from_mut(value)
    };
    for (at, element) in list.iter_mut().enumerate() {
        match (step, element) {
            (Step::Key(key), Value::Object(members)) if rest.is_empty() => drop(members.remove(key)),
            (Step::Key(key), element) => element
                .get_mut(key)
                .into_iter()
                .for_each(|inner| remove(rest, inner)),
            (Step::Index(index), _) if usize::from(*index) != at => {}
            (Step::Index(_) | Step::Each, element) => remove(rest, element),
        }
    }
}
